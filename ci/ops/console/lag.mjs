// Checks what the console says about the lag of groups. Started by ci/ops/console/run.
import { commands, controls, launch, openWindow, PORT, runCases } from "./harness.mjs";

const HOME = `http://127.0.0.1:${PORT + 27}`;
const broker = await launch("broker", "lag", PORT + 7, [HOME], [`admin.listen=127.0.0.1:${PORT + 27}`]);
const ringlog = commands(`--bootstrap 127.0.0.1:${PORT + 7}`);
const page = await openWindow(HOME);
const { picture, row, shows, visit } = controls(page, HOME);

ringlog("topic create old --partitions 3");
[0, 1, 2].forEach((partition) => ringlog(`produce old -p ${partition}`, "x\n".repeat(1000)));
ringlog("group reset stopped --topic old:0 --to latest");
for (const group of ["a", "b", "c", "d", "e"]) ringlog(`group reset ${group} --topic old:0 --to 10`);
ringlog("topic delete-records old:0 --before 900");
ringlog("topic create new --partitions 1");
ringlog("produce new", "x\n".repeat(199_835));
ringlog("group reset large --topic new --to earliest");

async function testLargestLagAmongOlderOnes() {
  await visit("");
  await row("Groups that are behind", "large").filter({ hasText: "199,835" }).waitFor();
}

async function testUncommittedAndDeletedRecords() {
  await visit("#/group/stopped");
  await shows("2,000 records behind");
  await row("Lag", "no member reads").nth(1).waitFor();
  await row("Lag", "caught up").waitFor();
  await visit("#/group/a");
  await shows("2,100 records behind");
}

async function testEstimatedLag() {
  const lag = await (await fetch(`${HOME}/api/lag?group=large`)).json();
  Object.assign(lag.partitions[0], { estimated: true, at_least: true, pace: "catches up", drain_seconds: 1680 });
  await page.route("**/api/lag?group=large", (route) => route.fulfill({ json: { ...lag, estimated: true } }));
  await visit("#/group/large");
  await shows("about 199,835 records behind");
  await row("Lag", /about 199,835.*at least.*catches up in 28 min/).waitFor();
}

await runCases(picture, [testLargestLagAmongOlderOnes, testUncommittedAndDeletedRecords, testEstimatedLag]);
await broker.stop();
