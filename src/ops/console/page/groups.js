// Groups of all types: how far they are behind, their members, and why they were rebalanced.
import { cancel, destroy, open, replayLetters, setOffsets, setPaused } from "./changes.js";
import { get, noneOr, repeat } from "./data.js";
import {
  bounded, count, duration, h, keepInAddress, link, NOTHING, number, pending, rate, section, setText, table,
} from "./dom.js";
import { heldNotice } from "./transactions.js";

// The lag of a group that keeps up is only what it has read since its last commit.
const lagTone = (lag) => (lag?.keeps_up ? "dim" : lag?.ms > 60_000 || lag?.unknown > 0 ? "warn" : "");

// The number of records that wait, with a word if it is an estimate or lacks partitions.
export function waitingRecords(lag, format = number) {
  return bounded(lag?.records, lag?.at_least, (sum) => `${lag?.estimated ? "about " : ""}${format(sum)}`);
}

function progress(row) {
  return row.problem ?? (row.drain_seconds > 0 ? `${row.pace} in ${duration(row.drain_seconds * 1000)}` : row.pace);
}

const GROUPS = [
  {
    id: "name", title: "Group", value: (row) => row.name, text: (row) => row.name,
    href: (row) => `#/group/${encodeURIComponent(row.name)}`,
  },
  { id: "state", title: "State", value: (row) => row.state, text: (row) => row.state || NOTHING },
  { id: "type", title: "Protocol", value: (row) => row.type, text: (row) => row.type || NOTHING, class: "minor" },
  {
    id: "coordinator", title: "Coordinator", value: (row) => row.coordinator, text: (row) => row.coordinator,
    class: "number minor",
  },
  {
    id: "records", title: "Records behind", value: (row) => row.lag?.records, class: "number",
    text: (row) => waitingRecords(row.lag),
  },
  {
    id: "time", title: "Time behind", value: (row) => row.lag?.ms, class: "number",
    text: (row) => bounded(row.lag?.ms, row.lag?.ms_at_least, duration),
    tone: (row) => lagTone(row.lag),
  },
];

export function groupsPage({ isShown, report }) {
  const shown = h("p", { class: "facts" });
  const list = table({ label: "Groups", columns: GROUPS, key: (row) => row.name, sort: "name" });
  const search = h("input", { type: "search", placeholder: "Search groups", "aria-label": "Search groups" });
  keepInAddress({ search });
  let [groups, none] = [null, ""];
  const update = () => {
    if (!groups) return;
    list.setEmpty(search.value && groups.length > 0 ? "No group has this in its name." : none);
    const found = groups.filter((group) => group.name.toLowerCase().includes(search.value.toLowerCase()));
    setText(shown, count(found.length, "group"));
    list.update(found);
  };
  search.addEventListener("input", update);
  repeat(async () => {
    const [listed, lag] = await Promise.all([get("groups"), get("lag")]);
    none = listed.problems.length > 0 ? "No group is known." : await noneOr("group", "No group has read anything yet.");
    groups = listed.groups.map((group) => ({ ...group, lag: lag.groups[group.name] }));
    update();
    if (listed.problems.length > 0) {
      throw new Error(listed.problems.join(" "));
    }
  }, isShown, report, 5000);
  return h("div", {}, h("h1", {}, "Groups"), h("div", { class: "tools" }, search, shown), list.element);
}

// The page looks for open transactions in this many topics, those in which the group is furthest behind.
const HELD_TOPICS_MAX = 3;

// A member of a streams group has tasks, each of which may read several topics.
function reads({ assignment, tasks }) {
  const parts = tasks
    ? [["tasks", tasks.active], ["standby", tasks.standby], ["warming up", tasks.warmup]].filter(([, all]) => all.length > 0)
    : assignment.map((one) => [one.topic, one.partitions]);
  return parts.map(([name, all]) => `${name} ${all.join(", ")}`).join("; ") || "nothing";
}

