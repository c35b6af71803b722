// The messages of a topic.
import { get } from "./data.js";
import { badge, bytes, count, h, keepInAddress, labelled, NOTHING, number, select, setText, time, TIME_LABEL } from "./dom.js";
import { exportMessages } from "./export.js";

const FROM = [["newest", "Newest"], ["oldest", "Oldest"], ["offset", "From offset"], ["time", "From time"]];
const FORMATS = [["auto", "Automatic"], ["text", "Text"], ["json", "JSON"], ["hex", "Hex"]];
const LIVE_INTERVAL = 2000;

// Deeper levels of JSON are indented no further, or the text would grow with the square of the depth.
const DEPTH_MAX = 40;

// A search that hasn't found enough pauses after this time, so that a forgotten one doesn't read the whole topic.
const SEARCH_MS = 20_000;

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

// Changes only the white space. Parsing and printing would round numbers, and reorder keys.
function indented(text) {
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  let depth = 0;
  const lineBreak = (step) => `\n${"  ".repeat(Math.min((depth += step), DEPTH_MAX))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") return token + lineBreak(1);
    if (token === "}" || token === "]") return lineBreak(-1) + token;
    if (token === ",") return token + lineBreak(0);
    return token === ":" ? ": " : token.trim();
  });
}

function whole(data, format) {
  if (!data) return "null";
  if (format === "hex") return dump(data.hex ?? toHex(data.text));
  const decoded = format === "text" ? null : data.decoded;
  if (!decoded && data.hex !== undefined && format === "auto") return dump(data.hex);
  const text = decoded ?? data.text ?? fromHex(data.hex);
  return (format !== "text" && indented(text)) || text;
}

const line = (data, format, most = 300) => {
  if (!data) return "null";
  const text = format === "hex" ? data.hex ?? toHex(data.text) : data.decoded ?? data.text ?? data.hex;
  return text.slice(0, most).replace(/\s+/g, " ");
};

// The decoded key of an internal topic is too long for its column, so only the names in it are shown there.
function keyLine(key, format) {
  if (!key) return NOTHING;
  if (format !== "auto" || !key.decoded || key.schema_id !== undefined) return line(key, format);
  try {
    const { transactional_id: id, group, topic, partition, type } = JSON.parse(key.decoded);
    return id ?? `${group}: ${topic === undefined ? type : `${topic}-${partition}`}`;
  } catch {
    return line(key, format);
  }
}

const size = (data) => (data ? bytes(data.bytes) : "null");

// A GUID is too long for a badge.
function schema(data) {
  if (data?.schema_id === undefined) return false;
  const id = typeof data.schema_id === "string" ? data.schema_id.slice(0, 8) : data.schema_id;
  if (!data.decoded && data.note) return badge(`schema ${id}: not decoded`, "warn");
  return badge(`${data.schema_type ?? "schema"} ${id}`);
}

function isCut(data, format) {
  const isDecoded = data.decoded_bytes && !["text", "hex"].includes(format);
  if (isDecoded) return data.decoded_bytes > new TextEncoder().encode(data.decoded).length;
  return data.bytes > (data.text === undefined ? data.hex.length / 2 : new TextEncoder().encode(data.text).length);
}

function content(message, format) {
  const section = (title, data) => h("section", {},
    h("h3", {}, title, " ", h("small", {}, size(data)), schema(data)),
    data?.note && h("p", {}, data.note),
    h("pre", { tabindex: 0 }, whole(data, format)),
    data && isCut(data, format) && h("p", {}, "Only the beginning is shown."));
  const shown = (data, text) => (data && isCut(data, format) ? `${text}… (${size(data)})` : text);
  const header = ({ name, value }) => [
    h("dt", {}, shown(name, name.text ?? name.hex)), h("dd", {}, shown(value, line(value, format, Infinity))),
  ];
  return h("div", { class: "content" }, section("Value", message.value), section("Key", message.key),
    message.headers.length > 0 &&
      h("section", {}, h("h3", {}, "Headers"), h("dl", { class: "headers" }, message.headers.flatMap(header)),
        message.more_headers > 0 && h("p", {}, `${number(message.more_headers)} more aren't shown.`)));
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
    h("span", { class: "key" }, keyLine(message.key, format)),
    h("span", { class: "value" }, message.aborted && badge("aborted", "warn"), schema(message.value),
      line(message.value, format))));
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
    key: fields.key.value, whole_key: fields.wholeKey.checked || "", value: fields.value.value,
    header: fields.header.value, limit: fields.limit.value,
  };
}

