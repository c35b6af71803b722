// Open transactions, and the consumers that they hold back.
import { destroy } from "./changes.js";
import { get, repeat } from "./data.js";
import { count, duration, h, number, setText, table } from "./dom.js";

const STATES = { Ongoing: "open", PrepareCommit: "committing", PrepareAbort: "aborting" };
const NAMED_MAX = 3;

// A transaction that is over within this time holds nobody back for long.
const HELD_MS = 3000;

const some = (names) => names.slice(0, NAMED_MAX).join(", ") +
  (names.length > NAMED_MAX ? ` and ${number(names.length - NAMED_MAX)} more` : "");

// A notice about the partitions whose last stable offset stands still before their end. `load` looks at some topics,
// and `at` returns the last stable offset of a partition that is held back.
export function heldNotice() {
  const text = h("span");
  const element = h("p", { class: "notice warn", hidden: true },
    text, h("a", { href: "#/transactions" }, "Transactions"));
  let known = new Map();
  const isHeld = (one) => one?.seen - one?.since >= HELD_MS;
  const load = async (topics) => {
    const answers = await Promise.all(topics.map((topic) => get("held", { topic }).catch(() => ({ stable: {} }))));
    const seen = performance.now();
    known = new Map(answers.flatMap(({ stable }, nth) => Object.entries(stable).map(([partition, offset]) => {
      const name = `${topics[nth]}-${partition}`;
      return [name, { offset, seen, since: known.get(name)?.offset === offset ? known.get(name).since : seen }];
    })));
    const held = [...known].filter(([, one]) => isHeld(one)).map(([name, one]) => `${name} at ${number(one.offset)}`);
    setText(text, `An open transaction holds back read_committed consumers. Last stable offset: ${some(held)}. `);
    element.hidden = held.length === 0;
  };
  const at = (topic, partition) => {
    const one = known.get(`${topic}-${partition}`);
    return isHeld(one) ? one.offset : undefined;
  };
  return { element, load, at };
}

const abort = (id, done) => destroy({
  name: "abort-transaction", body: { id }, title: `Abort the transaction of ${id}`, verb: "Abort transaction", done,
  // The producer may have begun another transaction since the preview.
  final: (body, preview) => ({ ...body, started: preview.started }),
});

const COLUMNS = (reload) => [
  { id: "id", title: "Transactional ID", value: (row) => row.id, text: (row) => row.id, class: "name" },
  { id: "state", title: "State", value: (row) => row.state, text: (row) => STATES[row.state], class: "minor" },
  {
    id: "open", title: "Open for", value: (row) => row.open_ms, text: (row) => duration(row.open_ms), class: "number",
    tone: (row) => (row.open_ms > 60_000 ? "warn" : ""),
  },
  {
    id: "timeout", title: "Timeout", value: (row) => row.timeout_ms, text: (row) => duration(row.timeout_ms),
    class: "number minor",
  },
  { id: "partitions", title: "Partitions", text: (row) => some(row.partitions), class: "name minor" },
  { id: "producer", title: "Producer ID", text: (row) => row.producer_id, class: "number minor" },
  { id: "coordinator", title: "Coordinator", text: (row) => row.coordinator, class: "number minor" },
  {
    id: "abort", title: "", text: () => "Abort", about: (row) => `Abort ${row.id}`, class: "action",
    press: (row) => abort(row.id, reload),
  },
];

export function transactionsPage({ isShown, report }) {
  const hidden = h("p", { class: "facts" });
  const load = async () => {
    const { transactions, open, problem } = await get("transactions");
    const none = open > 0 ? "All open transactions are only seconds old." : "No transaction is open.";
    list.setEmpty(problem ? "No open transaction is known." : none);
    list.update(transactions);
    setText(hidden, open > transactions.length ? `${count(open - transactions.length, "other")} not shown.` : "");
    if (problem) throw new Error(`Transactions may be missing: ${problem}`);
  };
  const list = table({
    label: "Transactions", columns: COLUMNS(load), key: (row) => row.id, sort: "open", descending: true,
  });
  repeat(load, isShown, report, 5000);
  return h("div", {}, h("h1", {}, "Transactions"),
    h("p", { class: "facts" }, "Consumers with read_committed wait for every open transaction in their partitions. ",
      h("code", {}, "ringlog txn hanging"), " finds those that their coordinator has forgotten."),
    h("div", { class: "spaced" }, list.element), hidden);
}
