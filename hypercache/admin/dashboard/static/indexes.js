// The search indexes of all stores.
import { call } from "./api.js";
import { cacheNodes, missingFrom } from "./cluster.js";
import { html, update } from "./dom.js";
import { bytes, count, percent } from "./format.js";
import { numberColumn, table, textColumn } from "./table.js";
import { badge, card, muted, partialNote } from "./widgets.js";

// Each update runs a command per store and per index.
const REFRESH_MS = 10000;

function stateOf({ error, indexed }) {
  if (error) return badge("Unavailable", "dot bad");
  return indexed < 1 ? badge(`Indexing, ${percent(indexed)}`, "dot info") : badge("Ready", "dot good");
}

export function indexesPage() {
  let dueAt = 0;
  const note = html("p", { class: "note" });
  const partial = partialNote();
  const indexes = table({
    label: "Indexes",
    key: (index) => index.id,
    empty: "There is no index that you may read. FT.CREATE creates one.",
    columns: [
      { ...textColumn("Name", (index) => index.name, (name) => html("strong", {}, name)), class: "wrap" },
      textColumn("Store", (index) => index.store),
      textColumn("State", (index) => index.indexed, (_, index) => stateOf(index)),
      numberColumn("Documents", (index) => index.documents, count),
      numberColumn("Failures", (index) => index.failures, (failures) => (failures ? badge(count(failures), "warn") : count(failures))),
      numberColumn("Memory", (index) => index.bytes, bytes),
      textColumn("Type", (index) => index.key_type ?? "–"),
      { title: "Keys", class: "mono wrap", value: (index) => index.prefixes ?? "–" },
      { title: "Fields", class: "wrap", format: (_, index) => muted(index.error ?? index.fields) },
    ],
  });
  return {
    content: card("All indexes", null, partial.element, indexes.element, note),
    async refresh(cluster) {
      if (performance.now() < dueAt) return;
      const { rows, total, missing } = await call("indexes");
      dueAt = rows.some((index) => index.indexed < 1) ? 0 : performance.now() + REFRESH_MS;
      indexes.show(rows);
      const omitted = total > rows.length ? `Showing ${count(rows.length)} of ${count(total)} indexes. ` : "";
      update(note, `${omitted}Failures are keys that could not be indexed. Memory includes replicas.`);
      partial.show({ ...missingFrom(cacheNodes(cluster)), ...missing });
    },
  };
}
