// Saves messages as a file. The browser puts it together from the answers to many small requests.
import { attempt, cancel, open, problemLine } from "./changes.js";
import { get } from "./data.js";
import { bytes, count, h, labelled, select, setText } from "./dom.js";

// The file is in the browser's memory until it is saved.
const RECORDS_MAX = 1_000_000;
const BYTES_MAX = 200_000_000;

// The same fields in the same order as `ringlog consume --json`.
function jsonLine(topic, { partition, offset, timestamp, key, value, headers }) {
  return `${JSON.stringify({ topic, partition, offset, timestamp, key, value, headers })}\n`;
}

// What a spreadsheet would run as a formula, or would turn into a number, a date or a truth value.
const MONTH = "(jan(uary)?|feb(ruary)?|mar(ch)?|apr(il)?|may|june?|july?|aug(ust)?|sep(t|tember)?|oct(ober)?|(nov|dec)(ember)?)";
const CONVERTED = [
  /^[=+\-@]/, /^(true|false)$/i, /^[$€£(.]?\d[\d .,:/%)e+-]*([ap]m)?$/i,
  new RegExp(String.raw`^(\d+[ -]?${MONTH}([ -]?\d+)?|${MONTH}[ -]?\d+)$`, "i"),
];

// A number that a spreadsheet shows as it is written.
const isPlainNumber = (text) => /^-?[\d.]{1,11}$/.test(text) && String(Number(text)) === text;

const isBinary = (text) => /[^\P{Cc}\t\n\r]/u.test(text);

const base64 = (text) => btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));

// Null is an empty cell, and an empty text is a pair of quotes. An apostrophe keeps a text from being converted. A text
// that begins like one of these marks gets it too, so that removing one apostrophe always gives the original.
function cell(data) {
  if (data === null) return "";
  if (data.base64 !== undefined || isBinary(data)) return `"base64:${data.base64 ?? base64(data)}"`;
  const isConverted = CONVERTED.some((pattern) => pattern.test(data.trim())) && !isPlainNumber(data);
  const needsMark = isConverted || /^('|base64:)/.test(data);
  return `"${needsMark ? "'" : ""}${data.replaceAll('"', '""')}"`;
}

function csvLine(topic, { partition, offset, timestamp, key, value, headers }) {
  const time = new Date(timestamp).toJSON() ?? timestamp;
  const all = headers.length > 0 ? JSON.stringify(headers) : null;
  return `${[cell(topic), partition, offset, time, cell(key), cell(value), cell(all)].join(",")}\r\n`;
}

// Without a byte order mark, Excel doesn't read UTF-8.
const FORMATS = {
  jsonl: { head: "", line: jsonLine, type: "application/x-ndjson" },
  csv: { head: "\ufefftopic,partition,offset,time,key,value,headers\r\n", line: csvLine, type: "text/csv" },
};

function save(name, file) {
  const url = URL.createObjectURL(file);
  h("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}

// Reads the lines of the file, the oldest record first. `goesOn` gets the progress, and says whether to go on. An answer
// has only some partitions, so reading goes on until no partition can have a record that comes before the last line.
async function collect(asked, format, most, goesOn) {
  const direction = asked.from === "newest" ? -1 : 1;
  // Each partition stays in the order of its offsets, whatever its timestamps are.
  const [entries, ranks] = [[], new Map()];
  let [size, searched, dropped, answer] = [0, 0, 0, null];
  const isComplete = () => answer.unread === 0 || (entries.length >= most || dropped > 0) && answer.reached !== null &&
    entries.at(-1).rank <= direction * answer.reached;
  do {
    if (answer && !answer.cursor) throw new Error("The topic has too many partitions to export at once. Choose one.");
    // While the user is over a quota, the brokers return no records.
    if (answer?.throttle_ms > 0) await new Promise((resolve) => setTimeout(resolve, answer.throttle_ms));
    answer = await get("messages", { ...asked, export: true, limit: most, cursor: answer?.cursor ?? "" });
    if (answer.problem) throw new Error(answer.problem);
    const lastRank = dropped > 0 ? entries.at(-1).rank : Infinity;
    for (const message of answer.messages) {
      const rank = Math.max(direction * message.timestamp, ranks.get(message.partition) ?? -Infinity);
      ranks.set(message.partition, rank);
      if (rank >= lastRank) continue;
      const line = message.problem ? "" : format.line(asked.topic, message);
      entries.push({ rank, line, failed: message.problem && message });
      size += line.length;
    }
    entries.sort((a, b) => a.rank - b.rank);
    for (; entries.length > most || size > BYTES_MAX; dropped += 1) size -= entries.pop().line.length;
    searched += answer.searched;
  } while (goesOn(entries.length, searched) && !isComplete());
  const failed = entries.find((entry) => entry.failed)?.failed;
  if (failed) throw new Error(`Partition ${failed.partition}, offset ${failed.offset}: ${failed.problem}`);
  const lines = entries.map((entry) => entry.line);
  return { lines: direction < 0 ? lines.reverse() : lines, isAll: answer.unread === 0 && dropped === 0 };
}

// `asked` has the parameters with which the page reads messages.
export function exportMessages(asked) {
  const kind = select("format", [["jsonl", "JSON lines"], ["csv", "CSV"]], "jsonl");
  const most = h("input", { type: "number", min: 1, max: RECORDS_MAX, value: 10_000, required: true });
  const status = h("p", { class: "dim", role: "status" });
  const close = cancel();
  const run = async () => {
    // Closing the dialog ends an export.
    close.disabled = false;
    const [ending, format] = [kind.value, FORMATS[kind.value]];
    const { lines, isAll } = await collect(asked, format, Number(most.value), (found, searched) => {
      setText(status, `${count(found, "record")} so far, of ${count(searched, "offset")} read.`);
      return dialog.open;
    });
    if (!dialog.open) return;
    const file = new Blob([format.head, lines.join("")], { type: format.type });
    save(`${asked.topic}.${ending}`, file);
    const rest = isAll ? "" : " The topic has more than the limit allows.";
    setText(status, `Saved ${count(lines.length, "record")}, ${bytes(file.size)}.${rest}`);
    setText(close, "Close");
  };
  const dialog = open(`Export from ${asked.topic}`, h("form", { onsubmit: (event) => {
    event.preventDefault();
    attempt(dialog, run);
  } },
  h("p", {}, `The file gets the committed records that the page's filters select, up to ${bytes(BYTES_MAX)}.`),
  h("div", { class: "pair" }, labelled("Format", kind), labelled("Records at most", most)), status, problemLine(),
  h("div", { class: "buttons" }, close, h("button", { type: "submit", class: "primary" }, "Save"))));
}
