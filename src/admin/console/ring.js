// Who owns how much, and how a change of the layout stands.

import { act, locked } from "./change.js";
import { meter, ring as drawn, swatch } from "./chart.js";
import { h, panel, prose, show, table } from "./page.js";
import { bytes, count, list, percent, some } from "./words.js";

export const title = "Ring";

/** Nodes that give partitions away, and those that get them, with how far they are. */
function moves({ plan: it, nodes }, moving) {
  const missing = (share) => (moving && nodes.find((node) => node.node === share.node)?.stats?.partitions_missing) || 0;
  const sources = it.shares.filter((share) => share.next < share.partitions);
  const targets = it.shares.filter((share) => share.next > share.partitions || missing(share) > 0);
  if (targets.length === 0) return null;
  const most = Math.max(...it.shares.map((share) => Math.abs(share.next - share.partitions)), 1);
  const source = (share) => h("li", {}, h("strong", {}, share.name), meter((share.partitions - share.next) / most, 1),
    h("span", { class: "muted small" }, `${moving ? "gives" : "will give"} ${some(share.partitions - share.next, "partition")}`));
  const target = (share) => {
    const all = Math.max(share.next - share.partitions, missing(share));
    const there = all - missing(share);
    return h("li", {}, h("strong", {}, share.name), meter(moving ? there / all : all / most, 1),
      h("span", { class: "muted small" }, moving ? `has ${count(there)} of ${some(all, "partition")}` : `will get ${some(all, "partition")}`));
  };
  return h("div", { class: "moves" },
    h("div", {}, h("h3", {}, "From"), h("ul", {}, sources.length > 0 ? sources.map(source) : h("li", { class: "muted" }, "the other owners"))),
    h("div", {}, h("h3", {}, "To"), h("ul", {}, targets.map(target))));
}

/** `It waits for mesh-2 to be up: …`, and further reasons, a paragraph each. */
const waits = (what, reasons) => reasons.split("; ").filter(Boolean).map((reason) => h("p", {}, prose(reason.replace(/^waiting/, `${what} waits`))));

/** The effect of a plan, without its progress. It has only arrays, because routes order the fields of objects differently. */
const outcome = (it) => [it.active.map(({ epoch }) => epoch), it.shares.map(({ node, zone, weight, next }) => [node, zone, weight, next]), it.partitions_at_risk];

function plan(context, mesh) {
  const { plan: it } = mesh;
  const moving = it.active.length > 1;
  const staged = it.staged !== null;
  if (!moving && !staged) {
    return panel("Changes", null, h("div", { class: "body" }, h("p", {}, "Nothing is staged, and no partitions move."),
      waits("The next change", it.waits)));
  }
  // The version of a staged layout stays the same when more changes are staged.
  const basis = { shown: it, path: "v1/plan", part: outcome };
  const changed = it.shares.filter((share) => share.next !== share.partitions);
  // A node that starts without its data is a new one with an old name.
  const twice = (name) => it.shares.filter((share) => share.name === name).length > 1;
  const [again, joins, leaves] = [
    it.joins.filter((name) => it.leaves.includes(name)), it.joins.filter((name) => !it.leaves.includes(name)), it.leaves.filter((name) => !it.joins.includes(name)),
  ];
  const rows = changed.map((share) => h("tr", {}, h("th", { scope: "row" }, share.name, twice(share.name) && h("span", { class: "muted small mono" }, share.node.slice(0, 16))),
    h("td", { class: "number" }, count(share.partitions)), h("td", { class: "number" }, count(share.next)),
    h("td", { class: "number" }, `${share.next > share.partitions ? "+" : "−"}${count(Math.abs(share.next - share.partitions))}`)));
  const size = it.move_bytes === null || it.move_bytes === undefined ? "" : `, about ${bytes(it.move_bytes)}`;
  const facts = [
    again.length > 0 && `${list(again)} started without data, and ${again.length === 1 ? "takes its" : "take their"} old place again.`,
    joins.length > 0 && `${list(joins)} will join.`,
    leaves.length > 0 && `${list(leaves)} will leave.`,
    it.moves > 0 && `${some(it.moves, "copy", "copies")} of partitions move${size}.`,
    staged && it.moves === 0 && "They move no partitions.",
  ].filter(Boolean);
  return panel(moving ? "A change is under way" : "Staged changes", null,
    h("div", { class: "body" },
      facts.map((words) => h("p", {}, words)), waits("It", it.waits),
      moves(mesh, moving),
      it.warnings.length > 0 && h("ul", { class: "warnings" }, it.warnings.map((words) => h("li", {}, prose(words)))),
      staged && h("div", { class: "buttons" },
        act(context, "Apply now", () => ({ title: `Apply version ${it.staged} of the layout?`, button: "Apply", path: "v1/plan/commit", query: { version: it.staged }, basis }), "main"),
        act(context, "Discard", () => ({ title: "Discard what is staged?", button: "Discard", method: "DELETE", path: "v1/plan", basis }))),
      it.partitions_at_risk > 0 && h("div", { class: "buttons" },
        act(context, "Go on without the lost nodes", () => ({
          title: "Go on without the lost nodes?", button: "Accept the loss", path: "v1/plan/skip-dead", query: { accept_data_loss: "true" }, basis, name: "lost",
        }), "danger")),
      (staged || it.partitions_at_risk > 0) && locked(context)),
    rows.length > 0 && table("Partitions of each node before and after", [["Node"], ["Now", "number"], ["Next", "number"], ["Change", "number"]], rows));
}

