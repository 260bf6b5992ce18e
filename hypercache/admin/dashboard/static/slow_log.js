// The slow logs of all members.
import { call } from "./api.js";
import { html } from "./dom.js";
import { dateTime, latency } from "./format.js";
import { numberColumn, table, textColumn } from "./table.js";
import { actionButton, card, muted, partialNote } from "./widgets.js";

export function slowLogPage({ attempt }) {
  const note = html("p", { class: "note" }, "The latest entries of each member, up to 200. A restart empties a member's log.");
  const partial = partialNote();
  const entries = table({
    label: "Slow commands",
    key: (entry) => `${entry.member_id} ${entry.id}`,
    sort: "Time",
    empty: "No command has taken longer than slowlog-log-slower-than.",
    columns: [
      textColumn("Time", (entry) => entry.time * 1000, (ms) => muted(dateTime(ms))),
      numberColumn("Duration", (entry) => entry.microseconds / 1000, latency),
      { title: "Command", class: "mono wrap wide", value: (entry) => entry.command },
      textColumn("Member", (entry) => entry.member),
      textColumn("Client", (entry) => entry.client),
    ],
  });

  async function load(route) {
    const { rows, missing } = await call(route);
    entries.show(rows);
    partial.show(missing);
  }

  const reset = () => attempt(() => confirm("Empty the slow log of all members?") && load("slowlog/reset"));
  return { content: card("Slow commands", actionButton("Reset", reset), partial.element, entries.element, note), refresh: () => load("slowlog") };
}
