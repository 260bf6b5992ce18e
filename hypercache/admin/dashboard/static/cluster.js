// Values derived from the report of /cluster.

export const sum = (items, value) => items.reduce((total, item) => total + (value(item) ?? 0), 0);
export const nameOf = (member) => member.name || member.id_str;
export const reportsOf = (cluster) => cluster.members.map((member) => member.report).filter(Boolean);

export const sortedMembers = (cluster) =>
  cluster.members.toSorted((a, b) => a.type.localeCompare(b.type) || nameOf(a).localeCompare(nameOf(b), "en", { numeric: true }));

/** Returns why each of the members is absent from the report, by its name. */
export const missingFrom = (members) =>
  Object.fromEntries(members.filter(({ report }) => !report).map((each) => [nameOf(each), each.state === "down" ? "it is down" : each.report_error]));

export const cacheNodes = (cluster) => sortedMembers(cluster).filter((member) => member.type === "cache");

/** Returns a member's state. The cluster needs a moment to find out that a silent member is down. */
export const stateOf = ({ state, report_error }) => (state === "up" && report_error === "no response" ? report_error : state);

/** Returns the members without the workers of proxies. Each has its `workers`, and `total(value)` sums over its processes. */
export function mainMembers(cluster) {
  const byProxy = Map.groupBy(sortedMembers(cluster), (member) => member.worker_of_str);
  return byProxy.get(undefined).map((member) => {
    const workers = byProxy.get(member.id_str) ?? [];
    const reports = reportsOf({ members: [member, ...workers] });
    return { ...member, workers, total: (value) => (reports.length ? sum(reports, value) : null) };
  });
}

export function nameById(cluster, id) {
  const member = cluster.members.find((each) => each.id_str === id);
  return member ? nameOf(member) : id;
}

/** Returns each store's definition, with its statistics summed over the nodes. */
export function storesOf(cluster) {
  const parts = reportsOf(cluster).map((report) => new Map(Object.entries(report.stores ?? {})));
  const names = new Set(["default", ...definitionsOf(cluster).map((store) => store.name), ...parts.flatMap((part) => [...part.keys()])]);
  return [...names].map((name) => {
    const total = (field) => sum(parts, (part) => part.get(name)?.[field]);
    const fields = ["keys", "primary_keys", "bytes", "hits", "misses", "expired", "evicted", "unsharded"];
    const definition = definitionsOf(cluster).find((store) => store.name === name) ?? { name, level: cluster.default_level };
    const store = { ...definition, ...Object.fromEntries(fields.map((field) => [field, total(field)])) };
    // Every node expires all keys of a raft store.
    if (store.level === "raft") store.expired = Math.max(0, ...parts.map((part) => part.get(name)?.expired ?? 0));
    return store;
  });
}

const definitionsOf = (cluster) => [...cluster.stores, ...cluster.database_limits];

/** Returns whether a store is one of db1, db2 and so on, with neither keys nor a definition. */
export const isEmptyDatabase = (cluster, { name, keys }) => /^db\d+$/.test(name) && !keys && !definitionsOf(cluster).some((each) => each.name === name);

/** Returns the choices of a store selector. The `chosen` store stays among them when it becomes empty or is dropped. */
export function storeChoices(cluster, chosen) {
  const used = storesOf(cluster).filter((store) => store.name === chosen || !isEmptyDatabase(cluster, store));
  return [...new Set([...used.map(({ name }) => name), chosen])].map((name) => [name, name]);
}
