// The quotas of users, client IDs and addresses.
import { ask, numberOrNull } from "./changes.js";
import { get, repeat } from "./data.js";
import { byteRate, h, labelled, NOTHING, rate, select, table } from "./dom.js";

// The name in Kafka's protocol, the title of the column, the label of the field, and the format.
const QUOTAS = [
  ["producer_byte_rate", "Produce", "Produce, bytes/s", byteRate],
  ["consumer_byte_rate", "Consume", "Consume, bytes/s", byteRate],
  ["request_percentage", "Request time", "Request time, % of a core", (share) => `${share} %`],
  ["controller_mutation_rate", "Partition changes", "Partitions created or deleted/s", rate],
  ["connection_creation_rate", "Connections", "New connections/s", rate],
];
const PARTS = { user: "User", "client-id": "Client ID", ip: "Address" };
const KINDS = [["user", "A user"], ["client-id", "A client ID"], ["user client-id", "A user with a client ID"],
  ["ip", "An address"]];

const who = ({ entity }) => Object.keys(PARTS).filter((part) => part in entity)
  .map((part) => `${PARTS[part]} ${entity[part] ?? "(default)"}`).join(", ");

// Sets the quotas of an entry. Without one, the dialog also asks whose quotas to set.
function setQuotas(entry, done) {
  const kind = select("kind", KINDS, "user");
  const parts = () => (entry ? Object.keys(entry.entity) : kind.value.split(" "));
  const names = Object.entries(PARTS).map(([part, title]) => [
    part, labelled(title, h("input", { name: part, autocomplete: "off", placeholder: "Empty: the default for all" })),
  ]);
  const fields = QUOTAS.map(([name, , label]) => [name, labelled(label, h("input", {
    name, type: "number", min: 0, step: "any", placeholder: "No limit", value: entry?.quotas[name],
  }))]);
  const update = () => {
    for (const [part, field] of names) field.hidden = !parts().includes(part);
    for (const [name, field] of fields) field.hidden = parts().includes("ip") !== (name === "connection_creation_rate");
  };
  kind.addEventListener("change", update);
  update();
  ask({
    name: "quotas", title: entry ? `Quotas of ${who(entry)}` : "Set quotas", verb: "Set quotas", done,
    fields: [
      ...(entry ? [] : [labelled("For", kind), ...names.map(([, field]) => field)]),
      h("div", { class: "pair" }, fields.map(([, field]) => field)),
    ],
    read: (form) => {
      const values = fields.filter(([, field]) => !field.hidden).map(([name]) => [name, numberOrNull(form.get(name))]);
      return {
        entity: entry?.entity ?? Object.fromEntries(parts().map((part) => [part, form.get(part) || null])),
        // An empty field removes a quota only if the dialog has shown that quota.
        quotas: Object.fromEntries(values.filter(([name, value]) => value !== (entry?.quotas[name] ?? null))),
      };
    },
  });
}

const COLUMNS = (reload) => [
  { id: "who", title: "For", value: who, text: who, class: "name" },
  ...QUOTAS.map(([name, title, , format], nth) => ({
    id: name, title, value: (row) => row.quotas[name], class: nth < 2 ? "number" : "number minor",
    text: (row) => (name in row.quotas ? format(row.quotas[name]) : NOTHING),
  })),
  {
    id: "change", title: "", text: () => "Change", about: (row) => `Change the quotas of ${who(row)}`, class: "action",
    press: (row) => setQuotas(row, reload),
  },
];

export function quotasPage({ isShown, report }) {
  const load = async () => {
    const { entries } = await get("quotas");
    list.setEmpty("No client has a quota.");
    list.update(entries);
  };
  const list = table({
    label: "Quotas", columns: COLUMNS(load), key: (row) => JSON.stringify(row.entity), sort: "who",
  });
  repeat(load, isShown, report, 10_000);
  return h("div", {},
    h("div", { class: "heading" }, h("h1", {}, "Quotas"),
      h("button", { type: "button", class: "primary", onclick: () => setQuotas(null, load) }, "Add quota")),
    h("p", { class: "facts" }, "Each broker slows down a client that exceeds its quota there."),
    h("div", { class: "spaced" }, list.element));
}
