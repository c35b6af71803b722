// Uses the console as a user with Read on one topic. Started by ci/ops/console/run.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { chromium } from "playwright-core";

const { CHROMIUM, URL: HOME } = process.env;
const browser = await chromium.launch({ executablePath: CHROMIUM, args: process.getuid() === 0 ? ["--no-sandbox"] : [] });
const page = await browser.newPage();
const [problems, answers] = [[], []];
page.on("pageerror", (error) => problems.push(error.message));
page.on("response", (response) => answers.push(response.text().catch(() => "")));
const button = (name) => page.getByRole("button", { name, exact: true });

// The browser itself keeps this password, as it does after its dialog.
await page.goto(`${HOME.replace("//", "//alice:secret@")}/console/icon.svg`);
await page.goto(`${HOME}/`);
await page.getByRole("banner").getByText("alice").waitFor();

console.log("   finds and exports");
await page.getByRole("navigation", { name: "Pages" }).getByRole("link", { name: "Topics" }).click();
await page.getByRole("main").getByRole("link", { name: "orders", exact: true }).click();
await page.getByLabel("Value contains").fill("second");
await button("Read").click();
await page.getByText("second order").first().waitFor();
await button("Export").click();
const [file] = await Promise.all([page.waitForEvent("download"), button("Save").click()]);
assert.equal(JSON.parse(readFileSync(await file.path(), "utf8")).value, "second order");
await button("Close").click();

console.log("   sees no other name");
for (const name of ["", "broker/1", "broker/1/replicas", "topics", "groups", "transactions", "moves", "mirrors", "access",
  "quotas", "requests", "findings"]) {
  await page.goto(`${HOME}/#/${name}`);
  await page.waitForTimeout(700);
}
assert.deepEqual((await Promise.all(answers)).filter((text) => text.includes("foreign")), []);

console.log("   signs out");
await button("Sign out").click();
await page.getByText("Signed out.").waitFor();
assert.equal(await page.goto(`${HOME}/api/topics`).then((it) => it.status(), () => 401), 401);
assert.deepEqual(problems, []);
await browser.close();
