// Looks at the load generator's pages like a person, with scripts turned off. Started by ci/ops/report/run.
import assert from "node:assert/strict";
import { mkdirSync, readFileSync } from "node:fs";
import { chromium } from "playwright-core";

const { CHROMIUM, SCREENSHOTS, WORK } = process.env;

// Nearly every write has the leader's flush among its stages, and followers add theirs.
const { stages } = JSON.parse(readFileSync(`${WORK}/run.json`)).phases[0];
const timed = (name) => stages.find(({ api, stage }) => api === "produce" && stage === name)?.count ?? 0;
assert(timed("flush") > 0.9 * timed("total") && timed("replicate") > 0, JSON.stringify(stages));

const isRoot = process.getuid() === 0;
const browser = await chromium.launch({ executablePath: CHROMIUM, args: isRoot ? ["--no-sandbox"] : [] });

async function picture(what, name, options) {
  if (!SCREENSHOTS) return;
  mkdirSync(SCREENSHOTS, { recursive: true });
  await what.screenshot({ path: `${SCREENSHOTS}/${name}.png`, ...options });
}

async function open(name, colorScheme, width) {
  const context = await browser.newContext({ colorScheme, viewport: { width, height: 800 }, javaScriptEnabled: false });
  const page = await context.newPage();
  page.on("request", (request) => assert.equal(request.url(), `file://${WORK}/${name}.html`));
  await page.goto(`file://${WORK}/${name}.html`);
  assert(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} overflows ${width}`);
  return page;
}

const isInside = (inner, outer) =>
  inner.x >= outer.x - 1 && inner.x + inner.width <= outer.x + outer.width + 1 &&
  inner.y >= outer.y - 1 && inner.y + inner.height <= outer.y + outer.height + 1;

// No text of a chart is cut off, and the pointer shows one box with values anywhere in the plot.
async function checkChart(page, chart, name) {
  await chart.evaluate((svg) => svg.scrollIntoView({ block: "center" }));
  const frame = await chart.boundingBox();
  for (const share of [0.1, 0.95, 0.5]) {
    await page.mouse.move(frame.x + frame.width * share, frame.y + frame.height / 2);
    const texts = await chart.evaluate((svg) => [...svg.querySelectorAll("text")]
      .map((text) => ({ words: text.textContent, box: text.getBoundingClientRect().toJSON() }))
      .filter(({ box }) => box.width > 0));
    for (const { words, box } of texts) assert(isInside(box, frame), `${name}: "${words}" is cut off`);
    const tip = chart.locator(".tip:visible");
    assert.equal(await tip.count(), 1, `${name}: values at ${share}`);
    assert.match(await tip.textContent(), /\d/);
  }
}

for (const theme of ["light", "dark"]) {
  const page = await open("run", theme, 1000);
  const failed = page.locator(".gate").first();
  assert.match(await failed.textContent(), /^Gate p99<100us fails: [\d.]+ ms$/);
  assert((await failed.boundingBox()).y < 250, "the failed gate is at the top");
  assert((await page.locator(".limit.failed").count()) >= 3 && (await page.locator(".bar").count()) >= 2);
  await page.getByRole("cell", { name: "replicate", exact: true }).waitFor();
  await picture(page, `run-${theme}`, { fullPage: true });
  for (const [nth, chart] of (await page.locator("svg[role=img]").all()).entries()) {
    await checkChart(page, chart, `chart ${nth}`);
    await picture(page, `chart-${nth}-${theme}`, { clip: await chart.boundingBox() });
  }
}
await picture(await open("run", "light", 390), "run-phone");
const both = await open("both", "light", 1000);
assert.match(await both.locator(".void").first().textContent(), /rate is 500 in A and 200 in B/);
await checkChart(both, both.locator("svg[role=img]").first(), "comparison");
await picture(both, "comparison", { fullPage: true });
await browser.close();
