// Uses the console of broker 1 while brokers of its cluster hang. Started by ci/ops/console/run.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { commands, controls, jsonLines, launch, openWindow, PORT, runCases, until } from "./harness.mjs";

const FIRST = PORT + 10;
const HOMES = [1, 2, 3].map((id) => `http://127.0.0.1:${FIRST + 20 + id}`);
const cluster = await launch("cluster", "outages", FIRST, HOMES);
// The brokers were started in the order of their IDs.
const pids = readFileSync(`/proc/${cluster.pid}/task/${cluster.pid}/children`, "utf8").trim().split(" ").map(Number);
const ringlog = commands(`--bootstrap 127.0.0.1:${FIRST + 1}`);
const page = await openWindow(HOMES[0], { mayFail: true });
const { api, button, dialog, picture, row, shows, visit } = controls(page, HOMES[0]);

ringlog("topic create single --partitions 3 --replicas 1");
ringlog("produce single --input json --keep-partitions",
  jsonLines([0, 1, 2].map((partition) => ({ partition, key: `key-${partition}`, value: "x" }))));
ringlog("group reset billing --topic single --to earliest");
await visit("#/topics");

async function whileHanging(ids, run) {
  await until("the cluster is healthy", async () => {
    const { offline, under_replicated: under, stale } = await api("cluster");
    return offline === 0 && under === 0 && !stale;
  });
  ids.forEach((id) => process.kill(pids[id - 1], "SIGSTOP"));
  try {
    await run();
  } finally {
    ids.forEach((id) => process.kill(pids[id - 1], "SIGCONT"));
  }
}

async function testPartitionWithoutLeader() {
  const { partition } = (await api("topic?name=single")).partitions.find((one) => one.leader === 3);
  const problem = `Partition ${partition} has no leader`;
  await whileHanging([3], async () => {
    await until("the partition is offline", async () => (await api("cluster")).offline > 0);
    await visit(`#/topic/single?key=key-${partition}`);
    await shows(problem);
    assert.equal(await page.getByText("No match").count(), 0);
    await picture("no-leader");
    await page.getByLabel("Key contains").fill("");
    await button("Export").click();
    await button("Save").click();
    await dialog().getByText(problem).waitFor();
    assert.equal(await page.getByText("Saved").count(), 0);

    await visit("#/group/billing");
    await button("Set offsets").click();
    await dialog().getByLabel("Topic", { exact: true }).fill("single");
    await button("Next").click();
    await dialog().getByText(problem).waitFor();
  });
}

async function testLostQuorum() {
  await whileHanging([2, 3], async () => {
    await visit("#/topics");
    await row("Topics", "single").getByText("unknown", { exact: true }).first().waitFor({ timeout: 90_000 });
    assert.equal(await page.getByRole("main").getByText("healthy").count(), 0);
    await visit("#/");
    await shows("There is no active controller");
    assert.equal(await row("Brokers", "controller").count(), 0);
    await picture("no-quorum");
  });
}

async function testFrozenConsole() {
  await visit("#/");
  await page.getByText("All partitions are available").waitFor({ timeout: 90_000 });
  await whileHanging([1], async () => {
    await page.getByRole("alert").getByText(/The broker doesn't answer\. The figures are from \d/).waitFor();
    await picture("frozen");
  });
  await page.locator("#problem").waitFor({ state: "hidden" });
}

await runCases(picture, [testFrozenConsole, testPartitionWithoutLeader, testLostQuorum]);
await cluster.stop();
