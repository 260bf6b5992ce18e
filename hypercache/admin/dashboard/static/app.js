// Navigation and the refresh loop. A page is a function that returns its `content` and `refresh(cluster)`.
import { getCluster, login } from "./api.js";
import { clientsPage } from "./clients.js";
import { html, update } from "./dom.js";
import { eventsPage } from "./events.js";
import { capitalized } from "./format.js";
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

/** Shows the cluster's state in the header. Without a report, the page keeps its last data in grey. */
function showConnection(cluster) {
  update(byId("verdict"), cluster ? stateBadge(cluster.health.verdict) : badge("No connection", "dot bad"));
  if (cluster) update(byId("source"), `Connected to ${cluster.node.name}`);
  byId("page").classList.toggle("stale", !cluster);
}

function openPage() {
  leaving.abort();
  const { signal } = (leaving = new AbortController());
  const [id, query] = location.hash.slice(1).split("?");
  const route = PAGES.find((each) => each.id === id) ?? PAGES[0];

  // The error of an action stays until the next action, and that of a refresh until the next refresh.
  const errors = {};
  async function report(source, work) {
    errors[source] = await Promise.resolve().then(work).then(() => null, (error) => `${capitalized(error.message)}.`);
    if (!signal.aborted) update(byId("problem"), errors.refresh ?? errors.action);
  }

  const create = (route.needsUser || isGuarded) && !login.current() ? loginPage : route.create;
  const page = create({ attempt: (action) => report("action", action), signal, parameters: new URLSearchParams(query) });
  document.title = `${route.title} · HyperCache`;
  update(byId("title"), route.title);
  update(byId("summary"), route.summary);
  update(byId("problem"));
  byId("page").replaceChildren(...[page.content].flat());
  for (const link of byId("pages").querySelectorAll("a")) link.ariaCurrent = link.hash === `#${route.id}` ? "page" : null;
  showAccount(byId("account"));

  async function refresh() {
    if (isGuarded && create === loginPage) {
      update(byId("verdict"), badge("Not logged in", "dot"));
      byId("page").classList.remove("stale");
      return page.refresh();
    }
    let cluster;
    try {
      cluster = await getCluster();
    } catch (error) {
      if (error.status === 401) {
        isGuarded = true;
        return openPage();
      }
      showConnection(null);
      throw error;
    }
    showConnection(cluster);
    if (!signal.aborted) await page.refresh(cluster);
  }

  (async () => {
    while (!signal.aborted) {
      await report("refresh", refresh);
      await new Promise((resolve) => setTimeout(resolve, REFRESH_MS));
      // A hidden tab gets no frames, so it causes no load.
      await new Promise(requestAnimationFrame);
    }
  })();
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
