// Uses the console like a person: opens every page, makes every change. Started by ci/ops/console/run.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { controls, openWindow, runCases, WAIT_MS } from "./harness.mjs";

const { CONSUMED, LOGIN, URL: HOME } = process.env;

async function open(options) {
  const [username, password] = LOGIN?.split(":") ?? [];
  const login = LOGIN && { httpCredentials: { username, password }, ignoreHTTPSErrors: true };
  const page = await openWindow(HOME, { ...options, ...login });
  await page.goto(`${HOME}/`);
  return page;
}

const page = await open();
const { api, button, confirm, dialog, exported, heading, link, menu, next, picture, row, shows, visit } = controls(page, HOME);

async function testOverview() {
  await heading("Cluster");
  await shows("3 brokers");
  assert.equal(await page.getByRole("table", { name: "Brokers" }).getByText("running").count(), 3);
  await row("Busiest topics", "clicks").waitFor();
  await row("Groups that are behind", "billing").waitFor();
}

async function testBroker() {
  await page.getByRole("table", { name: "Brokers" }).getByRole("link", { name: "Broker 2" }).click();
  await heading("Broker 2");
  await row("Shards", "%").waitFor();
  await link("Replicas").click();
  await row("Replicas", "orders").waitFor();
  await link("Settings").click();
  await page.getByRole("searchbox").fill("node.id");
  await page.locator(".settings dd code").getByText("2", { exact: true }).waitFor();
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
  await shows(`1 of ${process.env.COPIED_TOPIC ? 9 : 8} topics`);
  await link("payments").click();
  await heading("payments");
  await shows("There are no messages here.");
}

