// What more or less memory would bring, which namespaces fill up, and how many nodes the load calls for.

import { h, icon, panel, table } from "./page.js";
import { percent, some, span } from "./words.js";

const SIZES = [["half", "Half the memory"], ["now", "Now"], ["twice", "Twice"], ["four_times", "Four times"]];

function row(name, ratios) {
  return h("tr", { "data-of": name }, h("th", { scope: "row" }, name),
    SIZES.map(([size]) => h("td", { class: "number" }, percent(ratios[size]))));
}

function hits({ hit_ratio, namespaces }, hasTier) {
  if (!hit_ratio) return h("p", { class: "empty" }, "Hit ratios for other amounts of memory appear after enough reads.");
  const read = namespaces.filter((it) => it.hit_ratio);
  return table("Predicted hit ratios", [[hasTier ? "Hits from memory, without the SSD tier" : "Hit ratio"], ...SIZES.map(([, title]) => [title, "number"])],
    [row("All reads", hit_ratio), ...(read.length > 1 ? read.map((it) => row(it.name, it.hit_ratio)) : [])]);
}

function filling({ name, full }) {
  return h("div", { class: "finding warn" }, icon("warn"),
    h("strong", {}, full.in_seconds === 0 ? `${name} is full` : `${name} will be full in ${span(full.in_seconds)}`),
    h("p", { class: "muted" }, `The limit is ${full.limit} of ${full.node}.`));
}

/** The panel of the overview. */
export function predictions({ predictions: all, nodes }) {
  const hasTier = nodes.some((node) => node.stats?.tier_size_bytes > 0);
  const wanted = all.nodes_wanted;
  const beside = wanted && h("span", { class: "muted small" },
    `${some(wanted.nodes, "node")} wanted${wanted.reason === "minimum" ? "" : `, ${wanted.why}`}`);
  return panel("Predictions", beside, all.namespaces.filter((it) => it.full).map(filling), hits(all, hasTier));
}
