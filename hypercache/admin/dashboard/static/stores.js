// The stores, with their definitions and their statistics over all nodes.
import { cacheNodes, isEmptyDatabase, missingFrom, reportsOf, storesOf } from "./cluster.js";
import { html } from "./dom.js";
import { bytes, count, duration, percent } from "./format.js";
import { numberColumn, table, textColumn } from "./table.js";
import { badge, card, muted, partialNote } from "./widgets.js";

const NOTE = "Each key counts once. Memory includes all replicas. A node's part of the counters is lost when it restarts. All stores share the node's limit.";

/** Returns a store with the settings that apply to it, which are those of the nodes unless it has its own. */
function withSettings(cluster, store) {
  const memories = reportsOf({ members: cacheNodes(cluster) }).map((report) => report.memory);
  const nodeLimit = Math.min(...memories.map((memory) => memory.key_limit || memory.maxmemory || Infinity));
  const hasOwnPolicy = store.eviction && store.eviction !== "default";
  const replicas = Math.min(store.replicas || cluster.replicas, cluster.ring.length);
  return {
    ...store,
    copies: store.level === "raft" ? cluster.voters.length + cluster.learners.length : replicas,
    limit: Math.min(store.maxmemory || Infinity, nodeLimit),
    policy: hasOwnPolicy ? store.eviction : [...new Set(memories.map((memory) => memory.policy))].join(", "),
  };
}

const limitCell = (limit, store) => (limit === Infinity ? "none" : [bytes(limit), limit !== store.maxmemory && muted(" (node)")]);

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
      numberColumn("Limit per node", (store) => store.limit, limitCell),
      textColumn("Eviction", (store) => store.policy || "–"),
      numberColumn("Default TTL", (store) => store.ttl_ms / 1000 || null, duration),
      numberColumn("Hit ratio", (store) => store.hits / (store.hits + store.misses), percent),
      numberColumn("Expired", (store) => store.expired, count),
      numberColumn("Evicted", (store) => store.evicted, count),
    ],
  });
  const partial = partialNote();
  const showsEmpty = html("input", { type: "checkbox", onchange: show });
  const toggle = html("label", { hidden: true }, showsEmpty, "Show empty databases");
  let cluster = null;

  function show() {
    const all = storesOf(cluster).map((store) => withSettings(cluster, store));
    const used = all.filter((store) => !isEmptyDatabase(cluster, store));
    toggle.hidden = used.length === all.length;
    stores.show(showsEmpty.checked ? all : used);
  }

  return {
    content: card("Stores", toggle, partial.element, stores.element, html("p", { class: "note" }, NOTE)),
    refresh(latest) {
      cluster = latest;
      partial.show(missingFrom(cacheNodes(cluster)));
      show();
    },
  };
}
