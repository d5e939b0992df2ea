// First what is wrong, since when and what to do; then how the mesh does.

import { meter } from "./chart.js";
import { figures } from "./figures.js";
import { current, health, used } from "./member.js";
import { h, icon, panel, prose, show, table } from "./page.js";
import { predictions } from "./predictions.js";
import { regions } from "./regions.js";
import { bytes, count, percent, some, span } from "./words.js";

export const title = "Overview";

/** A screen reader says this again whenever it changes, so times stand beside it. */
const told = (...words) => h("div", { class: "told", role: "status" }, words);

function verdict({ check, at }) {
  const [worst, ...more] = check.findings;
  if (!worst) {
    return h("section", { class: "verdict good" }, icon("good"), told(h("h1", {}, "All is well"), h("p", {}, prose(check.why))));
  }
  const kind = worst.severity === "CRITICAL" ? "bad" : "warn";
  const rest = more.length > 0 && h("a", { href: "#/checks" }, `${some(more.length, "more finding")}`);
  return h("section", { class: `verdict ${kind}` }, icon(kind),
    told(h("h1", {}, prose(worst.what)), h("p", {}, prose(worst.fix))),
    h("p", { class: "since" }, `Seen for ${span(at - worst.since)}. `, rest));
}

function rollout({ rollout: { safe, blocking, warnings } }) {
  const words = safe ? "You can stop one node now" : "Do not stop a node now";
  // The page of checks has the reasons.
  const why = safe ? warnings : blocking.map((line) => line.split(": ")[0]);
  return panel("Restarts and upgrades", h("a", { href: "#/checks", class: "small" }, "Details"),
    h("div", { class: `finding ${safe ? "good" : "warn"}` }, icon(safe ? "good" : "warn"), h("strong", {}, words),
      h("p", { class: "muted" }, why.length > 0 ? prose(why[0]) : "All copies are in sync, so no data is lost.")));
}

function layout({ ring, transition, plan }) {
  const changes = transition ? "Partitions move to their new owners" : (plan.staged !== null && `Version ${plan.staged} is staged`);
  return panel("Layout", h("a", { href: "#/ring", class: "small" }, "Ring"),
    h("div", { class: `finding ${changes ? "warn" : "good"}` }, icon(changes ? "warn" : "good"),
      h("strong", {}, ring ? `Version ${ring.layout.epoch}, ${ring.agreed ? "agreed by all members" : "not yet agreed by all"}` : "No layout yet"),
      h("p", { class: "muted" }, changes ? prose(changes) : "No partitions move.")));
}

function row(node) {
  return h("tr", { class: node.health === "down" ? "dim" : null, "data-of": node.node },
    h("th", { scope: "row" }, h("a", { href: `#/nodes/${encodeURIComponent(node.node)}` }, node.name)),
    h("td", {}, health(node)),
    h("td", { class: "number" }, node.rates ? count(node.rates.requests) : "–"),
    h("td", { class: "number mid" }, percent(node.rates?.hit_ratio)),
    h("td", { class: "number" }, node.stats ? [bytes(node.stats.memory_bytes), meter(used(node))] : "–"));
}

export function view() {
  const [top, figureRow, rest] = [h("div", {}), h("div", {}), h("div", { class: "view" })];
  const update = ({ mesh, history }) => {
    const nodes = current(mesh);
    show(top, verdict(mesh));
    show(figureRow, figures(nodes, history?.mesh));
    const columns = [["Node"], ["State"], ["Requests/s", "number"], ["Hit ratio", "number mid"], ["Memory", "number"]];
    show(rest,
      h("div", { class: "columns" }, rollout(mesh), layout(mesh)),
      panel("Nodes", h("span", { class: "muted small" }, some(nodes.length, "node")), table("Nodes", columns, nodes.map(row))),
      regions(mesh), predictions(mesh));
  };
  return { element: h("div", { class: "view" }, top, figureRow, rest), update };
}
