// The stores, with their definitions and their statistics over all nodes.
import { isEmptyDatabase, storesOf } from "./cluster.js";
import { html } from "./dom.js";
import { bytes, count, duration, percent } from "./format.js";
import { numberColumn, table, textColumn } from "./table.js";
import { badge, card } from "./widgets.js";

export function storesPage() {
  const stores = table({
    label: "Stores",
    key: (store) => store.name,
    columns: [
      textColumn("Name", (store) => store.name, (name) => html("strong", {}, name)),
      textColumn("Level", (store) => store.level, (level) => badge(level, level === "quorum" ? "plain" : "info")),
      textColumn("Sharded", (store) => (store.unsharded || store.level === "raft" ? "no" : "yes")),
      numberColumn("Replicas", (store) => store.copies, count),
      numberColumn("Keys", (store) => store.primary_keys, count),
      numberColumn("Memory", (store) => store.bytes, bytes),
      numberColumn("Limit per node", (store) => store.maxmemory || null, bytes),
      textColumn("Eviction", (store) => store.eviction ?? "–"),
      numberColumn("Default TTL", (store) => store.ttl_ms / 1000 || null, duration),
      numberColumn("Hit ratio", (store) => store.hits / (store.hits + store.misses), percent),
      numberColumn("Expired", (store) => store.expired, count),
      numberColumn("Evicted", (store) => store.evicted, count),
    ],
  });
  const note = html("p", { class: "note" }, "Each key counts once. Memory includes all replicas. Counters run since each node's start.");
  const showsEmpty = html("input", { type: "checkbox", onchange: show });
  const toggle = html("label", { hidden: true }, showsEmpty, "Show empty databases");
  let cluster = null;

  function show() {
    const copies = (store) => (store.level === "raft" ? cluster.voters.length + cluster.learners.length : store.replicas || cluster.replicas);
    const all = storesOf(cluster).map((store) => ({ ...store, copies: copies(store) }));
    const used = all.filter((store) => !isEmptyDatabase(cluster, store));
    toggle.hidden = used.length === all.length;
    stores.show(showsEmpty.checked ? all : used);
  }

  return {
    content: card("Stores", toggle, stores.element, note),
    refresh(latest) {
      cluster = latest;
      show();
    },
  };
}
