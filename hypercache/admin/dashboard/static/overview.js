// The overview: health, traffic, members, the ring and the latest events.
import { call } from "./api.js";
import { mainMembers, missingFrom, nameById, nameOf, reportsOf, stateOf, storesOf, sum } from "./cluster.js";
import { html, svg, update } from "./dom.js";
import { eventTable } from "./events.js";
import { bytes, capitalized, count, duration, latency, percent } from "./format.js";
import { memoryCard, sizeOfLimit } from "./memory.js";
import { externalReplicasCard, importsCard } from "./migration.js";
import { remotesCard } from "./remotes.js";
import { rebalancingCard, ringCard } from "./ring.js";
import { numberColumn, table, textColumn } from "./table.js";
import { trafficCharts } from "./traffic.js";
import { badge, card, muted, partialNote, stateBadge, terms, toneOf } from "./widgets.js";

const ICONS = { healthy: "M7.5 12.5l3 3 6-6.5", degraded: "M12 7v6m0 4v0", unavailable: "M8.5 8.5l7 7m0-7l-7 7", unknown: "M8 12h8" };
const UNKNOWN = { verdict: "unknown", reasons: [{ text: "There is no current report on the cluster." }] };
const EVENTS_COUNT = 4;

const isUp = (member) => stateOf(member) === "up";
const reasonLine = ({ text, advice }) => [text, advice && muted(` – ${advice}`)];

function healthBanner({ verdict, reasons }) {
  const lines = reasons.length ? reasons.map(reasonLine) : ["All members are up, and every slot is served."];
  return html(
    "div",
    { class: `health ${toneOf(verdict)}` },
    svg("svg", { viewBox: "0 0 24 24", "aria-hidden": "true" }, svg("circle", { cx: 12, cy: 12, r: 12 }), svg("path", { d: ICONS[verdict] })),
    html("div", {}, html("h2", {}, capitalized(verdict)), html("ul", {}, lines.map((line) => html("li", {}, line)))),
  );
}

function headlineFigures(cluster, traffic) {
  const [reports, members] = [reportsOf(cluster), mainMembers(cluster)];
  return [
    ["Members up", `${members.filter(isUp).length} of ${members.length}`],
    ["Requests/s", count(traffic.requests_per_second)],
    ["Latency, p99", latency(traffic.p99_ms)],
    ["Hit ratio", percent(traffic.hit_ratio)],
    ["Keys", count(sum(storesOf(cluster), (store) => store.primary_keys))],
    ["Memory", bytes(sum(reports, (report) => report.memory.used))],
    ["Resident", bytes(sum(reports, (report) => report.memory.rss))],
    ["Clients", count(sum(reports, (report) => report.clients?.connected))],
  ];
}

const memoryCell = (used, { report }) => sizeOfLimit(used, report?.memory.key_limit ?? report?.memory.maxmemory);

function pauseText({ members }) {
  const paused = members.filter((member) => member.report?.longest_pause);
  const [worst] = paused.sort((a, b) => b.report.longest_pause.ms - a.report.longest_pause.ms);
  if (!worst) return "No pause of 10 ms in the last 10 minutes.";
  const { ms, cpu_ms, event, age_seconds } = worst.report.longest_pause;
  return `Longest pause in the last 10 minutes: ${latency(ms)} in ${event} on ${nameOf(worst)}, ${duration(age_seconds)} ago, with ${latency(cpu_ms)} of CPU time.`;
}

function roleCell(role, { workers }) {
  if (!workers.length) return role === "leader" ? badge("Leader", "info") : capitalized(role);
  const [up, all] = [workers.filter(isUp).length, `${workers.length} ${workers.length === 1 ? "worker" : "workers"}`];
  return ["Proxy ", up === workers.length ? muted(all) : badge(`${up} of ${all}`, "warn")];
}

function heldBackText(cluster) {
  const reasons = cluster.feature_level_held_by.map(({ id_str, reason }) => `${nameById(cluster, id_str)} ${reason}`);
  return reasons.length ? `The feature level is held back because ${reasons.join("; ")}.` : null;
}

const memberTable = () =>
  table({
    label: "Members",
    key: (member) => member.id_str,
    columns: [
      textColumn("Name", nameOf, (name, member) => html("strong", { title: `id ${member.id_str}` }, name)),
      textColumn("State", (member) => member.shownState, stateBadge),
      textColumn("Role", (member) => member.shownRole, roleCell),
      textColumn("Zone", (member) => member.zone || "–"),
      textColumn("Address", (member) => member.client_address || member.address, muted),
      textColumn("Version", (member) => member.report?.version ?? "", (version, member) => version || muted(member.report_error)),
      numberColumn("Uptime", (member) => member.report?.uptime_seconds, duration),
      numberColumn("Requests/s", (member) => member.total((report) => report.traffic.requests_per_second), count),
      numberColumn("Keys held", (member) => member.report?.keys, count),
      numberColumn("Memory", (member) => member.report?.memory.used, memoryCell),
      numberColumn("Resident", (member) => member.total((report) => report.memory.rss), bytes),
      numberColumn("Lag", (member) => (member.report ? member.lag_seconds : null), duration),
    ],
  });

function roleOf(cluster, member) {
  if (member.type !== "cache") return member.type;
  if (member.id_str === cluster.leader_str) return "leader";
  return member.role === "none" ? "cache" : member.role;
}

export function overviewPage() {
  const health = html("div");
  const figures = html("dl", { class: "figures" });
  const [traffic, members, ring, events] = [trafficCharts(), memberTable(), ringCard(), eventTable()];
  const [level, pause, heldBack] = [html("span", { class: "muted" }), html("p", { class: "note" }), html("p", { class: "note" })];
  const occasional = [rebalancingCard(), importsCard(), externalReplicasCard(), remotesCard()];
  const memory = memoryCard();
  const partial = partialNote();
  let latest = {};
  let [shown, isConnected] = [null, true];

  function showState() {
    update(health, healthBanner(isConnected ? shown.health : UNKNOWN));
    if (!shown) return;
    update(figures, terms(headlineFigures(shown, latest).map(([name, value]) => [name, isConnected ? value : "–"])));
    const rowOf = (member) => ({ ...member, shownRole: roleOf(shown, member), shownState: isConnected ? stateOf(member) : "unknown" });
    members.show(mainMembers(shown).map(rowOf));
  }

  return {
    content: [
      html("section", { class: "card" }, health, figures, partial.element),
      ...occasional.map((each) => each.element),
      traffic.element,
      card("Members", level, members.element, pause, heldBack),
      memory.element,
      html("div", { class: "split" }, ring.element, card("Recent events", html("a", { href: "#events" }, "All events"), events.element)),
    ],
    disconnected() {
      [latest, isConnected] = [{}, false];
      showState();
    },
    async refresh(cluster) {
      [shown, isConnected] = [cluster, true];
      showState();
      partial.show(missingFrom(cluster.members));
      update(level, `Feature level ${cluster.feature_level}`);
      update(pause, pauseText(cluster));
      update(heldBack, heldBackText(cluster));
      memory.show(cluster);
      ring.show(cluster);
      occasional.forEach((each) => each.show(cluster));
      const [point, { rows }] = await Promise.all([traffic.refresh(cluster), call("events")]);
      latest = point;
      showState();
      events.show(rows.slice(0, EVENTS_COUNT));
    },
  };
}