export function view(context) {
  const element = h("div", { class: "view" });
  const update = ({ mesh }) => {
    const { ring } = mesh;
    const order = (a, b) => a.localeCompare(b, "en", { numeric: true });
    const members = [...(ring?.members ?? [])].sort((a, b) => order(a.zone, b.zone) || order(a.name, b.name));
    const names = [...new Set(members.map((member) => member.zone))];
    const zones = names.map((name) => ({ name: `Zone ${name}`, share: members.filter((member) => member.zone === name).reduce((sum, member) => sum + member.share, 0) }));
    const rows = members.map((member, at) => h("tr", {},
      h("th", { scope: "row" }, swatch(at), h("a", { href: `#/nodes/${encodeURIComponent(mesh.nodes.find((it) => it.name === member.name)?.node ?? member.name)}` }, member.name)),
      h("td", {}, member.zone), h("td", { class: "number mid" }, member.weight),
      h("td", { class: "number" }, count(member.partitions)), h("td", { class: "number" }, percent(member.share))));
    const agreed = ring && (ring.agreed ? "agreed by all members" : "not yet agreed by all members");
    show(element,
      h("div", { class: "head" }, h("h1", {}, title), ring && h("p", { class: "muted" }, `Layout ${ring.layout.epoch}, ${agreed}`)),
      ring ? h("div", { class: "columns" },
        panel("Shares", null, h("div", { class: "ring" }, drawn(members, zones, String(members.length), members.length === 1 ? "node" : "nodes")),
          h("div", { class: "body" }, h("p", { class: "muted small" }, "Each key belongs to a partition, and several nodes have a copy of each partition. ", zones.length > 1
            ? `The outer ring shows the zones: ${list(zones.map((zone) => `${zone.name.slice(5)} has ${percent(zone.share)}`))}. The copies of a key are in different zones, as far as there are enough.`
            : "All nodes are in one zone, so an outage of that zone stops the whole mesh.")),
          table("Shares of the ring", [["Node"], ["Zone"], ["Weight", "number mid"], ["Partitions", "number"], ["Share", "number"]], rows)),
        // On a phone a change comes first.
        h("div", { class: mesh.plan.active.length > 1 || mesh.plan.staged !== null ? "first" : null }, plan(context, mesh)))
        : h("p", { class: "note" }, "There is no layout yet: the mesh waits for more nodes."));
  };
  return { element, update };
}
