// The key browser: the keys that match a pattern, and the selected key.
import { call } from "./api.js";
import { storeChoices } from "./cluster.js";
import { html, update } from "./dom.js";
import { bytes, count, time } from "./format.js";
import { formatTtl, keyPanel } from "./key_panel.js";
import { numberColumn, table, textColumn } from "./table.js";
import { actionButton, badge, card, form, keyName, selector } from "./widgets.js";

export function keysPage({ attempt, parameters }) {
  let search = null;
  let cluster = { members: [] };
  const firstStore = parameters.get("store") || "default";
  const stores = selector("Store", [firstStore, firstStore], changeStore);
  const pattern = html("input", { type: "search", placeholder: "user:*", spellcheck: "false", autocapitalize: "off" });
  const status = html("span", { role: "status" });
  const more = actionButton("Load more", () => attempt(load), { hidden: true });
  const panel = keyPanel({ attempt, cluster: () => cluster, changed });
  const keys = table({
    label: "Keys",
    key: (row) => row.name,
    sort: "Key",
    descending: false,
    columns: [
      { title: "Key", class: "mono wrap wide", value: (row) => row.name, format: (name, row) => (row.key == null ? name : opener(row)) },
      textColumn("Type", (row) => row.type, (type) => badge(type)),
      numberColumn("TTL", (row) => row.ttl_ms, formatTtl),
      numberColumn("Memory", (row) => row.bytes, bytes),
    ],
  });

  function opener({ key, name }) {
    const onclick = () => attempt(() => panel.open(search.store, key));
    return html("button", { type: "button", class: "link", onclick }, keyName(name));
  }

  function changeStore() {
    panel.close();
    // Reloading the page must not return to the store and the key of an earlier link.
    history.replaceState(null, "", `#keys?${new URLSearchParams({ store: stores.value() })}`);
    attempt(start);
  }

  /** Updates a key's row after the panel has changed it. `facts` is null if it was deleted. */
  function changed(store, key, facts) {
    if (store !== search.store || !search.rows.some((row) => row.key === key)) return;
    search.rows = search.rows.flatMap((row) => (row.key === key ? (facts ?? []) : row));
    show();
  }

  function show() {
    keys.show(search.rows, search.cursor ? "No match so far." : "No key matches.");
    more.hidden = !search.cursor;
    const skipped = search.skipped ? `; ${count(search.skipped)} more in the same slots are not shown` : "";
    const found = `${count(search.rows.length)} ${search.rows.length === 1 ? "key" : "keys"}`;
    update(status, `${found}${search.cursor ? " so far" : ""} in ${search.store} at ${time(search.time)}${skipped}`);
  }

  function start() {
    const current = (search = { store: stores.value(), pattern: pattern.value || "*", cursor: "", rows: [], skipped: 0, time: Date.now() });
    keys.show([], "Searching…");
    update(status);
    more.hidden = true;
    return load().catch((error) => {
      if (current !== search) return;
      keys.show([], "The search failed.");
      throw error;
    });
  }

  async function load() {
    const current = search;
    const { rows, cursor, skipped } = await call("keys", { store: current.store, pattern: current.pattern, cursor: current.cursor });
    // SCAN may return a key twice.
    const unique = new Map([...current.rows, ...rows].map((row) => [row.name, row]));
    Object.assign(current, { rows: [...unique.values()], cursor, skipped: current.skipped + skipped });
    if (current === search) show();
  }

  const submit = html("button", { class: "primary" }, "Search");
  return {
    content: [
      form({ class: "toolbar", role: "search" }, () => attempt(start), stores.element, html("label", {}, "Pattern", pattern), submit),
      html(
        "div",
        { class: "halves tall" },
        card("Matching keys", null, keys.element, html("div", { class: "note toolbar" }, status, more)),
        panel.element,
      ),
    ],
    refresh(latest) {
      cluster = latest;
      stores.show(storeChoices(cluster, stores.value()));
      if (search) return;
      attempt(start);
      if (parameters.has("key")) attempt(() => panel.open(firstStore, parameters.get("key")));
    },
  };
}
