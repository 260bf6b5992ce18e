// Recent elections, failovers, membership changes and rebalancing.
import { call } from "./api.js";
import { capitalized, dateTime, time } from "./format.js";
import { table, textColumn } from "./table.js";
import { badge, card, muted, partialNote } from "./widgets.js";

const TONES = { failover: "bad", election: "info", rebalancing: "warn" };

export const eventTable = (formatTime = time) =>
  table({
    label: "Events",
    key: (event) => event.id,
    empty: "No events since the nodes started.",
    columns: [
      textColumn("Time", (event) => event.time_ms, (ms) => muted(formatTime(ms))),
      textColumn("Kind", (event) => event.kind, (kind) => badge(capitalized(kind), TONES[kind])),
      { title: "Event", class: "wrap wide", value: (event) => event.text },
    ],
  });

export function eventsPage() {
  const [events, partial] = [eventTable(dateTime), partialNote()];
  return {
    content: card("Newest first", null, partial.element, events.element),
    async refresh() {
      const { rows, missing } = await call("events");
      events.show(rows);
      partial.show(missing);
    },
  };
}
