// Types queries into the search of the manual's site, and prints the first result of each as JSON. Started by test_site_search.py.
const { chromium } = require("playwright-core");

const [executablePath, url, ...queries] = process.argv.slice(2);

(async () => {
  const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
  try {
    const page = await browser.newPage();
    await page.goto(url);
    await page.getByRole("button", { name: "Search" }).first().click();
    const [input, first] = [page.getByRole("combobox"), page.locator('ol a[href*="?h="]').first()];
    const results = {};
    for (const query of queries) {
      // The results of the previous query stay until those of the next have arrived.
      await input.fill("qqqqqqqqqq");
      await first.waitFor({ state: "detached" });
      await input.fill(query);
      results[query] = await first.evaluate(({ pathname, hash }) => pathname + hash);
    }
    console.log(JSON.stringify(results));
  } finally {
    await browser.close();
  }
})();
