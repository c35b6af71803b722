// Uses the console like a person: opens every page, makes every change. Started by ci/ops/console/run.
import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { chromium } from "playwright-core";

const { CHROMIUM, LOGIN, SCREENSHOTS, URL: HOME } = process.env;
const WAIT_MS = 30_000;

const isRoot = process.getuid() === 0;
const browser = await chromium.launch({ executablePath: CHROMIUM, args: isRoot ? ["--no-sandbox"] : [] });
const problems = [];

async function open(options) {
  const [username, password] = LOGIN?.split(":") ?? [];
  const login = LOGIN && { httpCredentials: { username, password }, ignoreHTTPSErrors: true };
  const context = await browser.newContext({ ...options, ...login });
  context.setDefaultTimeout(WAIT_MS);
  const page = await context.newPage();
  page.on("console", (message) => {
    if (["error", "warning"].includes(message.type())) problems.push(`console: ${message.text()}`);
  });
  page.on("pageerror", (error) => problems.push(`script: ${error.message}`));
  page.on("dialog", (dialog) => {
    problems.push(`a record's text was run as a script: ${dialog.message()}`);
    dialog.dismiss();
  });
  page.on("request", (request) => {
    if (!request.url().startsWith(`${HOME}/`)) problems.push(`request to elsewhere: ${request.url()}`);
  });
  await page.goto(`${HOME}/`);
  return page;
}

const page = await open({ viewport: { width: 1280, height: 900 } });
const heading = (name) => page.getByRole("heading", { level: 1, name, exact: true }).waitFor();
const shows = (text) => page.getByText(text).first().waitFor();
const button = (name) => page.getByRole("button", { name, exact: true });
const dialog = () => page.getByRole("dialog").last();
const menu = async (name) => {
  await page.getByRole("navigation", { name: "Pages" }).getByRole("link", { name }).click();
  await heading(name);
};

// Looks at what a change will do, and makes it.
async function confirm(verb, ...steps) {
  for (const step of steps) await dialog().getByText(step).waitFor();
  await dialog().getByRole("button", { name: verb, exact: true }).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

async function testOverview() {
  await heading("Cluster");
  await shows("All partitions are available and fully replicated.");
  await shows("3 brokers");
  assert.equal(await page.getByRole("table", { name: "Brokers" }).getByText("running").count(), 3);
}

async function testTopics() {
  await menu("Topics");
  await button("Create topic").click();
  await page.getByLabel("Name").fill("payments");
  await page.getByLabel("Partitions").fill("3");
  await page.getByLabel("Settings").fill("retention.ms=3600000");
  await button("Next").click();
  await confirm("Create topic", "Create the topic payments with 3 partitions", "Set retention.ms to 3600000.");
  await page.getByRole("searchbox").fill("pay");
  await shows("1 of 2 topics");
  await page.getByRole("link", { name: "payments" }).click();
  await heading("payments");
  await shows("There are no messages here.");
}

async function testMessages() {
  await menu("Topics");
  await page.getByRole("searchbox").fill("");
  await page.getByRole("link", { name: "orders" }).click();
  await shows("50 messages.");
  await page.getByLabel("Key contains").fill("customer-42");
  await button("Read").click();
  await shows("2 messages in 200 records.");
  await page.locator("details summary").first().click();
  await shows("<b>zstd</b>");
  await shows('"note": "<img src=x onerror=alert(1)>"');
  await page.getByLabel("Show as").selectOption("hex");
  await page.locator("details summary").first().click();
  await page.locator("pre", { hasText: "000000  7b 22 6e" }).first().waitFor();
  await page.getByLabel("Key contains").fill("");
  await page.locator("select[name=from]").selectOption("offset");
  await page.locator("input[name=offset]").fill("0");
  await button("Read").click();
  await shows("50 messages.");
  await page.locator("select[name=from]").selectOption("oldest");
  await page.getByLabel("Live").check();
  await page.getByLabel("Live").uncheck();
}

async function testTopic() {
  await page.getByRole("link", { name: "Partitions" }).click();
  await page.getByRole("table", { name: "Partitions" }).getByText("all").first().waitFor();
  await page.getByRole("link", { name: "Settings" }).click();
  await page.getByRole("searchbox").fill("retention.ms");
  await button("Change retention.ms").first().click();
  await page.getByLabel("Value").fill("7200000");
  await button("Next").click();
  await confirm("Change setting", "to 7200000.");
  await shows("set here");
}

async function testGroups() {
  await menu("Groups");
  await page.getByRole("link", { name: "billing" }).click();
  await heading("billing");
  await shows("No member is running.");
  await button("Set offsets").click();
  // The page fills this in once it knows the group's topics, which may be later.
  await dialog().getByLabel("Topic", { exact: true }).fill("orders");
  await page.getByLabel("Continue at").selectOption("latest");
  await button("Next").click();
  await confirm("Set offsets", "orders-0: from");
  await shows("0 records behind");
  await menu("Requests");
  await page.getByRole("table", { name: "Slowest requests" }).getByText("Produce").first().waitFor();
}

async function testDeletion() {
  await menu("Topics");
  await page.getByRole("link", { name: "payments" }).click();
  await button("Delete topic").click();
  await button("Cancel").click();
  await button("Delete topic").click();
  await dialog().getByText("Delete the topic payments with 3 partitions.").waitFor();
  await dialog().getByRole("button", { name: "Delete topic" }).click();
  await heading("Topics");
  await page.getByRole("link", { name: "payments" }).waitFor({ state: "detached" });
}

async function testKeyboard() {
  await page.goto(`${HOME}/`);
  await heading("Cluster");
  await page.keyboard.press("Tab");
  assert.equal(await page.evaluate(() => document.activeElement.textContent), "Skip to the content");
  await button("Colours: Auto").click();
  await button("Colours: Light").click();
  assert.equal(await page.evaluate(() => getComputedStyle(document.documentElement).colorScheme), "dark");
}

const PAGES = {
  cluster: "#/", topics: "#/topics", messages: "#/topic/orders", partitions: "#/topic/orders/partitions",
  settings: "#/topic/orders/settings", groups: "#/groups", group: "#/group/billing", requests: "#/requests",
};

// No page may be wider than a phone.
async function testSizes() {
  const looks = [["light", 1280, 900], ["dark", 1280, 900], ["light", 390, 844]];
  for (const [colorScheme, width, height] of looks) {
    const other = await open({ colorScheme, viewport: { width, height } });
    for (const [name, hash] of Object.entries(PAGES)) {
      await other.goto(`${HOME}/${hash}`);
      await other.waitForTimeout(1000);
      const excess = await other.evaluate(() => document.documentElement.scrollWidth - window.innerWidth);
      assert.ok(excess <= 0, `${name} is ${excess} pixels too wide at ${width}`);
      if (SCREENSHOTS) {
        mkdirSync(SCREENSHOTS, { recursive: true });
        await other.screenshot({ path: `${SCREENSHOTS}/${name}-${colorScheme}-${width}.png` });
      }
    }
    await other.context().close();
  }
}

for (const test of [
  testOverview, testTopics, testMessages, testTopic, testGroups, testDeletion, testKeyboard, testSizes,
]) {
  console.log(`   ${test.name}`);
  await test();
  assert.deepEqual(problems, [], test.name);
}
await browser.close();
