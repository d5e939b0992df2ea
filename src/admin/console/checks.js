// All findings with their fixes, and what stands in the way of a restart.

import { h, icon, panel, prose, show } from "./page.js";
import { list, some, span } from "./words.js";

export const title = "Checks";

function finding(it, at) {
  const kind = it.severity === "CRITICAL" ? "bad" : "warn";
  const seen = it.nodes.length > 0 ? `${list(it.nodes)}, seen` : "Seen";
  return h("li", { class: `finding ${kind}` }, icon(kind),
    h("strong", {}, h("span", { class: "hidden" }, kind === "bad" ? "Critical: " : "Warning: "), prose(it.what)),
    h("p", {}, prose(it.fix)),
    h("p", { class: "muted small" }, `${seen} for ${span(at - it.since)}`));
}

function plain(kind, words, more) {
  return h("li", { class: `finding ${kind}` }, icon(kind), h(kind === "idle" ? "span" : "strong", {}, words), more && h("p", { class: "muted" }, more));
}

/** What speaks against a stop, with its reason. Several nodes give the same reason: it stands there once. */
function obstacles(lines) {
  const told = new Set();
  return lines.map((line) => {
    const [, what, why] = /^(.+?): (.+)$/.exec(line) ?? [line, line];
    // Hashes of layouts tell a person nothing.
    const reason = why?.replace(/^from \S+ to \S+; /, "");
    const fresh = reason && !told.has(reason);
    told.add(reason);
    return plain("idle", prose(what), fresh && prose(reason));
  });
}

/** What to do before features that came with an upgrade are on. */
function upgrade({ upgrade: state }) {
  if (!state?.off.length) return null;
  const old = [...new Set(state.off.flatMap(({ missing }) => missing))];
  const off = list(state.off.map(({ name }) => name));
  return panel("Upgrade", h("span", { class: "muted small" }, h("code", {}, "meshwork upgrade status")), h("ul", {}, old.length > 0
    ? plain("warn", `Upgrade ${list(old)}`, `Until all nodes run the new version, these features are off: ${off}.`)
    : plain("idle", [h("strong", {}, "All nodes run the new version"), h("span", { class: "block" },
      prose("Run `meshwork upgrade finalize` when you want to keep it. After that no node can go back to the version before."))],
    `Until then these features are off: ${off}.`)));
}

export function view() {
  const element = h("div", { class: "view" });
  const update = ({ mesh }) => {
    const { check: { findings, why }, rollout, at } = mesh;
    const { safe, blocking, warnings } = rollout;
    const inUse = safe ? Object.entries(rollout.redis_connections ?? {}) : [];
    show(element,
      h("div", { class: "head" }, h("h1", {}, title), h("p", { class: "muted" }, "The same as ", h("code", {}, "meshwork check"))),
      // A screen reader says the number when it changes. The list has times, which change all the time.
      panel("Health", h("span", { class: "muted small", role: "status" }, findings.length > 0 ? some(findings.length, "finding") : "No findings"),
        h("ul", {}, findings.length > 0 ? findings.map((it) => finding(it, at)) : plain("good", "All is well", prose(why)))),
      panel("Is it safe to stop a node?", h("span", { class: "muted small" }, h("code", {}, "meshwork check rollout")),
        h("ul", {},
          safe ? plain("good", "Yes, you can stop one node now", "After it is back, wait until this says yes again before you stop the next.")
            : plain("bad", "Not now", "Wait until these lines are gone:"),
          obstacles(blocking), warnings.map((words) => plain("warn", prose(words))),
          inUse.map(([name, count]) => plain("warn", `${name} has ${some(count, "Redis connection")}`, "Stopping it can fail their calls. Point those clients to other nodes first.")))),
      upgrade(mesh));
  };
  return { element, update };
}
