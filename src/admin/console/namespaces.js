// Namespaces: their settings, new ones, emptying and deleting them.

import { act, change, dialog, locked } from "./change.js";
import { h, panel, show, table } from "./page.js";
import { bytes, list, some, span } from "./words.js";

export const title = "Namespaces";

const EVICTION = { on: "evict the least used", volatile: "evict keys with an expiry", none: "reject writes" };
const ACK = { mem: "in memory", log: "in the log", fsync: "synced to disk" };
const MODE = { sloppy: "owners and fallbacks", strict: "owners only" };
const NAMES_SHOWN = 3;

/** Limits that a namespace has beside those of its nodes, a line each. */
function limits(it) {
  const names = (all) => (all.length > NAMES_SHOWN + 1 ? [...all.slice(0, NAMES_SHOWN), `${all.length - NAMES_SHOWN} more`] : all);
  return [
    it.memory_max && `At most ${bytes(it.memory_max)} a node`,
    it.hit_target && `Hit target: ${it.hit_target} %`,
    it.reads === "leased" && "Leased reads",
    it.stale_reads && "Stale Redis reads allowed",
    it.trim_acked && "Trims acknowledged stream entries when full",
    it.regions?.length > 0 && `Sends ${it.send} to ${list(it.regions)}`,
    it.merge === "sessions" && "Merges as sessions: a delete wins",
    it.readers.length > 0 && `Readers: ${list(names(it.readers))}`,
    it.writers.length > 0 && `Writers: ${list(names(it.writers))}`,
  ].filter(Boolean);
}

function row(context, it) {
  const path = `v1/ns/${encodeURIComponent(it.name)}`;
  const ttl = it.ttl_default === null || it.ttl_default === undefined ? "never" : `after ${span(it.ttl_default / 1000)}`;
  return h("tr", { class: "card", "data-of": it.name },
    h("th", { scope: "row" }, h("a", { href: `#/keys/${encodeURIComponent(it.name)}` }, it.name),
      limits(it).map((words) => h("span", { class: "muted small" }, words))),
    h("td", {}, some(it.n, "copy", "copies"), h("span", { class: "muted small" }, ` r ${it.r}, w ${it.w}, ${it.mode}`)),
    h("td", { class: "mid" }, ttl),
    h("td", { class: "wide" }, EVICTION[it.eviction] ?? it.eviction),
    h("td", { class: "wide" }, ACK[it.ack] ?? it.ack),
    h("td", { class: "number wide" }, bytes(it.value_max)),
    h("td", {}, h("div", { class: "buttons" },
      h("button", { type: "button", "aria-label": `Change ${it.name}`, disabled: !context.may("operate"), onclick: () => settings(it, path) }, "Change"),
      act({ may: (right) => context.may(right) || context.may("data") }, "Flush", () => ({ title: `Delete all entries of ${it.name}?`, button: "Delete entries", path: `${path}/flush`, name: it.name }), "", it.name),
      it.name !== "default" && act(context, "Delete", () => ({ title: `Delete ${it.name}?`, button: "Delete", method: "DELETE", path, name: it.name }), "danger", it.name))));
}

function choice(name, label, options, chosen) {
  return h("label", { class: "broad" }, label,
    h("select", { name }, Object.entries(options).map(([value, words]) => h("option", { value, selected: value === chosen }, words))));
}

function number(name, label, value, max) {
  return h("label", {}, label, h("input", { name, type: "number", min: 1, max, value, required: true }));
}

function amount(name, label, value, min) {
  return h("label", {}, label, h("input", { name, type: "number", min, step: "any", value, placeholder: "none" }));
}

function people(name, label, names) {
  return h("label", { class: "broad" }, label,
    h("input", { name, value: names.join(", "), placeholder: "everybody", autocomplete: "off", autocapitalize: "none", spellcheck: "false" }));
}

/** After the fields `first`, those for the settings that may change at any time, with the values of `it`. */
function fields(it, ...first) {
  return [
    h("div", { class: "fields" }, first,
      number("r", "Replicas that answer a read", it.r, it.n), number("w", "Replicas that confirm a write", it.w, it.n),
      choice("mode", "Votes count of", MODE, it.mode),
      choice("eviction", "When memory is full", EVICTION, it.eviction),
      amount("ttl", "Expiry in seconds", it.ttl_default && it.ttl_default / 1000, 0.001),
      amount("memory", "Memory on each node, MiB", it.memory_max && it.memory_max / 2 ** 20, 1),
      people("readers", "Readers", it.readers), people("writers", "Writers", it.writers)),
    h("p", { class: "muted small" }, "Readers and writers are names of certificates and tokens, with commas between them. Writers may read, too."),
  ];
}

