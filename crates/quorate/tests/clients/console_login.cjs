// Logs in to the console in a real browser. Arguments: the path of the browser, the port, the name and the password of a user.
const assert = require("node:assert");
const { chromium } = require("playwright-core");

const WAIT = { timeout: 30000 };

(async () => {
  const [program, port, user, password] = process.argv.slice(2);
  const browser = await chromium.launch({ executablePath: program });
  const page = await browser.newPage({ viewport: { width: 360, height: 800 } });
  const headline = (text) => page.getByRole("heading", { level: 1, name: text }).waitFor(WAIT);
  let questions = 0;
  page.on("request", (request) => { questions += request.url().includes("/data?"); });

  await page.goto(`http://127.0.0.1:${port}/#/clients`);
  await headline("Log in to see the cluster");
  const logIn = async (word) => {
    await page.getByLabel("User").fill(user);
    await page.getByLabel("Password").fill(word);
    await page.keyboard.press("Enter");
  };
  await logIn("wrong");
  await headline(/^The server refuses this login: invalid/);
  // An open page must not guess again and again.
  const asked = questions;
  await page.waitForTimeout(5000);
  assert.strictEqual(questions, asked);
  await logIn(password);
  await headline("Healthy: 1 of 1 servers is up, none may fail.");
  await page.getByRole("table", { name: "Clients" }).waitFor(WAIT);
  await page.reload();
  await headline("Healthy: 1 of 1 servers is up, none may fail.");
  // Another tab does not know the password.
  const other = await browser.newPage();
  await other.goto(`http://127.0.0.1:${port}/`);
  await other.getByRole("heading", { level: 1, name: "Log in to see the cluster" }).waitFor(WAIT);
  await browser.close();
  console.log("login ok");
})();
