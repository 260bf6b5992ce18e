// Imports from Redis or Valkey, and their servers as replicas of the cluster. A card is hidden while it has no rows.
import { nameOf } from "./cluster.js";
import { bytes, capitalized, count, duration, percent } from "./format.js";
import { numberColumn, table, textColumn } from "./table.js";
import { badge, bar, card, muted } from "./widgets.js";

const STALE_SECONDS = 10;
const REPLICA_STATES = {
  online: ["Online", "dot good"],
  snapshot: ["Full copy", "dot info"],
  disconnected: ["Disconnected", "dot bad"],
  refused: ["Refused", "dot bad"],
};

const keys = (value) => `${count(value)} ${value === 1 ? "key" : "keys"}`;
const amount = (value, unit) => (unit === "keys" ? keys(value) : bytes(value));
const warningIf = (isBad, text) => (isBad ? badge(text, "warn") : text);
const leftOutColumn = numberColumn("Left out", (row) => row.left_out, (value) => warningIf(value, count(value)));

/** A card with the rows that `rowsOf(report)` finds in the members' reports. */
function reportCard(title, rowsOf, columns) {
  const rows = table({ label: title, key: (row) => row.rowId, columns });
  const element = card(title, null, rows.element);
  element.hidden = true;
  return {
    element,
    show(cluster) {
      const found = cluster.members.flatMap((member) =>
        rowsOf(member.report ?? {}).map((row, index) => ({ ...row, member: nameOf(member), rowId: `${member.id_str} ${index}` })),
      );
      element.hidden = !found.length;
      rows.show(found);
    },
  };
}

function progressCell({ done, total, unit, rate }) {
  if (!total) return done ? amount(done, unit) : "–";
  const share = Math.min(1, done / total);
  const left = rate && done < total ? `, ${duration(Math.ceil((total - done) / rate))} left` : "";
  return [percent(share), muted(` of ${amount(total, unit)}${left}`), bar(share)];
}

function importLag({ lag_bytes, lag_keys }) {
  if (lag_bytes == null) return lag_keys == null ? "–" : keys(lag_keys);
  return bytes(lag_bytes) + (lag_keys ? `, ${keys(lag_keys)}` : "");
}

export const importsCard = () =>
  reportCard("Imports", (report) => report.imports ?? [], [
    textColumn("Source", (row) => row.source),
    { ...textColumn("Phase", (row) => row.phase, capitalized), class: "wrap" },
    numberColumn("Lag", (row) => row.lag_bytes ?? row.lag_keys, (_, row) => importLag(row)),
    numberColumn("Progress", (row) => row.done / row.total || 0, (_, row) => progressCell(row)),
    numberColumn("Keys copied", (row) => row.keys, count),
    numberColumn("Rate", (row) => row.rate, (rate, row) => (rate == null ? "–" : `${amount(rate, row.unit)}/s`)),
    leftOutColumn,
    numberColumn("Updated", (row) => row.age_seconds, (age) => warningIf(age >= STALE_SECONDS, age > 2 ? `${duration(age)} ago` : "now")),
  ]);

const replicasOf = (report) => Object.entries(report.external_replicas ?? {}).map(([address, replica]) => ({ ...replica, address }));

export const externalReplicasCard = () =>
  reportCard("External replicas", replicasOf, [
    textColumn("Address", (row) => row.address),
    textColumn("State", (row) => row.state, (state) => badge(...(REPLICA_STATES[state] ?? [state]))),
    numberColumn("Lag", (row) => row.lag_seconds, duration),
    numberColumn("Unacknowledged", (row) => row.lag_bytes, bytes),
    numberColumn("Pending keys", (row) => row.pending_keys, count),
    leftOutColumn,
    numberColumn("Full copies, last hour", (row) => row.full_copies, count),
    textColumn("Gateway", (row) => row.member),
  ]);
