// One topic: its messages, partitions and settings.
import { changeSetting, deleteTopic } from "./changes.js";
import { trafficCharts } from "./chart.js";
import { get, onTraffic, repeat, traffic } from "./data.js";
import { badge, byteRate, bytes, count, h, NOTHING, number, rate, setText, table } from "./dom.js";
import { messagesView } from "./messages.js";

const VIEWS = [["messages", "Messages"], ["partitions", "Partitions"], ["settings", "Settings"]];

const lacks = (partition) => partition.replicas.filter((id) => !partition.isr.includes(id));

const PARTITIONS = [
  { id: "partition", title: "Partition", value: (row) => row.partition, text: (row) => row.partition, class: "number" },
  {
    id: "leader", title: "Leader", value: (row) => row.leader, text: (row) => row.leader ?? "none", class: "number",
    tone: (row) => (row.leader === null ? "bad" : ""),
  },
  { id: "replicas", title: "Replicas", text: (row) => row.replicas.join(", "), class: "minor" },
  {
    id: "isr", title: "In sync", text: (row) => (lacks(row).length === 0 ? "all" : row.isr.join(", ") || "none"),
    tone: (row) => (lacks(row).length > 0 ? "warn" : "dim"),
  },
  {
    id: "start", title: "First offset", value: (row) => row.start, text: (row) => number(row.start),
    class: "number minor",
  },
  { id: "end", title: "Next offset", value: (row) => row.end, text: (row) => number(row.end), class: "number" },
  { id: "size", title: "Size", value: (row) => row.bytes, text: (row) => bytes(row.bytes), class: "number" },
];

function settingsView(topic, reload) {
  const filter = h("input", { type: "search", placeholder: "Search settings", "aria-label": "Search settings" });
  const list = h("dl", { class: "settings" });
  let settings = [];
  const entry = (setting) => h("div", { class: setting.set ? "set" : "" },
    h("dt", {}, h("code", {}, setting.name), setting.set && badge("set here")),
    h("dd", {}, h("code", {}, setting.value || NOTHING),
      !setting.read_only && h("button", {
        type: "button", class: "quiet", "aria-label": `Change ${setting.name}`,
        onclick: () => changeSetting(topic, setting, reload),
      }, "Change"),
      setting.about && h("p", {}, setting.about)));
  const draw = () => {
    const found = settings.filter((setting) => setting.name.includes(filter.value.trim().toLowerCase()));
    list.replaceChildren(...found.map(entry));
  };
  filter.addEventListener("input", draw);
  const update = (next) => {
    if (JSON.stringify(next) === JSON.stringify(settings)) return;
    settings = next.toSorted((a, b) => b.set - a.set || a.name.localeCompare(b.name));
    draw();
  };
  return { element: h("div", {}, h("div", { class: "tools" }, filter), list), update };
}

export function topicPage({ words, isShown, report }) {
  const [, name, view = "messages"] = words;
  const facts = h("p", { class: "facts" }, "Loading");
  const readers = h("p", { class: "facts" });
  const charts = trafficCharts(rate, byteRate);
  const partitions = table({
    label: "Partitions", columns: PARTITIONS, key: (row) => row.partition, sort: "partition",
  });
  const load = async () => {
    const topic = await get("topic", { name });
    const records = topic.partitions.reduce((sum, one) => sum + ((one.end ?? 0) - (one.start ?? 0)), 0);
    const size = topic.partitions.reduce((sum, one) => sum + (one.bytes ?? 0), 0);
    setText(facts, `${count(topic.partitions.length, "partition")} · ${count(records, "record")} · ${bytes(size)}`);
    partitions.update(topic.partitions);
    settings.update(topic.settings);
    messages?.setPartitions(topic.partitions.map((one) => one.partition));
    if (topic.settings_error) report(topic.settings_error);
  };
  const settings = settingsView(name, load);
  const messages = view === "messages" ? messagesView({ topic: name, isShown }) : null;
  const views = { messages, partitions, settings };

  const onRates = () => {
    charts.update(traffic.samples.map(({ at, topics }) => ({ at, rates: topics[name] })));
  };
  onTraffic(onRates);
  onRates();
  repeat(load, isShown, report, 5000);
  repeat(async () => {
    const { groups } = await get("lag");
    const names = Object.keys(groups).filter((group) => groups[group].topics.includes(name));
    const links = names.flatMap((group, nth) => [
      nth > 0 && ", ", h("a", { href: `#/group/${encodeURIComponent(group)}` }, group),
    ]);
    const text = names.length > 0 ? ["Read by ", ...links.filter(Boolean)] : ["No group reads this topic."];
    readers.replaceChildren(...text);
  }, isShown, report, 10_000);

  const tab = ([id, title]) => h("a", {
    href: `#/topic/${encodeURIComponent(name)}/${id}`, "aria-current": id === view ? "page" : null,
  }, title);
  const remove = () => deleteTopic(name, () => {
    location.hash = "#/topics";
  });
  return h("div", {},
    h("div", { class: "heading" }, h("h1", {}, name),
      h("button", { type: "button", class: "danger", onclick: remove }, "Delete topic")),
    facts, readers, charts.element,
    h("nav", { class: "tabs", "aria-label": "Views of this topic" }, VIEWS.map(tab)),
    (views[view] ?? partitions).element);
}