const MEMBERS = [
  { id: "client", title: "Client", value: (row) => row.client, text: (row) => row.client || NOTHING },
  { id: "host", title: "Host", value: (row) => row.host, text: (row) => row.host.replace(/^\//, ""), class: "minor" },
  { id: "member", title: "Member", text: (row) => row.instance ?? row.id, class: "minor id" },
  { id: "reads", title: "Reads", text: reads },
];

const LAG = [
  {
    id: "topic", title: "Topic", value: (row) => row.topic, text: (row) => row.topic,
    href: (row) => `#/topic/${encodeURIComponent(row.topic)}`,
  },
  { id: "partition", title: "Partition", value: (row) => row.partition, text: (row) => row.partition, class: "number" },
  {
    id: "committed", title: "Committed", value: (row) => row.committed, text: (row) => number(row.committed),
    class: "number minor",
  },
  {
    id: "stable", title: "Last stable", value: (row) => row.stable, text: (row) => number(row.stable),
    class: "number minor", tone: (row) => (row.stable === undefined ? "dim" : "warn"),
  },
  { id: "end", title: "End", value: (row) => row.end, text: (row) => number(row.end), class: "number minor" },
  {
    id: "records", title: "Behind", value: (row) => row.records ?? Number.MAX_VALUE, class: "number",
    text: (row) => waitingRecords({ ...row, at_least: row.records === null }),
  },
  {
    id: "time", title: "Time behind", value: (row) => row.ms, class: "number", tone: lagTone,
    text: (row) => bounded(row.ms, row.at_least, duration),
  },
  {
    id: "read", title: "Reading", value: (row) => row.read_rate, text: (row) => rate(row.read_rate),
    class: "number minor",
  },
  {
    id: "drain", title: "Progress", value: (row) => row.drain_seconds ?? Infinity, class: "minor",
    text: progress,
    tone: (row) => (row.drain_seconds === null ? "warn" : row.keeps_up ? "good" : ""),
  },
];

const counted = (id, title, style = "number minor") => ({
  id, title, value: (row) => row[id], text: (row) => number(row[id]), class: style,
});

const SHARE_LAG = [
  ...LAG.slice(0, 2), counted("start", "Start"), { ...counted("records", "Unfinished", "number"), text: waitingRecords },
  { id: "time", title: "Oldest", value: (row) => row.ms, text: (row) => duration(row.ms), class: "number", tone: lagTone },
  counted("locks", "Locks"), counted("delayed", "Delayed"), counted("blocked", "Blocked"),
  counted("redeliveries", "Redeliveries"), counted("given_up", "Given up"),
];

function reason(row) {
  if (row.state === "held") return `${row.member ?? "A member that has left"}, for up to ${duration(row.ms)}`;
  if (row.state === "parked") return "A release: it has used up its deliveries";
  if (row.state === "delayed" && row.ms === null) return "A release: its header has no valid time";
  if (row.state === "delayed") return `Its time, in ${duration(row.ms)}`;
  return row.state === "blocked" ? `Offset ${row.predecessor}, which has its key` : "Its dead letter";
}

const WAITING = [
  ...LAG.slice(0, 2), counted("offset", "Offset", "number"),
  { id: "state", title: "State", value: (row) => ["parked", "held", "delayed", "blocked"].indexOf(row.state), text: (row) => row.state },
  counted("deliveries", "Deliveries"), { id: "reason", title: "Waits for", text: reason },
];

const recordName = (row) => `${row.topic}:${row.partition}@${row.offset}`;

async function showKey(row) {
  const { topic, partition, offset } = row;
  const text = h("p", {}, "Loading");
  open(`The key of ${recordName(row)}`, [text, h("div", { class: "buttons" }, cancel("Close"))]);
  try {
    setText(text, (await get("record-key", { topic, partition, offset })).key ?? "The record has no key.");
  } catch (error) {
    setText(text, error.message);
  }
}

function recordButtons(group, done) {
  const button = (verb, press) => ({
    id: verb, title: "", text: () => verb, about: (row) => `${verb} ${recordName(row)}`, class: "action", press,
  });
  const change = (verb, name, danger) => button(verb, (row) => destroy({
    name, body: { group, topic: row.topic, partition: row.partition, offset: row.offset },
    title: `${verb} ${recordName(row)}`, verb, danger, done,
  }));
  return [button("Key", showKey), change("Release", "release-record", false), change("Remove", "remove-record", true)];
}

function lettersText({ letters, letters_max: most }) {
  if (!letters) return ["No topic for dead letters is known."];
  const amount = most === null ? "an unknown number" : most === 0 ? "none" : `at most ${number(most)}`;
  return [`Waiting for a replay: ${amount}, in `, h("a", { href: link("topic", letters) }, letters), "."];
}

// The first line of each rebalance says when it was, the others why and what moved.
function rebalance([title, ...lines]) {
  const causes = lines.filter((text) => text.startsWith("  because ")).map((text) => text.trim());
  const rest = lines.filter((text) => !text.startsWith("  because "));
  return h("li", {}, h("p", { class: "strong" }, title), causes.map((cause) => h("p", {}, cause)),
    rest.length > 0 && h("pre", { tabindex: 0 }, rest.map((text) => text.replace(/^ {2}/, "")).join("\n")));
}

export function groupPage({ words, isShown, report }) {
  const name = words[1];
  const facts = h("p", { class: "facts" }, pending());
  const members = table({
    label: "Members", columns: MEMBERS, key: (row) => row.id, sort: "client", empty: "No member is running.",
  });
  const lag = table({
    label: "Lag", columns: LAG, key: (row) => `${row.topic}-${row.partition}`, sort: "records", descending: true,
    empty: "No committed offset is known.",
  });
  const shares = table({
    label: "Unfinished records", columns: SHARE_LAG, key: (row) => `${row.topic}-${row.partition}`, sort: "records",
    descending: true, empty: "The group isn't known to read any partition.",
  });
  const waiting = table({
    label: "Waiting records", columns: [...WAITING, ...recordButtons(name, () => load())], key: recordName, sort: "state",
    empty: "No record is held, delayed or blocked.",
  });
  const letters = h("p", { class: "facts" }, pending());
  const queue = h("div", {},
    h("p", { class: "facts" }, "Redeliveries and records given up are counted since the last restart or change of leader."),
    section("Dead letters", letters), section("The first held, delayed and blocked records", waiting.element));
  let paused = false;
  const pause = h("button", { type: "button", hidden: true, onclick: () => setPaused(name, !paused, load) }, "Pause");
  const replay = h("button", { type: "button", hidden: true, onclick: () => replayLetters(name, load) }, "Replay dead letters");
  const problem = h("p", { class: "notice warn", hidden: true });
  const history = h("ol", { class: "history" }, h("li", { class: "empty" }, pending()));
  const held = heldNotice();
  let topics = [];
  let told = "";
  const button = h("button", { type: "button", onclick: () => setOffsets(name, topics, load) }, "Set offsets");
  const rebalances = section("Rebalances", history);
  const load = async () => {
    const [group, behind, why] = await Promise.all([
      get("group", { name }), get("lag", { group: name }), get("rebalances", { group: name }),
    ]);
    const records = waitingRecords(behind, (sum) => `${count(sum, "record")} behind`);
    const lagText = behind.records > 0 && behind.keeps_up ? "keeps up" : records.replace("unknown", "lag unknown");
    const assignor = group.assignor ? ` · assignor ${group.assignor}` : "";
    setText(facts, `${group.state} · ${count(group.members.length, "member")} · ${lagText} · ` +
      `coordinator ${group.coordinator}${assignor}`);
    members.update(group.members);
    if (group.type === "share") {
      // A share group has neither committed offsets nor rebalances.
      button.remove();
      rebalances.remove();
      lag.element.replaceWith(shares.element, queue);
      shares.update(behind.partitions);
      const troubled = behind.partitions.find((one) => one.problem);
      problem.hidden = !troubled;
      setText(problem, troubled ? `${troubled.topic}-${troubled.partition}: ${troubled.problem}.` : "");
      const listed = await get("queue", { group: name });
      waiting.update(listed.records);
      letters.replaceChildren(...lettersText(listed));
      paused = listed.paused;
      setText(pause, paused ? "Resume" : "Pause");
      [pause.hidden, replay.hidden] = [false, !listed.letters];
      return;
    }
    problem.hidden = !group.status;
    problem.classList.toggle("warn", group.state === "NotReady");
    setText(problem, group.status ?? "");
    const lagging = behind.partitions.filter((one) => one.records > 0).toSorted((a, b) => b.ms - a.ms);
    await held.load([...new Set(lagging.map((one) => one.topic))].slice(0, HELD_TOPICS_MAX));
    lag.update(behind.partitions.map((one) => ({ ...one, stable: held.at(one.topic, one.partition) })));
    topics = [...new Set(behind.partitions.map((one) => one.topic))];
    const next = JSON.stringify(why);
    if (next !== told) {
      told = next;
      history.replaceChildren(...why.rebalances.map(rebalance));
      if (why.rebalances.length === 0) history.replaceChildren(h("li", { class: "empty" }, "No rebalance is known."));
    }
  };
  repeat(load, isShown, report, 4000);
  return h("div", {},
    h("div", { class: "heading" }, h("h1", {}, name), h("div", { class: "actions" }, button, replay, pause)),
    facts, problem, held.element, section("Lag", lag.element), section("Members", members.element), rebalances);
}
