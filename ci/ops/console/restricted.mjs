// Uses the console of a broker with users and ACLs. Started by ci/ops/console/run.
import assert from "node:assert/strict";
import { generateKeyPairSync, sign } from "node:crypto";
import { writeFileSync } from "node:fs";
import { commands, controls, launch, openWindow, PORT, runCases, until } from "./harness.mjs";

const HOME = `http://127.0.0.1:${PORT + 29}`;
const keys = generateKeyPairSync("rsa", { modulusLength: 2048 });
const KEYS = `${process.env.WORK}/keys.json`;
writeFileSync(KEYS, JSON.stringify({ keys: [{ ...keys.publicKey.export({ format: "jwk" }), kid: "k", alg: "RS256" }] }));
const broker = await launch("broker", "secured", PORT + 9, [HOME], [
  "listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT", "sasl.enabled.mechanisms=PLAIN,OAUTHBEARER",
  `sasl.oauthbearer.jwks.endpoint.url=file://${KEYS}`, `org.apache.kafka.sasl.oauthbearer.allowed.urls=file://${KEYS}`,
  "sasl.oauthbearer.expected.issuer=login", "sasl.oauthbearer.expected.audience=ringlog",
  "initial.users=admin:secret,alice:secret,monitor:secret,newcomer:secret", "super.users=User:admin",
  `admin.listen=127.0.0.1:${PORT + 29}`, `schema.registry.listener=127.0.0.1:${PORT + 28}`, "shards=1",
]);
const ringlog = commands(`--bootstrap 127.0.0.1:${PORT + 9} -X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=PLAIN ` +
  "-X sasl.username=admin -X sasl.password=secret");
for (const topic of ["orders", "foreign-topic"]) {
  ringlog(`topic create ${topic}`);
  ringlog(`produce ${topic}`, "first order\nsecond order\n");
  ringlog(`group reset foreign-group --topic ${topic} --to earliest`);
}
ringlog("acl add --user alice --operation read --topic orders");
ringlog("acl add --user monitor --operation read --topic orders");
ringlog("acl add --user monitor --operation describe --cluster");
ringlog("acl add --user newcomer --operation read --topic planned");

let page = null;

