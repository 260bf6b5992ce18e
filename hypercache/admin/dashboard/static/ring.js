// The ring: the share of the slots that each node serves and holds, and the progress of rebalancing.
import { cacheNodes, nameById, nameOf, reportsOf, sum } from "./cluster.js";
import { html, svg, update } from "./dom.js";
import { bytes, count, percent } from "./format.js";
import { numberColumn, table, textColumn } from "./table.js";
import { badge, bar, card, color, swatch } from "./widgets.js";

const SLOTS = 16384;
const GAP = 80;

function arcs(nodes) {
  // A slot can have different primaries in different stores.
  const total = Math.max(SLOTS, nodes.reduce((slots, node) => slots + (node.primary ?? 0), 0));
  const circle = { cx: 50, cy: 50, r: 43, pathLength: total, transform: "rotate(-90 50 50)" };
  let start = 0;
  const served = nodes.filter((node) => node.primary).map((node) => {
    const dashes = { "stroke-dasharray": `${Math.max(1, node.primary - (node.primary < total ? GAP : 0))} ${total}`, "stroke-dashoffset": -start };
    start += node.primary;
    return svg("circle", { ...circle, ...dashes, style: color(node.index) });
  });
  return [svg("circle", circle), served];
}

export function ringCard() {
  const drawing = svg("svg", { viewBox: "0 0 100 100", role: "img", "aria-label": "Each node's share of the primary slots" });
  const copies = html("span", { class: "muted" });
  const legend = table({
    label: "Slots by node",
    key: (node) => node.id,
    columns: [
      textColumn("Node", (node) => node.name, (name, node) => [swatch(node.index), name]),
      numberColumn("Primary", (node) => node.primary, count),
      numberColumn("Ring share", (node) => node.held, count),
      numberColumn("Weight", (node) => node.weight, count),
    ],
  });
  return {
    element: card("Ring", copies, html("div", { class: "ring padded" }, drawing, legend.element)),
    show(cluster) {
      const nodes = cacheNodes(cluster).map((member, index) => ({
        index,
        id: member.id_str,
        name: nameOf(member),
        primary: member.report?.slots.primary,
        held: member.slots,
        weight: cluster.ring.find((each) => each.id_str === member.id_str)?.vnodes ?? 0,
      }));
      const unserved = reportsOf(cluster).flatMap((report) => report.slots?.unserved ?? []);
      // Without a majority, a node cannot know which slots the others serve.
      const served = cluster.majority && unserved.length ? SLOTS - Math.min(...unserved) : null;
      update(
        drawing,
        arcs(nodes),
        svg("text", { class: "total", x: 50, y: 51 }, count(served)),
        svg("text", { x: 50, y: 61 }, "slots served"),
      );
      update(copies, `Replication factor ${cluster.replicas}`);
      legend.show(nodes);
    },
  };
}

export function rebalancingCard() {
  const total = html("span");
  const progress = table({
    label: "Rebalancing progress",
    key: (node) => node.id_str,
    sort: "Node",
    descending: false,
    empty: "Waiting for the first progress report.",
    columns: [
      textColumn("Node", (node) => node.name),
      { title: "Progress", class: "wide", format: (_, node) => bar(node.slots_done / node.slots_total, "long") },
      numberColumn("Slots", (node) => node.slots_done, (done, node) => `${count(done)} of ${count(node.slots_total)}`),
      numberColumn("Records", (node) => node.records, count),
      numberColumn("Copied", (node) => node.bytes, bytes),
    ],
  });
  const element = card("Rebalancing", total, progress.element);
  element.hidden = true;
  return {
    element,
    show(cluster) {
      element.hidden = !cluster.plan;
      if (!cluster.plan) return;
      const nodes = cluster.plan.progress.filter((node) => node.slots_total).map((node) => ({ ...node, name: nameById(cluster, node.id_str) }));
      const share = sum(nodes, (node) => node.slots_done) / sum(nodes, (node) => node.slots_total);
      update(total, badge(`${percent(share || 0)} done`, "info"));
      progress.show(nodes);
    },
  };
}
