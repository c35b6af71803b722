// The messages of a topic.
import { get } from "./data.js";
import { badge, bytes, count, h, labelled, NOTHING, number, select, setText, time } from "./dom.js";

const FROM = [["newest", "Newest"], ["oldest", "Oldest"], ["offset", "From offset"], ["time", "From time"]];
const FORMATS = [["auto", "Automatic"], ["text", "Text"], ["json", "JSON"], ["hex", "Hex"]];
const LIVE_INTERVAL = 2000;

const hexByte = (byte) => byte.toString(16).padStart(2, "0");
const toHex = (text) => Array.from(new TextEncoder().encode(text), hexByte).join("");

function fromHex(hex) {
  const codes = hex.match(/../g) ?? [];
  return new TextDecoder().decode(Uint8Array.from(codes, (code) => Number.parseInt(code, 16)));
}

// Sixteen bytes a line, with their offsets and the characters that they stand for.
function dump(hex) {
  const lines = hex.match(/.{1,32}/g) ?? [];
  return lines.map((line, nth) => {
    const codes = line.match(/../g);
    const text = codes.map((code) => {
      const byte = Number.parseInt(code, 16);
      return byte >= 32 && byte < 127 ? String.fromCharCode(byte) : ".";
    });
    return `${(nth * 16).toString(16).padStart(6, "0")}  ${codes.join(" ").padEnd(47)}  ${text.join("")}`;
  }).join("\n");
}

function indented(text) {
  try {
    return JSON.stringify(JSON.parse(text), null, 2);
  } catch {
    return null;
  }
}

// Numbers that JavaScript can't hold exactly would change, so such a JSON text is shown as it is.
const isExact = (text) => !/\d{16}/.test(text);

function whole(data, format) {
  if (!data) return "null";
  if (format === "hex") return dump(data.hex ?? toHex(data.text));
  if (data.hex !== undefined && format === "auto") return dump(data.hex);
  const text = data.text ?? fromHex(data.hex);
  return (format !== "text" && isExact(text) && indented(text)) || text;
}

const line = (data, format) => {
  if (!data) return "null";
  const text = format === "hex" ? data.hex ?? toHex(data.text) : data.text ?? data.hex;
  return text.slice(0, 300).replace(/\s+/g, " ");
};

const size = (data) => (data ? bytes(data.bytes) : "null");

function content(message, format) {
  const section = (title, data) => h("section", {}, h("h3", {}, title, " ", h("small", {}, size(data))),
    h("pre", { tabindex: 0 }, whole(data, format)),
    data && data.bytes > (data.text?.length ?? data.hex.length / 2) * 3 && h("p", {}, "Only the beginning is shown."));
  const header = ({ name, value }) => [h("dt", {}, name.text ?? name.hex), h("dd", {}, line(value, format))];
  return h("div", { class: "content" }, section("Value", message.value), section("Key", message.key),
    message.headers.length > 0 &&
      h("section", {}, h("h3", {}, "Headers"), h("dl", { class: "headers" }, message.headers.flatMap(header))));
}

const MARKERS = { commit: "transaction committed", abort: "transaction aborted", control: "control record" };

function entry(message, format) {
  const place = [
    h("span", { class: "number" }, message.partition), h("span", { class: "number" }, number(message.offset)),
    h("span", { class: "at" }, time(message.timestamp)),
  ];
  if (message.marker || message.problem) {
    const text = message.problem ?? MARKERS[message.marker];
    return h("div", { class: "message marker" }, place, h("span", { class: message.problem ? "bad" : "dim" }, text));
  }
  const details = h("details", { class: `message ${message.aborted ? "aborted" : ""}` }, h("summary", {}, place,
    h("span", { class: "key" }, message.key ? line(message.key, format) : NOTHING),
    h("span", { class: "value" }, message.aborted && badge("aborted", "warn"), line(message.value, format))));
  // Most messages are never opened.
  details.addEventListener("toggle", () => {
    if (details.open && details.children.length === 1) details.append(content(message, format));
  });
  return details;
}

function parameters(fields, topic) {
  const from = fields.from.value;
  const at = from === "time" ? new Date(fields.time.value).getTime() : fields.offset.value;
  if (from === "time" && Number.isNaN(at)) throw new Error("Choose the time from which to read.");
  if (from === "offset" && at === "") throw new Error("Enter the offset from which to read.");
  return {
    topic, from, at: ["time", "offset"].includes(from) ? at : "", partition: fields.partition.value,
    key: fields.key.value, limit: fields.limit.value,
  };
}

export function messagesView({ topic, isShown }) {
  const fields = {
    from: select("from", FROM, "newest"),
    offset: h("input", { name: "offset", type: "number", min: 0, value: 0 }),
    time: h("input", { name: "time", type: "datetime-local", step: 1 }),
    partition: select("partition", [["", "All"]], ""),
    key: h("input", { name: "key", type: "search", placeholder: "Any" }),
    limit: select("limit", [["20", "20"], ["50", "50"], ["200", "200"], ["500", "500"]], "50"),
    format: select("format", FORMATS, "auto"),
    live: h("input", { name: "live", type: "checkbox" }),
  };
  const offset = labelled("Offset", fields.offset);
  const when = labelled("Time", fields.time);
  const list = h("div", { class: "messages" });
  const status = h("p", { class: "facts", role: "status" }, "Reading");
  let [messages, drawn, timer] = [[], "", 0];

  function draw() {
    const next = JSON.stringify([messages, fields.format.value]);
    if (next === drawn) return;
    drawn = next;
    const head = h("div", { class: "message head", "aria-hidden": "true" },
      ["Partition", "Offset", "Time", "Key", "Value"].map((title) => h("span", {}, title)));
    const entries = messages.map((one) => entry(one, fields.format.value));
    list.replaceChildren(...(entries.length > 0 ? [head] : []), ...entries);
  }

  async function read() {
    clearTimeout(timer);
    offset.hidden = fields.from.value !== "offset";
    when.hidden = fields.from.value !== "time";
    try {
      const found = await get("messages", parameters(fields, topic));
      ({ messages } = found);
      draw();
      const searched = fields.key.value ? ` in ${number(found.searched)} records` : "";
      const more = found.complete ? "" : " There is more; choose a partition or a later start.";
      const none = fields.key.value ? `No key matches${searched}.` : "There are no messages here.";
      const some = `${count(messages.length, "message")}${searched}.`;
      setText(status, found.problem ?? (messages.length > 0 ? some : none) + more);
    } catch (error) {
      setText(status, error.message);
    }
    if (fields.live.checked && isShown()) timer = setTimeout(read, LIVE_INTERVAL);
  }

  const form = h("form", { class: "tools", onsubmit: (event) => {
    event.preventDefault();
    read();
  } }, labelled("Read", fields.from), offset, when, labelled("Partition", fields.partition),
  labelled("Key contains", fields.key), labelled("At most", fields.limit), labelled("Show as", fields.format),
  h("label", { class: "check" }, fields.live, "Live"), h("button", { type: "submit" }, "Read"));
  for (const name of ["from", "partition", "limit", "live"]) fields[name].addEventListener("change", read);
  fields.format.addEventListener("change", draw);

  let known = 0;
  const setPartitions = (partitions) => {
    if (partitions.length === known) return;
    known = partitions.length;
    const chosen = fields.partition.value;
    const option = (id) => h("option", { value: id, selected: String(id) === chosen }, id);
    fields.partition.replaceChildren(h("option", { value: "" }, "All"), ...partitions.map(option));
  };
  read();
  return { element: h("div", {}, form, status, list), setPartitions };
}
