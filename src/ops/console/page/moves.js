// Partitions that are moving to other brokers.
import { destroy } from "./changes.js";
import { get, repeat } from "./data.js";
import { bytes, h, link, NOTHING, number, setText, table } from "./dom.js";

const name = (move) => `${move.topic}-${move.partition}`;

const isKnown = (move) => move.bytes !== null && move.copied_bytes !== null;

const share = (move) => (isKnown(move) ? Math.min(1, move.copied_bytes / Math.max(1, move.bytes)) : null);

const cancel = (move, done) => destroy({
  name: "cancel-move", body: { topic: move.topic, partition: move.partition }, done,
  title: `Cancel the move of ${name(move)}`, verb: "Cancel move", keep: "Keep moving",
});

const COLUMNS = (reload) => [
  { id: "name", title: "Partition", value: name, text: name, href: (row) => `${link("topic", row.topic)}/partitions` },
  { id: "from", title: "From brokers", text: (row) => row.from.join(", "), class: "minor" },
  { id: "to", title: "To brokers", text: (row) => row.to.join(", ") },
  { id: "size", title: "Size", value: (row) => row.bytes, text: (row) => bytes(row.bytes), class: "number minor" },
  {
    id: "copied", title: "Copied", value: share, bar: share, isProgress: true, class: "number",
    text: (row) => (isKnown(row) ? `${Math.floor(share(row) * 100)} %` : NOTHING),
  },
  {
    id: "cancel", title: "", text: () => "Cancel", about: (row) => `Cancel the move of ${name(row)}`, class: "action",
    press: (row) => cancel(row, reload),
  },
];

export function movesPage({ isShown, report }) {
  const hidden = h("p", { class: "facts" });
  const load = async () => {
    const { moves, moving } = await get("moves");
    list.setEmpty("No partition is moving.");
    list.update(moves);
    setText(hidden, moving > moves.length ? `${number(moving - moves.length)} more aren't shown.` : "");
  };
  const list = table({ label: "Moves", columns: COLUMNS(load), key: name, sort: "name" });
  repeat(load, isShown, report, 5000);
  return h("div", {}, h("h1", {}, "Moves"),
    h("p", { class: "facts" }, "A move ends when the partition's new replicas are in sync."),
    h("div", { class: "spaced" }, list.element), hidden);
}
