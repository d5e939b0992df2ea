// The keys of a namespace, and one key with its copies and value. Values stay hidden until somebody asks for them.

import { ask, get, keyPath } from "./api.js";
import { change as confirmed } from "./change.js";
import { h, panel, problem, prose, show, state, table, toast } from "./page.js";
import { bytes, list, some, span } from "./words.js";

export const title = "Keys";

const HELD = { value: "the value", ended: "an expired value", tombstone: "its deletion", ghost: "its eviction", absent: "nothing" };
const STANDING = { ready: ["good", "votes"], warming: ["warn", "syncing"], no_owner: ["idle", "fallback"] };

// Versions are larger than the whole numbers that a browser keeps: milliseconds are enough for an age.
const written = (version) => version.hlc / 65536;

function copy(word, newest) {
  const { copy: it } = word;
  const now = Date.now();
  const [kind, standing] = it ? STANDING[it.standing] ?? ["idle", it.standing] : ["bad", "no answer"];
  const behind = it?.version && newest - written(it.version) >= 1;
  return h("tr", {},
    h("th", { scope: "row" }, h("a", { href: `#/nodes/${encodeURIComponent(word.name)}` }, word.name), h("span", { class: "muted small" }, word.owner ? "owner" : "fallback node")),
    h("td", {}, state(kind, standing)),
    h("td", {}, it ? it.hints.length > 0 && it.held === "absent" ? "a hint" : HELD[it.held] : "not known",
      behind && h("span", { class: "muted small" }, ", an older one")),
    h("td", { class: "number mid" }, it?.held === "value" ? bytes(it.value_bytes) : "–"),
    h("td", { class: "number mid" }, it?.version ? span((now - written(it.version)) / 1000) : "–"),
    h("td", { class: "number mid" }, it?.expires_at ? span((it.expires_at - now) / 1000) : it?.held === "value" ? "never" : "–"),
    h("td", { class: "number wide" }, it ? `${(word.seconds * 1000).toFixed(1)} ms` : "–"));
}

function explained(it, namespace, key) {
  const newest = Math.max(0, ...it.copies.map((word) => (word.copy?.version ? written(word.copy.version) : 0)));
  const columns = [["Node"], ["Copy"], ["Holds"], ["Size", "number mid"], ["Age", "number mid"], ["Expires in", "number mid"], ["Answered in", "number wide"]];
  return panel(`Copies of ${key}`, h("span", { class: "muted small" }, `${namespace}, partition ${it.partition}`),
    h("div", { class: "body" }, it.verdict.map((words) => h("p", {}, prose(words))),
      h("p", { class: "muted small" }, `Owners: ${list(it.owners)}.${it.fallbacks.length > 0 ? ` Fallback nodes: ${list(it.fallbacks)}.` : ""}`)),
    table("Copies of the key", columns, it.copies.map((word) => copy(word, newest))));
}

const BYTES_SHOWN = 4096;

/** Text, or the first bytes in hexadecimal where they are none. `fixed` says why the value cannot be edited here. */
function readable(buffer) {
  try {
    // A byte order mark belongs to the value.
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(buffer);
    // A text field makes another line end of each carriage return.
    return { text, fixed: text.includes("\r") && "It has carriage returns, which a text field would change: write it with the HTTP API." };
  } catch {
    const shown = [...new Uint8Array(buffer, 0, Math.min(buffer.byteLength, BYTES_SHOWN))];
    const cut = buffer.byteLength > BYTES_SHOWN ? ` These are the first ${BYTES_SHOWN} of ${buffer.byteLength} bytes.` : "";
    return { text: shown.map((byte) => byte.toString(16).padStart(2, "0")).join(" "), fixed: `It is not text: write it with the HTTP API.${cut}` };
  }
}

const score = ([, it]) => Number(String(it).replace("inf", "Infinity"));

/** Adds a page to the earlier elements. The pages of a sorted set come in no order, so it is sorted again. */
function joined(kind, elements, page) {
  if (kind === "hash") return { ...elements, ...page };
  const all = [...elements, ...page];
  return kind === "sorted_set" ? all.sort((a, b) => score(a) - score(b) || (a[0] < b[0] ? -1 : 1)) : all;
}

