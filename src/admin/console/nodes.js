// All nodes, and one node with what can be done to it.

import { act, change, dialog, locked } from "./change.js";
import { meter } from "./chart.js";
import { figures } from "./figures.js";
import { current, health, used } from "./member.js";
import { h, panel, prose, show, table } from "./page.js";
import { bytes, count, percent, some, span } from "./words.js";

export const title = "Nodes";

const link = (node) => h("a", { href: `#/nodes/${encodeURIComponent(node.node)}` }, node.name);

function row(node) {
  return h("tr", { class: node.health === "down" ? "dim" : null, "data-of": node.node },
    h("th", { scope: "row" }, link(node), h("span", { class: "muted small" }, node.zone)),
    h("td", {}, health(node)),
    h("td", { class: "number mid" }, count(node.partitions)),
    h("td", { class: "number" }, node.rates ? count(node.rates.requests) : "–"),
    h("td", { class: "number wide" }, percent(node.rates?.hit_ratio)),
    h("td", { class: "number" }, node.stats ? [bytes(node.stats.memory_bytes), meter(used(node))] : "–"),
    h("td", { class: "wide" }, node.version || "–"),
    h("td", { class: "mono wide" }, node.address));
}

function all({ mesh }) {
  const nodes = current(mesh);
  const columns = [["Node"], ["State"], ["Partitions", "number mid"], ["Requests/s", "number"], ["Hit ratio", "number wide"],
    ["Memory", "number"], ["Version", "wide"], ["Address", "wide"]];
  return [
    h("div", { class: "head" }, h("h1", {}, title), h("p", { class: "muted" }, `${some(nodes.length, "node")}, as ${mesh.asked} sees them`)),
    h("section", { class: "panel" }, table("Nodes", columns, nodes.map(row))),
    h("p", { class: "muted small" }, "Open a node to drain, remove or replace it."),
  ];
}

/** Asks for one value, then for the change. If that is refused, the value is still there. */
async function valued({ heading, label, value, limits = {}, make }) {
  for (let given = value; ;) {
    given = await dialog((close) => {
      const field = h("input", { name: "value", value: given, required: true, autocomplete: "off", autocapitalize: "none", spellcheck: "false", onfocus: () => field.select(), ...limits });
      const submit = (event) => {
        event.preventDefault();
        close(field.value.trim());
      };
      return h("form", { onsubmit: submit }, h("h2", { id: "dialog-title" }, heading), h("label", {}, label, field),
        h("div", { class: "buttons" }, h("button", { type: "button", onclick: () => close() }, "Cancel"), h("button", { class: "main" }, "Next")));
    });
    if (!given || await change({ ...make(given), back: "Back" })) return;
  }
}

function actions(context, node, all) {
  const heir = all.find((it) => it.role === "joining" && it.health !== "down");
  const { name } = node;
  const path = (verb) => `v1/nodes/${node.node}/${verb}`;
  const basis = (setting) => ({ shown: node, path: `v1/nodes/${node.node}`, part: (it) => it[setting] });
  const allowed = context.may("operate");
  const ask = (words, options) => h("button", { type: "button", disabled: !allowed, onclick: () => valued(options) }, words);
  const gone = node.health === "down";
  return h("div", { class: "buttons" },
    node.drained
      ? act(context, "End the drain", () => ({ title: `Send clients to ${name} again?`, button: "End the drain", path: path("undrain") }))
      : !gone && act(context, "Drain", () => ({ title: `Drain ${name}?`, button: "Drain", path: path("drain") })),
    !gone && node.role === "member" && act(context, "Let it leave", () => ({ title: `Let ${name} leave the mesh?`, button: "Let it leave", path: path("leave") })),
    ask("Change its weight", {
      heading: `Weight of ${name}`, label: "Share of the ring, 1 to 1000; 100 is one share", value: node.weight, limits: { type: "number", min: 1, max: 1000 },
      make: (to) => ({ title: `Change the weight of ${name}?`, button: "Change", path: path("weight"), query: { to }, basis: basis("weight") }),
    }),
    ask("Change its zone", {
      heading: `Zone of ${name}`, label: "Copies spread over zones", value: node.zone,
      make: (to) => ({ title: `Change the zone of ${name}?`, button: "Change", path: path("zone"), query: { to }, basis: basis("zone") }),
    }),
    gone && ask("Replace it", {
      heading: `Replace ${name}`, label: "Name or id of the new node: start it first", value: heir?.name ?? "",
      make: (to) => ({ title: `Replace ${name} by ${to}?`, button: "Replace", path: path("replace"), query: { with: to } }),
    }),
    gone && act(context, "Remove it", () => ({ title: `Remove ${name} permanently?`, button: "Remove", path: path("remove"), name }), "danger"));
}

