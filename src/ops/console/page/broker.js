// One broker: its state, what was found about it, its load, its replicas and its settings.
import { get, getActivity, repeat } from "./data.js";
import { byteRate, bytes, count, duration, h, link, number, pending, rate, section, setText, table } from "./dom.js";
import { disksOf, findingsList, findingsOf, onFindings, toneOf, troubles } from "./findings.js";
import { settingsView } from "./settings.js";

const VIEWS = [["load", "Load"], ["replicas", "Replicas"], ["settings", "Settings"]];

export function brokerState(broker, controller) {
  const found = troubles(findingsOf(broker.id)).length;
  const state = broker.fenced ? "out of service" : broker.answers ? "running" : "doesn't answer";
  return [state, broker.id === controller && "controller", found > 0 && count(found, "finding")]
    .filter(Boolean).join(", ");
}

export function brokerTone(broker) {
  if (broker.fenced || !broker.answers) return "bad";
  const found = troubles(findingsOf(broker.id));
  return found.length > 0 ? toneOf(found) : "good";
}

// When the disk will be full. The estimate is renewed only once a minute, so it has no use for seconds.
export function fullIn({ full_in_seconds: seconds, free_bytes: free }) {
  if (free === 0) return "is full";
  if (seconds === null) return null;
  return seconds < 60 ? "< 1 min" : duration(seconds * 1000);
}

const DISK_PARTS = [
  ["record_bytes", "of records"], ["dead_bytes", "deleted but not yet freed"], ["spare_bytes", "allocated ahead"],
  ["other_bytes", "of other files"], ["free_bytes", "free"],
];

const storeText = (store) => `. Tiered topics: ${[
  `${bytes(store.local_bytes)} on this disk`, `${bytes(store.remote_bytes)} in the object store`,
  store.lag_ms > 0 ? `uploads up to ${duration(store.lag_ms)} behind` : "everything uploaded",
  count(store.requests, "request"), count(store.errors, "error"),
].join(" · ")}`;

// A broker with several directories also reports the state and the load of each.
const dirText = ({ dir, detail }) => (detail ? `${dir} (${[
  detail.state, detail.is_cordoned && "cordoned", count(detail.replicas, "replica"), `${detail.busy_percent} % busy`,
  `${bytes(detail.written_bytes_per_second)}/s written`,
].filter(Boolean).join(", ")})` : "Disk");

const partsText = (disk) => disk.detail?.why || DISK_PARTS.map(([part, what]) => `${bytes(disk[part])} ${what}`).join(" · ");

const diskText = (disk) => `${dirText(disk)}: ${partsText(disk)}${disk.store ? storeText(disk.store) : ""}`;

const figure = (id, title, format, classes = "number") => ({
  id, title, value: (row) => row[id], text: (row) => format(row[id]), class: classes,
});

const SHARDS = [
  figure("shard", "Shard", number, ""),
  { ...figure("busy", "Busy", (share) => `${number(share * 100)} %`), bar: (row) => row.busy },
  figure("requests", "Requests", rate), figure("received_bytes", "Received", byteRate),
  figure("sent_bytes", "Sent", byteRate, "number minor"),
];

const CLIENTS = [
  figure("client_id", "Client", (id) => id || "without an ID", "name"), figure("host", "Host", String, "minor"),
  figure("requests", "Requests", rate), figure("received_bytes", "Received", byteRate),
  figure("sent_bytes", "Sent", byteRate, "number minor"),
];

const TOPICS = [
  { ...figure("name", "Topic", String, ""), href: (row) => link("topic", row.name) },
  figure("replicas", "Replicas", number, "number minor"), figure("leaders", "Leads", number),
  { ...figure("out_of_sync", "Out of sync", number), tone: (row) => (row.out_of_sync > 0 ? "warn" : "dim") },
  figure("bytes", "Size", bytes),
];

// A client may have connections on several shards.
function clientsOf(shards) {
  const sums = new Map();
  for (const client of shards.flatMap((shard) => shard.clients)) {
    const sum = sums.get(client.client_id) ?? { ...client, requests: 0, received_bytes: 0, sent_bytes: 0 };
    for (const field of ["requests", "received_bytes", "sent_bytes"]) sum[field] += client[field];
    sums.set(client.client_id, sum);
  }
  return [...sums.values()];
}

function loadView(id) {
  const shards = table({
    label: "Shards", columns: SHARDS, key: (row) => row.shard, sort: "shard",
  });
  const clients = table({
    label: "Clients", columns: CLIENTS, key: (row) => row.client_id, sort: "received_bytes", descending: true,
  });
  const load = async () => {
    const own = (await getActivity()).shards.filter((shard) => shard.broker === id);
    shards.setEmpty("The broker doesn't report its load.");
    shards.update(own);
    clients.setEmpty("No client is known to send requests.");
    clients.update(clientsOf(own));
  };
  const element = h("div", {}, section("Shards", shards.element), section("Busiest clients", clients.element));
  return { element, load };
}

export function brokerPage({ words, isShown, report }) {
  const [id, view = "load"] = [Number(words[1]), words[2]];
  const [state, facts] = [h("span", {}, pending()), h("span")];
  const space = h("p", { class: "facts lines" });
  const found = findingsList();
  const load = loadView(id);
  const replicas = table({
    label: "Replicas", columns: TOPICS, key: (row) => row.name, sort: "bytes", descending: true,
  });
  const settings = settingsView();
  let cluster = null;

  function draw() {
    found.update(findingsOf(id));
    space.hidden = disksOf(id).length === 0;
    setText(space, disksOf(id).map(diskText).join("\n"));
    const broker = cluster?.brokers.find((one) => one.id === id);
    if (cluster) setText(state, broker ? brokerState(broker, cluster.controller) : "The cluster has no such broker.");
    if (!broker) return;
    state.className = brokerTone(broker);
    setText(facts, [
      "", `${broker.host}:${broker.port}`, broker.rack && `rack ${broker.rack}`,
      `leads ${number(broker.leaders)} of its ${count(broker.replicas, "replica")}`,
      broker.disk_bytes && `${bytes(broker.free_bytes)} of ${bytes(broker.disk_bytes)} free`,
      broker.free_bytes > 0 && fullIn(broker) ? `full in ${fullIn(broker)}` : null,
    ].filter((fact) => fact === "" || fact).join(" · "));
  }

  const loadDetails = async () => {
    const broker = await get("broker", { id });
    replicas.setEmpty("The broker has no replicas.");
    replicas.update(broker.topics);
    settings.update(broker.settings);
    if (broker.settings_error && view === "settings") throw new Error(broker.settings_error);
  };
  onFindings(draw);
  repeat(async () => {
    cluster = await get("cluster");
    draw();
    await (view === "load" ? load.load() : loadDetails());
  }, isShown, report, 5000);

  const tab = ([name, title]) => h("a", {
    href: `${link("broker", id)}/${name}`, "aria-current": name === view ? "page" : null,
  }, title);
  return h("div", {}, h("h1", {}, `Broker ${words[1]}`), h("p", { class: "facts" }, state, facts), space, found.element,
    h("nav", { class: "tabs", "aria-label": "Views of this broker" }, VIEWS.map(tab)),
    ({ load, settings }[view] ?? replicas).element);
}
