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

// Null is an empty cell, and an empty text is a pair of quotes. Spreadsheets would run some texts as formulas, so
// these get an apostrophe.
function cell(data) {
  if (data === null) return "";
  const text = data.base64 === undefined ? data : `base64:${data.base64}`;
  const isFormula = /^\s*[=+\-@]/.test(text) && !/^-?\d+(\.\d+)?$/.test(text);
  return `"${isFormula ? "'" : ""}${text.replaceAll('"', '""')}"`;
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

// Reads the lines of the file, the oldest record first. `goesOn` gets the progress, and says whether to go on.
async function collect(asked, format, most, goesOn) {
  const lines = [];
  let [size, searched, answer] = [0, 0, null];
  do {
    // While the user is over a quota, the brokers return no records.
    if (answer?.throttle_ms > 0) await new Promise((resolve) => setTimeout(resolve, answer.throttle_ms));
    const cursor = answer?.cursor ?? "";
    answer = await get("messages", { ...asked, export: true, limit: most - lines.length, cursor });
    if (answer.problem) throw new Error(answer.problem);
    for (const message of answer.messages) {
      const { problem, partition, offset } = message;
      if (problem) throw new Error(`Partition ${partition}, offset ${offset}: ${problem}`);
      lines.push(format.line(asked.topic, message));
      size += lines.at(-1).length;
    }
    searched += answer.searched;
    if (!answer.cursor && answer.unread > 0 && lines.length < most) {
      throw new Error("The topic has too many partitions to export at once. Choose one.");
    }
  } while (goesOn(lines.length, searched) && answer.cursor && lines.length < most && size < BYTES_MAX);
  return { lines: asked.from === "newest" ? lines.reverse() : lines, isAll: answer.unread === 0 };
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
