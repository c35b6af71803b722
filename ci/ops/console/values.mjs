// Checks what the console shows and changes against what was written. Each case makes its own topics on one broker.
// Started by ci/ops/console/run.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { openSync } from "node:fs";
import { background, commands, controls, jsonLines, launch, openWindow, PORT, runCases, until } from "./harness.mjs";

const [AT, HOME] = [`127.0.0.1:${PORT + 7}`, `http://127.0.0.1:${PORT + 27}`];
const [HOUR, NOW] = [3_600_000, Math.floor(Date.now() / 1000) * 1000];
const start = () => launch("broker", "values", PORT + 7, [HOME], [
  `admin.listen=127.0.0.1:${PORT + 27}`, "shards=1", "log.retention.check.interval.ms=500",
]);
let broker = await start();
const ringlog = commands(`--bootstrap ${AT}`);
const page = await openWindow(HOME, { mayFail: true, timezoneId: "Asia/Kolkata" });
const { api, button, confirm, dialog, exported, heading, link, menu, picture, row, shows, visit } = controls(page, HOME);
await visit("#/topics");

// Creates a topic with these records, and opens a view of it.
async function topicWith(name, records, { flags = "--partitions 1", view = "" } = {}) {
  ringlog(`topic create ${name} ${flags}`);
  ringlog(`produce ${name} --input json --keep-partitions`, jsonLines(records.map((one) => ({ partition: 0, ...one }))));
  await visit(`#/topic/${name}${view}`);
}

const times = (count, make) => Array.from({ length: count }, (_, nth) => make(nth));
const texts = (part) => page.locator(`details.message summary .${part}`).allTextContents();
const parsed = (lines) => lines.trim().split("\n").map((line) => JSON.parse(line));
const firstPartition = async (topic) => (await api(`topic?name=${topic}`)).partitions[0];
const setting = async (topic, name) => (await api(`topic?name=${topic}`)).settings.find((one) => one.name === name).value;

// A time as it is typed in India.
const typed = (ms) => new Date(ms + 5.5 * HOUR).toJSON().slice(0, 19).replace(/:00$/, "");

async function askForRetention(value) {
  await button("Change retention.ms").click();
  await dialog().getByLabel("Value").fill(value);
}

async function testDoubleClick() {
  await topicWith("clicked", [{ value: "x" }], { view: "/settings" });
  await askForRetention("1");
  // The second click lands on the preview's button as soon as there is one.
  const clicked = page.evaluate(() => new Promise((resolve) => new MutationObserver((_, observer) => {
    const danger = document.querySelector("dialog button.danger");
    if (!danger) return;
    observer.disconnect();
    danger.click();
    resolve();
  }).observe(document.body, { childList: true })));
  await button("Next").click();
  await clicked;
  // A slow second click finds the button ready.
  await button("Change setting").click({ trial: true });
  await button("Change setting").dispatchEvent("click", { detail: 2 });
  await button("Back").click();
  await button("Cancel").click();
  assert.equal(await setting("clicked", "retention.ms"), "604800000");
}

async function testStalePreview() {
  await topicWith("reborn", [{ value: "old" }], { view: "/settings" });
  ringlog("group reset audit --topic reborn --to earliest");
  await link("audit").waitFor();
  const recreate = () => ["delete reborn --yes", "create reborn --partitions 1"].forEach((it) => ringlog(`topic ${it}`));
  await button("Delete topic").click();
  await dialog().getByText("These groups read it: audit.").waitFor();
  await picture("preview-deletion");
  recreate();
  await dialog().getByRole("button", { name: "Delete topic" }).click();
  await dialog().getByText("was deleted and created again since the preview").waitFor();
  await button("Cancel").click();
  await askForRetention("1");
  await button("Next").click();
  await button("Change setting").waitFor();
  recreate();
  await button("Change setting").click();
  await dialog().getByText("was deleted and created again since the preview").waitFor();
  assert.equal(await setting("reborn", "retention.ms"), "604800000");
}

async function testOffsetsByTime() {
  const records = [[0, 3], [0, 1], [1, 3]].map(([partition, age]) => ({ partition, timestamp: NOW - age * HOUR, value: "x" }));
  await topicWith("timed", records, { flags: "--partitions 2" });
  await visit("#/group/late");
  await button("Set offsets").click();
  await dialog().getByLabel("Topic", { exact: true }).fill("timed");
  await dialog().getByLabel("Continue at").selectOption("offset");
  await button("Next").click();
  await shows("Enter an offset.");
  await dialog().getByLabel("Continue at").selectOption("time");
  await dialog().getByLabel(/^Time \(Asia\/(Kolkata|Calcutta)\)$/).fill(typed(NOW - 2 * HOUR));
  await button("Next").click();
  await confirm("Set offsets", "No record is that new in 1 of 2 partitions.", "timed-0: from no offset to 1",
    "timed-1: from no offset to 1");
}

