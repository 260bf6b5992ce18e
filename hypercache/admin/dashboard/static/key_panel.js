// One key: its TTL, its placement and the pages of its value.
import { call } from "./api.js";
import { nameById } from "./cluster.js";
import { html } from "./dom.js";
import { bytes, count, duration } from "./format.js";
import { table } from "./table.js";
import { actionButton, badge, form, terms } from "./widgets.js";

export const formatTtl = (ms) => (ms === -1 ? "none" : duration(ms == null ? null : Math.max(0, ms) / 1000));

/** Returns the element for a value, and the function that appends a page to it. */
function valueView(first) {
  if (first.note) return [html("p", { class: "empty" }, first.note), () => {}];
  if (!first.columns) {
    const text = html("pre", { class: "mono", tabindex: 0, role: "group", "aria-label": "Value" });
    return [text, (page) => text.append(page.text ?? "")];
  }
  const rows = [];
  const columns = first.columns.map((title, index) => ({ title, class: "mono wrap", format: (_, row) => row[index] }));
  const elements = table({ label: "Value", columns, key: (row) => row[0] });
  return [elements.element, (page) => (rows.push(...(page.rows ?? [])), elements.show(rows))];
}

export function keyPanel({ attempt, cluster, changed }) {
  const placeholder = (text) => html("p", { class: "empty", tabindex: -1 }, text);
  const element = html("section", { class: "card", "aria-label": "Selected key" }, placeholder("Select a key to see its value."));
  let opened = 0;

  async function open(store, key) {
    const number = ++opened;
    const first = await call("key", { store, key });
    if (number !== opened) return;
    changed(store, key, first);
    const [value, append] = valueView(first);
    let cursor;
    const more = actionButton("Load more", () => attempt(async () => add(await call("key", { store, key, cursor }))));
    const footer = html("div", { class: "note" }, more);
    function add(page) {
      append(page);
      cursor = page.cursor;
      footer.hidden = !cursor;
    }
    add(first);
    const title = html("h2", { class: "mono", tabindex: -1 }, first.name || "(empty name)");
    element.replaceChildren(html("header", {}, title, badge(first.type, "info")), facts(first), tools(store, key, first), value, footer);
    title.focus();
  }

  function facts({ ttl_ms, length, type, bytes: size, slot, primary, replicas }) {
    const name = (id) => nameById(cluster(), id);
    const pairs = [
      ["TTL", formatTtl(ttl_ms)],
      [type === "string" ? "Bytes" : "Elements", count(length)],
      ["Memory", bytes(size)],
      ["Slot", String(slot)],
      ["Primary", primary === "0" ? "–" : name(primary)],
      ["Replicas", replicas.map(name).join(", ") || "none"],
    ];
    return html("dl", { class: "facts padded" }, terms(pairs));
  }

  function tools(store, key, { name, ttl_ms }) {
    const seconds = html("input", { type: "number", min: 1, placeholder: "none", value: ttl_ms > 0 && Math.ceil(ttl_ms / 1000) });
    async function expire() {
      await call("key/expire", { store, key, seconds: seconds.value ? Number(seconds.value) : null });
      await open(store, key);
    }
    async function remove() {
      if (!confirm(`Delete ${name}?`)) return;
      await call("key/delete", { store, key });
      changed(store, key, null);
      element.replaceChildren(placeholder("The key was deleted."));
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

  return { element, open };
}
