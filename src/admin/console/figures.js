// The four figures that say how a node or a mesh does, with their last 15 minutes.

import { line } from "./chart.js";
import { used } from "./member.js";
import { h } from "./page.js";
import { bytes, count, percent } from "./words.js";

function figure(title, now, unit, values, more = {}) {
  const known = values.filter((value) => value !== null);
  const label = known.length > 1 ? `${title} in the last 15 minutes` : `${title}: no history yet`;
  return h("section", { class: "panel figure" }, h("h2", {}, title),
    h("p", { class: "now" }, now, " ", unit && h("small", {}, unit)), line(values, { label, ...more }));
}

/** The shares of memory and SSD tier in all hits since the start; empty without a tier. */
function tiers(nodes) {
  const sum = (name) => nodes.reduce((all, node) => all + (node.stats?.[name] ?? 0), 0);
  if (sum("tier_size_bytes") === 0 || sum("hits") === 0) return "";
  const cold = Math.min(1, sum("tier_hits") / sum("hits"));
  return `hits so far: ${percent(1 - cold)} memory, ${percent(cold)} SSD tier`;
}

/** Of these nodes together, with their rates of the last 15 minutes. */
export function figures(nodes, points = []) {
  const rates = nodes.map((node) => node.rates).filter(Boolean);
  const sum = (name) => rates.reduce((all, rate) => all + rate[name], 0);
  const reads = rates.filter((rate) => rate.hit_ratio !== null && rate.requests > 0);
  const asked = reads.reduce((all, rate) => all + rate.requests, 0);
  const ratio = asked > 0 ? reads.reduce((all, rate) => all + rate.hit_ratio * rate.requests, 0) / asked : null;
  const errors = sum("errors");
  const memory = nodes.reduce((all, node) => all + (node.stats?.memory_bytes ?? 0), 0);
  const limit = nodes.reduce((all, node) => all + (node.stats?.memory_limit_bytes ?? 0), 0);
  const part = nodes.length === 1 ? used(nodes[0]) : memory / (limit || 1);
  return h("div", { class: "figures" },
    figure("Requests", count(sum("requests")), "a second", points.map((point) => point.requests)),
    figure("Hit ratio", percent(ratio), tiers(nodes) || (ratio === null ? "no reads now" : ""), points.map((point) => point.hit_ratio), { top: 1 }),
    figure("Errors", count(errors), "a second", points.map((point) => point.errors), { top: 1, kind: errors > 0 ? "bad" : "" }),
    figure("Memory", bytes(memory), `${Math.round(part * 100)} % used`, points.map((point) => point.memory_bytes), { top: limit }));
}
