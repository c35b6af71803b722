// The cluster at a glance: its state, the traffic, the brokers, the busiest topics and the groups that are behind.
import { brokerState, brokerTone, fullIn } from "./broker.js";
import { trafficCharts } from "./chart.js";
import { BYTES_IN, get, noneOr, RECORDS_IN, repeat } from "./data.js";
import { bounded, byteRate, bytes, count, duration, h, link, NOTHING, number, pending, rate, section, table } from "./dom.js";
import { clusterTroubles, onFindings, troubles } from "./findings.js";
import { waitingRecords } from "./groups.js";

const LIST_MAX = 5;

const free = (broker) => (broker.disk_bytes > 0 ? broker.free_bytes / broker.disk_bytes : null);

// Takes turns between the oldest and the largest lag, so that neither kind crowds the other out of a short list.
function furthestBehind(groups) {
  const [byAge, bySize] = ["ms", "records"].map((key) => groups.toSorted((a, b) => b[key] - a[key]));
  return [...new Set(byAge.flatMap((group, nth) => [group, bySize[nth]]))];
}

const BROKERS = (controller) => [
  {
    id: "id", title: "Broker", value: (row) => row.id, text: (row) => `Broker ${row.id}`,
    href: (row) => link("broker", row.id),
  },
  { id: "state", title: "State", text: (row) => brokerState(row, controller()), tone: brokerTone, class: "wrap" },
  { id: "host", title: "Address", text: (row) => `${row.host}:${row.port}`, class: "minor" },
  { id: "rack", title: "Rack", text: (row) => row.rack ?? NOTHING, class: "minor" },
  { id: "leaders", title: "Leads", value: (row) => row.leaders, text: (row) => number(row.leaders), class: "number" },
  {
    id: "replicas", title: "Replicas", value: (row) => row.replicas, text: (row) => number(row.replicas),
    class: "number minor",
  },
  {
    id: "disk", title: "Free disk", value: (row) => row.free_bytes, text: (row) => bytes(row.free_bytes),
    bar: free, isSupply: true, class: "number",
  },
  {
    id: "full", title: "Full in", value: (row) => row.full_in_seconds ?? Infinity, class: "number minor",
    text: (row) => fullIn(row) ?? NOTHING,
    tone: (row) => (row.full_in_seconds !== null && row.full_in_seconds < 86400 ? "bad" : ""),
  },
];

// What is wrong, in words. Nothing if all is well.
function problems({ offline, under_replicated: under, brokers, stale }) {
  const away = brokers.filter((broker) => broker.fenced || !broker.answers).length;
  return [
    stale && "There is no active controller, so the state of the partitions is unknown",
    offline > 0 && `${count(offline, "partition")} can't be read or written`,
    under > 0 && `${count(under, "partition")} ${under === 1 ? "lacks" : "lack"} a replica`,
    away > 0 && `${count(away, "broker")} ${away === 1 ? "isn't" : "aren't"} running`,
  ].filter(Boolean);
}

function state(cluster) {
  const found = problems(cluster);
  const tone = cluster.offline > 0 || cluster.stale ? "bad" : found.length > 0 ? "warn" : "good";
  const text = found.length > 0 ? `${found.join("; ")}.` : "All partitions are available and fully replicated.";
  const facts = [
    count(cluster.brokers.length, "broker"), count(cluster.topics, "topic"), count(cluster.partitions, "partition"),
  ];
  const ofClients = troubles().length - clusterTroubles().length;
  return [
    // Good news would contradict an error in the banner.
    (found.length > 0 || !troubles().some(({ level }) => level === "error")) && h("p", { class: `notice ${tone}` }, text),
    ofClients > 0 && h("p", { class: "notice warn" },
      h("a", { href: "#/findings" }, `${count(ofClients, "warning")} about clients or groups`)),
    cluster.restricted && h("p", { class: "notice warn" },
      "ACLs hide a part of the cluster: they decide what Console:local may see and do."),
    h("p", { class: "facts" }, facts.join(" · "), " · cluster ", h("code", {}, cluster.cluster_id)),
  ];
}

const topList = (title, columns) => {
  const list = table({ label: title, columns, key: (row) => row.name });
  return { ...list, element: section(title, list.element) };
};

export function clusterPage({ isShown, report }) {
  let cluster = null;
  const summary = h("div", {}, h("p", { class: "facts" }, pending()));
  const brokers = table({
    label: "Brokers", columns: BROKERS(() => cluster.controller), key: (row) => row.id, sort: "id",
  });
  const topics = topList("Busiest topics", [
    { id: "name", title: "Topic", text: (row) => row.name, href: (row) => `#/topic/${encodeURIComponent(row.name)}` },
    { id: "records", title: "Records", text: (row) => rate(row.rates[RECORDS_IN]), class: "number" },
    { id: "bytes", title: "Written", text: (row) => byteRate(row.rates[BYTES_IN]), class: "number" },
  ]);
  const groups = topList("Groups that are behind", [
    { id: "name", title: "Group", text: (row) => row.name, href: (row) => `#/group/${encodeURIComponent(row.name)}` },
    { id: "records", title: "Records", text: (row) => waitingRecords(row), class: "number" },
    { id: "time", title: "Time", text: (row) => bounded(row.ms, row.ms_at_least, duration), class: "number" },
  ]);

  const charts = trafficCharts({
    isShown,
    onTraffic: (traffic) => {
      const all = Object.entries(traffic.topics).map(([name, { rates }]) => ({ name, rates }));
      const written = all.filter(({ rates }) => rates?.[RECORDS_IN] > 0);
      topics.setEmpty(traffic.measured && all.every(({ rates }) => rates) ? "Nobody is writing now." : "Measuring");
      topics.update(written.sort((a, b) => b.rates[BYTES_IN] - a.rates[BYTES_IN]).slice(0, LIST_MAX));
    },
  });
  const draw = () => {
    if (!cluster) return;
    summary.replaceChildren(...state(cluster).filter(Boolean));
    brokers.update(cluster.brokers);
  };
  onFindings(draw);
  repeat(async () => {
    cluster = await get("cluster");
    draw();
  }, isShown, report, 5000);
  repeat(async () => {
    const { groups: all, partial } = await get("lag");
    const lag = Object.entries(all).map(([name, one]) => ({ name, ...one }));
    const behind = furthestBehind(lag.filter((group) => !group.keeps_up));
    const calm = lag.length > 0 ? "All groups keep up." : await noneOr("group", "No group has read anything yet.");
    groups.setEmpty(partial ? "The lag of some groups is unknown." : calm);
    groups.update(behind.slice(0, LIST_MAX));
  }, isShown, report, 5000);

  return h("div", {}, h("h1", {}, "Cluster"), summary, charts.element,
    section("Brokers", brokers.element),
    h("div", { class: "columns" }, topics.element, groups.element));
}
