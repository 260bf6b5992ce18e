// The protocol between nodes: rates, errors and latencies per link and message type.
import { call } from "./api.js";
import { nameById, nameOf, sortedMembers, sum } from "./cluster.js";
import { html } from "./dom.js";
import { count, latency, rate } from "./format.js";
import { numberColumn, table, textColumn } from "./table.js";
import { badge, card, partialNote, selector } from "./widgets.js";

const ALL = ["", "All"];
const linkOf = (row) => `${row.member_id} ${row.peer}`;
const keyOf = (row) => `${linkOf(row)} ${row.type}`;

const sharedColumns = [
  numberColumn("Sent/s", (row) => row.sentRate, rate),
  numberColumn("Received/s", (row) => row.receivedRate, rate),
  numberColumn("Errors", (row) => row.errors, (errors) => (errors ? badge(count(errors), "bad") : "0")),
];
const endColumns = [textColumn("Member", (row) => row.member), textColumn("Peer", (row) => row.peerName)];

function withRates(row, before) {
  const perSecond = (field) => (before && row[field] >= before[field] ? (row[field] - before[field]) / (row.seconds - before.seconds) : null);
  return { ...row, sentRate: perSecond("sent"), receivedRate: perSecond("received") };
}

function totalOf(rows) {
  const total = (field) => (rows.some((row) => row[field] != null) ? sum(rows, (row) => row[field]) : null);
  const heartbeat = rows.find((row) => row.type === "Heartbeat");
  return { ...(heartbeat ?? rows[0]), sentRate: total("sentRate"), receivedRate: total("receivedRate"), errors: total("errors") };
}

export function linksPage() {
  let latest = new Map();
  const roundTrips = (name) => [50, 99].map((p) => numberColumn(`${name} p${p}`, (row) => row[`round_trip_p${p}_ms`], latency));
  const links = table({
    label: "Links",
    key: linkOf,
    sort: "Member",
    descending: false,
    empty: "This cluster has no links.",
    columns: [...endColumns, ...sharedColumns, ...roundTrips("Heartbeat")],
  });
  const messages = table({
    label: "Messages",
    key: keyOf,
    sort: "Sent/s",
    columns: [
      textColumn("Message", (row) => row.type),
      ...endColumns,
      ...sharedColumns,
      ...roundTrips("Round trip"),
      numberColumn("Handling p99", (row) => row.handling_p99_ms, latency),
    ],
  });
  const [member, type] = ["Member", "Message"].map((label) => selector(label, ALL, showMessages));
  const note = html("p", { class: "note" }, "Errors and latencies cover the time since a link was opened.");
  const partial = partialNote();

  function showMessages() {
    const matches = (choice, value) => !choice.value() || choice.value() === value;
    messages.show([...latest.values()].filter((row) => matches(member, row.member_id) && matches(type, row.type)));
  }

  return {
    content: [
      html("div", { class: "tall" }, card("Links", null, partial.element, links.element, note)),
      html("div", { class: "tall" }, card("By message type", html("div", { class: "toolbar" }, member.element, type.element), messages.element)),
    ],
    async refresh(cluster) {
      const { rows, missing } = await call("links");
      latest = new Map(rows.map((row) => [keyOf(row), { ...withRates(row, latest.get(keyOf(row))), peerName: nameById(cluster, row.peer) }]));
      member.show([ALL, ...sortedMembers(cluster).map((each) => [each.id_str, nameOf(each)])]);
      type.show([ALL, ...[...new Set(rows.map((row) => row.type))].sort().map((name) => [name, name])]);
      links.show([...Map.groupBy(latest.values(), linkOf).values()].map(totalOf));
      showMessages();
      partial.show(missing);
    },
  };
}
