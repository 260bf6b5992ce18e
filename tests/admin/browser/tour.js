// Uses the dashboard as an operator would. Started by test_browser.py, which acts on the cluster when a line asks for it.
const assert = require("node:assert/strict");
const readline = require("node:readline");
const { setTimeout } = require("node:timers/promises");
const axe = require("axe-core");
const { chromium } = require("playwright-core");

const PATIENCE_MS = 30000;
const [executablePath, tour, url, screenshots, markup] = process.argv.slice(2);
const problems = [];
const questions = [];
const input = readline.createInterface({ input: process.stdin });

function cluster(action) {
  console.log(action);
  return new Promise((resolve) => input.once("line", resolve));
}

/** Repeats a check until it passes. */
async function eventually(check, deadline = Date.now() + PATIENCE_MS) {
  while (Date.now() < deadline) {
    if (await check().then(() => true, () => false)) return;
    await setTimeout(100);
  }
  await check();
}

/** Opens the dashboard, and returns the steps that the tours share. */
async function open(page) {
  page.on("pageerror", (error) => problems.push(error.stack));
  page.on("console", (message) => message.type() === "error" && !/Failed to load resource/.test(message.text()) && problems.push(message.text()));
  page.on("request", (request) => request.url().startsWith(url) || problems.push(`outside request: ${request.url()}`));
  page.on("dialog", (dialog) => {
    (dialog.type() === "confirm" ? questions : problems).push(dialog.message());
    return dialog.accept();
  });

  const rows = (label, hasText) => page.locator(`table[aria-label="${label}"] tbody tr`, { hasText });
  const verdict = (text) => page.locator(".health h2", { hasText: text }).waitFor();
  const press = (role, name) => page.getByRole(role, { name, exact: true }).first().press("Enter");

  async function inspect(name) {
    await page.screenshot({ path: `${screenshots}/${name}.png`, fullPage: true });
    const { violations } = await page.evaluate(() => axe.run({ resultTypes: ["violations"] }));
    const serious = violations.filter(({ impact }) => ["serious", "critical"].includes(impact));
    problems.push(...serious.map(({ id, nodes }) => `${name}: ${id}: ${nodes[0].html} ${nodes[0].failureSummary}`));
    if (await page.evaluate(() => document.documentElement.scrollWidth > innerWidth)) problems.push(`${name}: scrolls sideways`);
    if (await page.locator("main img").count()) problems.push(`${name}: data was parsed as HTML`);
  }

  /** Waits until the first row with a text has the expected cells, by the titles of their columns. */
  const cells = (label, name, expected) =>
    eventually(async () => {
      const titles = await page.locator(`table[aria-label="${label}"] th`).allTextContents();
      const texts = await rows(label).filter({ has: page.getByText(name, { exact: true }) }).first().locator("td").allTextContents();
      assert.deepEqual(Object.fromEntries(Object.keys(expected).map((title) => [title, texts[titles.indexOf(title)]])), expected);
    });

  await page.context().addInitScript(axe.source);
  await page.goto(url);
  return { rows, cells, verdict, press, inspect };
}

