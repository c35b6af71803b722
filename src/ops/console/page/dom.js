// Builds elements, and formats numbers. All text becomes text nodes, so nothing from a record is ever markup.

const SVG = "http://www.w3.org/2000/svg";

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value !== null && value !== undefined) element.setAttribute(name, value);
  }
  element.append(...children.flat().filter((child) => child !== null && child !== undefined && child !== false));
  return element;
}

export const h = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
export const svg = (tag, attributes, ...children) => fill(document.createElementNS(SVG, tag), attributes, children);

// Changes a text only if it differs, so that a selection in it survives.
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

// Stands for something that isn't loaded yet. While the page has a problem, it says that instead.
export const pending = (text = "Loading") => h("span", { "data-pending": text }, text);

// Gives fields the values that the address has for them, and keeps the address up to date. So a filter survives Back
// and a reload, and can be sent as a link. A time is kept in UTC.
export function keepInAddress(fields) {
  const [path, query] = location.hash.split(/\?(.*)/);
  const given = new URLSearchParams(query);
  const isTime = (field) => field.type === "datetime-local";
  const read = (field) => {
    if (field.type === "checkbox") return String(field.checked);
    return isTime(field) ? new Date(field.value).toJSON() ?? "" : field.value;
  };
  const all = Object.entries(fields).map(([name, field]) => [name, field, read(field)]);
  const keep = () => {
    const changed = all.filter(([, field, usual]) => read(field) !== usual);
    const text = new URLSearchParams(changed.map(([name, field]) => [name, read(field)])).toString();
    history.replaceState(null, "", `${path}${text && `?${text}`}`);
  };
  for (const [name, field, usual] of all) {
    const text = given.get(name) ?? usual;
    if (field.type === "checkbox") field.checked = text === "true";
    else field.value = isTime(field) ? time(Date.parse(text)).replace(NOTHING, "").replace(" ", "T") : text;
    if (field.selectedIndex === -1) field.value = usual;
    field.addEventListener("input", keep);
  }
}

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

export const NOTHING = "–";

const isMissing = (value) => value === null || value === undefined || Number.isNaN(value);

export const number = (value) => (isMissing(value) ? NOTHING : whole.format(value));

export function count(value, noun) {
  return `${number(value)} ${noun}${value === 1 ? "" : "s"}`;
}

// A sum. If some of its parts are unknown, it is only a lower bound, and a lower bound of 0 says nothing.
export function bounded(sum, isPartial, format) {
  if (!isPartial) return format(sum);
  return sum > 0 ? `at least ${format(sum)}` : "unknown";
}

export function bytes(value) {
  if (isMissing(value)) return NOTHING;
  const units = ["B", "kB", "MB", "GB", "TB", "PB"];
  let unit = 0;
  while (Math.abs(value) >= 999.5 && unit < units.length - 1) {
    value /= 1000;
    unit += 1;
  }
  return `${unit === 0 ? whole.format(value) : short.format(value)} ${units[unit]}`;
}

export const byteRate = (value) => (isMissing(value) ? NOTHING : `${bytes(value)}/s`);

export const rate = (value) => (isMissing(value) ? NOTHING : `${(value < 10 ? short : whole).format(value)}/s`);

export function duration(ms) {
  if (isMissing(ms)) return NOTHING;
  if (ms < 1000) return `${whole.format(ms)} ms`;
  const seconds = ms / 1000;
  if (seconds < 60) return `${short.format(seconds)} s`;
  if (seconds < 3600) return `${whole.format(seconds / 60)} min`;
  if (seconds < 172800) return `${whole.format(seconds / 3600)} h`;
  return `${whole.format(seconds / 86400)} days`;
}

export function micros(us) {
  if (us < 1000) return `${whole.format(us)} µs`;
  return us < 1e6 ? `${short.format(us / 1000)} ms` : duration(us / 1000);
}

const pad = (value, digits = 2) => String(value).padStart(digits, "0");

// A time in the browser's time zone.
export function time(ms) {
  if (isMissing(ms) || ms < 0) return NOTHING;
  const at = new Date(ms);
  const day = `${at.getFullYear()}-${pad(at.getMonth() + 1)}-${pad(at.getDate())}`;
  return `${day} ${pad(at.getHours())}:${pad(at.getMinutes())}:${pad(at.getSeconds())}.${pad(at.getMilliseconds(), 3)}`;
}

export const badge = (text, tone = "") => h("span", { class: `badge ${tone}` }, text);

export const section = (title, ...children) => h("section", {}, h("h2", {}, title), children);

