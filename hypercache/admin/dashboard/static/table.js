// A sortable table that updates in place.
import { html, update } from "./dom.js";

// A cell with a longer word may break anywhere, so that a long name does not push other columns out of view.
const LONG_WORD = /\S{22}/;

const compare = (a, b) =>
  typeof a === "string" ? a.localeCompare(b, "en", { numeric: true }) : (a ?? -Infinity) - (b ?? -Infinity) || 0;

/**
 * Each column has a `title`, and optionally `value(row)` to sort by, `format(value, row)` to display, and a `class`.
 * `key(row)` identifies a row between updates. `sort` is the title of the column to sort by at first.
 */
export function table({ label, columns, key, sort, descending = true, empty = "Nothing to show." }) {
  let rows = [];
  let elements = new Map();
  let order = columns.find((column) => column.title === sort);
  const body = html("tbody");
  const placeholder = html("p", { class: "empty" }, "Loading…");
  const headers = columns.map((column) =>
    html(
      "th",
      { scope: "col", class: column.class?.includes("number") && "number" },
      column.value ? html("button", { type: "button", onclick: () => sortBy(column) }, column.title) : column.title,
    ),
  );
  const scroller = html(
    "div",
    { class: "scroll", tabindex: 0, role: "group", "aria-label": label, hidden: true },
    html("table", { "aria-label": label }, html("thead", {}, html("tr", {}, headers)), body),
  );

  function sortBy(column) {
    descending = column === order ? !descending : Boolean(column.class?.includes("number"));
    order = column;
    show(rows);
  }

  function rowElement(row) {
    const element = elements.get(key(row)) ?? html("tr", {}, columns.map((column) => html("td", { class: column.class })));
    columns.forEach((column, index) => {
      const [cell, value] = [element.cells[index], column.value?.(row)];
      update(cell, column.format ? column.format(value, row) : value);
      cell.classList.toggle("long", !column.class && LONG_WORD.test(cell.textContent));
    });
    return element;
  }

  function show(newRows, emptyText = empty) {
    rows = newRows;
    const sorted = order ? rows.toSorted((a, b) => compare(order.value(a), order.value(b)) * (descending ? -1 : 1)) : rows;
    elements = new Map(sorted.map((row) => [key(row), rowElement(row)]));
    const wanted = [...elements.values()];
    if (wanted.length !== body.rows.length || wanted.some((element, index) => element !== body.rows[index])) {
      const focused = body.contains(document.activeElement) && document.activeElement;
      body.replaceChildren(...wanted);
      if (focused) (focused.isConnected ? focused : scroller).focus({ preventScroll: true });
    }
    headers.forEach((header, index) => (header.ariaSort = columns[index] === order ? (descending ? "descending" : "ascending") : null));
    scroller.hidden = !rows.length;
    placeholder.hidden = rows.length > 0;
    update(placeholder, emptyText);
  }

  return { element: html("div", {}, scroller, placeholder), show };
}

export const textColumn = (title, value, format) => ({ title, value, format });
export const numberColumn = (title, value, format) => ({ title, value, format, class: "number" });