function tier(stats) {
  if (stats.tier_rings_without_space) return "closed: its disk has too little space";
  if (stats.tier_rings_denied) return "closed: the node may not use its folder";
  if (stats.tier_rings_failed) return "closed: its disk fails";
  if (stats.tier_rings_stalled) return "its disk does not answer";
  const budget = percent(stats.tier_budget_left_bytes / stats.tier_budget_bytes);
  return `${bytes(stats.tier_value_bytes - (stats.tier_store_value_bytes ?? 0))} of ${bytes(stats.tier_size_bytes)}, ${count(stats.tier_hits)} hits, ${budget} of the write budget left`;
}

function facts(node, at) {
  const pairs = [
    ["Address", h("span", { class: "mono" }, `${node.address}${node.shards > 1 ? ` and ${some(node.shards - 1, "port")} above` : ""}`)],
    ["Id", h("span", { class: "mono" }, node.node)],
    ["Zone", node.zone],
    ["Version", node.version || "unknown"],
    node.uptime_seconds !== null && ["Runs for", span(node.uptime_seconds)],
    ["Partitions", `${count(node.partitions)}, weight ${node.weight}`],
    node.stats && ["Entries", count(node.stats.entries)],
    node.stats && ["Hints for other nodes", count(node.stats.hints)],
    node.certificate_expires && ["Certificate", `ends in ${span(node.certificate_expires - at)}`],
    node.disk && ["Disk", node.disk.trouble ?? node.disk.read_trouble ?? `${bytes(node.disk.disk_bytes)}, stores writes`],
    node.stats?.tier_size_bytes > 0 && ["SSD tier", tier(node.stats)],
    node.clock_wrong_by_ms !== null && ["Clock", `${Math.abs(node.clock_wrong_by_ms)} ms ${node.clock_wrong_by_ms < 0 ? "behind" : "ahead of"} the mesh's time`],
  ].filter(Boolean);
  return h("dl", { class: "facts" }, pairs.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]));
}

function counters(node) {
  const rows = Object.entries(node.stats ?? {}).filter(([, value]) => value > 0)
    .map(([name, value]) => h("tr", {}, h("th", { scope: "row" }, name.replaceAll("_", " ")), h("td", { class: "number" }, value.toLocaleString("en"))));
  return h("details", { class: "panel" }, h("summary", {}, "All counters since its start"), table("Counters", [["Counter"], ["Value", "number"]], rows));
}

function one(context, { mesh, history }, id) {
  const node = mesh.nodes.find((it) => it.node === id) ?? mesh.nodes.find((it) => it.name === id);
  const back = h("p", {}, h("a", { href: "#/nodes" }, "All nodes"));
  if (!node) return [back, h("h1", {}, id), h("p", { class: "note" }, "The mesh has no node of this name or id. A removed node is forgotten after some days.")];
  return [
    back,
    h("div", { class: "head" }, h("h1", {}, node.name), health(node)),
    node.error && h("p", { class: "note bad" }, prose(`It does not answer ${mesh.asked}: ${node.error}`)),
    !node.error && node.state && node.state !== "ready" && h("p", { class: "note" }, prose(node.state)),
    node.role === "removed" ? h("p", { class: "note" }, "This node is removed. Other nodes rebuild its copies.")
      : [actions(context, node, mesh.nodes), locked(context)],
    node.stats && h("p", { class: "small" }, h("a", { href: `#/traffic/node/${encodeURIComponent(node.name)}` }, "Latency and all charts of this node")),
    node.stats && figures([node], history?.nodes[node.name]),
    panel("Facts", null, h("div", { class: "body" }, facts(node, mesh.at))),
    node.stats && counters(node),
  ];
}

export function view(context, id) {
  const element = h("div", { class: "view" });
  return { element, update: (state) => show(element, id ? one(context, state, id) : all(state)) };
}
