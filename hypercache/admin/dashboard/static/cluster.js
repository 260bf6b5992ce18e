// Values derived from the report of /cluster.

export const sum = (items, value) => items.reduce((total, item) => total + (value(item) ?? 0), 0);
export const nameOf = (member) => member.name || member.id_str;
export const reportsOf = (cluster) => cluster.members.map((member) => member.report).filter(Boolean);

export const sortedMembers = (cluster) =>
  cluster.members.toSorted((a, b) => a.type.localeCompare(b.type) || nameOf(a).localeCompare(nameOf(b), "en", { numeric: true }));

export function nameById(cluster, id) {
  const member = cluster.members.find((each) => each.id_str === id);
  return member ? nameOf(member) : id;
}

/** Returns each store's definition, with its statistics summed over the nodes. */
export function storesOf(cluster) {
  const parts = reportsOf(cluster).map((report) => new Map(Object.entries(report.stores ?? {})));
  const names = new Set(["default", ...cluster.stores.map((store) => store.name), ...parts.flatMap((part) => [...part.keys()])]);
  return [...names].map((name) => {
    const total = (field) => sum(parts, (part) => part.get(name)?.[field]);
    const fields = ["primary_keys", "bytes", "hits", "misses", "expired", "evicted", "unsharded"];
    const definition = cluster.stores.find((store) => store.name === name) ?? { name, level: "async" };
    return { ...definition, ...Object.fromEntries(fields.map((field) => [field, total(field)])) };
  });
}

export const storeChoices = (cluster) => storesOf(cluster).map(({ name }) => [name, name]);