const isFiltered = (asked) => Boolean(asked.key || asked.whole_key || asked.value || asked.header);

// Consumers with read_committed get neither aborted records nor markers, so these are counted apart.
function amount(messages) {
  const aborted = messages.filter((one) => one.aborted).length;
  const markers = messages.filter((one) => one.marker).length;
  const others = [aborted > 0 && count(aborted, "aborted record"), markers > 0 && count(markers, "marker")];
  return [count(messages.length - aborted - markers, "message"), ...others].filter(Boolean).join(" and ");
}

// What a reading has found so far, in words.
function summary({ asked, messages, searched, answer, undecoded }) {
  const found = amount(messages);
  if (answer.throttle_ms > 0 && !answer.complete) {
    return `${found}. Your quota is used up for ${Math.ceil(answer.throttle_ms / 1000)} s.`;
  }
  if (!isFiltered(asked)) {
    if (!answer.complete) return `${found}. Not all partitions were read yet.`;
    return messages.length > 0 ? `${found}.` : "There are no messages here.";
  }
  const all = searched + answer.unread;
  const scope = answer.unread > 0 ? `${number(searched)} of ${count(all, "offset")}` : count(all, "offset");
  const hint = answer.unread > 0 && !answer.cursor ? " Choose a partition to search further." : "";
  const raw = undecoded ? " Some records couldn't be decoded, and were searched only as bytes." : "";
  const later = answer.withheld ? " Further matches wait until the other partitions are read that far." : "";
  return `${messages.length > 0 || answer.withheld ? found : "No match"} in ${scope}.${later}${raw}${hint}`;
}

