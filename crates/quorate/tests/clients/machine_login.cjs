// Logs in to the console of a machine with two groups, as a browser on another machine does.
// Arguments: the path of the browser, the URL, and the name of a key that only the user viewer may see.
/* global document */
const assert = require("node:assert");
const { chromium } = require("playwright-core");
const { check } = require("./console_checks.cjs");

const WAIT = { timeout: 60000 };

(async () => {
  const [program, url, key] = process.argv.slice(2);
  const browser = await chromium.launch({ executablePath: program, args: ["--no-proxy-server"] });
  const page = await browser.newPage();
  const headline = (name) => page.getByRole("heading", { level: 1, name }).waitFor(WAIT);
  const open = (name) => page.getByRole("link", { name, exact: true }).click();
  const logIn = async (user, password) => {
    await page.getByLabel("User").fill(user);
    await page.getByLabel("Password").fill(password);
    await page.keyboard.press("Enter");
  };

  await page.goto(url);
  await headline("Log in to see the cluster");
  await logIn("viewer", "wrong");
  await headline(/^The server refuses this login: invalid/);
  await logIn("viewer", "secret");
  for (const group of [1, 2]) {
    await headline(/^Healthy/);
    await open(`Group ${group}`);
    await headline(new RegExp(`This is group ${group} of 2`));
    await open("Keys");
    await page.getByRole("combobox", { name: "Database" }).selectOption(String(3 - group));
    await page.getByRole("button", { name: "Show" }).click();
    await page.getByText(key).waitFor(WAIT);
    assert.strictEqual(await page.evaluate(() => document.querySelectorAll("main img").length), 0);
    await page.reload();
    await page.getByText(key).waitFor(WAIT);
    await open("Cluster");
  }

  // This user may run only INFO.
  await page.getByRole("button", { name: "Log out" }).click();
  await headline("Log in to see the cluster");
  assert.strictEqual(await page.getByRole("table").count(), 0);
  await logIn("monitor", "secret");
  await open("Group 1");
  await page.getByText(/^NOPERM .*'servers'/).waitFor(WAIT);
  await check(page, "no permission");
  for (const [view, refusal] of [["Activity", /^NOPERM .*'history'/], ["Clients", /^NOPERM .*'client\|list'/], ["Keys", /^NOPERM .*'select'/]]) {
    await open(view);
    await page.getByText(refusal).waitFor(WAIT);
  }
  await open("Cluster");
  await page.getByRole("table", { name: "Groups" }).waitFor(WAIT);
  await browser.close();
  console.log("login ok");
})();
