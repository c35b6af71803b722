// What the suites share: a browser that notes errors, ways to use a page, brokers, and the loop over the cases.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, openSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { chromium } from "playwright-core";

const { CASES, CHROMIUM, PAGE_FILES, RINGLOG, ROOT, SCREENSHOTS, WORK } = process.env;
export const PORT = Number(process.env.PORT);
export const WAIT_MS = 30_000;

const browser = await chromium.launch({ executablePath: CHROMIUM, args: process.getuid() === 0 ? ["--no-sandbox"] : [] });
const problems = [];

// Opens a browser window. With `mayFail`, a request that fails isn't a problem. The other options are Playwright's.
export async function openWindow(home, { mayFail = false, ...options } = {}) {
  const context = await browser.newContext({ viewport: { width: 1280, height: 900 }, ...options });
  context.setDefaultTimeout(WAIT_MS);
  if (PAGE_FILES) {
    await context.route("**/console/*", (route) => route.fulfill({
      path: `${PAGE_FILES}/${route.request().url().split("/").at(-1)}`,
    }));
  }
  const page = await context.newPage();
  page.on("console", (message) => {
    // The browser also reports a change that the broker refuses.
    if (message.location().url.includes("/api/change/")) return;
    if (mayFail && message.text().startsWith("Failed to load resource")) return;
    if (["error", "warning"].includes(message.type())) problems.push(`console: ${message.text()}`);
  });
  page.on("pageerror", (error) => problems.push(`script: ${error.message}`));
  page.on("dialog", (dialog) => {
    problems.push(`a record's text was run as a script: ${dialog.message()}`);
    dialog.dismiss();
  });
  page.on("request", (request) => {
    if (new URL(request.url()).origin !== home) problems.push(`request to elsewhere: ${request.url()}`);
  });
  return page;
}

// The ways in which a person uses this page.
export function controls(page, home) {
  const heading = (name) => page.getByRole("heading", { level: 1, name, exact: true }).waitFor();
  const shows = (text) => page.getByText(text).first().waitFor();
  const button = (name) => page.getByRole("button", { name, exact: true });
  // The banner is a link too, and may name anything.
  const link = (name) => page.getByRole("main").getByRole("link", { name, exact: true });
  const dialog = () => page.getByRole("dialog").last();
  const row = (table, text) => page.getByRole("table", { name: table }).getByRole("row").filter({ hasText: text });
  const visit = (hash) => page.goto(`${home}/${hash}`);
  const api = (path) => page.evaluate(async (url) => (await fetch(url)).json(), `/api/${path}`);

  async function menu(name) {
    await page.getByRole("navigation", { name: "Pages" }).getByRole("link", { name }).click();
    await heading(name);
  }

  async function picture(name, shown = page) {
    if (!SCREENSHOTS) return;
    mkdirSync(SCREENSHOTS, { recursive: true });
    await shown.screenshot({ path: `${SCREENSHOTS}/${name}.png` });
  }

  async function next(name) {
    await picture(`form-${name}`);
    await button("Next").click();
  }

  // Looks at what a change will do, and makes it.
  async function confirm(verb, ...steps) {
    for (const step of steps) await dialog().getByText(step).waitFor();
    await picture(`preview-${verb.toLowerCase().replace(" ", "-")}`);
    await dialog().getByRole("button", { name: verb, exact: true }).click();
    await page.getByRole("dialog").waitFor({ state: "detached" });
  }

  async function exported(format, most = 10_000) {
    await button("Export").click();
    await dialog().getByLabel("Format").selectOption(format);
    await dialog().getByLabel("Records at most").fill(String(most));
    const [file] = await Promise.all([page.waitForEvent("download"), button("Save").click()]);
    await shows("Saved");
    await picture("export");
    await button("Close").click();
    return readFileSync(await file.path(), "utf8");
  }

  return { heading, shows, button, link, dialog, row, visit, api, menu, picture, next, confirm, exported };
}

export async function until(what, holds) {
  const end = Date.now() + 3 * WAIT_MS;
  while (!(await holds())) {
    assert.ok(Date.now() < end, `not in time: ${what}`);
    await sleep(250);
  }
}

// Starts a program that ends with this one.
export function background(words, options) {
  const child = spawn("setpriv", ["--pdeathsig", "KILL", ...words], options);
  child.unref();
  return child;
}

// Starts a "broker" or a "cluster" of ci/lib/cluster.py, and waits until these consoles are ready.
export async function launch(kind, name, port, homes, settings = []) {
  const log = openSync(`${WORK}/${name}.log`, "a");
  const child = background([`${ROOT}/ci/lib/cluster.py`, kind, `${WORK}/${name}`, String(port), ...settings], {
    stdio: ["ignore", log, log],
  });
  for (const home of homes) {
    await until(`${home} is ready`, () => {
      assert.equal(child.exitCode, null, readFileSync(`${WORK}/${name}.log`, "utf8"));
      return fetch(`${home}/health/ready`).then((response) => response.ok, () => false);
    });
  }
  const stop = async () => {
    child.ref();
    child.kill();
    assert.deepEqual(await once(child, "exit"), [0, null], `${name} stops cleanly`);
  };
  return { pid: child.pid, stop };
}

// Returns a function that runs a command of `ringlog` with these flags, and returns what it has printed.
export const commands = (flags) => (line, input = "") =>
  execFileSync(RINGLOG, `${line} ${flags}`.split(" "), { input, encoding: "utf8", stdio: "pipe", timeout: 120_000 });

export const jsonLines = (records) => records.map((record) => `${JSON.stringify(record)}\n`).join("");

// Runs the cases that CASES names, or all.
export async function runCases(picture, cases) {
  for (const test of cases.filter(({ name }) => !CASES || CASES.split(" ").includes(name))) {
    console.log(`   ${test.name}`);
    await test().catch(async (error) => {
      await picture("failure");
      throw error;
    });
    assert.deepEqual(problems, [], test.name);
  }
  await browser.close();
}
