// What `ringlog doctor` finds: in the banner of every page, and on a page of its own.
import { get, repeat } from "./data.js";
import { badge, h, link, setText } from "./dom.js";

const INTERVAL = 10_000;
const TONES = { error: "bad", warning: "warn", note: "" };

// The findings, causes first. Null while they aren't known, and then `problem` may say why.
let [findings, problem] = [null, ""];
// What fills the brokers' disks. It comes with the findings.
let disks = [];
let listener = () => {};

// Calls this function now and whenever the findings are read again. There is one listener, the page that is shown.
export function onFindings(next) {
  listener = next;
  next();
}

export const findingsOf = (broker) => (findings ?? []).filter((finding) => finding.brokers.includes(broker));

export const disksOf = (broker) => disks.filter((disk) => disk.broker === broker);

// The errors and warnings among findings.
export const troubles = (some = findings ?? []) => some.filter((finding) => finding.level !== "note");

// A warning about one client, group or transaction doesn't concern those who look at other pages.
const OF_ONE_CLIENT = /^(client_|group_|share_|transaction$|dead_letters$)/;
export const clusterTroubles = () => troubles().filter(({ level, kind }) => level === "error" || !OF_ONE_CLIENT.test(kind));

export const toneOf = (some) => (some.some((finding) => finding.level === "error") ? "bad" : "warn");

// Findings are written for a terminal, with commands in backticks.
const withCode = (text) => text.split("`").map((part, nth) => (nth % 2 === 1 ? h("code", {}, part) : part));

const entry = (finding) => h("li", { class: finding.level },
  h("p", { class: "strong" }, badge(finding.silenced ? "silenced" : finding.level, TONES[finding.level]), withCode(finding.problem)),
  Boolean(finding.effect) && h("p", {}, withCode(finding.effect)),
  Boolean(finding.advice) && h("p", {}, h("span", { class: "dim" }, "What to do: "), withCode(finding.advice)),
  ...(finding.evidence ?? []).map((line) => h("p", { class: "dim" }, line)),
  finding.brokers.length > 0 &&
    h("p", {}, finding.brokers.map((id) => h("a", { href: link("broker", id) }, `Broker ${id}`))));

export function findingsList() {
  const element = h("ol", { class: "findings" });
  let drawn = "";
  const update = (some) => {
    const next = JSON.stringify(some);
    if (next !== drawn) element.replaceChildren(...some.map(entry));
    drawn = next;
  };
  return { element, update };
}

async function loadFindings() {
  // Findings that can't be confirmed any more aren't shown.
  ({ findings, disks = [], error: problem = "" } = await get("findings").catch((error) => ({
    findings: null, error: error.message,
  })));
  listener();
}

export function watchFindings(banner) {
  const [first, rest] = [h("span"), h("span")];
  banner.append(first, rest);
  repeat(async () => {
    await loadFindings();
    const found = clusterTroubles();
    banner.hidden = found.length === 0;
    banner.className = `notice ${toneOf(found)}`;
    setText(first, found[0]?.problem.replaceAll("`", "") ?? "");
    setText(rest, found.length > 1 ? `and ${found.length - 1} more` : "Details");
  }, () => true, () => {}, INTERVAL);
}

export function findingsPage() {
  const list = findingsList();
  const state = h("p");
  onFindings(() => {
    list.update(findings ?? []);
    state.hidden = findings?.length > 0;
    state.className = findings ? "notice good" : problem ? "notice warn" : "facts";
    setText(state, findings ? "Nothing found." : problem ? `The findings aren't known: ${problem}` : "Loading");
  });
  // Nobody watches the findings for a user who may not see them.
  loadFindings();
  return h("div", {}, h("h1", {}, "Findings"),
    h("p", { class: "facts" }, "What the brokers know to be wrong, as in ", h("code", {}, "ringlog doctor"),
      ". Causes come before their effects."),
    state, list.element);
}