/** The elements of a collection, with their count. A large one comes in pages, and a button loads the next. */
async function collection(kind, path, first) {
  const shown = h("pre", { class: "mono", tabindex: 0 });
  if (kind === "hyperloglog") {
    shown.textContent = "A HyperLogLog keeps no elements. PFCOUNT gives its estimate.";
    return [shown];
  }
  const counted = h("p", { class: "muted small", role: "status" });
  let [elements, cursor] = [[], null];
  const add = async (response) => {
    elements = joined(kind, elements, await response.json());
    cursor = response.headers.get("meshwork-cursor");
    shown.textContent = JSON.stringify(elements, null, 2);
    const gaps = kind === "sorted_set" ? " The others can have any rank." : "";
    counted.textContent = `${some(Object.keys(elements).length, "element")}${cursor ? ` so far.${gaps}` : "."}`;
    if (!cursor) row.remove();
  };
  const load = async () => {
    button.disabled = true;
    row.querySelector(".note")?.remove();
    try {
      await add(await ask("GET", path, { query: { cursor } }));
      shown.focus();
    } catch (error) {
      row.append(problem(error));
    }
    button.disabled = false;
  };
  const button = h("button", { type: "button", onclick: load }, "Show more");
  const row = h("div", { class: "buttons" }, button);
  await add(first);
  return [shown, counted, cursor ? row : ""];
}

function value(context, namespace, key, again) {
  const path = keyPath(namespace, key);
  const place = h("div", { class: "body" });
  const fail = (error) => place.append(problem(error));
  const named = `${key} in ${namespace}`;
  const done = `${key} is written`;
  // Every write is conditional: it replaces only the version that was shown or confirmed. Returns whether it wrote.
  const write = async (query, body, etag) => {
    const unseen = !etag && (await (await ask("PUT", path, { query: { ...query, dry_run: "true" } })).json()).version;
    if (unseen) {
      return confirmed({ title: `Replace the value of ${named}?`, button: "Replace", method: "PUT", path, query, headers: { "If-Match": `"${unseen}"` }, body, done });
    }
    await ask("PUT", path, { query, headers: etag ? { "If-Match": etag } : { "If-None-Match": "*" }, body });
    toast(done);
    return true;
  };
  const edit = (text, etag) => {
    const field = h("textarea", { name: "value", spellcheck: "false", "aria-label": `Value of ${named}` }, text);
    const ttl = h("input", { name: "ttl", placeholder: "30s, 5m, 1h or default", autocomplete: "off", pattern: "[0-9.]+ ?(ms|s|m|h|d)?|default", title: "A number and a unit, as 30s, 5m, 1.5h or 14d; or the word default" });
    const save = async (event) => {
      event.preventDefault();
      place.querySelectorAll(".note").forEach((note) => note.remove());
      const query = ttl.value === "default" ? {} : ttl.value ? { ttl: ttl.value } : { keep_ttl: "true" };
      try {
        if (await write(query, field.value, etag)) await again();
      } catch (error) {
        fail(error);
      }
    };
    place.replaceChildren(h("form", { class: "body", onsubmit: save }, field, h("label", {}, "Expires after", ttl),
      h("p", { class: "muted small" }, "If this is empty, the key keeps its expiry, and a new key gets the namespace's default."),
      h("div", { class: "buttons" }, h("button", { class: "main" }, "Write"), h("button", { type: "button", onclick: cancel }, "Cancel"))));
    field.focus();
  };
  const cancel = () => {
    start();
    place.querySelector("button").focus();
  };
  const remove = async (etag) => {
    if (await confirmed({ title: `Delete ${named}?`, button: "Delete", method: "DELETE", path, headers: { "If-Match": etag }, done: `${key} is deleted` })) await again();
  };
  const reveal = async () => {
    try {
      const response = await ask("GET", path);
      const kind = response.headers.get("meshwork-kind");
      const { text, fixed } = kind
        ? { fixed: `It is a ${kind.replace("_", " ")}: change it with a Redis client or the client crate.` }
        : readable(await response.arrayBuffer());
      const etag = response.headers.get("etag");
      const left = response.headers.get("meshwork-ttl");
      const content = kind ? await collection(kind, path, response) : [h("pre", { class: "mono", tabindex: 0 }, text || "(empty)")];
      place.replaceChildren(...content,
        h("p", { class: "muted small" }, left ? `Expires in ${span(+left)}.` : "It does not expire."),
        fixed ? h("p", { class: "muted small" }, fixed) : "",
        h("div", { class: "buttons" }, !fixed && h("button", { type: "button", onclick: () => edit(text, etag) }, "Edit"),
          h("button", { type: "button", class: "danger", onclick: () => remove(etag) }, "Delete")));
      // The button that had the focus is gone, and a screen reader reads the value.
      place.querySelector("pre").focus();
    } catch (error) {
      start();
      fail(error);
    }
  };
  function start() {
    const allowed = context.may("data");
    place.replaceChildren(h("div", { class: "buttons" },
      h("button", { type: "button", disabled: !allowed, onclick: reveal }, "Show the value"),
      h("button", { type: "button", disabled: !allowed, onclick: () => edit("") }, "Write a value")),
      allowed ? "" : h("p", { class: "muted small" }, "Values need a token with the right data."));
  }
  start();
  return panel(`Value of ${key}`, h("span", { class: "muted small" }, namespace), place);
}