async function testMessages() {
  await menu("Topics");
  await page.getByRole("searchbox").fill("");
  await link("orders").click();
  await shows("50 messages.");
  await page.getByLabel("Key contains").fill("customer-42");
  await button("Read").click();
  await shows("2 messages in 200 offsets.");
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

async function testSearch() {
  await visit("#/topic/orders");
  await page.getByLabel("At most").selectOption("20");
  await page.getByLabel("Value contains").fill("onerror");
  await button("Read").click();
  await shows("20 messages in 20 of 200 offsets.");
  await button("Continue").click();
  await shows("40 messages in 40 of 200 offsets.");
  assert.equal(new Set(await page.locator("details summary").allTextContents()).size, 40);

  await visit("#/topic/archive");
  await shows("50 messages.");
  const read = async () => (await api("traffic")).topics.archive.bytes_out;
  // The first answer is held back until the search is stopped.
  await page.route("**/api/messages?*", async (route) => {
    await button("Stop").click();
    await route.continue();
  }, { times: 1 });
  await page.getByLabel("Value contains").fill("needle");
  await button("Read").click();
  await shows(/No match in [\d,]+ of 100,001 offsets/);
  await picture("search");
  await button("Continue").click();
  // On a slow machine the search pauses again.
  const found = page.getByText("1 message in 100,001 offsets.");
  while (await found.or(button("Continue")).first().waitFor().then(() => found.isHidden())) {
    await button("Continue").click();
  }
  assert.equal(await read(), 0, "the console is no consumer");
}

async function testFormats() {
  await visit("#/topic/invoices");
  await page.locator("summary", { hasText: "schema 42" }).click();
  await shows('"total": 7');
  await picture("schema");
  assert.equal(await exported("jsonl"), readFileSync(CONSUMED, "utf8"));
  await visit("#/topic/__consumer_offsets");
  await page.getByLabel("Key contains").fill("billing");
  await button("Read").click();
  // The list without the filter is there first.
  await shows(/\d+ messages in \d+ offsets/);
  await page.locator("summary", { hasText: "leader_epoch" }).first().click();
  await shows('"group": "billing"');
  await picture("offsets");
  await visit("#/topic/__transaction_state");
  await page.locator("summary", { hasText: '"state":"Ongoing"' }).first().click();
  await shows('"transactional_id": "<i>till</i>"');
}

async function produce(key, value, headers = "") {
  await button("Produce").click();
  await dialog().getByLabel("Key").fill(key);
  await dialog().getByLabel("Value", { exact: true }).fill(value);
  await dialog().getByLabel("Headers").fill(headers);
  await next("produce");
}

async function testProducing() {
  await visit("#/topic/payments");
  await produce("foobar", '=1+1 "<b>x</b>"', "trace=a=b");
  // Kafka's Java producer chooses this partition for the key.
  await confirm("Produce", "to partition 0 of payments", "a key of 6 bytes, a value of 15 bytes and 1 header");
  await shows("The record is in partition 0 at offset 0.");
  await shows("<b>x</b>");
  await button("Produce").click();
  await dialog().getByLabel("Partition").fill("2");
  await dialog().getByLabel("No value").check();
  await button("Next").click();
  await confirm("Produce", "is a tombstone");
  await shows("2 messages.");
  assert.deepEqual((await exported("csv")).replace(/\d{4}-[^,]+Z/g, "TIME").split("\r\n"), [
    "\ufefftopic,partition,offset,time,key,value,headers",
    `"payments",0,0,TIME,"foobar","'=1+1 ""<b>x</b>""","[{""name"":""trace"",""value"":""a=b""}]"`,
    '"payments",2,0,TIME,,,', "",
  ]);
}

async function allow(principal, ...operations) {
  await button("Add ACLs").click();
  await page.getByLabel("Principal").fill(principal);
  await page.getByLabel("Name", { exact: true }).fill("pay");
  await page.getByLabel("Match").selectOption("PREFIXED");
  for (const operation of operations) await page.getByLabel(operation, { exact: true }).check();
  await next("acls");
  await confirm("Add ACLs", `allow ${principal} READ on every topic that begins with pay, from any host`);
}

async function testAccess() {
  await menu("Access");
  await row("Users", "alice").getByText("SCRAM-SHA-256").waitFor();
  await allow("Console:local", "Read", "Delete");
  await allow("User:<b>alice</b>", "Read");
  await row("ACLs", "User:<b>alice</b>").waitFor();
  if (LOGIN) return;
  await visit("#/topic/payments");
  await produce("", "forbidden");
  await dialog().getByRole("button", { name: "Produce" }).click();
  await shows("The ACLs don't allow this.");
  await button("Back").click();
  await button("Cancel").click();
}

async function testQuotas() {
  await menu("Quotas");
  await button("Add quota").click();
  await page.getByLabel("For").selectOption("user client-id");
  await page.locator("input[name=user]").fill("alice");
  await page.getByLabel("Produce, bytes/s").fill("1000000");
  await next("quotas");
  await confirm("Set quotas", "Limit producer_byte_rate of the user alice with each client ID without");
  await row("Quotas", "User alice, Client ID (default)").getByText("1 MB/s").waitFor();
}

async function testHeldBack() {
  await visit("#/topic/ledger/partitions");
  await shows("Last stable offset: ledger-0 at 0.");
  await picture("held");
  await visit("#/group/live");
  await row("Lag", "keeps up").first().waitFor();
  await menu("Cluster");
  await row("Groups that are behind", "billing").waitFor();
  assert.equal(await row("Groups that are behind", "live").count(), 0);
}

// Once the broker has some samples, a new page has them with its first answers.
async function testHistory() {
  const busy = async () => (await api("history?topic=clicks")).points.filter(([, , rates]) => rates?.[1] > 0);
  for (let tries = 0; (await busy()).length < 2; tries += 1) {
    assert.ok(tries < 60, "the history has no traffic after a minute");
    await page.waitForTimeout(1000);
  }
  await page.reload();
  const line = await page.locator(".chart .line[d]").first().getAttribute("d");
  assert.ok(line.split("L").length > 3, line);
}

// These come last, so that the pictures of the pages show what they remove.
async function testRemovals() {
  await menu("Access");
  await row("ACLs", "alice").getByRole("button").click();
  await confirm("Remove ACL", "Remove the ACL: allow User:<b>alice</b> READ");
  await row("ACLs", "alice").waitFor({ state: "detached" });
  assert.equal(await row("ACLs", "Console:local").count(), 2);

  await menu("Quotas");
  await row("Quotas", "alice").getByRole("button").click();
  await page.getByLabel("Produce, bytes/s").fill("");
  await button("Next").click();
  await confirm("Set quotas", "Remove producer_byte_rate = 1000000");
  await shows("No client has a quota.");

  await menu("Transactions");
  await row("Transactions", "ledger-0").getByRole("button").click();
  await confirm("Abort transaction", "Abort the transaction of <i>till</i>.");
  await shows("No transaction is open.");
  await visit("#/topic/ledger");
  await shows("transaction aborted");

  await menu("Moves");
  await button("Cancel the move of archive-0").click();
  await button("Keep moving").click();
  await button("Cancel the move of archive-0").click();
  await confirm("Cancel move", "Cancel the move of archive-0, which stays on broker");
  await shows("No partition is moving.");
  assert.equal((await api("topic?name=archive")).partitions[0].replicas.length, 1);
  const isThrottle = (setting) => setting.name === "follower.replication.throttled.replicas";
  assert.equal((await api("topic?name=archive")).settings.find(isThrottle).value, "");
  await menu("Cluster");
  await shows("3 brokers");
  await page.locator("main").getByText("lacks a replica").waitFor({ state: "detached" });
}

async function testFindings() {
  await menu("Findings");
  await page.locator(".findings li", { hasText: "<i>till</i>" }).first().waitFor({ timeout: 3 * WAIT_MS });
  // This cluster has only warnings, so an error is made up.
  const other = await open({ viewport: { width: 1280, height: 900 } });
  const finding = { level: "error", problem: "<b>full</b>", effect: "", advice: "Run `ringlog x`.", brokers: [3] };
  await other.route("**/api/findings", (route) => route.fulfill({ json: { findings: [finding] } }));
  await other.reload();
  await other.getByRole("row").filter({ hasText: "Broker 3" }).locator(".bad", { hasText: "1 finding" }).waitFor();
  await picture("banner", other);
  await other.locator("#banner", { hasText: "<b>full</b>" }).click();
  await other.locator(".findings").getByRole("link", { name: "Broker 3" }).click();
  await other.getByRole("heading", { name: "Broker 3" }).waitFor();
  await other.locator(".findings code", { hasText: "ringlog x" }).waitFor();
  await picture("broker-finding", other);
  // A slow group is no trouble of the cluster.
  Object.assign(finding, { level: "warning", kind: "group_behind", brokers: [] });
  await other.goto(other.url().replace(/#.*/, "#/"));
  await other.reload();
  await other.getByRole("link", { name: "1 warning about clients or groups" }).waitFor();
  await other.getByText("All partitions are available").waitFor();
  assert.ok(await other.locator("#banner").isHidden());
  await other.context().close();
}

async function testTopic() {
  await link("Partitions").click();
  await page.getByRole("table", { name: "Partitions" }).getByText("all").first().waitFor();
  await link("Settings").click();
  await page.getByRole("searchbox").fill("retention.ms");
  await button("Change retention.ms").first().click();
  await page.getByLabel("Value").fill("7200000");
  await button("Next").click();
  await confirm("Change setting", "to 7200000.");
  await shows("set here");
}

async function testQueue() {
  await menu("Groups");
  await link("workers").click();
  await heading("workers");
  await row("Waiting records", "delayed").getByText("Its time, in").waitFor();
  await picture("queue");
  await button("Pause").click();
  await confirm("Pause", "get no further records");
  await button("Replay dead letters").click();
  await confirm("Replay", "1 record will be written to jobs again");
  await button("Resume").click();
  await confirm("Resume", "get records again");
  await button("Pause").waitFor();
  await row("Unfinished records", "jobs").getByRole("cell", { name: "2", exact: true }).first().waitFor();
}

async function testStreamsGroups() {
  if (!process.env.STREAMS_GROUPS) return;
  for (const [name, text] of [["totals", "tasks 0_0"], ["stuck", "Source topics are missing: returns."]]) {
    await menu("Groups");
    await link(name).click();
    await heading(name);
    await shows(text);
    await picture(`streams-${name}`);
  }
}

async function testStore() {
  if (!process.env.TIERED_TOPIC) return;
  const [{ leader }] = (await api(`topic?name=${process.env.TIERED_TOPIC}`)).partitions;
  await visit(`#/broker/${leader}`);
  await heading(`Broker ${leader}`);
  await shows(/Tiered topics: [1-9][^·]*B on this disk · [1-9][^·]*B in the object store/);
  await shows(/(everything uploaded|uploads up to .* behind) · [1-9][\d,]* requests · 0 errors/);
  await picture("store");
  await visit(`#/topic/${process.env.TIERED_TOPIC}/partitions`);
  await shows(/on the leaders' disks · [1-9][^·]*B in the object store/);
  await button("First local offset").waitFor();
  await picture("tiered-topic");
  await link("Settings").click();
  await button("Change retention.ms").click();
  await dialog().getByLabel("Value").fill("1");
  await next("retention");
  await dialog().getByText(/Delete records older than 1ms.* and [1-9]\d* B in the object store/).waitFor();
  await picture("preview-retention");
  await button("Back").click();
  await button("Cancel").click();
}

async function testCopy() {
  if (!process.env.COPIED_TOPIC) return;
  await menu("Topics");
  await page.getByRole("searchbox").fill("");
  await row("Topics", process.env.COPIED_TOPIC).getByText("read-only copy (standby)").waitFor();
  await button("In the store").waitFor();
  await picture("topics-with-copy");
  await visit(`#/topic/${process.env.COPIED_TOPIC}/partitions`);
  await shows("read-only copy until the mirror standby promotes it");
  assert.equal(await button("Produce").count() + await button("In the store").count(), 0);
  await picture("copy");
}

async function testGroups() {
  await menu("Groups");
  await link("billing").click();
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
  await link("payments").click();
  await button("Delete topic").click();
  await button("Cancel").click();
  await button("Delete topic").click();
  await dialog().getByText("Delete the topic payments with 3 partitions.").waitFor();
  // The second click of a double click confirms nothing, however late it comes.
  const confirmation = dialog().getByRole("button", { name: "Delete topic" });
  await confirmation.click({ trial: true });
  const isBusy = await confirmation.evaluate((it) => {
    it.dispatchEvent(new MouseEvent("click", { detail: 2 }));
    return it.disabled;
  });
  assert.equal(isBusy, false);
  await dialog().getByRole("button", { name: "Delete topic" }).click();
  await heading("Topics");
  await link("payments").waitFor({ state: "detached" });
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
  settings: "#/topic/orders/settings", groups: "#/groups", group: "#/group/live", requests: "#/requests",
  broker: "#/broker/1", replicas: "#/broker/1/replicas", transactions: "#/transactions", moves: "#/moves",
  mirrors: "#/mirrors",
  access: "#/access", quotas: "#/quotas", findings: "#/findings",
};

// No page may be wider than a phone.
async function testSizes() {
  const looks = [["light", 1280, 900], ["dark", 1280, 900], ["light", 390, 844]];
  // A page that goes on asking would slow down the others.
  await visit("#/findings");
  for (const [colorScheme, width, height] of looks) {
    const other = await open({ colorScheme, viewport: { width, height } });
    for (const [name, hash] of Object.entries(PAGES)) {
      await other.goto(`${HOME}/${hash}`);
      await other.waitForFunction(() => !/Loading|Measuring|^Reading$/m.test(document.body.innerText));
      await other.waitForTimeout(500);
      const excess = await other.evaluate(() => document.documentElement.scrollWidth - window.innerWidth);
      assert.ok(excess <= 0, `${name} is ${excess} pixels too wide at ${width}`);
      await picture(`${name}-${colorScheme}-${width}`, other);
      if (name !== "messages") continue;
      const { y } = await other.locator("details").first().boundingBox();
      assert.ok(y < height - 200, `the first message is ${y} pixels down at ${width}`);
    }
    await other.context().close();
  }
}

await runCases(picture, [
  testOverview, testBroker, testTopics, testMessages, testTopic, testSearch, testFormats, testProducing, testAccess,
  testQuotas, testHeldBack, testHistory, testFindings, testSizes, testQueue, testStreamsGroups, testGroups,
  testStore, testCopy, testRemovals, testDeletion, testKeyboard,
]);