export function messagesView({ topic, isShown }) {
  // The topic's partitions aren't known yet.
  const chosen = /[?&]partition=(\d+)/.exec(location.hash)?.[1];
  const fields = {
    from: select("from", FROM, "newest"),
    offset: h("input", { name: "offset", type: "number", min: 0, value: 0 }),
    time: h("input", { name: "time", type: "datetime-local", step: 1 }),
    partition: select("partition", [["", "All"], ...chosen ? [[chosen, chosen]] : []], ""),
    key: h("input", { name: "key", type: "search", placeholder: "Any" }),
    value: h("input", { name: "value", type: "search", placeholder: "Any" }),
    header: h("input", { name: "header", type: "search", placeholder: "name=value" }),
    limit: select("limit", [["20", "20"], ["50", "50"], ["200", "200"], ["500", "500"]], "50"),
    format: select("format", FORMATS, "auto"),
    wholeKey: h("input", { name: "whole-key", type: "checkbox" }),
    live: h("input", { name: "live", type: "checkbox" }),
  };
  keepInAddress(fields);
  const offset = labelled("Offset", fields.offset);
  const when = labelled(TIME_LABEL, fields.time);
  const list = h("div", { class: "messages" });
  const status = h("p", { class: "facts", role: "status" }, "Reading");
  const progress = h("progress", { "aria-label": "Searched", hidden: true });
  const stop = h("button", { type: "button", class: "small", hidden: true, onclick: () => {
    current.until = 0;
  } }, "Stop");
  const more = h("button", { type: "button", class: "small", hidden: true, onclick: () => {
    fields.live.checked = false;
    fields.live.dispatchEvent(new Event("input"));
    proceed(current);
  } }, "Continue");
  // The latest reading. Answers to earlier ones are ignored.
  let current = null;
  let [entries, timer] = [new Map(), 0];

  // Entries are kept between readings, so that an open message stays open.
  function draw() {
    const format = fields.format.value;
    const head = h("div", { class: "message head", "aria-hidden": "true" },
      ["Partition", "Offset", "Time", "Key", "Value"].map((title) => h("span", {}, title)));
    const next = new Map((current?.messages ?? []).map((one) => {
      // A note goes away when the schema registry answers again.
      const id = `${one.partition} ${one.offset} ${format} ${one.key?.note} ${one.value?.note}`;
      return [id, entries.get(id) ?? entry(one, format)];
    }));
    if (String([...next.keys()]) === String([...entries.keys()])) return;
    entries = next;
    list.replaceChildren(...(entries.size > 0 ? [head] : []), ...entries.values());
  }

  function show(reading) {
    const { asked, answer, searched } = reading;
    draw();
    setText(status, answer.problem ?? summary(reading));
    progress.value = searched / Math.max(1, searched + answer.unread);
    progress.hidden = !isFiltered(asked) || answer.unread === 0;
  }

  // Follows the cursors until there are enough further messages.
  async function proceed(reading) {
    clearTimeout(timer);
    const { asked } = reading;
    const isSearch = isFiltered(asked);
    let missing = Number(asked.limit);
    reading.until = performance.now() + SEARCH_MS;
    [more.hidden, stop.hidden] = [true, !isSearch || fields.live.checked];
    try {
      do {
        const answer = await get("messages", { ...asked, limit: missing, cursor: reading.answer?.cursor ?? "" });
        if (reading !== current) return;
        missing -= answer.messages.length;
        reading.messages.push(...answer.messages);
        Object.assign(reading, { answer, searched: reading.searched + answer.searched });
        reading.undecoded ||= answer.undecoded;
        // A live list stays as it is until the next one is whole.
        if (!fields.live.checked) show(reading);
      } while ((isSearch && !fields.live.checked || reading.answer.withheld) && missing > 0 && reading.answer.cursor &&
        !reading.answer.problem && !reading.answer.throttle_ms && isShown() && performance.now() < reading.until);
      show(reading);
    } catch (error) {
      if (reading !== current) return;
      // The list must not keep the messages of other filters.
      if (!fields.live.checked) draw();
      setText(status, error.message);
    }
    [more.hidden, stop.hidden] = [!reading.answer?.cursor, true];
    if (fields.live.checked && isShown()) timer = setTimeout(read, LIVE_INTERVAL);
  }

  // Runs a function with the parameters of the form, or says what the form lacks.
  function withParameters(run) {
    try {
      run(parameters(fields, topic));
    } catch (error) {
      setText(status, error.message);
    }
  }

  function read() {
    fields.key.placeholder = fields.wholeKey.checked ? "Empty" : "Any";
    offset.hidden = fields.from.value !== "offset";
    when.hidden = fields.from.value !== "time";
    withParameters((asked) => {
      current = { asked, messages: [], searched: 0, answer: null };
      if (isFiltered(asked) && !fields.live.checked) setText(status, "Searching");
      proceed(current);
    });
  }

  const form = h("form", { class: "tools reading", onsubmit: (event) => {
    event.preventDefault();
    read();
  } }, labelled("Read", fields.from), offset, when, labelled("Partition", fields.partition),
  labelled("At most", fields.limit), labelled("Key contains", fields.key),
  h("label", { class: "check" }, fields.wholeKey, "Whole key"), labelled("Value contains", fields.value),
  labelled("Header", fields.header), labelled("Show as", fields.format), h("label", { class: "check" }, fields.live, "Live"),
  h("button", { type: "submit" }, "Read"),
  h("button", { type: "button", onclick: () => withParameters(exportMessages) }, "Export"));
  for (const name of ["from", "partition", "limit", "wholeKey", "live"]) fields[name].addEventListener("change", read);
  fields.format.addEventListener("change", draw);

  let known = 0;
  const setPartitions = (partitions) => {
    if (partitions.length === known) return;
    known = partitions.length;
    const option = (id) => h("option", { value: id, selected: String(id) === fields.partition.value }, id);
    fields.partition.replaceChildren(h("option", { value: "" }, "All"), ...partitions.map(option));
  };
  read();
  const state = h("div", { class: "state" }, status, progress, stop, more);
  return { element: h("div", {}, form, state, list), setPartitions, read };
}
