// The client connections of all members.
import { call } from "./api.js";
import { html, update } from "./dom.js";
import { bytes, count, duration } from "./format.js";
import { numberColumn, table, textColumn } from "./table.js";
import { actionButton, card, partialNote } from "./widgets.js";

export function clientsPage({ attempt }) {
  const note = html("p", { class: "note" });
  const partial = partialNote();
  const text = (title, field) => textColumn(title, (client) => client[field] || "–");
  const clients = table({
    label: "Clients",
    key: (client) => `${client.member_id} ${client.id}`,
    sort: "Age",
    empty: "No client is connected.",
    columns: [
      text("Address", "addr"),
      { ...text("Name", "name"), class: "wrap" },
      text("User", "user"),
      text("Member", "member"),
      text("Library", "lib-name"),
      text("Last command", "cmd"),
      numberColumn("Age", (client) => Number(client.age), duration),
      numberColumn("Idle", (client) => Number(client.idle), duration),
      numberColumn("Buffers", (client) => Number(client["tot-mem"]), bytes),
      { title: "Action", class: "number", format: (_, client) => closeButton(client) },
    ],
  });

  function closeButton(client) {
    const close = async () => {
      if (!confirm(`Close the connection of ${client.addr} to ${client.member}?`)) return;
      await call("clients/kill", { member: client.member_id, client: Number(client.id) });
      await refresh();
    };
    return actionButton("Close", () => attempt(close), { class: "danger", "aria-label": `Close ${client.addr}` });
  }

  async function refresh() {
    const { rows, total, missing } = await call("clients");
    clients.show(rows);
    partial.show(missing);
    update(note, total > rows.length && `Showing the ${count(rows.length)} most recently active of ${count(total)} clients.`);
  }

  return { content: card("Connections", null, partial.element, clients.element, note), refresh };
}
