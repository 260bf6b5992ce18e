// Navigation and the refresh loop. A page is a function that returns its `content`, `refresh(cluster)`, and optionally `disconnected()`.
import { getCluster, login, probe } from "./api.js";
import { clientsPage } from "./clients.js";
import { html, update } from "./dom.js";
import { eventsPage } from "./events.js";
import { capitalized, time } from "./format.js";
import { indexesPage } from "./indexes.js";
import { keysPage } from "./keys.js";
import { linksPage } from "./links.js";
import { loginPage, showAccount } from "./login.js";
import { bigKeysPage, hotKeysPage } from "./outliers.js";
import { overviewPage } from "./overview.js";
import { slowLogPage } from "./slow_log.js";
import { storesPage } from "./stores.js";
import { setUpTheme } from "./theme.js";
import { badge, stateBadge } from "./widgets.js";

const REFRESH_MS = 2000;
const PROBE_MS = 500;
const GROUPS = {
  Cluster: [
    { id: "overview", title: "Overview", create: overviewPage },
    { id: "stores", title: "Stores", create: storesPage, summary: "Definitions and statistics, summed over all nodes." },
    { id: "links", title: "Protocol", create: linksPage, summary: "Messages between members, as each end of a link counts them." },
    { id: "events", title: "Events", create: eventsPage, summary: "Elections, failovers, joins and rebalancing." },
  ],
  Data: [
    { id: "keys", title: "Keys", create: keysPage, needsUser: true, summary: "Find keys, and see their values and placement." },
    { id: "hot-keys", title: "Hot keys", create: hotKeysPage, needsUser: true, summary: "The keys that get the most requests." },
    { id: "big-keys", title: "Big keys", create: bigKeysPage, needsUser: true, summary: "The keys that use the most memory." },
    { id: "indexes", title: "Indexes", create: indexesPage, needsUser: true, summary: "The search indexes of all stores." },
    { id: "slow-log", title: "Slow log", create: slowLogPage, needsUser: true, summary: "The slow commands of all nodes and proxies." },
    { id: "clients", title: "Clients", create: clientsPage, needsUser: true, summary: "The connections to all nodes and proxies." },
  ],
};
const PAGES = Object.values(GROUPS).flat();

const byId = (id) => document.getElementById(id);
let leaving = new AbortController();
// Whether all pages require a login, as they do on other machines.
let isGuarded = false;
let page = null;
// The name of the node that serves this page, and the time of its latest report.
let source = null;
// The error of an action stays until the next action, that of a refresh until the next refresh, and that of the connection until the next report.
const errors = {};

function showErrors() {
  update(byId("problem"), errors.connection ?? errors.refresh ?? errors.action);
  byId("page").classList.toggle("stale", Boolean(errors.connection ?? errors.refresh));
}

function showConnected(verdict) {
  errors.connection = null;
  update(byId("verdict"), verdict);
  update(byId("source"), source && `Connected to ${source.name}`);
  showErrors();
}

function showDisconnected(error) {
  const age = source ? ` The data below is from ${time(source.time)}. The dashboard of another member may show the cluster's state.` : "";
  errors.connection = `${capitalized(error.message)}.${age}`;
  update(byId("verdict"), badge("No connection", "dot bad"));
  update(byId("source"), source?.name);
  page.disconnected?.();
  showErrors();
}

async function repeat(work, pauseMs, signal) {
  while (!signal?.aborted) {
    await work();
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
    // A hidden tab gets no frames, so it causes no load.
    await new Promise(requestAnimationFrame);
  }
}

function openPage() {
  leaving.abort();
  const { signal } = (leaving = new AbortController());
  const [id, query] = location.hash.slice(1).split("?");
  const route = PAGES.find((each) => each.id === id) ?? PAGES[0];

  async function report(kind, work) {
    const error = await Promise.resolve().then(work).then(() => null, ({ message }) => `${capitalized(message)}.`);
    if (signal.aborted) return;
    errors[kind] = error;
    showErrors();
  }

  const create = (route.needsUser || isGuarded) && !login.current() ? loginPage : route.create;
  page = create({ attempt: (action) => report("action", action), signal, parameters: new URLSearchParams(query) });
  document.title = `${route.title} · HyperCache`;
  update(byId("title"), route.title);
  update(byId("summary"), route.summary);
  errors.refresh = errors.action = null;
  showErrors();
  byId("page").replaceChildren(...[page.content].flat());
  for (const link of byId("pages").querySelectorAll("a")) link.ariaCurrent = link.hash === `#${route.id}` ? "page" : null;
  showAccount(byId("account"));

  async function refresh() {
    if (isGuarded && create === loginPage) {
      await probe();
      if (signal.aborted) return;
      showConnected(badge("Not logged in", "dot"));
      return page.refresh();
    }
    let cluster;
    try {
      cluster = await getCluster();
    } catch (error) {
      if (signal.aborted) return;
      if (error.status !== 401) return showDisconnected(error);
      isGuarded = true;
      return openPage();
    }
    if (signal.aborted) return;
    source = { name: cluster.node.name, time: Date.now() };
    showConnected(stateBadge(cluster.health.verdict));
    await page.refresh(cluster);
  }

  repeat(() => report("refresh", refresh), REFRESH_MS, signal);
}

for (const [group, pages] of Object.entries(GROUPS)) {
  byId("pages").append(html("p", {}, group), ...pages.map(({ id, title }) => html("a", { href: `#${id}` }, title)));
}
for (const event of ["hashchange", "loginchange"]) {
  addEventListener(event, () => {
    openPage();
    byId("title").focus();
  });
}
byId("skip").addEventListener("click", () => byId("title").focus());
setUpTheme(byId("theme"));
openPage();
// A refresh may wait for other members, so it would notice too late that this one is frozen.
repeat(() => probe().catch(showDisconnected), PROBE_MS);
