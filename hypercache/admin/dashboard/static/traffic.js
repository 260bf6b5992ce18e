// The charts of the cluster's traffic. The members keep 10 minutes of history.
import { call } from "./api.js";
import { chart } from "./chart.js";
import { html } from "./dom.js";
import { compact, count, latency, percent } from "./format.js";

const INTERVALS_MAX = 300;

// The points by interval number. They outlive the page, and with it a member whose history is lost.
const history = new Map();
let intervalMs = 0;
let fetchedAt = 0;

async function fetchHistory() {
  const missed = intervalMs ? Math.ceil((performance.now() - fetchedAt) / intervalMs) + 1 : INTERVALS_MAX;
  const { interval_seconds, last, points } = await call("history", { intervals: Math.min(missed, INTERVALS_MAX) });
  intervalMs = interval_seconds * 1000;
  fetchedAt = performance.now();
  points.forEach((point, index) => {
    const number = last - (points.length - 1 - index);
    history.set(number, { ...point, time: number * intervalMs });
  });
  for (const number of history.keys()) if (number <= last - INTERVALS_MAX || number > last) history.delete(number);
  return [...history.values()].sort((a, b) => a.time - b.time);
}

export function trafficCharts() {
  const charts = [
    chart({ title: "Requests per second", series: [["all members", "requests_per_second"]], format: count, axisFormat: compact, least: 4 }),
    chart({ title: "Latency", series: [["p50", "p50_ms"], ["p90", "p90_ms"], ["p99", "p99_ms"]], format: latency, least: 0.02 }),
    chart({ title: "Hit ratio", series: [["all stores", "hit_ratio"]], format: percent, least: 1 }),
    chart({ title: "Errors per second", series: [["all members", "errors_per_second"]], format: count, axisFormat: compact, least: 4 }),
  ];
  return {
    element: html("div", { class: "halves" }, charts.map((each) => each.element)),
    /** Updates the charts, and returns the latest point. */
    async refresh() {
      const points = await fetchHistory();
      charts.forEach((each) => each.show(points));
      return points.at(-1) ?? {};
    },
  };
}
