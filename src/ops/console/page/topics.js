// All topics, with a search.
import { createTopic } from "./changes.js";
import { BYTES_IN, BYTES_OUT, get, noneOr, RECORDS_IN, repeat, watchTraffic } from "./data.js";
import { bounded, byteRate, bytes, count, h, keepInAddress, number, rate, setText, table } from "./dom.js";

const topicState = (topic) => {
  if (topic.error) return topic.error;
  if (topic.stale) return "unknown";
  if (topic.offline > 0) return `${number(topic.offline)} offline`;
  return topic.under_replicated > 0 ? `${number(topic.under_replicated)} under-replicated` : "healthy";
};

const COLUMNS = [
  {
    id: "name", title: "Topic", value: (row) => row.name, text: (row) => row.name,
    href: (row) => `#/topic/${encodeURIComponent(row.name)}`,
  },
  {
    id: "state", title: "State", value: (row) => row.offline * 1e6 + row.under_replicated, text: topicState,
    tone: (row) => (row.error || row.offline > 0 ? "bad" : row.under_replicated > 0 ? "warn" : "dim"), class: "wrap",
  },
  {
    id: "mirror", title: "Mirror", value: (row) => row.mirror, concerns: (row) => row.mirror, class: "wrap",
    text: (row) => (row.mirror ? `read-only copy (${row.mirror})` : ""),
  },
  {
    id: "partitions", title: "Partitions", value: (row) => row.partitions, text: (row) => number(row.partitions),
    class: "number minor",
  },
  {
    id: "replicas", title: "Replicas", value: (row) => row.replicas, text: (row) => number(row.replicas),
    class: "number minor",
  },
  {
    id: "records", title: "Records", value: (row) => row.rates?.[RECORDS_IN],
    text: (row) => rate(row.rates?.[RECORDS_IN]), class: "number",
  },
  {
    id: "in", title: "Written", value: (row) => row.rates?.[BYTES_IN], text: (row) => byteRate(row.rates?.[BYTES_IN]),
    class: "number minor",
  },
  {
    id: "out", title: "Read", value: (row) => row.rates?.[BYTES_OUT], text: (row) => byteRate(row.rates?.[BYTES_OUT]),
    class: "number minor",
  },
  {
    id: "size", title: "On all disks", value: (row) => row.bytes, class: "number",
    text: (row) => bounded(row.bytes, row.counted_replicas < row.all_replicas, bytes),
  },
  {
    id: "store", title: "In the store", value: (row) => row.store_bytes, text: (row) => bytes(row.store_bytes),
    concerns: (row) => row.store_bytes !== null, class: "number minor",
  },
];

export function topicsPage({ isShown, report }) {
  let [topics, traffic, none] = [null, {}, ""];
  const shown = h("p", { class: "facts", role: "status" });
  const list = table({ label: "Topics", columns: COLUMNS, key: (row) => row.name, sort: "name" });
  const search = h("input", {
    type: "search", name: "search", placeholder: "Search topics", "aria-label": "Search topics", oninput: update,
  });
  const internal = h("input", { type: "checkbox", name: "internal", onchange: update });
  keepInAddress({ search, internal });

  function update() {
    if (!topics) return;
    const text = search.value.toLowerCase();
    const visible = topics.filter((topic) => internal.checked || !topic.internal);
    const found = visible.filter((topic) => topic.name.toLowerCase().includes(text));
    const total = count(visible.length, "topic");
    setText(shown, text ? `${number(found.length)} of ${total}` : total);
    list.setEmpty(text ? "No topic has this in its name." : none);
    list.update(found.map((topic) => ({ ...traffic[topic.name], ...topic })));
  }

  const load = async () => {
    none = await noneOr("topic", "There are no topics yet. Create the first one.");
    ({ topics } = await get("topics"));
    update();
  };
  watchTraffic((next) => {
    traffic = next.topics;
    update();
  }, isShown);
  repeat(load, isShown, report, 10_000);

  return h("div", {},
    h("div", { class: "heading" }, h("h1", {}, "Topics"),
      h("button", { type: "button", class: "primary", onclick: () => createTopic(load) }, "Create topic")),
    h("div", { class: "tools" }, search, h("label", { class: "check" }, internal, "Internal topics"), shown),
    list.element);
}