/** Whether the address of this page can name a key: its bytes are text. */
function isText(path) {
  try {
    return Boolean(decodeURIComponent(path));
  } catch {
    return false;
  }
}

/** The keys that begin with `prefix`, a part at a time. */
function browse(namespace, prefix) {
  const place = `v1/ns/${encodeURIComponent(namespace)}/keys`;
  const all = h("ul", { class: "keys" });
  const below = h("div", { class: "body" });
  const entry = ({ key, path }) => h("li", {}, isText(path)
    ? h("a", { href: `#/keys/${encodeURIComponent(namespace)}/${path}` }, key)
    : h("span", { class: "mono", title: "Not text: use the HTTP API" }, path));
  const load = async (cursor) => {
    try {
      const it = await get(place, { prefix, limit: 100, ...(cursor ? { cursor } : {}) });
      const entries = it.keys.map(entry);
      all.append(...entries);
      const count = all.children.length;
      const end = count > 0 ? `${some(count, "key")}.` : prefix ? `No key begins with ${prefix}.` : "There are no keys.";
      below.replaceChildren(it.cursor
        ? h("div", { class: "buttons" }, h("button", { type: "button", onclick: () => load(it.cursor) }, "Show more"))
        : h("p", { class: "muted small" }, end));
      // The button that had the focus is gone.
      if (cursor) entries[0]?.querySelector("a")?.focus();
    } catch (error) {
      below.replaceChildren(problem(error));
    }
  };
  load();
  return panel(prefix ? `Keys that begin with ${prefix}` : "Keys", h("span", { class: "muted small" }, namespace), all, below);
}

export function view(context, namespace = "default", key) {
  const result = h("div", { class: "view" });
  const names = h("select", { name: "namespace" }, h("option", { value: namespace }, namespace));
  const wanted = h("input", { name: "key", required: true, value: key ?? "", autocomplete: "off", spellcheck: "false" });
  // The field drops the line ends of a key, so requests take the key from the address.
  const typed = wanted.value;
  const isNamed = () => Boolean(key) && names.value === namespace && wanted.value === typed;
  const other = h("p", { class: "note" }, "Press Look up to open this key.");
  // The panels of the key, or null while the page shows something else.
  let panels = null;
  // The panels leave while the form names another key. They keep a draft until they return.
  const follow = () => {
    const content = isNamed() ? panels : other;
    if (panels && result.firstChild !== content) result.replaceChildren(content);
  };
  const place = h("div", { class: "view" });
  const copies = async () => show(place, explained(await get(`${keyPath(namespace, key)}/explain`), namespace, key));
  const look = async () => {
    try {
      await copies();
      panels = h("div", { class: "view" }, place, value(context, namespace, key, look));
      follow();
    } catch (error) {
      panels = null;
      result.replaceChildren(problem(error));
    }
  };
  const search = () => {
    panels = null;
    if (context.may("data")) result.replaceChildren(browse(names.value, wanted.value));
    else result.replaceChildren(h("p", { class: "note" }, "Keys need a token with the right data."));
  };
  names.onchange = key ? follow : search;
  wanted.oninput = follow;
  const submit = (event) => {
    event.preventDefault();
    if (isNamed()) look();
    else location.hash = `#/keys/${encodeURIComponent(names.value)}/${encodeURIComponent(wanted.value)}`;
  };
  const element = h("div", { class: "view" }, h("div", { class: "head" }, h("h1", {}, title), h("p", { class: "muted" }, "The same as ", h("code", {}, "meshwork explain"))),
    h("section", { class: "panel" }, h("form", { class: "body row", onsubmit: submit },
      h("label", {}, "Namespace", names), h("label", { class: "grow" }, "Key", wanted), h("button", { class: "main" }, "Look up"),
      h("button", { type: "button", onclick: search, title: "Lists the keys that begin with this" }, "List keys"))),
    result);
  if (key) look();
  else search();
  const update = ({ mesh }) => {
    // The last answer stays if this one fails.
    if (panels) copies().catch(() => {});
    const chosen = names.value;
    const all = mesh.namespaces.map((it) => it.name).sort((a, b) => a.localeCompare(b, "en", { numeric: true }));
    if ([...names.options].some((option, at) => option.value !== all[at]) || names.options.length !== all.length) {
      show(names, all.map((name) => h("option", { value: name }, name)));
      names.value = all.includes(chosen) ? chosen : "default";
    }
    follow();
  };
  return { element, update };
}
