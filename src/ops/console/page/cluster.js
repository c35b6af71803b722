// The cluster at a glance: its state, the traffic, the brokers, the busiest topics and the groups that are behind.
import { trafficCharts } from "./chart.js";
import { get, onTraffic, repeat, traffic } from "./data.js";
import { badge, byteRate, bytes, count, duration, h, NOTHING, number, rate, table } from "./dom.js";

const LIST_MAX = 5;

function brokerState(broker, controller) {
  if (broker.fenced) return "out of service";
  if (!broker.answers) return "doesn't answer";
  return broker.id === controller ? "running, controller" : "running";
}

const used = (broker) => (broker.disk_bytes > 0 ? 1 - broker.free_bytes / broker.disk_bytes : null);

const BROKERS = (controller) => [
  { id: "id", title: "Broker", value: (row) => row.id, text: (row) => row.id, class: "strong" },
  {
    id: "state", title: "State", text: (row) => brokerState(row, controller()),
    tone: (row) => (row.fenced || !row.answers ? "bad" : "good"),
  },
  { id: "host", title: "Address", text: (row) => `${row.host}:${row.port}`, class: "minor" },
  { id: "rack", title: "Rack", text: (row) => row.rack ?? NOTHING, class: "minor" },
  { id: "leaders", title: "Leads", value: (row) => row.leaders, text: (row) => number(row.leaders), class: "number" },
  {
    id: "replicas", title: "Replicas", value: (row) => row.replicas, text: (row) => number(row.replicas),
    class: "number minor",
  },
  {
    id: "disk", title: "Free disk", value: (row) => row.free_bytes, text: (row) => bytes(row.free_bytes),
    bar: used, class: "number",
  },
  {
    id: "full", title: "Full in", value: (row) => row.full_in_seconds ?? Infinity, class: "number minor",
    text: (row) => (row.full_in_seconds === null ? NOTHING : duration(row.full_in_seconds * 1000)),
    tone: (row) => (row.full_in_seconds !== null && row.full_in_seconds < 86400 ? "bad" : ""),
  },
];

// What is wrong, in words. Nothing if all is well.
function problems({ offline, under_replicated: under, brokers }) {
  const away = brokers.filter((broker) => broker.fenced || !broker.answers).length;
  return [
    offline > 0 && `${count(offline, "partition")} can't be read or written`,
    under > 0 && `${count(under, "partition")} ${under === 1 ? "lacks" : "lack"} a replica`,
    away > 0 && `${count(away, "broker")} ${away === 1 ? "isn't" : "aren't"} running`,
  ].filter(Boolean);
}

function state(cluster) {
  const found = problems(cluster);
  const tone = cluster.offline > 0 ? "bad" : found.length > 0 ? "warn" : "good";
  const text = found.length > 0 ? `${found.join("; ")}.` : "All partitions are available and fully replicated.";
  const facts = [
    count(cluster.brokers.length, "broker"), count(cluster.topics, "topic"), count(cluster.partitions, "partition"),
  ];
  return [
    h("p", { class: `notice ${tone}` }, text),
    cluster.restricted && h("p", { class: "notice warn" },
      "ACLs hide a part of the cluster: they decide what Console:local may see and do."),
    h("p", { class: "facts" }, facts.join(" · "), " · cluster ", h("code", {}, cluster.cluster_id)),
  ];
}

const topList = (title, columns, empty) => {
  const list = table({ label: title, columns, key: (row) => row.name, empty });
  return { ...list, element: h("section", {}, h("h2", {}, title), list.element) };
};

export function clusterPage({ isShown, report }) {
  let controller = null;
  const summary = h("div", {}, badge("Loading"));
  const charts = trafficCharts(rate, byteRate);
  const brokers = table({
    label: "Brokers", columns: BROKERS(() => controller), key: (row) => row.id, sort: "id", empty: "No broker answers.",
  });
  const topics = topList("Busiest topics", [
    { id: "name", title: "Topic", text: (row) => row.name, href: (row) => `#/topic/${encodeURIComponent(row.name)}` },
    { id: "records", title: "Records", text: (row) => rate(row.recordsIn), class: "number" },
    { id: "bytes", title: "Written", text: (row) => byteRate(row.bytesIn), class: "number" },
  ], "Nobody is writing now.");
  const groups = topList("Groups that are behind", [
    { id: "name", title: "Group", text: (row) => row.name, href: (row) => `#/group/${encodeURIComponent(row.name)}` },
    { id: "records", title: "Records", text: (row) => number(row.records), class: "number" },
    { id: "time", title: "Time", text: (row) => duration(row.ms), class: "number" },
  ], "All groups have read everything.");

  const onRates = () => {
    charts.update(traffic.samples.map(({ at, total }) => ({ at, rates: total })));
    const busy = Object.entries(traffic.topics).map(([name, rates]) => ({ name, ...rates }));
    const written = busy.filter((topic) => topic.recordsIn > 0).sort((a, b) => b.bytesIn - a.bytesIn);
    topics.update(written.slice(0, LIST_MAX));
  };
  onTraffic(onRates);
  onRates();
  repeat(async () => {
    const cluster = await get("cluster");
    controller = cluster.controller;
    summary.replaceChildren(...state(cluster).filter(Boolean));
    brokers.update(cluster.brokers);
  }, isShown, report, 5000);
  repeat(async () => {
    const lag = Object.entries((await get("lag")).groups).map(([name, one]) => ({ name, ...one }));
    const behind = lag.filter((group) => group.records > 0).sort((a, b) => b.ms - a.ms);
    groups.update(behind.slice(0, LIST_MAX));
  }, isShown, report, 5000);

  return h("div", {}, h("h1", {}, "Cluster"), summary, charts.element,
    h("section", {}, h("h2", {}, "Brokers"), brokers.element),
    h("div", { class: "columns" }, topics.element, groups.element));
}
