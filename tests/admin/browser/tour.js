// Uses the dashboard as an operator would. Started by test_browser.py, which acts on the cluster when a line asks for it.
const assert = require("node:assert/strict");
const readline = require("node:readline");
const axe = require("axe-core");
const { chromium } = require("playwright-core");

const [executablePath, tour, url, screenshots, markup] = process.argv.slice(2);
const problems = [];
const input = readline.createInterface({ input: process.stdin });

function cluster(action) {
  console.log(action);
  return new Promise((resolve) => input.once("line", resolve));
}

/** Opens the dashboard, and returns the steps that the tours share. */
async function open(page) {
  page.on("pageerror", (error) => problems.push(error.stack));
  page.on("console", (message) => message.type() === "error" && !/Failed to load resource/.test(message.text()) && problems.push(message.text()));
  page.on("request", (request) => request.url().startsWith(url) || problems.push(`outside request: ${request.url()}`));
  page.on("dialog", (dialog) => (dialog.type() === "confirm" ? dialog.accept() : problems.push(`dialog: ${dialog.message()}`)));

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

  await page.goto(url);
  await page.evaluate(axe.source);
  return { rows, verdict, press, inspect };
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

async function migration(page, { rows, verdict, press, inspect }) {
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
  await page.locator(".health", { hasText: "1 key was left out" }).waitFor();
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

(async () => {
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
  const page = await browser.newPage({ viewport: { width: 1360, height: 800 } });
  page.setDefaultTimeout(30000);
  try {
    await { operation, migration, standby, visitor }[tour](page, await open(page));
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
