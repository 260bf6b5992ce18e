// Where the resident memory of each process is.
import { nameOf, sortedMembers } from "./cluster.js";
import { html } from "./dom.js";
import { bytes } from "./format.js";
import { numberColumn, table, textColumn } from "./table.js";
import { bar, card, muted } from "./widgets.js";

const PARTS = { used: "Keys", clients: "Clients", snapshots: "Snapshots", replication: "Replication", process: "Process", free: "Free", other: "Other" };

/** Returns a size, with its limit and a bar if it has one. */
export function sizeOfLimit(size, limit) {
  return limit ? [bytes(size), muted(` of ${bytes(limit)}`), bar(size / limit, "below")] : bytes(size);
}

export function memoryCard() {
  const rows = table({
    label: "Memory",
    key: (member) => member.id_str,
    columns: [
      textColumn("Name", nameOf, (name) => html("strong", {}, name)),
      numberColumn("Resident", ({ report }) => report.memory.rss, (rss, { report }) => sizeOfLimit(rss, report.memory.limit)),
      ...Object.entries(PARTS).map(([part, title]) => numberColumn(title, ({ report }) => report.memory[part], bytes)),
    ],
  });
  return {
    element: card("Memory", null, rows.element),
    show: (cluster) => rows.show(sortedMembers(cluster).filter(({ report }) => report?.memory.process)),
  };
}