/** What was entered in `fields`, as the API has it. */
function entered(form) {
  const { r, w, mode, eviction, ttl, memory, readers, writers } = Object.fromEntries(new FormData(form));
  const names = (text) => [...new Set(text.split(/[\s,]+/).filter((name) => name && name !== "*"))];
  return {
    r: +r, w: +w, mode, eviction,
    ttl_default: ttl ? Math.round(+ttl * 1000) : null, memory_max: memory ? Math.round(+memory * 2 ** 20) : null,
    readers: names(readers), writers: names(writers),
  };
}

/** Asks for the settings that may change, then for the change. If that is refused, all that was entered is still there. */
async function settings(it, path) {
  // A field cannot hold every setting exactly, so an edit is a difference from the untouched form.
  const untouched = entered(h("form", {}, fields(it)));
  for (let wanted = it; ;) {
    const given = await dialog((close) => {
      const submit = (event) => {
        event.preventDefault();
        close(entered(event.target));
      };
      return h("form", { onsubmit: submit }, h("h2", { id: "dialog-title" }, `Settings of ${it.name}`), fields(wanted),
        h("div", { class: "buttons" }, h("button", { type: "button", onclick: () => close() }, "Cancel"), h("button", { class: "main" }, "Next")));
    });
    if (!given) return;
    wanted = { ...it, ...given };
    // Settings that another operator changed at the same time stay as they are.
    const changed = Object.entries(given).filter(([name, value]) => JSON.stringify(value) !== JSON.stringify(untouched[name]));
    const body = JSON.stringify(Object.fromEntries(changed));
    const basis = { shown: it, path, part: (namespace) => changed.map(([name]) => namespace[name]) };
    if (await change({ title: `Change ${it.name}?`, button: "Change", back: "Back", method: "PATCH", path, body, basis })) return;
  }
}

const COPIES_MAX = 8;
const NEW = { n: 3, r: 2, w: 2, mode: "sloppy", eviction: "volatile", readers: [], writers: [] };

function form() {
  const create = async (event) => {
    event.preventDefault();
    const place = event.target;
    const { name, n, ack } = Object.fromEntries(new FormData(place));
    const done = await change({
      title: `Create ${name}?`, button: "Create", back: "Back", method: "PUT", path: `v1/ns/${encodeURIComponent(name)}`,
      body: JSON.stringify({ n: +n, ack, ...entered(place) }), done: `${name} is created`,
    });
    if (done) place.reset();
  };
  return h("form", { class: "body", onsubmit: create },
    fields({ ...NEW, n: COPIES_MAX },
      h("label", { class: "broad" }, "Name", h("input", { name: "name", required: true, maxlength: 128, autocomplete: "off", autocapitalize: "none", spellcheck: "false" })),
      choice("ack", "A write is confirmed when it is", ACK, "mem"),
      number("n", "Copies of each key", NEW.n, COPIES_MAX)),
    h("div", { class: "buttons" }, h("button", { class: "main" }, "Create")));
}

/** So many namespaces need no field to find one of them. */
const FEW = 10;

export function view(context) {
  const [total, all] = [h("p", { class: "muted", role: "status" }), h("div", {})];
  const columns = [["Namespace"], ["Copies and votes"], ["Entries expire", "mid"], ["Memory full", "wide"], ["Writes confirmed", "wide"], ["Longest value", "number wide"], [""]];
  let last = null;
  const wanted = h("input", { type: "search", name: "find", "aria-label": "Find namespaces by name", placeholder: "Find by name", autocomplete: "off",
    autocapitalize: "none", spellcheck: "false", hidden: true, oninput: () => last && update(last) });
  const creation = locked(context) || panel("New namespace", null, form());
  // The form is below the list, which may be long.
  const field = creation.querySelector("input[name=name]");
  const jump = field && h("button", { type: "button", onclick: () => field.focus() }, "New namespace");
  function update(state) {
    last = state;
    const { mesh } = state;
    const known = [...mesh.namespaces].sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
    wanted.hidden = known.length <= FEW && !wanted.value;
    const found = known.filter((it) => it.name.toLowerCase().includes(wanted.value.trim().toLowerCase()));
    show(total, `${found.length < known.length ? `${found.length} of ` : ""}${some(known.length, "namespace")}`);
    show(all, h("section", { class: "panel" }, found.length > 0 ? table("Namespaces", columns, found.map((it) => row(context, it)))
      : h("p", { class: "empty" }, "No namespace has this in its name.")));
  }
  const element = h("div", { class: "view" }, h("div", { class: "head" }, h("h1", {}, title), total, wanted, jump), all, creation);
  return { element, update };
}
