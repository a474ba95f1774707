// Opens the console in a real browser while the servers of a cluster are killed, one after the other.
// Arguments: the path of the browser, then "port,pid" for each server, the leader first.
const assert = require("node:assert");
const { chromium } = require("playwright-core");
const { check } = require("./console_checks.cjs");

const VIEWS = ["", "top", "activity", "slow", "clients", "keys?prefix=&db=0"];
const SIZES = [[1280, "light"], [360, "dark"], [360, "light"], [1280, "dark"]];
const WAIT = { timeout: 30000 };

(async () => {
  const [program, ...servers] = process.argv.slice(2);
  const [leader, follower, last] = servers.map((server) => server.split(",").map(Number));
  const browser = await chromium.launch({ executablePath: program });
  const page = await browser.newPage();
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.message));
  const address = `http://127.0.0.1:${follower[0]}`;
  const headline = (text) => page.getByRole("heading", { level: 1, name: text }).waitFor(WAIT);

  await page.goto(address);
  await headline("Healthy: 3 of 3 servers are up, 1 may fail.");
  await page.getByText("1 key", { exact: true }).waitFor(WAIT);
  await page.getByRole("table", { name: "Databases" }).getByRole("row", { name: /Database 5.*allkeys-lfu/ }).waitFor(WAIT);
  await page.getByRole("table", { name: "Search indexes" }).getByRole("row", { name: /<b>books<\/b>.*built/ }).waitFor(WAIT);
  const advised = await page.evaluate(() => h("div", {}, advice("Run `quorate status`.")).textContent);
  assert.ok(advised.startsWith("Run quorate status.quorate status"), advised);
  const visit = async (moment) => {
    for (const [width, colorScheme] of SIZES) {
      await page.setViewportSize({ width, height: 800 });
      await page.emulateMedia({ colorScheme });
      for (const view of VIEWS) {
        await page.goto(`${address}/#/${view}`);
        await page.locator("#view .card").first().waitFor(WAIT);
        await check(page, `${moment}, ${view || "overview"}, ${width} ${colorScheme}`);
      }
    }
  };
  await visit("healthy");
  await page.getByText("test:key").waitFor(WAIT);

  // Only with the keyboard.
  await page.goto(`${address}/#/`);
  await page.getByRole("link", { name: "Clients" }).focus();
  await page.keyboard.press("Enter");
  await page.getByRole("table", { name: "Clients" }).waitFor(WAIT);
  assert.strictEqual(new URL(page.url()).hash, "#/clients");

  await page.goto(`${address}/#/`);
  process.kill(leader[1], "SIGKILL");
  await headline("Degraded: 2 of 3 servers are up, none may fail.");
  await page.getByText(/^no connection to server \d \(.*\)\. Start it/).waitFor(WAIT);
  await visit("degraded");

  await page.goto(`${address}/#/`);
  process.kill(last[1], "SIGKILL");
  await headline(/^Not serving: no majority \(no connection to servers . and .: .*\)\. Start the missing servers/);
  await page.getByText("was ").first().waitFor(WAIT);
  await check(page, "no majority");

  // It keeps its connections, but says nothing more.
  process.kill(follower[1], "SIGSTOP");
  await headline(/^No answer from server \d: it does not answer in time/);
  process.kill(follower[1], "SIGKILL");
  await headline(/^No answer from server \d: it cannot be reached/);
  await check(page, "no server");
  assert.deepStrictEqual(errors, []);
  await browser.close();
  console.log("console ok");
})();