async function operation(page, { rows, verdict, press, inspect }) {
  await verdict("Healthy");
  assert.equal(await rows("Members", "Up").count(), 3);
  await rows("Events").first().waitFor();
  await inspect("idle");

  await cluster("load");
  await press("link", "Keys");
  await page.getByLabel("Password").fill("wrong");
  await page.keyboard.press("Enter");
  await page.getByText("Wrong user name or password").waitFor();
  await inspect("login");
  await page.getByLabel("Password").fill("secret");
  await page.keyboard.press("Enter");
  await page.getByLabel("Pattern").fill("<img*");
  await page.keyboard.press("Enter");
  await press("button", markup);
  assert.equal(await rows("Value").locator("td").last().textContent(), markup);
  assert.match(await page.locator(".facts").innerText(), /TTL\s+\d+ min.*Primary\s+node-\d\s+Replicas\s+node-\d/s);
  await page.getByLabel("Pattern").fill("");
  await page.keyboard.press("Enter");
  await rows("Keys").nth(10).waitFor();
  await inspect("keys");
  await page.setViewportSize({ width: 390, height: 800 });
  await inspect("keys-narrow");
  await page.setViewportSize({ width: 1360, height: 800 });
  await press("button", "Delete");
  await page.getByText("The key was deleted.").waitFor();

  for (const [name, button, label, text] of [
    ["Stores", null, "Stores", "default"],
    ["Protocol", null, "Messages", /^Heartbeatnode-\dnode-\d\d\.\d/],
    ["Hot keys", "Take a sample", "Hot keys", "default"],
    ["Big keys", "Scan", "Big keys", "blob:"],
    ["Slow log", null, "Slow commands", markup],
    ["Clients", null, "Clients", markup],
  ]) {
    await press("link", name);
    if (button) await press("button", button);
    await rows(label, text).first().waitFor();
    await inspect(name.toLowerCase().replace(" ", "-"));
  }

  await press("link", "Overview");
  await page.getByRole("img", { name: /Requests per second: all members [1-9]/ }).waitFor();
  await inspect("load");
  await press("button", "Dark theme");
  await inspect("dark");
  await press("button", "Light theme");
  await page.setViewportSize({ width: 390, height: 800 });
  await inspect("narrow");
  await page.setViewportSize({ width: 1360, height: 800 });

  await cluster("rebalance");
  await rows("Rebalancing progress").first().waitFor();
  await inspect("rebalancing");

  await cluster("kill");
  await verdict("Degraded");
  await rows("Members", /node-3.*Down/).waitFor();
  await rows("Events", "node-3 is down").waitFor();
  await inspect("node-down");

  await cluster("stop");
  await page.getByText("No connection").waitFor();
}

async function migration(page, { rows, cells, verdict, press, inspect }) {
  await verdict("Healthy");
  await rows("Members", /proxy-1.*Proxy 2 workers/).waitFor();
  assert.equal(await rows("Members").count(), 2);
  assert.match(await page.locator(".figures").innerText(), /Members up\s+2 of 2.*Resident\s+\d+ MiB/s);
  await page.getByRole("heading", { name: "Errors per second" }).waitFor();
  await page.getByText(/pause .*in the last 10 minutes/).waitFor();
  await page.getByText(/^Feature level \d+$/).waitFor();
  assert.equal(await page.getByRole("heading", { name: "Imports" }).count(), 0);

  await cluster("import");
  await rows("Imports", /127\.0\.0\.1:\d+Following0 B.*1,000/).waitFor();
  await rows("Imports", markup).filter({ hasText: /25% of 4 MiB, 3 s left.*1 MiB\/s/ }).waitFor();
  assert.doesNotMatch(await page.content(), /secret/);
  await inspect("import");
  await press("button", "Dark theme");
  await inspect("import-dark");
  await page.setViewportSize({ width: 390, height: 800 });
  await inspect("import-narrow");
  await page.setViewportSize({ width: 1360, height: 800 });
  await press("button", "Light theme");

  await cluster("finish");
  await page.getByRole("heading", { name: "Imports" }).waitFor({ state: "hidden" });
  await press("link", "Stores");
  await rows("Stores", "db3").waitFor();
  await rows("Stores", "hypercache-import").waitFor({ state: "hidden" });
  assert.equal(await rows("Stores").count(), 2);
  await inspect("stores");
  await page.getByLabel("Show empty databases").check();
  await rows("Stores", "db5").waitFor();

  await press("link", "Indexes");
  await page.getByLabel("Password").fill("secret");
  await page.keyboard.press("Enter");
  await rows("Indexes", markup).filter({ hasText: /db3Ready1,000/ }).waitFor();
  await inspect("indexes");
  await page.setViewportSize({ width: 390, height: 800 });
  await inspect("indexes-narrow");
  await press("link", "Clients");
  await rows("Clients", /operatordefaultproxy-1(?!-w)/).waitFor();

  await cluster("roll back");
  await press("link", "Overview");
  await rows("External replicas", /127\.0\.0\.1:\d+Online.*node-1/).waitFor();
  await cells("External replicas", "node-1", { "Left out": "1" });
  await inspect("replica-narrow");
  await page.setViewportSize({ width: 1360, height: 800 });
  await inspect("replica");
  await press("button", "Dark theme");
  await inspect("replica-dark");
}

