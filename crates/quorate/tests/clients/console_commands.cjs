// Prints the commands that the console suggests, one on each line. Arguments: the path of the browser, and the port.
const { chromium } = require("playwright-core");

(async () => {
  const [program, port] = process.argv.slice(2);
  const browser = await chromium.launch({ executablePath: program });
  const page = await browser.newPage();
  await page.goto(`http://127.0.0.1:${port}/`);
  const commands = page.locator("ul.commands code");
  await commands.first().waitFor({ timeout: 30000 });
  console.log((await commands.allTextContents()).join("\n"));
  await browser.close();
})();