// The browser itself keeps the password, as it does after its dialog.
async function logIn(user) {
  await page?.context().close();
  page = await openWindow(HOME, { mayFail: true });
  await page.goto(`${HOME.replace("//", `//${user}:secret@`)}/api/me`);
  await page.goto(`${HOME}/`);
  await page.getByRole("banner").getByText(user).waitFor();
  return controls(page, HOME);
}

async function testConsoleForOneTopic() {
  const { button, exported, link, menu, shows } = await logIn("alice");
  await menu("Topics");
  await link("orders").click();
  await page.getByLabel("Value contains").fill("second");
  await button("Read").click();
  await shows("1 message in 2 offsets.");
  assert.equal(JSON.parse(await exported("jsonl")).value, "second order");
  await button("Sign out").click();
  await shows("Signed out.");
  assert.equal(await page.goto(`${HOME}/api/topics`).then((it) => it.status(), () => 401), 401);
}

// Each page also comes to an end: with its data, or with a refusal.
async function testForeignNames() {
  const headers = { authorization: `Basic ${btoa("admin:secret")}` };
  await until("the foreign group has a lag", async () =>
    (await (await fetch(`${HOME}/api/lag`, { headers })).text()).includes("foreign-group"));
  for (const path of ["/api/traffic", "/api/lag", "/metrics"]) assert.equal((await fetch(HOME + path)).status, 401, path);
  for (const user of ["alice", "monitor"]) {
    const { visit } = await logIn(user);
    const answers = [];
    page.on("response", (response) => answers.push(response.text().catch(() => "")));
    for (const name of ["topics", "", "broker/1", "broker/1/replicas", "topic/orders", "groups", "transactions", "moves",
      "schemas", "mirrors", "access", "quotas", "requests", "findings"]) {
      await visit(`#/${name}`);
      await page.waitForTimeout(300);
      await page.getByText("Loading").first().waitFor({ state: "hidden" });
    }
    const texts = await Promise.all(answers);
    assert.deepEqual(texts.filter((text) => text.includes("foreign")), [], user);
    assert.ok(texts.some((text) => text.includes("orders")), user);
  }
}

async function testSchemas() {
  const markup = "<img src=x onerror=alert(1)>";
  const register = (subject, ...fields) => {
    const file = `${process.env.WORK}/order.avsc`;
    writeFileSync(file, JSON.stringify({ type: "record", name: "Order", fields }));
    ringlog(`schema register ${subject} ${file} --schema-registry http://127.0.0.1:${PORT + 28}`);
  };
  const id = { name: "id", type: "long" };
  for (const subject of ["orders-value", "foreign-topic-value", "<b>a/b?</b>"]) register(subject, id);
  register("orders-value", id, { name: "note", type: "string", default: markup });

  const { api, heading, link, menu, picture, row, shows, visit } = await logIn("alice");
  await menu("Schemas");
  await row("Subjects", "orders-value").waitFor();
  await shows("1 subject");
  assert.match((await api("subjects?name=foreign-topic-value")).error, /There is no subject/);
  await visit("#/topic/orders");
  await link("orders-value").click();
  await heading("orders-value");
  await shows("Changes from version 1");
  const added = await page.locator(".difference :is(ins, del)").allTextContents();
  assert.deepEqual(added, [`+     {"name": "note", "type": "string", "default": "${markup}"}`]);
  await picture("subject");
  await page.getByRole("combobox").first().selectOption("1");
  await page.getByText("Changes from").waitFor({ state: "hidden" });
  await page.getByLabel("Compared with").selectOption("2");
  await page.locator(".difference del").filter({ hasText: markup }).waitFor();

  const admin = await logIn("admin");
  await admin.menu("Schemas");
  await page.getByLabel("Search subjects").fill("<B>");
  await admin.shows("1 subject");
  await admin.link("<b>a/b?</b>").click();
  await admin.heading("<b>a/b?</b>");
  await admin.shows('"name": "Order"');
}

async function testHiddenIsNotAbsent() {
  const { menu, picture, shows, visit } = await logIn("newcomer");
  await menu("Topics");
  await shows("There is no topic that the ACLs let you see.");
  await menu("Groups");
  await shows("There is no group that the ACLs let you see.");
  await visit("#/access");
  await shows("The ACLs don't allow this.");
  await shows("Not loaded");
  await picture("refused");
  await visit("#/findings");
  await shows("The findings aren't known");
}

async function testEntriesThatCannotMatch() {
  const { button, confirm, dialog, menu, row, shows } = await logIn("admin");
  await menu("Access");
  const deny = async (principal, name, host) => {
    await dialog().getByLabel("Principal").fill(principal);
    await dialog().getByLabel("Name", { exact: true }).fill(name);
    await dialog().getByLabel("From host").fill(host);
    await dialog().getByLabel("Permission").selectOption("DENY");
    await dialog().getByLabel("Read", { exact: true }).check();
    await button("Next").click();
  };
  await button("Add ACLs").click();
  await deny("User:bob", "secret-*", "*");
  await shows("secret-* is no pattern");
  await deny("User:bob", "orders", "localhost");
  await shows("the host must be an IP address");
  for (const principal of ["User:bob ", "User: bob"]) {
    await deny(principal, "orders", "*");
    await shows("deny User:bob READ on the topic orders, from any host");
    await button("Back").click();
  }
  await deny("user:bob", "orders ", "*");
  await confirm("Add ACLs", "deny User:bob READ on the topic orders, from any host");
  const { acls } = await page.evaluate(async () => (await fetch("/api/acls")).json());
  assert.deepEqual(acls.filter((acl) => acl.permission === "DENY").map((acl) => [acl.principal, acl.name]),
    [["User:bob", "orders"]]);
  await menu("Quotas");
  await button("Add quota").click();
  await page.locator("input[name=user]").fill("User:bob");
  await page.getByLabel("Produce, bytes/s").fill("1000");
  await button("Next").click();
  await confirm("Set quotas", "of the user bob to 1000");
  await row("Quotas", "User bob").waitFor();
}

async function testToken() {
  const part = (value) => Buffer.from(JSON.stringify(value)).toString("base64url");
  const now = Math.floor(Date.now() / 1000);
  const claims = { sub: "alice", iss: "login", aud: "ringlog", iat: now, exp: now + 600 };
  const signed = `${part({ alg: "RS256", kid: "k" })}.${part(claims)}`;
  const token = `${signed}.${sign("sha256", Buffer.from(signed), keys.privateKey).toString("base64url")}`;
  await page?.context().close();
  page = await openWindow(HOME, { extraHTTPHeaders: { authorization: `Bearer ${token}` } });
  const { button, shows, visit } = controls(page, HOME);
  await visit("#/topic/orders");
  await shows("second order");
  await page.getByRole("banner").getByText("alice").waitFor();
  assert.equal(await button("Sign out").count(), 0, "the page can't take back a token");
}

await runCases((name) => controls(page, HOME).picture(name), [
  testConsoleForOneTopic, testSchemas, testForeignNames, testHiddenIsNotAbsent, testEntriesThatCannotMatch, testToken,
]);
await broker.stop();
