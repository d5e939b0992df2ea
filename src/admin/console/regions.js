// The links to other regions: their state, lag and backlog.

import { h, panel, state, table } from "./page.js";
import { bytes, list, span, took } from "./words.js";

const STATES = {
  in_sync: ["good", "in sync"], behind: ["warn", "behind"], resyncing: ["warn", "resyncing"],
  refused: ["bad", "refused"], connecting: ["idle", "connecting"], cut_off: ["bad", "cut off"],
};
const NAMES_SHOWN = 4;

const lag = (ms) => (ms < 10_000 ? `${(ms / 1000).toFixed(1)}\u00a0s` : span(ms / 1000).replace(" ", "\u00a0"));

/** The names of the linked namespaces. Those that cause the link's state come first. */
function namespaces(link) {
  const causes = (it) => it.state === link.state;
  const names = [...link.namespaces].sort((a, b) => causes(b) - causes(a)).map((it) => (it.problem ? `${it.name} (${it.problem})` : it.name));
  return list(names.length > NAMES_SHOWN + 1 ? [...names.slice(0, NAMES_SHOWN), `${names.length - NAMES_SHOWN} more`] : names) || "none";
}

/** The entries that do not cross, one line for each reason. */
function refusals(link) {
  const lines = link.namespaces.flatMap((it) => [
    ...(it.refused ?? []).map((refused) => `${it.name}: ${refused.entries} refused${refused.is_current ? "" : " earlier"}, because ${refused.why}`),
    ...(it.refusing ?? []).map((reason) => `${it.name}: this region refuses entries (${reason})`),
  ]);
  return [link.problem, ...lines].filter(Boolean).map((line) => h("span", { class: "muted small block" }, line));
}

function row(link) {
  const [kind, words] = STATES[link.state] ?? ["idle", link.state];
  return h("tr", { "data-of": link.name },
    h("th", { scope: "row" }, link.name),
    h("td", {}, state(kind, words), ...refusals(link)),
    h("td", { class: "number" }, lag(link.lag_ms)),
    h("td", { class: "number" }, link.backlog_keys > 0 ? bytes(link.backlog_bytes) : "empty",
      link.full_in_seconds !== null && h("span", { class: "muted small block" }, `full in ${span(link.full_in_seconds)}`)),
    h("td", { class: "number mid" }, link.round_trip_ms > 0 && link.state !== "cut_off" ? took(link.round_trip_ms * 1000) : "–"),
    h("td", { class: "mid" }, namespaces(link)));
}

/** The panel of the overview; `false` in a mesh without links. */
export function regions({ regions: links = [] }) {
  const columns = [["Region"], ["State"], ["Lag", "number"], ["Backlog", "number"], ["Round trip", "number mid"], ["Namespaces", "mid"]];
  return links.length > 0 && panel("Regions", h("span", { class: "muted small" }, h("code", {}, "meshwork region status")),
    table("Links to other regions", columns, links.map(row)));
}