export const link = (page, name) => `#/${page}/${encodeURIComponent(name)}`;

export function labelled(label, control) {
  return h("label", { class: "field" }, h("span", {}, label), control);
}

export function select(name, options, value) {
  const option = ([key, text]) => h("option", { value: key, selected: key === value }, text);
  return h("select", { name }, options.map(option));
}

// A table whose rows are kept between updates, so that focus and scrolling survive. A column has `id`, `title` and
// `text(row)`, and may have `value(row)` to sort by, `href(row)`, `tone(row)`, `bar(row)` from 0 to 1, and `class`.
// A nearly full bar is a warning unless `isProgress`. With `isSupply`, a nearly empty bar is the warning.
// A column with `press(row)` has buttons, and `about(row)` names them for screen readers.
// A column with `concerns(row)` is shown only if it concerns a row.
// `empty` is the text for a table without rows. It isn't shown before the first `update`.
export function table({ label, columns, key, sort, descending = false, empty = "Nothing here yet." }) {
  let [sortBy, reverse, rows] = [sort, descending, []];
  const known = new Map();
  const body = h("tbody");
  const none = h("p", { class: "empty" }, pending());
  const heads = columns.map((column) => {
    const button = h("button", { type: "button", onclick: () => sortWith(column) }, column.title);
    return h("th", { scope: "col", class: column.class ?? "" }, column.value ? button : column.title);
  });
  const frame = h("div", { class: "scroll", hidden: true },
    h("table", { "aria-label": label }, h("thead", {}, h("tr", {}, heads)), body));

  function sortWith(column) {
    reverse = sortBy === column.id ? !reverse : (column.class ?? "").includes("number");
    sortBy = column.id;
    update(rows);
  }

  function update(next) {
    rows = next;
    const column = columns.find((one) => one.id === sortBy);
    const sorted = column ? rows.toSorted((a, b) => compare(column.value(a), column.value(b))) : rows;
    if (reverse && column) sorted.reverse();
    heads.forEach((head, nth) => {
      head.hidden = Boolean(columns[nth].concerns) && !rows.some(columns[nth].concerns);
      if (columns[nth].id === sortBy) head.setAttribute("aria-sort", reverse ? "descending" : "ascending");
      else head.removeAttribute("aria-sort");
    });
    const kept = new Set();
    let position = body.firstChild;
    for (const row of sorted) {
      const id = key(row);
      const line = known.get(id) ?? newLine(columns);
      known.set(id, line);
      kept.add(id);
      columns.forEach((one, nth) => updateCell(line.children[nth], one, row));
      heads.forEach((head, nth) => line.children[nth].toggleAttribute("hidden", head.hidden));
      if (line === position) position = position.nextSibling;
      else body.insertBefore(line, position);
    }
    for (const [id, line] of known) {
      if (!kept.has(id)) {
        line.remove();
        known.delete(id);
      }
    }
    frame.hidden = rows.length === 0;
    none.hidden = rows.length > 0;
    setText(none, empty);
  }

  return { element: h("div", {}, frame, none), update, setEmpty: (text) => (empty = text) };
}

const newLine = (columns) => h("tr", {}, columns.map((column) => {
  const button = column.press && h("button", { type: "button", class: "small" });
  const inner = button ?? h(column.href ? "a" : "span");
  const warning = column.isSupply ? { low: 0.15, optimum: 1 } : { high: 0.85, optimum: 0 };
  const bar = column.bar ? h("meter", { min: 0, max: 1, ...(!column.isProgress && warning) }) : null;
  return h("td", { class: column.class ?? "" }, bar, inner);
}));

function updateCell(cell, column, row) {
  const inner = cell.lastChild;
  setText(inner, String(column.text(row)));
  if (column.href) inner.setAttribute("href", column.href(row));
  if (column.press) {
    inner.onclick = () => column.press(row);
    inner.setAttribute("aria-label", column.about(row));
  }
  if (column.tone) inner.className = column.tone(row) ?? "";
  if (column.bar) {
    const share = column.bar(row);
    cell.firstChild.hidden = isMissing(share);
    cell.firstChild.value = share ?? 0;
    cell.firstChild.setAttribute("aria-label", column.title);
  }
}

const collator = new Intl.Collator("en", { numeric: true });

function compare(a, b) {
  if (isMissing(a) || isMissing(b)) return Number(isMissing(b)) - Number(isMissing(a));
  return typeof a === "string" ? collator.compare(a, b) : a - b;
}

// Fields for a time use the zone of the browser.
export const TIME_LABEL = `Time (${Intl.DateTimeFormat().resolvedOptions().timeZone})`;
