// Opens each page of the console of a sharded machine while clients write, and compares its figures with the test's.
// Arguments: the path of the browser, the URL, the number of keys in database 2, its hot key, and a prefix for screenshots or "".
/* global document */
const assert = require("node:assert");
const { chromium } = require("playwright-core");
const { check } = require("./console_checks.cjs");

const WAIT = { timeout: 60000 };

(async () => {
  const [program, url, keys, hot, pictures] = process.argv.slice(2);
  const browser = await chromium.launch({ executablePath: program });
  const page = await browser.newPage({ viewport: { width: 1250, height: 600 } });
  page.on("pageerror", (error) => assert.fail(error));
  const row = (table, name) => page.getByRole("table", { name: table }).getByRole("row", { name }).first();
  const shows = async (link, name, expected) => {
    await page.getByRole("link", { name: link, exact: true }).click();
    await expected.waitFor(WAIT);
    assert.doesNotMatch(await page.getByRole("main").innerText(), /NaN|undefined|Infinity|\bnull\b|\bdays\b/, name);
    assert.strictEqual(await page.evaluate(() => document.querySelectorAll("main img").length), 0);
    await check(page, name);
    if (pictures) await page.screenshot({ path: `${pictures}-${name}.png`, fullPage: true });
  };

  await page.goto(url);
  await shows("Cluster", "cluster", row("Databases", new RegExp(`^Database 2 ${keys} .* of 64 MiB`)));
  await shows("Top", "top", row("Keys", hot));
  await page.getByRole("link", { name: "Cluster" }).click();
  await shows("Group 1", "group", row("Servers", /leader.* 0 entries/));
  await shows("Top", "group-top", row("Clients", /:\d+ via .* counter/));
  await shows("Activity", "activity", page.getByRole("img", { name: /Processor.*: \d+ %; Memory: [\d.]+ MiB/ }));
  await shows("Slow commands", "slow", row("Slow commands", /^INCRBY .* queue [\d.]+ ms, disk [\d.]+ ms, replication/));
  await shows("Clients", "clients", row("Clients", /^direct /));
  await shows("Keys", "keys", page.getByText("There are no such keys."));
  await browser.close();
  console.log("pages ok");
})();
