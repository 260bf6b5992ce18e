// The charts of the cluster's traffic. The members keep 10 minutes of history.
import { call } from "./api.js";
import { chart } from "./chart.js";
import { html, update } from "./dom.js";
import { compact, count, latency, percent } from "./format.js";

const INTERVALS_MAX = 300;
const STORAGE_KEY = "hypercache.history";
const PARTIAL = "The shaded times are partial: a member that had traffic then has restarted, has left or does not answer.";

// The points by interval number. They last as long as the browser tab, and so outlive a member whose history is lost.
const saved = JSON.parse(sessionStorage.getItem(STORAGE_KEY));
const history = new Map(saved?.points);
let clusterId = saved?.clusterId;
let intervalMs = 0;
let fetchedAt = 0;
let missingCount = 0;

/** Returns a point for each interval. It has no values if no member has reported on that interval. */
async function fetchHistory(cluster) {
  if (clusterId !== cluster.cluster_id) {
    history.clear();
    [clusterId, fetchedAt] = [cluster.cluster_id, 0];
  }
  const missed = fetchedAt ? Math.ceil((Date.now() - fetchedAt) / intervalMs) + 1 : INTERVALS_MAX;
  const { interval_seconds, last, points, missing } = await call("history", { intervals: Math.max(1, Math.min(missed, INTERVALS_MAX)) });
  intervalMs = interval_seconds * 1000;
  // A member that answers again may have its part of the earlier points.
  fetchedAt = Object.keys(missing).length < missingCount ? 0 : Date.now();
  missingCount = Object.keys(missing).length;
  points.forEach((point, index) => {
    const number = last - (points.length - 1 - index);
    // A complete point is final: after all members have restarted, none of them knows what a later copy of it lacks.
    if (history.get(number)?.partial !== false) history.set(number, point);
  });
  for (const number of history.keys()) if (number <= last - INTERVALS_MAX || number > last) history.delete(number);
  sessionStorage.setItem(STORAGE_KEY, JSON.stringify({ clusterId, points: [...history] }));
  const first = Math.min(last, ...history.keys());
  return Array.from({ length: last - first + 1 }, (_, index) => ({ ...history.get(first + index), time: (first + index) * intervalMs }));
}

export function trafficCharts() {
  const charts = [
    chart({ title: "Requests per second", series: [["all members", "requests_per_second"]], format: count, axisFormat: compact, least: 4 }),
    chart({ title: "Latency", series: [["p50", "p50_ms"], ["p90", "p90_ms"], ["p99", "p99_ms"]], format: latency, least: 0.02 }),
    chart({ title: "Hit ratio", series: [["all stores", "hit_ratio"]], format: percent, least: 1 }),
    chart({ title: "Errors per second", series: [["all members", "errors_per_second"]], format: count, axisFormat: compact, least: 4 }),
  ];
  const note = html("p", { class: "card note warn" });
  return {
    element: html("div", { class: "stack" }, html("div", { class: "halves" }, charts.map((each) => each.element)), note),
    /** Updates the charts, and returns the latest point. */
    async refresh(cluster) {
      const points = await fetchHistory(cluster);
      charts.forEach((each) => each.show(points));
      update(note, points.some((point) => point.partial) && PARTIAL);
      return points.at(-1);
    },
  };
}