async function standby(page, { rows, inspect }) {
  await rows("Standby replication", /drdefaultSource in epoch \d+In sync/).waitFor();
  await rows("Standby replication", /drledger.*Not copied/).waitFor();
  await inspect("source");

  await cluster("promote");
  await rows("Standby replication", /drdefaultStandby in epoch \d+In sync/).waitFor();
  await cluster("freeze");
  await rows("Standby replication", /drdefault.*Offline/).waitFor();
  await page.locator(".health", { hasText: "hypercache remote promote dr --force" }).waitFor();
  await inspect("offline");
  await page.setViewportSize({ width: 390, height: 800 });
  await inspect("offline-narrow");
}

async function visitor(page, { verdict, press, inspect }) {
  await page.setExtraHTTPHeaders({ "x-forwarded-for": "192.0.2.1" });
  await page.getByLabel("Password").fill("secret");
  await page.getByText("Not logged in").waitFor();
  await inspect("guarded");
  await page.getByLabel("Password").press("Enter");
  await verdict("Healthy");
  await press("button", "Log out");
  await page.getByLabel("Password").waitFor();
}

async function stores(page, { rows, press, inspect }) {
  const [panel, selector] = [page.getByRole("region", { name: "Selected key" }), page.getByLabel("Store")];
  const shows = (store) => eventually(async () => assert.match(await panel.innerText(), new RegExp(`Store\\s+${store}\\s.*in ${store}`, "s")));
  await press("link", "Keys");
  await press("button", "config");
  await shows("default");
  await selector.selectOption("db3");
  await rows("Keys", "only-3").waitFor();
  assert.equal(await page.getByRole("button", { name: "Delete" }).count(), 0);

  // A value that arrives after the switch belongs to the former store.
  const held = Promise.withResolvers();
  await page.route("**/api/key", held.resolve, { times: 1 });
  await press("button", "config");
  const late = await held.promise;
  await selector.selectOption("default");
  await Promise.all([page.waitForEvent("requestfinished", (request) => request === late.request()), late.continue()]);
  await rows("Keys", "only-0").waitFor();
  assert.equal(await panel.innerText(), "Select a key to see its value.");

  await cluster("load");
  await press("link", "Hot keys");
  await press("button", "Take a sample");
  await rows("Hot keys", "db3").getByRole("link", { name: "config" }).click();
  await shows("db3");
  await rows("Keys", "only-3").waitFor();
  assert.equal(await selector.inputValue(), "db3");
  await inspect("linked-key");

  await press("link", "Big keys");
  await selector.selectOption("db3");
  await press("button", "Scan");
  await rows("Big keys", "only-3").waitFor();
  await selector.selectOption("default");
  assert.equal(await rows("Big keys").count(), 0);
  await selector.selectOption("db3");
  await press("button", "Scan");
  await press("link", "config");
  await shows("db3");
  await press("button", "Delete");
  await page.getByText("The key was deleted.").waitFor();
  assert.deepEqual(questions, ['Delete the key "config" from the store db3?']);

  await press("button", "only-3");
  await shows("db3");
  await cluster("remove");
  await press("button", "Delete");
  await page.getByText("The key no longer existed.").waitFor();

  await cluster("map");
  await selector.selectOption("default");
  await press("button", "config");
  await shows("default");
}

