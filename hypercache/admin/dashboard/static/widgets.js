// Small elements that several pages use.
import { html, update } from "./dom.js";
import { capitalized } from "./format.js";

const SERIES_COUNT = 8;
const TONES = { healthy: "good", up: "good", degraded: "warn", unknown: "warn", "no response": "warn", unavailable: "bad", down: "bad" };

export const toneOf = (state) => TONES[state] ?? "info";
export const color = (index) => ({ "--color": `var(--series-${index % SERIES_COUNT})` });
export const swatch = (index) => html("span", { class: "swatch", style: color(index) });
export const badge = (text, tone = "plain") => html("span", { class: `badge ${tone}` }, text);
export const stateBadge = (state) => badge(capitalized(state), `dot ${toneOf(state)}`);
export const muted = (text) => html("span", { class: "muted" }, text);
export const keyName = (name) => name || html("em", { class: "muted" }, "(empty name)");
export const terms = (pairs) => pairs.map(([name, value]) => html("div", {}, html("dt", {}, name), html("dd", {}, value)));

export const card = (title, tools, ...content) =>
  html("section", { class: "card" }, html("header", {}, html("h2", {}, title), tools), content);

/** A bar that illustrates a number next to it. */
export const bar = (share, kind = "") =>
  html("span", { class: `bar ${kind}` }, html("span", { style: { width: `${(100 * Math.min(1, share || 0)).toFixed(1)}%` } }));

/** A button that ignores clicks while its action runs. Unlike a disabled button, it keeps the focus. */
export function actionButton(label, action, attributes = {}) {
  const button = html("button", { type: "button", ...attributes, onclick }, label);
  async function onclick() {
    if (button.ariaDisabled) return;
    button.ariaDisabled = "true";
    await action().finally(() => (button.ariaDisabled = null));
  }
  return button;
}

/** A labelled list of choices, each a pair of a value and its text. `first` is offered until `show` is called. */
export function selector(label, first, onchange) {
  const option = ([value, text]) => html("option", { value }, text);
  const select = html("select", { onchange }, option(first));
  return {
    element: html("label", {}, label, select),
    value: () => select.value,
    show(choices) {
      const chosen = select.value;
      update(select, choices.map(option));
      if (choices.some(([value]) => value === chosen)) select.value = chosen;
    },
  };
}

export const form = (attributes, submit, ...children) =>
  html("form", { ...attributes, onsubmit: (event) => (event.preventDefault(), submit()) }, children);

/** A warning that a result is partial. `show` takes the reason for each absent member or store, by its name. */
export function partialNote() {
  const element = html("p", { class: "note warn", role: "status" });
  const sentences = (missing) => Object.entries(missing).map(([name, reason]) => ` No data from ${name}: ${reason}.`).join("");
  return { element, show: (missing) => update(element, Object.keys(missing).length > 0 && `This is partial.${sentences(missing)}`) };
}
