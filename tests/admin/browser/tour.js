// Uses the dashboard as an operator would. Started by test_browser.py, which acts on the cluster when a line asks for it.
const assert = require("node:assert/strict");
const readline = require("node:readline");
const axe = require("axe-core");
const { chromium } = require("playwright-core");

const [executablePath, url, screenshots, markup] = process.argv.slice(2);
const problems = [];
const input = readline.createInterface({ input: process.stdin });

function cluster(action) {
  console.log(action);
  return new Promise((resolve) => input.once("line", resolve));
}

async function tour(page) {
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
  assert.deepEqual(problems, []);
}

(async () => {
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
  const page = await browser.newPage({ viewport: { width: 1360, height: 800 } });
  page.setDefaultTimeout(30000);
  try {
    await tour(page);
  } catch (error) {
    await page.screenshot({ path: `${screenshots}/failure.png`, fullPage: true });
    console.error(problems);
    throw error;
  } finally {
    input.close();
    await browser.close();
  }
})();
