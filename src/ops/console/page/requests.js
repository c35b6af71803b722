// Where the requests to this broker spend their time, and which were the slowest.
import { get, repeat } from "./data.js";
import { h, micros, number, table } from "./dom.js";

const value = (field) => ({ value: (row) => row[field], text: (row) => micros(row[field]) });

const STAGES = [
  { id: "stage", title: "Stage", text: (row) => row.stage, tone: (row) => (row.stage === "total" ? "strong" : "") },
  { id: "count", title: "Requests", text: (row) => number(row.count), class: "number minor" },
  { id: "mean", title: "Mean", text: (row) => micros(row.mean_us), class: "number" },
  { id: "p50", title: "Half within", text: (row) => micros(row.p50_us), class: "number minor" },
  { id: "p99", title: "99% within", text: (row) => micros(row.p99_us), class: "number" },
  { id: "p999", title: "99.9% within", text: (row) => micros(row.p999_us), class: "number minor" },
];

// `1234 us  Produce v9  60 B to 127.0.0.1:5 (client)  read=3 flush=1200`
function parse({ us, text }) {
  const found = /^\d+ us +(\S+) v\d+ +(\d+) B to (.*?) *((?: [a-z]+=\d+)*)$/.exec(text);
  if (!found) return { us, text, api: text, client: "", stages: [] };
  const stages = found[4].trim().split(" ").filter(Boolean).map((stage) => stage.split("="));
  return { us, text, api: found[1], client: found[3], stages: stages.map(([name, spent]) => [name, Number(spent)]) };
}

const spent = ([stage, us]) => `${stage} ${micros(us)}`;

const SLOWEST = [
  { id: "time", title: "Time", ...value("us"), class: "number" },
  { id: "api", title: "Request", value: (row) => row.api, text: (row) => row.api },
  {
    id: "stages", title: "Longest stages",
    text: ({ stages }) => stages.toSorted((a, b) => b[1] - a[1]).slice(0, 3).map(spent).join(", "),
  },
  { id: "client", title: "Client", value: (row) => row.client, text: (row) => row.client, class: "minor" },
];

export function requestsPage({ isShown, report }) {
  const stages = (label) => table({
    label, columns: STAGES, key: (row) => row.stage, empty: "No such request was measured yet.",
  });
  const [produce, fetched] = [stages("Produce"), stages("Fetch")];
  const slowest = table({
    label: "Slowest requests", columns: SLOWEST, key: (row) => row.text, sort: "time", descending: true,
    empty: "No request in the last ten minutes.",
  });
  repeat(async () => {
    const requests = await get("requests");
    produce.update(requests.produce);
    fetched.update(requests.fetch);
    slowest.update(requests.slowest.map(parse));
  }, isShown, report);
  return h("div", {}, h("h1", {}, "Requests"),
    h("p", { class: "facts" }, "Where requests to this broker spend their time. One in eight is measured."),
    h("div", { class: "columns" }, h("section", {}, h("h2", {}, "Produce"), produce.element),
      h("section", {}, h("h2", {}, "Fetch"), fetched.element)),
    h("section", {}, h("h2", {}, "Slowest of the last ten minutes"), slowest.element));
}