async function testLostReply() {
  await topicWith("lossy", []);
  await button("Produce").click();
  await dialog().getByLabel("Value", { exact: true }).fill("once");
  await button("Next").click();
  await shows("This will happen");
  await page.route("**/api/change/produce", (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await dialog().getByRole("button", { name: "Produce" }).click();
  await dialog().getByText("The change may have been made; look before you repeat it.").waitFor();
  await button("Back").click();
  await button("Cancel").click();
  await page.route("**/api/messages?*", (route) => route.abort(), { times: 2 });
  await button("Read").click();
  await page.getByText("The broker doesn't answer.", { exact: true }).waitFor();
  await button("Export").click();
  await button("Save").click();
  await dialog().getByText("The broker doesn't answer.", { exact: true }).waitFor();
  assert.equal((await firstPartition("lossy")).end, 1);
}

// A fetch has room for only a few of the partitions.
async function testNewestMatches() {
  const count = 48 * 100;
  const records = times(count, (nth) => ({
    partition: nth % 48, timestamp: NOW - count + nth, key: `${nth}`,
    value: `${nth % 7 === 0 ? "hit" : "miss"} ${"x".repeat(2000)}`,
  }));
  const hits = records.filter(({ value }) => value.startsWith("hit")).map(({ key }) => key);
  await topicWith("wide", records, { flags: "--partitions 48", view: "?value=hit" });
  const isListed = async (expected) => {
    await shows(`${expected.length} messages in`);
    assert.deepEqual(await texts("key"), expected);
  };
  await isListed(hits.slice(-50).reverse());
  await button("Continue").click();
  await isListed(hits.slice(-100).reverse());
  assert.deepEqual(parsed(await exported("jsonl", 70)).map(({ key }) => key), hits.slice(-70));
  await page.getByLabel("Live").check();
  await isListed(hits.slice(-50).reverse());
  await visit("#/topic/wide?value=hit&from=oldest&limit=20");
  await isListed(hits.slice(0, 20));
}

// A request has room for only 64 MiB, and so for only some of the partitions.
async function testNewestOfSeveralRequests() {
  const records = times(12 * 20, (nth) => ({
    partition: nth % 12, timestamp: NOW - 1000 + nth, key: `${nth}`, value: nth % 7 === 0 ? "hit" : "",
  }));
  ringlog("topic create heavy --partitions 12");
  for (const partition of times(12, Number)) {
    const [first, ...rest] = records.filter((record) => record.partition === partition);
    const lines = jsonLines([first, ...times(16, () => ({ ...first, key: null, value: "x".repeat(500_000) })), ...rest]);
    ringlog("produce heavy --input json --keep-partitions --compression lz4", lines);
  }
  const hits = records.filter(({ value }) => value).map(({ key }) => key).slice(-20);
  const first = await api("messages?topic=heavy&value=hit&limit=20");
  assert.deepEqual([first.messages, first.withheld], [[], true]);
  await visit("#/topic/heavy?value=hit&limit=20");
  await shows("20 messages in");
  assert.deepEqual(await texts("key"), hits.toReversed());
  assert.deepEqual(parsed(await exported("jsonl", 20)).map(({ key }) => key), hits);
}

async function testKeyTimeAndHeader() {
  const records = times(600, (nth) => ({
    partition: nth % 4, timestamp: NOW - (600 - nth) * 1000, key: ["truck-7", "truck-70", "truck-17"][nth % 3], value: `${nth}`,
    headers: [{ name: "depot", value: ["a=b", "a=bc"][nth % 2] }, { name: "other", value: "a=b" }],
  }));
  await topicWith("fleet", records, { flags: "--partitions 4" });
  await page.locator("select[name=from]").selectOption("time");
  await page.getByLabel(/^Time \(/).fill(typed(NOW - 120_000));
  await page.getByLabel("Key contains").fill("truck-7");
  await page.getByLabel("Header").fill("depot");
  await page.getByLabel("Whole key").check();
  await shows("Write the header as name=value.");
  await page.getByLabel("Header").fill("depot=a=b");
  await button("Read").click();
  await shows("20 messages in 120 offsets.");
  const expected = times(20, (nth) => `${480 + 6 * nth}`);
  assert.deepEqual(await texts("value"), expected);
  await picture("key-time-header");
  const consumed = ringlog(`consume fleet -e --json --key truck-7 --header depot=a=b --from ${new Date(NOW - 120_000).toJSON()}`);
  assert.deepEqual((await exported("jsonl")).split("\n").sort(), consumed.split("\n").sort());

  await menu("Groups");
  await page.goBack();
  await shows("20 messages in 120 offsets.");
  assert.equal(await page.getByLabel(/^Time \(/).inputValue(), typed(NOW - 120_000));
  // The link means the same time in another zone.
  const other = await openWindow(HOME, { timezoneId: "America/Lima" });
  await other.goto(`${page.url()}&partition=2`);
  await other.getByText("10 messages in 30 offsets.").waitFor();
  await other.context().close();
}

async function testValuesAsWritten() {
  const value = '{"b":19.90,"1":1e400,"c":123456789.123456789,"a":["x, \\"y\\": {",{ }]}';
  const headers = [{ name: "long", value: "h".repeat(2000) }, ...times(104, (nth) => ({ name: `h${nth}`, value: "" }))];
  await topicWith("written", [{ value: "v".repeat(20_000), headers }, { value }]);
  const [json, long] = [0, 1].map((nth) => page.locator("details.message").nth(nth));
  await json.locator("summary").click();
  assert.equal(await json.locator("pre").first().textContent(),
    '{\n  "b": 19.90,\n  "1": 1e400,\n  "c": 123456789.123456789,\n  "a": [\n    "x, \\"y\\": {",\n    { }\n  ]\n}');
  await long.locator("summary").click();
  for (const notice of ["Only the beginning is shown.", "h… (2 kB)", "5 more aren't shown."]) {
    await long.getByText(notice).waitFor();
  }
}

async function testUnloadedIsNotAbsent() {
  const error = "The coordinator isn't ready.";
  await page.route("**/{api/*,activity}", (route) => route.fulfill({ status: 503, json: { error } }));
  for (const name of ["", "broker/1", "broker/1/replicas", "broker/1/settings", "topics", "topic/t", "topic/t/partitions",
    "topic/t/settings", "groups", "group/g", "transactions", "moves", "mirrors", "access", "quotas", "requests", "findings"]) {
    await visit(`#/${name}`);
    await shows(error);
    for (const search of await page.getByRole("searchbox").all()) await search.fill("x");
    const text = await page.getByRole("main").innerText();
    assert.doesNotMatch(text, /Loading|Measuring|\bNo\b|\bno\b|Nothing|hasn't|\b0 [a-zA-Z]/, name);
    if (name === "group/g") await picture("not-loaded");
  }
  await page.unrouteAll();
  // One source that answers doesn't hide that another has failed.
  await page.route("**/api/cluster", (route) => route.fulfill({ status: 503, json: { error } }));
  await page.route("**/api/lag", (route) => shows(error).then(() => route.fulfill({ json: { groups: {}, partial: false } })));
  await visit("#/");
  await shows("No group has read anything yet.");
  assert.ok(await page.locator("#problem").isVisible());
  await page.unrouteAll({ behavior: "wait" });
  await row("Brokers", "running").waitFor();
}

async function testRetentionPreview() {
  const old = times(2000, () => ({ timestamp: NOW - 2 * HOUR, value: "old" }));
  await topicWith("mixed", [...old, { value: "new" }], { view: "/settings" });
  await askForRetention("1h");
  await button("Next").click();
  await confirm("Change setting", "to 3600000.", /2000 records in 1 partition.*possibly none of them goes yet/);
  await topicWith("expired", old, { view: "/settings" });
  await askForRetention("1h");
  await button("Next").click();
  await confirm("Change setting", /2000 records in 1 partition, [^;]*on the disks\.$/);
  await until("the old records are deleted", async () => (await firstPartition("expired")).start === 2000);
  assert.equal((await firstPartition("mixed")).start, 0);
}

async function testAbortedRecords() {
  await topicWith("till", times(3, () => ({ value: "sale" })));
  const kcat = background(["kcat", "-q", "-b", AT, "-P", "-t", "till", "-X", "transactional.id=till"], {
    stdio: ["pipe", "ignore", "ignore"],
  });
  // kcat reads its input in blocks.
  kcat.stdin.write(`sale ${"x".repeat(200)}\n`.repeat(30));
  await until("the transaction is open", async () => (await firstPartition("till")).end > 4);
  kcat.kill("SIGKILL");
  await menu("Transactions");
  await row("Transactions", "till-0").getByRole("button").click();
  await confirm("Abort transaction");
  await shows("No transaction is open.");
  const { end } = await firstPartition("till");
  await visit("#/topic/till");
  await shows(`3 messages and ${end - 4} aborted records and 1 marker.`);
  await visit("#/topic/till?value=sale");
  await shows(`3 messages and ${end - 4} aborted records in ${end} offsets.`);
  assert.equal(parsed(await exported("jsonl")).length, 3);
}

async function testDeadLettersAfterRestart() {
  await topicWith("jobs", [{ value: "job" }]);
  ringlog("topic create failed --partitions 1 --set errors.deadletterqueue.group.enable=true");
  ringlog("config alter --group workers --set share.auto.offset.reset=earliest --set share.delivery.count.limit=2 " +
    "--set errors.deadletterqueue.topic.name=failed");
  // A record that can't be printed is released.
  const stdio = ["ignore", openSync("/dev/full", "w"), "ignore"];
  const words = `consume jobs --share workers -n 1 --bootstrap ${AT}`.split(" ");
  times(2, () => spawnSync(process.env.RINGLOG, words, { stdio, timeout: 60_000 }));
  await visit("#/group/workers");
  await shows("Waiting for a replay: at most 1, in failed.");
  await broker.stop();
  broker = await start();
  await page.reload();
  await shows("Waiting for a replay: at most 1, in failed.");
  await picture("dead-letters");
  await button("Replay dead letters").click();
  await confirm("Replay", "1 record will be written to jobs again");
  await shows("Waiting for a replay: none, in failed.");
}

async function testNothingTypedIsLost() {
  await topicWith("drafts", []);
  const value = () => dialog().getByLabel("Value", { exact: true });
  await button("Produce").click();
  await value().fill("a long record");
  await button("Next").click();
  await button("Back").click();
  assert.equal(await value().inputValue(), "a long record");
  await button("Cancel").click();
  await button("Produce").click();
  await button("Next").click();
  await confirm("Produce", "a value of 13 bytes");
  await button("Produce").click();
  assert.equal(await value().inputValue(), "");
  await button("Next").click();
  await shows("This will happen");
  await visit("#/topics");
  await until("the dialogs are closed", async () => await page.locator("dialog").count() === 0);

  await page.getByRole("searchbox").fill("draf");
  await link("drafts").click();
  await heading("drafts");
  await page.goBack();
  await shows(/^1 of \d+ topics?$/);
}

async function testErrorsInWords() {
  await visit("#/topic/missing");
  await page.getByRole("alert").getByText("There is no topic missing.").waitFor();
  await visit("#/group/100%");
  await heading("100%");
  await topicWith("compacted", [], { flags: "--partitions 1 --set cleanup.policy=compact --set max.message.bytes=1000" });
  await button("Produce").click();
  for (const [key, value, problem] of [
    ["", "x", /^Compacted topic cannot accept message without key/],
    ["k", "x".repeat(2000), "larger than the topic's max.message.bytes"],
  ]) {
    await dialog().getByLabel("Key").fill(key);
    await dialog().getByLabel("Value", { exact: true }).fill(value);
    await button("Next").click();
    await dialog().getByRole("button", { name: "Produce" }).click();
    await dialog().getByText(problem).waitFor();
    await button("Back").click();
  }
}

async function testLongName() {
  const name = "n".repeat(249);
  await topicWith(name, []);
  await menu("Topics");
  await link(name).waitFor();
  for (const width of [390, 1280]) {
    await page.setViewportSize({ width, height: 900 });
    assert.equal(await page.locator(".scroll").evaluate((it) => it.scrollWidth - it.clientWidth), 0, `at ${width}`);
    await picture(`long-name-${width}`);
  }
}

async function testSpreadsheet() {
  const cells = [
    ["\0\0\0\x07", "base64:AAAABw=="], ["007", "'007"], ["19.90", "'19.90"], ["1e5", "'1e5"], ["1-2", "'1-2"],
    ["MARCH1", "'MARCH1"], ["1234567890123456789", "'1234567890123456789"], ["true", "'true"], ["=1", "'=1"], ["'007", "''007"],
    ["base64:AA==", "'base64:AA=="], ["-7.5", "-7.5"], ["42", "42"], ["market 5", "market 5"], ["größe", "größe"],
  ];
  await topicWith("sheet", cells.map(([key]) => ({ key, value: "v" })));
  const [head, ...lines] = (await exported("csv")).trimEnd().split("\r\n");
  assert.equal(head, "\ufefftopic,partition,offset,time,key,value,headers");
  assert.deepEqual(lines.map((line) => line.split(",")[4]), cells.map(([, cell]) => `"${cell}"`));
}

await runCases(picture, [
  testDoubleClick, testStalePreview, testOffsetsByTime, testLostReply, testNewestMatches, testNewestOfSeveralRequests,
  testKeyTimeAndHeader, testValuesAsWritten, testUnloadedIsNotAbsent, testRetentionPreview, testAbortedRecords,
  testDeadLettersAfterRestart, testNothingTypedIsLost, testErrorsInWords, testLongName, testSpreadsheet,
]);
await broker.stop();