async function outage(page, { verdict, press, inspect }) {
  async function isShownAtOnce(action) {
    await page.evaluate(() => scrollTo(0, document.body.scrollHeight));
    await cluster(action);
    await page.getByText("No connection").waitFor({ timeout: 4000 });
    const warning = page.getByRole("alert").filter({ hasText: /does not answer.*is from \d\d:\d\d:\d\d/ });
    assert.ok((await page.evaluate(() => scrollY)) > 0 && (await warning.boundingBox()).y >= 0);
    assert.doesNotMatch(await page.locator("body").innerText(), /Healthy|3 of 3|\bUp\b|Connected to/);
  }

  await verdict("Healthy");
  await isShownAtOnce("freeze");
  await inspect("frozen");
  await cluster("thaw");
  await verdict("Healthy");
  assert.equal(await page.getByRole("alert").count(), 0);
  await isShownAtOnce("kill");
  await page.screenshot({ path: `${screenshots}/killed.png` });
  await press("link", "Stores");
  await page.getByRole("heading", { name: "Stores", level: 1 }).waitFor();
  assert.match(await page.getByRole("alert").innerText(), /does not answer/);
}

async function statistics(page, { rows, cells, verdict, press, inspect }) {
  await verdict("Healthy");
  await press("link", "Stores");
  const counters = { Keys: "1", Expired: "100", "Hit ratio": "50%" };
  await cells("Stores", "default", { ...counters, "Limit per node": "64 MiB (node)", Eviction: "lru" });
  await cells("Stores", "sharded", { ...counters, "Limit per node": "64 MiB (node)", Eviction: "none" });
  await cells("Stores", "ledger", counters);
  await cells("Stores", "small", { ...JSON.parse(await cluster("count evictions")), "Limit per node": "100 KiB", Eviction: "lru" });
  await inspect("stores");

  await cluster("load");
  await press("link", "Hot keys");
  await press("button", "Take a sample");
  await cells("Hot keys", "everywhere", { "Clients connected to": "node-1, node-2, node-3" });
  assert.deepEqual(await rows("Hot keys").locator("a").allTextContents(), ["at-replica", "everywhere"]);
  await inspect("hot-keys");

  const chart = page.getByRole("img", { name: /^Requests per second/ });
  // The time and the value of each point but the last, newest first.
  const pastPoints = () =>
    chart.evaluate((plot) => {
      const labels = new Set();
      for (let count = -1; count < labels.size; count++) {
        plot.dispatchEvent(new KeyboardEvent("keydown", { key: "ArrowLeft" }));
        labels.add(`${plot.parentNode.querySelector("header .muted").textContent} ${plot.ariaLabel}`);
      }
      plot.dispatchEvent(new Event("blur"));
      return [...labels];
    });
  await press("link", "Overview");
  await page.getByRole("img", { name: /Requests per second: all members [1-9]/ }).waitFor();
  const before = await pastPoints();
  assert.doesNotMatch(before.join(), /partial/);

  await cluster("kill");
  await rows("Members", /node-3.*Down/).waitFor();
  await cells("Members", "node-3", { Lag: "–" });
  await inspect("member-down");
  for (const [name, button] of [["Overview"], ["Stores"], ["Protocol"], ["Events"], ["Hot keys", "Take a sample"], ["Big keys", "Scan"], ["Indexes"], ["Slow log"], ["Clients"]]) {
    await press("link", name);
    await page.getByRole("heading", { name, level: 1 }).waitFor();
    if (button) await press("button", button);
    await page.getByText("This is partial. No data from node-3: it is down.").waitFor();
  }
  await inspect("clients-partial");

  await cluster("restart");
  await press("link", "Overview");
  await page.reload();
  await verdict("Healthy");
  await chart.locator(".line").first().waitFor({ state: "attached" });
  const after = await pastPoints();
  assert.deepEqual(before.filter((label) => !after.includes(label)), []);

  // A new tab has only what the members remember.
  await page.evaluate(() => sessionStorage.clear());
  await page.reload();
  await page.getByText("The shaded times are partial").waitFor();
  assert.match((await pastPoints()).find((label) => label.startsWith(before[0].split(" ")[0])), /\(partial\)$/);
  await page.getByRole("img", { name: /Requests per second: all members [\d,]+$/ }).waitFor();
  await inspect("restarted");
}

