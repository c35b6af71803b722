// The subjects of the cluster's schema registry, their versions, and the difference between two of them.
import { get, noneOr, repeat } from "./data.js";
import {
  count, h, keepInAddress, labelled, link, number, pending, section, select, setText, table,
} from "./dom.js";

const COLUMNS = [
  {
    id: "name", title: "Subject", value: (row) => row.name, text: (row) => row.name,
    href: (row) => link("subject", row.name), class: "name",
  },
  { id: "type", title: "Type", value: (row) => row.type, text: (row) => row.type },
  {
    id: "versions", title: "Versions", value: (row) => row.versions, text: (row) => number(row.versions),
    class: "number",
  },
  { id: "latest", title: "Latest", value: (row) => row.latest, text: (row) => row.latest, class: "number minor" },
  { id: "id", title: "ID", value: (row) => row.id, text: (row) => row.id, class: "number minor" },
];

export function subjectsPage({ isShown, report }) {
  const shown = h("p", { class: "facts", role: "status" });
  const list = table({ label: "Subjects", columns: COLUMNS, key: (row) => row.name, sort: "name" });
  const load = async () => {
    const text = search.value;
    const none = await noneOr("subject", "There are no subjects. Clients register them at schema.registry.listener.");
    const { subjects, total } = await get("subjects", { search: text });
    if (text !== search.value) return;
    setText(shown, `${subjects.length < total ? `The first ${number(subjects.length)} of ` : ""}${count(total, "subject")}`);
    list.setEmpty(text ? "No subject has this in its name." : none);
    list.update(subjects);
  };
  const search = h("input", {
    type: "search", name: "search", placeholder: "Search subjects", "aria-label": "Search subjects",
    oninput: () => load().catch((error) => report(error.message, load)),
  });
  keepInAddress({ search });
  repeat(load, isShown, report, 10_000);
  return h("div", {}, h("div", { class: "heading" }, h("h1", {}, "Schemas")),
    h("div", { class: "tools" }, search, shown), list.element);
}

const address = (name, ...versions) => [link("subject", name), ...versions].join("/");

// A sentence with links, or nothing if there are none.
const linked = (start, links) => links.flatMap(([text, href], nth) => [nth > 0 ? ", " : start, h("a", { href }, text)]);

function differenceView(lines) {
  if (lines.length === 0) return h("p", { class: "empty" }, "Both versions have the same schema.");
  return h("pre", { class: "difference", tabindex: 0 },
    lines.map((line) => h({ "+": "ins", "-": "del" }[line[0]] ?? "span", {}, line)));
}

function subjectView(name, { versions, shown, type, references, old, difference, text }) {
  const options = versions.map((one) => [one.version, `${one.version}${one.deleted ? " (deleted)" : ""}`]);
  const chooser = (label, value, target) => {
    const field = select(label, options, value);
    if (value === null) field.selectedIndex = -1;
    field.addEventListener("change", () => location.assign(target(field.value)));
    return labelled(label, field);
  };
  const used = references.map((one) => [`${one.subject} (version ${one.version})`, address(one.subject, one.version)]);
  return [
    h("p", { class: "facts" }, `${type} · ID ${shown.id} · ${count(versions.length, "version")}`,
      linked(" · Refers to ", used)),
    h("div", { class: "tools" }, chooser("Version", shown.version, (version) => address(name, version)),
      versions.length > 1 && chooser("Compared with", old, (other) => address(name, shown.version, other))),
    difference && section(`Changes from version ${old}`, differenceView(difference)),
    section(`Version ${shown.version}`, h("pre", { tabindex: 0 }, text)),
  ].filter(Boolean);
}

export function subjectPage({ words, isShown, report }) {
  const [, name = "", version = "", old = ""] = words;
  const content = h("div", {}, pending());
  let last = "";
  repeat(async () => {
    const subject = await get("subjects", { name: name || " ", version, old });
    // A selection in the text survives as long as the subject doesn't change.
    if (last !== JSON.stringify(subject)) content.replaceChildren(...subjectView(name, subject));
    last = JSON.stringify(subject);
  }, isShown, report, 10_000);
  return h("div", {}, h("div", { class: "heading" }, h("h1", {}, name)), content);
}

// Links to the subjects of a topic's keys and values.
export function topicSubjects(topic, isShown, report) {
  const line = h("p", { class: "facts", hidden: true });
  repeat(async () => {
    const { subjects } = await get("subjects", { topic });
    line.replaceChildren(...linked("Schemas: ", subjects.map(({ name }) => [name, address(name)])));
    line.hidden = subjects.length === 0;
  }, isShown, report, 10_000);
  return line;
}
