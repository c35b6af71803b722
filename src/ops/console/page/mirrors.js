// Topics that are copied from other clusters: how far they are behind, and what keeps them from being copied.
import { get, repeat } from "./data.js";
import { duration, h, link, number, section, table } from "./dom.js";

// `ringlog doctor` reports a mirror from the same lag on.
const BEHIND_MS = 60_000;

const MIRROR = { id: "mirror", title: "Mirror", value: (row) => row.mirror, text: (row) => row.mirror, class: "minor" };

const TOPICS = [
  {
    id: "topic", title: "Topic", value: (row) => row.topic, text: (row) => row.topic, class: "name",
    href: (row) => link("topic", row.topic),
  },
  MIRROR,
  {
    id: "state", title: "State", value: (row) => row.state, tone: (row) => (row.stopped > 0 ? "bad" : ""),
    text: (row) => (row.stopped > 0 ? `${number(row.stopped)} of ${number(row.partitions)} stopped` : row.state),
  },
  { id: "lag", title: "Lag", value: (row) => row.lag ?? -1, text: (row) => number(row.lag), class: "number" },
  {
    id: "behind", title: "Behind", value: (row) => row.lag_ms ?? -1, text: (row) => duration(row.lag_ms),
    class: "number", tone: (row) => (row.lag_ms >= BEHIND_MS ? "warn" : ""),
  },
];

const FINDINGS = [
  {
    id: "level", title: "Level", text: (row) => (row.is_error ? "error" : "note"),
    tone: (row) => (row.is_error ? "bad" : ""),
  },
  MIRROR,
  { id: "finding", title: "Finding", text: (row) => `${row.subject}: ${row.text}`, class: "name" },
];

export function mirrorsPage({ isShown, report }) {
  const topics = table({
    label: "Mirrored topics", columns: TOPICS, key: (row) => row.topic, sort: "behind", descending: true,
  });
  const findings = table({
    label: "Findings of mirrors", columns: FINDINGS, key: (row) => `${row.mirror} ${row.subject} ${row.text}`,
  });
  const problems = section("Findings", findings.element);
  problems.hidden = true;
  repeat(async () => {
    const answer = await get("mirrors");
    topics.setEmpty(answer.mirrors > 0 ? "No topic of the source matches yet." : "This cluster has no mirror.");
    topics.update(answer.topics);
    findings.update(answer.findings);
    problems.hidden = answer.findings.length === 0;
  }, isShown, report, 3000);
  return h("div", {}, h("h1", {}, "Mirrors"),
    h("p", { class: "facts" }, "A mirror copies another cluster's topics with their offsets. ",
      h("code", {}, "ringlog mirror"), " creates and promotes mirrors."),
    h("div", { class: "spaced" }, topics.element), problems);
}
