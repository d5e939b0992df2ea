// Asks the node that served this page. A token lives as long as the tab, and goes to this node only.

const TOKEN = "meshwork-token";

export function token() {
  return sessionStorage.getItem(TOKEN);
}

export function keepToken(text) {
  if (text) sessionStorage.setItem(TOKEN, text);
  else sessionStorage.removeItem(TOKEN);
}

/** What a node answered instead of what was asked for. */
export class Problem extends Error {
  constructor(status, { detail, next } = {}) {
    super(detail ?? `The node answered ${status || "nothing"}`);
    this.status = status;
    this.next = next ?? "see the log of this node";
  }
}

/** One request; the response, whatever its body. Throws a `Problem`. */
export async function ask(method, path, { query = {}, body, headers = {}, signal } = {}) {
  // A browser resolves such a segment, and the request would reach another key or a whole namespace.
  if (path.split("/").some((segment) => segment === "." || segment === "..")) {
    throw new Problem(0, { detail: "A browser cannot address a name of one or two dots", next: "use a Redis client or the `meshwork` command" });
  }
  const search = new URLSearchParams(query).toString();
  const sent = token() ? { ...headers, Authorization: `Bearer ${token()}` } : headers;
  let response;
  try {
    response = await fetch(search ? `${path}?${search}` : path, { method, body, headers: sent, signal, cache: "no-store" });
  } catch (error) {
    if (signal?.aborted && error.name !== "TimeoutError") throw error;
    throw new Problem(0, { detail: "This node does not answer", next: "start it, or open the console of another node" });
  }
  if (!response.ok) {
    throw new Problem(response.status, await response.json().catch(() => undefined));
  }
  return response;
}

/** One request for JSON. */
export async function get(path, query) {
  return (await ask("GET", path, { query })).json();
}

/** Asks for `path` whenever it is called, but not more often than every few seconds; `show(answer, error)` gets one of them. */
export function repeated(path, show) {
  let due = 0;
  return async () => {
    if (Date.now() < due) return;
    due = Infinity;
    try {
      show(await get(path), null);
    } catch (error) {
      show(null, error);
    }
    due = Date.now() + 3500;
  };
}

/** `v1/ns/users/keys/a%2Fb` */
export function keyPath(namespace, key) {
  return `v1/ns/${encodeURIComponent(namespace)}/keys/${encodeURIComponent(key)}`;
}

/** Reads server-sent events until the stream ends; `on(name, data)` for each. `EventSource` cannot send a token. */
export async function events(on, signal) {
  const response = await ask("GET", "v1/events", { signal });
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    text += value;
    const parts = text.split("\n\n");
    text = parts.pop();
    for (const part of parts) {
      const field = (name) => part.split("\n").filter((line) => line.startsWith(`${name}:`))
        .map((line) => line.slice(name.length + 1).trimStart()).join("\n");
      if (field("data")) on(field("event"), JSON.parse(field("data")));
    }
  }
}