async function longNames(page, { rows, press, inspect }) {
  await page.setViewportSize({ width: 1280, height: 800 });
  const store = "s".repeat(64);
  for (const [name, label, act] of [
    ["Overview", "Members"],
    ["Stores", "Stores"],
    ["Protocol", "Messages"],
    ["Events", "Events"],
    ["Keys", "Value", () => page.getByLabel("Store").selectOption(store).then(() => press("button", "k".repeat(200)))],
    ["Hot keys", "Hot keys", () => press("button", "Take a sample")],
    ["Big keys", "Big keys", () => page.getByLabel("Store").selectOption(store).then(() => press("button", "Scan"))],
    ["Indexes", "Indexes"],
    ["Slow log", "Slow commands"],
    ["Clients", "Clients"],
  ]) {
    await press("link", name);
    await page.getByRole("heading", { name, level: 1 }).waitFor();
    await act?.();
    await rows(label, /(\w)\1{60}/).first().waitFor();
    await inspect(name);
    const cutOff = await page.locator(".scroll").evaluateAll((all) => all.filter((each) => each.scrollWidth > each.clientWidth).map((each) => each.ariaLabel));
    problems.push(...cutOff.map((table) => `${table}: columns are out of view`));
    await page.setViewportSize({ width: 390, height: 800 });
    await inspect(`${name}-narrow`);
    await page.setViewportSize({ width: 1280, height: 800 });
  }
}

async function values(page, { rows, cells, press, inspect }) {
  const text = page.getByRole("group", { name: "Value" });
  const names = JSON.parse(await cluster("count names"));
  async function openKey(name) {
    await press("button", name);
    await page.getByRole("heading", { name, exact: true }).waitFor();
  }
  // The browser shows no difference between these forms of a text.
  const distinct = (texts) => new Set(texts.map((each) => each.normalize().replace(/\p{Default_Ignorable_Code_Point}/gu, "").replace(/\s/g, " ").trim())).size;

  await press("link", "Keys");
  await openKey("document");
  assert.equal(await text.textContent(), '{\n  "id": 9007199254740993,\n  "path": "C:\\\\é\\u202e"\n}');
  await inspect("json");
  for (const [name, expected] of [["long-document", `["${"€".repeat(6000)}"]`], ["long-string", "€".repeat(6000)]]) {
    await openKey(name);
    await page.getByRole("region", { name: "Selected key" }).getByRole("button", { name: "Load more" }).click();
    await eventually(async () => assert.equal(await text.textContent(), expected));
  }
  await openKey("bloom");
  await cells("Value", "Number of items inserted", { Value: "2" });
  await openKey("cuckoo");
  await cells("Value", "Number of items inserted", { Value: "1" });
  for (const name of ["hash", "set", "zset", "list", "stream"]) {
    await openKey(name);
    assert.equal(await rows("Value").count(), names, name);
    if (name !== "list") assert.equal(distinct(await rows("Value").allTextContents()), names, name);
  }
  await openKey("hash");
  await inspect("hash");

  await page.getByLabel("Store").selectOption("db1");
  await eventually(async () => assert.equal(distinct(await rows("Keys").locator("td:first-child").allTextContents()), names));
  await openKey("\\xff");
  assert.equal(await text.textContent(), "\\xff");
  await openKey("\\\\xff");
  assert.equal(await text.textContent(), "\\\\xff");
  await inspect("names");
  await press("link", "Big keys");
  await page.getByLabel("Store").selectOption("db1");
  await press("button", "Scan");
  await eventually(async () => assert.equal(await rows("Big keys").count(), names));
  await press("link", "(empty name)");
  await page.getByRole("heading", { name: "(empty name)" }).waitFor();
}

(async () => {
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
  const page = await browser.newPage({ viewport: { width: 1360, height: 800 } });
  page.setDefaultTimeout(PATIENCE_MS);
  try {
    await { operation, migration, standby, visitor, stores, outage, statistics, longNames, values }[tour](page, await open(page));
    assert.deepEqual(problems, []);
  } catch (error) {
    await page.screenshot({ path: `${screenshots}/failure.png`, fullPage: true });
    console.error(problems);
    throw error;
  } finally {
    input.close();
    await browser.close();
  }
})();
