// Opens the console of a machine in a real browser, and waits for a text.
// Arguments: the path of the browser, the URL, the text, and a file for a screenshot or "".
const assert = require("node:assert");
const { source } = require("axe-core");
const { chromium } = require("playwright-core");

(async () => {
  const [program, url, text, picture] = process.argv.slice(2);
  const browser = await chromium.launch({ executablePath: program });
  const page = await browser.newPage({ viewport: { width: 1150, height: 700 } });
  await page.goto(url);
  // The page reloads by itself.
  await page.getByText(text).first().waitFor({ timeout: 60000 });
  // A copy of the page does not reload while it is checked.
  const html = await (await page.request.get(url)).text();
  const copy = await browser.newPage({ viewport: { width: 1150, height: 700 } });
  await copy.setContent(html.replace(/<meta http-equiv="refresh"[^>]*>/, ""));
  await copy.evaluate(source);
  const { violations } = await copy.evaluate("axe.run()");
  assert.deepStrictEqual(violations.map((violation) => violation.id), []);
  if (picture) await copy.screenshot({ path: picture, fullPage: true });
  await browser.close();
  console.log("shown");
})();
