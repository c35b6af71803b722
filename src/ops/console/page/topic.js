// One topic: its messages, partitions and settings.
import { changeSetting, deleteTopic, produce } from "./changes.js";
import { trafficCharts } from "./chart.js";
import { get, groupsOf, repeat } from "./data.js";
import { bytes, count, h, number, pending, setText, table } from "./dom.js";
import { messagesView } from "./messages.js";
import { settingsView } from "./settings.js";
import { topicSubjects } from "./subjects.js";
import { heldNotice } from "./transactions.js";

const VIEWS = [["messages", "Messages"], ["partitions", "Partitions"], ["settings", "Settings"]];

const isAllInSync = (partition) => partition.replicas.every((id) => partition.isr.includes(id));

const isTiered = (partition) => partition.store_bytes !== null;

// A sum over partitions. It is only a lower bound if a leader doesn't answer.
function total(values, format) {
  const sum = format(values.reduce((all, value) => all + (value ?? 0), 0));
  return values.includes(null) ? `at least ${sum}` : sum;
}

function summary(partitions) {
  const records = partitions.map((one) => (one.end === null || one.start === null ? null : one.end - one.start));
  return [
    count(partitions.length, "partition"), total(records, (sum) => count(sum, "record")),
    `${total(partitions.map((one) => one.bytes), bytes)} on the leaders' disks`,
    partitions.some(isTiered) && `${total(partitions.map((one) => one.store_bytes), bytes)} in the object store`,
  ].filter(Boolean).join(" · ");
}

const PARTITIONS = [
  { id: "partition", title: "Partition", value: (row) => row.partition, text: (row) => row.partition, class: "number" },
  {
    id: "leader", title: "Leader", value: (row) => row.leader, text: (row) => row.leader ?? "none", class: "number",
    tone: (row) => (row.leader === null ? "bad" : ""),
  },
  { id: "replicas", title: "Replicas", text: (row) => row.replicas.join(", "), class: "minor" },
  {
    id: "isr", title: "In sync", text: (row) => (isAllInSync(row) ? "all" : row.isr.join(", ") || "none"),
    tone: (row) => (row.missing.length > 0 ? "warn" : "dim"),
  },
  {
    id: "start", title: "First offset", value: (row) => row.start, text: (row) => number(row.start),
    class: "number minor",
  },
  {
    id: "local", title: "First local offset", value: (row) => row.local_start, text: (row) => number(row.local_start),
    concerns: isTiered, class: "number minor",
  },
  {
    id: "stable", title: "Last stable offset", value: (row) => row.stable, class: "number minor",
    text: (row) => number(row.stable ?? row.end), tone: (row) => (row.stable === undefined ? "dim" : "warn"),
  },
  { id: "end", title: "Next offset", value: (row) => row.end, text: (row) => number(row.end), class: "number" },
  { id: "size", title: "On disk", value: (row) => row.bytes, text: (row) => bytes(row.bytes), class: "number" },
  {
    id: "store", title: "In the store", value: (row) => row.store_bytes, text: (row) => bytes(row.store_bytes),
    concerns: isTiered, class: "number minor",
  },
];

export function topicPage({ words, isShown, report }) {
  const [, name, view = "messages"] = words;
  const facts = h("p", { class: "facts" }, pending());
  const readers = h("p", { class: "facts" });
  const charts = trafficCharts({ topic: name, isShown });
  const held = heldNotice();
  const mirror = h("a", { href: "#/mirrors" });
  const copied = h("p", { class: "notice warn", hidden: true },
    "This topic is a read-only copy until the mirror ", mirror, " promotes it.");
  const written = h("p", { class: "notice good", role: "status", hidden: true });
  const partitions = table({
    label: "Partitions", columns: PARTITIONS, key: (row) => row.partition, sort: "partition",
  });
  const load = async () => {
    const [topic] = await Promise.all([get("topic", { name }), held.load([name])]);
    actions.hidden = topic.internal;
    producing.hidden = Boolean(topic.mirror);
    copied.hidden = !topic.mirror;
    setText(mirror, topic.mirror ?? "");
    setText(facts, summary(topic.partitions));
    partitions.update(topic.partitions.map((one) => ({ ...one, stable: held.at(name, one.partition) })));
    settings.update(topic.settings);
    messages?.setPartitions(topic.partitions.map((one) => one.partition));
    if (topic.settings_error && view === "settings") throw new Error(topic.settings_error);
  };
  const settings = settingsView((setting) => changeSetting(name, setting, load));
  const messages = view === "messages" ? messagesView({ topic: name, isShown }) : null;
  const views = { messages, partitions, settings };

  const remove = () => deleteTopic(name, () => {
    location.hash = "#/topics";
  });
  const write = () => produce(name, (result) => {
    setText(written, `The record is in partition ${result.partition} at offset ${number(result.offset)}.`);
    written.hidden = false;
    messages?.read();
    return load();
  });
  const producing = h("button", { type: "button", class: "primary", onclick: write }, "Produce");
  const actions = h("div", { class: "actions" }, producing,
    h("button", { type: "button", class: "danger", onclick: remove }, "Delete topic"));

  repeat(load, isShown, report, 5000);
  repeat(async () => {
    const { names, partial } = await groupsOf(name);
    const links = names.flatMap((group, nth) => [
      nth > 0 && ", ", h("a", { href: `#/group/${encodeURIComponent(group)}` }, group),
    ]);
    const nobody = partial ? "No group is known to read this topic." : "No group reads this topic.";
    const text = names.length > 0 ? ["Read by ", ...links.filter(Boolean)] : [nobody];
    readers.replaceChildren(...text);
  }, isShown, report, 10_000);

  const tab = ([id, title]) => h("a", {
    href: `#/topic/${encodeURIComponent(name)}/${id}`, "aria-current": id === view ? "page" : null,
  }, title);
  return h("div", { class: "topic" }, h("div", { class: "heading" }, h("h1", {}, name), actions),
    facts, readers, topicSubjects(name, isShown, report), copied, held.element, written, charts.element,
    h("nav", { class: "tabs", "aria-label": "Views of this topic" }, VIEWS.map(tab)),
    (views[view] ?? partitions).element);
}
