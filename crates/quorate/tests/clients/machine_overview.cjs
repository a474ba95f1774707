// Uses the overview of a healthy, sharded cluster under load. Arguments: the path of the browser, and the URL of machine 1.
/* global document, getSelection */
const assert = require("node:assert");
const { chromium } = require("playwright-core");
const { check } = require("./console_checks.cjs");

const WAIT = { timeout: 60000 };
const HOSTILE = "<img src=x onerror=alert(1)>";

(async () => {
  const [program, url] = process.argv.slice(2);
  const browser = await chromium.launch({ executablePath: program });
  const page = await browser.newPage({ viewport: { width: 1250, height: 700 } });
  const errors = [];
  let loads = 0;
  page.on("pageerror", (error) => errors.push(error.message));
  page.on("console", (message) => message.text().includes("Content Security Policy") && errors.push(message.text()));
  page.on("load", () => { loads += 1; });
  const headline = (name) => page.getByRole("heading", { level: 1, name }).waitFor(WAIT);

  const policy = (await page.goto(url)).headers()["content-security-policy"];
  assert.match(policy, /^default-src 'none'; script-src 'self'; style-src 'self';/);
  await page.getByText(/^Seen by 127\.0\.1\.1 at \d\d:\d\d:\d\d$/).waitFor(WAIT);
  const machines = page.getByRole("table", { name: "Machines" });
  await machines.locator("[data-label='Disk free']").getByText(/^[\d.]+ [MGT]iB$/).nth(2).waitFor(WAIT);
  await machines.locator("[data-label='Latency']").getByText(/^[\d.]+ m?s$/).first().waitFor(WAIT);
  const other = url.replace("127.0.1.1", "127.0.1.2");
  assert.strictEqual(await machines.getByRole("link", { name: "127.0.1.2" }).getAttribute("href"), other);

  // The details of a group, from a server on another machine.
  await page.getByRole("link", { name: /^127\.0\.1\.3, \w+ in group 2$/ }).click();
  await headline(/This is group 2 of 4/);
  await page.getByText(/^Seen by 127\.0\.1\.3 at/).waitFor(WAIT);
  await check(page, "group");
  if (process.env.QUORATE_SCREENSHOTS) await page.screenshot({ path: `${process.env.QUORATE_SCREENSHOTS}/group.png`, fullPage: true });
  await page.getByRole("link", { name: "Activity" }).click();
  await page.getByRole("img", { name: /^Commands per second/ }).waitFor(WAIT);
  await page.getByRole("link", { name: "Clients" }).click();
  await page.getByText(/^\d+ connected to 127\.0\.1\.3$/).waitFor(WAIT);
  assert.ok(page.url().startsWith(`${url}#/groups/2/`), page.url());
  await page.getByRole("link", { name: "Cluster" }).click();
  await machines.waitFor(WAIT);

  // From here on, the test decides what the supervisor says.
  const real = await (await page.request.get(`${url}machines`)).json();
  let said = real;
  await page.route("**/machines", (route) => route.fulfill({ json: said }));
  const say = async (verdict, problems) => {
    said = { ...real, verdict, problems };
    await headline(verdict);
  };
  const command = "quorate machines rebuild host2";
  const selected = () => page.evaluate(() => getSelection().toString().trim());
  await say("Degraded: one problem.", [`Run \`${command}\``]);
  await page.locator("#verdict .command code").click({ clickCount: 3 });
  assert.strictEqual(await selected(), command);
  await say("Degraded: two problems.", ["Run `quorate machines rebuild host1`", `Run \`${command}\``]);
  assert.strictEqual(await selected(), command);
  await say("Healthy: no problem.", []);
  assert.strictEqual(await selected(), command);
  await page.evaluate(() => getSelection().removeAllRanges());
  await page.getByRole("heading", { name: "Problems" }).waitFor({ ...WAIT, state: "detached" });

  // The page's policy allows a script to change a style, but not the attribute `style`.
  for (const used of [25, 50]) {
    Object.assign(real.machines[0].report, { memory_bytes: used, memory_bytes_max: 100 });
    await say(`Healthy: ${used} bytes.`, []);
    assert.strictEqual(await machines.locator(".meter span").first().evaluate((bar) => bar.style.width), `${used}%`);
  }

  Object.assign(real.machines[1], { name: HOSTILE }).report.zone = HOSTILE;
  real.groups[0].move = HOSTILE;
  await say(`Degraded: ${HOSTILE}`, [`${HOSTILE} \`quorate ${HOSTILE}\``]);
  await machines.getByRole("link", { name: HOSTILE }).waitFor(WAIT);
  assert.strictEqual(await page.evaluate(() => document.querySelectorAll("main img").length), 0);

  await page.route("**/machines", (route) => route.abort());
  await headline("No answer from 127.0.1.1: it cannot be reached");
  assert.strictEqual(await page.locator("#verdict").getByRole("link").first().getAttribute("href"), other);
  assert.deepStrictEqual([errors, loads], [[], 1]);
  await browser.close();
  console.log("overview ok");
})();
