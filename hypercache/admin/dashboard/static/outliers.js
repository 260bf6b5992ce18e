// Hot keys and big keys. Both cost the nodes some work, so they are measured only on request.
import { call } from "./api.js";
import { storeChoices } from "./cluster.js";
import { html, update } from "./dom.js";
import { bytes, count, percent, rate, time } from "./format.js";
import { numberColumn, table, textColumn } from "./table.js";
import { actionButton, badge, bar, card, keyName, partialNote, selector } from "./widgets.js";

const SLOTS = 16384;
const TOP_COUNT = 50;

const keyColumn = {
  title: "Key",
  class: "mono wrap",
  value: (row) => row.name,
  format: (name, { store, key }) => (key == null ? name : html("a", { href: `#keys?${new URLSearchParams({ store, key })}` }, keyName(name))),
};

/** Returns the rows with the highest values of a field, each with its share of the highest. */
function ranked(rows, field) {
  const top = rows.toSorted((a, b) => b[field] - a[field]).slice(0, TOP_COUNT);
  return top.map((row) => ({ ...row, share: row[field] / top[0][field] }));
}

export function hotKeysPage({ attempt }) {
  const note = html("p", { class: "note", role: "status" });
  const partial = partialNote();
  const keys = table({
    label: "Hot keys",
    key: (row) => `${row.store} ${row.name}`,
    sort: "Requests/s",
    columns: [
      keyColumn,
      textColumn("Store", (row) => row.store),
      { ...textColumn("Clients connected to", (row) => row.members.join(", ")), class: "wrap" },
      numberColumn("Samples", (row) => row.samples, count),
      numberColumn("Requests/s", (row) => row.per_second, (value, row) => [rate(value), bar(row.share)]),
    ],
  });
  keys.show([], "Each member samples up to 2,000 commands within one second.");

  async function sample() {
    const { rows, total, missing } = await call("hotkeys");
    keys.show(ranked(rows, "per_second"), "No key was accessed during the sample.");
    update(note, `Estimated from ${count(total)} commands at ${time(Date.now())}.`);
    partial.show(missing);
  }

  const button = actionButton("Take a sample", () => attempt(sample), { class: "primary" });
  return { content: card("Most accessed keys", button, partial.element, keys.element, note), refresh() {} };
}

export function bigKeysPage({ attempt, signal }) {
  const note = html("p", { class: "note", role: "status" });
  const partial = partialNote();
  const stores = selector("Store", ["default", "default"], clear);
  const keys = table({
    label: "Big keys",
    key: (row) => row.name,
    sort: "Memory",
    columns: [
      keyColumn,
      textColumn("Store", (row) => row.store),
      textColumn("Type", (row) => row.type, (type) => badge(type)),
      textColumn("Node", (row) => row.member),
      numberColumn("Memory", (row) => row.bytes, (value, row) => [bytes(value), bar(row.share)]),
    ],
  });

  function clear() {
    keys.show([], "The nodes scan the store in short steps. Leaving this page stops the scan.");
    update(note);
    partial.show({});
  }
  clear();

  async function scan() {
    const store = stores.value();
    const absent = {};
    let biggest = [];
    for (let slot = 0; slot < SLOTS && !signal.aborted; ) {
      const { rows, cursor, missing } = await call("bigkeys", { store, slot });
      if (store !== stores.value()) return;
      const unique = new Map([...biggest, ...rows].map((row) => [row.name, { ...row, store }]));
      biggest = ranked([...unique.values()], "bytes");
      slot = cursor;
      keys.show(biggest, "No keys found.");
      update(note, `Scanned ${percent(slot / SLOTS)} of ${store} at ${time(Date.now())}.`);
      partial.show(Object.assign(absent, missing));
    }
  }

  const tools = html("div", { class: "toolbar" }, stores.element, actionButton("Scan", () => attempt(scan), { class: "primary" }));
  return { content: card("Largest keys", tools, partial.element, keys.element, note), refresh: (cluster) => stores.show(storeChoices(cluster, stores.value())) };
}
