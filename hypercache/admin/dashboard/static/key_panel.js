// One key: its store, its TTL, its placement and the pages of its value.
import { call } from "./api.js";
import { nameById, stateOf } from "./cluster.js";
import { html } from "./dom.js";
import { bytes, count, duration, time } from "./format.js";
import { table } from "./table.js";
import { actionButton, badge, form, keyName, terms } from "./widgets.js";

export const formatTtl = (ms) => (ms === -1 ? "none" : duration(ms == null ? null : Math.max(0, ms) / 1000));

/** Returns the element for a value, and the function that appends a page to it. */
function valueView(first) {
  if (first.note) return [html("p", { class: "empty" }, first.note), () => {}];
  if (!first.columns) {
    const text = html("pre", { class: "mono", tabindex: 0, role: "group", "aria-label": "Value" });
    return [html("div", {}, html("p", { class: "note" }, first.caption), text), (page) => text.append(page.text)];
  }
  // HSCAN and SSCAN may return an element twice. The fields of a stream's entry share its ID, and may have the same name.
  const rows = new Map();
  const add = (row) => rows.set(first.type === "stream" ? rows.size : row[0], row);
  const columns = first.columns.map((title, index) => ({ title, class: "mono wrap", format: (_, row) => row[index] }));
  const elements = table({ label: "Value", columns, key: (row) => row });
  return [elements.element, (page) => (page.rows.forEach(add), elements.show([...rows.values()]))];
}

export function keyPanel({ attempt, cluster, changed }) {
  const element = html("section", { class: "card", "aria-label": "Selected key" });
  // Counts what the panel was asked to show, so that a late reply does not replace what the user has chosen since.
  let opened = 0;

  function close(text = "Select a key to see its value.") {
    opened += 1;
    element.replaceChildren(html("p", { class: "empty", tabindex: -1 }, text));
  }
  close();

  async function open(store, key) {
    // The buttons of the previous key must not stay while another one is on its way.
    close("Loading…");
    const number = opened;
    const first = await call("key", { store, key }).catch((error) => {
      if (number === opened) close(`The key cannot be shown: ${error.message}.`);
    });
    if (number !== opened) return;
    changed(store, key, first);
    const [value, append] = valueView(first);
    let cursor;
    async function loadMore() {
      const page = await call("key", { store, key, cursor });
      if (number !== opened) return;
      if (page.type !== first.type || page.note) return open(store, key);
      add(page);
    }
    const footer = html("div", { class: "note" }, actionButton("Load more", () => attempt(loadMore)));
    function add(page) {
      append(page);
      cursor = page.cursor;
      footer.hidden = !cursor;
    }
    add(first);
    const title = html("h2", { class: "mono", tabindex: -1 }, keyName(first.name));
    element.replaceChildren(html("header", {}, title, badge(first.type, "info")), facts(store, first), tools(store, key, first), value, footer);
    title.focus();
  }

  function memberText(id) {
    const state = stateOf(cluster().members.find((member) => member.id_str === id) ?? { state: "unknown" });
    return nameById(cluster(), id) + (state === "up" ? "" : ` (${state})`);
  }

  function facts(store, { ttl_ms, length, type, bytes: size, slot, primary, replicas }) {
    const pairs = [
      ["Store", store],
      ["TTL", formatTtl(ttl_ms)],
      ...(length == null ? [] : [[type === "string" ? "Bytes" : "Elements", count(length)]]),
      ["Memory", bytes(size)],
      ["Slot", String(slot)],
      ["Primary", primary === "0" ? "–" : memberText(primary)],
      ["Replicas", replicas.map(memberText).join(", ") || "none"],
      ["Read at", time(Date.now())],
    ];
    return html("dl", { class: "facts padded" }, terms(pairs));
  }

  function tools(store, key, { name, ttl_ms }) {
    const number = opened;
    const seconds = html("input", { type: "number", min: 1, placeholder: "none", value: ttl_ms > 0 && Math.ceil(ttl_ms / 1000) });
    async function expire() {
      await call("key/expire", { store, key, seconds: seconds.value ? Number(seconds.value) : null });
      if (number === opened) await open(store, key);
    }
    async function remove() {
      if (!confirm(`Delete the key "${name}" from the store ${store}?`)) return;
      const result = await call("key/delete", { store, key });
      changed(store, key, null);
      if (number !== opened) return;
      close(result.changed ? "The key was deleted." : "The key no longer existed.");
      element.firstChild.focus();
    }
    return form(
      { class: "toolbar padded" },
      () => attempt(expire),
      html("label", {}, "TTL in seconds", seconds),
      html("button", {}, "Set"),
      actionButton("Reload", () => attempt(() => open(store, key))),
      actionButton("Delete", () => attempt(remove), { class: "danger" }),
    );
  }

  return { element, open, close };
}
