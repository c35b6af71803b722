// Who may do what: ACLs and users.
import { ask, destroy } from "./changes.js";
import { get, repeat } from "./data.js";
import { count, h, keepInAddress, labelled, number, section, select, setText, table } from "./dom.js";

// A table with more rows would make the page slow. The search finds the others.
const ROWS_MAX = 500;

// The operations that have a meaning for each type of resource.
const OPERATIONS = {
  TOPIC: ["READ", "WRITE", "CREATE", "DELETE", "ALTER", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS", "ALL"],
  GROUP: ["READ", "DELETE", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS", "ALL"],
  TRANSACTIONAL_ID: ["WRITE", "DESCRIBE", "ALL"],
  CLUSTER: [
    "CREATE", "ALTER", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS", "CLUSTER_ACTION", "IDEMPOTENT_WRITE", "ALL",
  ],
  DELEGATION_TOKEN: ["DESCRIBE", "ALL"],
  USER: ["CREATE_TOKENS", "DESCRIBE_TOKENS", "ALL"],
};

const words = (name) => name[0] + name.slice(1).toLowerCase().replaceAll("_", " ").replace(/ id$/, " ID");

function resource(acl) {
  if (acl.resource === "CLUSTER") return "Cluster";
  if (acl.pattern === "PREFIXED") return `${words(acl.resource)}s that begin with ${acl.name}`;
  return acl.name === "*" ? `${words(acl.resource)}s, all` : `${words(acl.resource)} ${acl.name}`;
}

const rule = (acl) => `${words(acl.permission)} ${words(acl.operation).toLowerCase()}`;

function addAcls(done) {
  const type = select("resource", Object.keys(OPERATIONS).map((one) => [one, words(one)]), "TOPIC");
  const name = h("input", { name: "name", required: true, autocomplete: "off", placeholder: "* for all" });
  const which = h("div", { class: "pair" }, labelled("Name", name),
    labelled("Match", select("pattern", [["LITERAL", "Exactly this name"], ["PREFIXED", "Names with this prefix"]])));
  const operations = h("fieldset");
  const update = () => {
    which.hidden = name.disabled = type.value === "CLUSTER";
    operations.replaceChildren(h("legend", {}, "Operations"), ...OPERATIONS[type.value].map((one) =>
      h("label", { class: "check" }, h("input", { type: "checkbox", name: "operation", value: one }), words(one))));
  };
  type.addEventListener("change", update);
  update();
  ask({
    name: "add-acls", title: "Add ACLs", verb: "Add ACLs", done,
    fields: [
      h("div", { class: "pair" },
        labelled("Principal", h("input", { name: "principal", required: true, placeholder: "User:alice" })),
        labelled("From host", h("input", { name: "host", required: true, value: "*" }))),
      h("div", { class: "pair" }, labelled("Permission", select("permission", [["ALLOW", "Allow"], ["DENY", "Deny"]])),
        labelled("Resource", type)),
      which, operations,
    ],
    read: (form) => ({
      ...Object.fromEntries(form), operations: form.getAll("operation"),
      ...(type.value === "CLUSTER" && { name: "kafka-cluster", pattern: "LITERAL" }),
    }),
  });
}

const ACLS = (reload) => [
  { id: "principal", title: "Principal", value: (row) => row.principal, text: (row) => row.principal, class: "name" },
  {
    id: "rule", title: "Rule", value: rule, text: rule, class: "wrap",
    tone: (row) => (row.permission === "DENY" ? "bad" : ""),
  },
  { id: "resource", title: "Resource", value: resource, text: resource, class: "name" },
  {
    id: "host", title: "From host", value: (row) => row.host, text: (row) => (row.host === "*" ? "any" : row.host),
    class: "minor",
  },
  {
    id: "remove", title: "", text: () => "Remove", class: "action",
    about: (row) => `Remove: ${row.principal}, ${rule(row)}, ${resource(row)}`,
    press: (body) => destroy({ name: "remove-acl", body, title: "Remove an ACL", verb: "Remove ACL", done: reload }),
  },
];

const USERS = [
  { id: "name", title: "User", value: (row) => row.name, text: (row) => row.name, class: "name" },
  { id: "mechanisms", title: "Mechanisms", text: (row) => row.mechanisms.join(", "), class: "wrap" },
  { id: "acls", title: "ACLs", value: (row) => row.acls, text: (row) => number(row.acls), class: "number" },
];

export function accessPage({ isShown, report }) {
  let [acls, users] = [null, null];
  const open = h("p", { class: "notice warn", hidden: true },
    "This cluster has no authorizer, so every client may do everything.");
  const shown = h("p", { class: "facts", role: "status" });
  const search = h("input", {
    type: "search", placeholder: "Search ACLs and users", "aria-label": "Search ACLs and users", oninput: update,
  });
  keepInAddress({ search });
  const load = async () => {
    const [listed, known] = await Promise.all([get("acls"), get("users")]);
    [acls, users] = [listed.acls, known.users];
    [open.hidden, add.disabled] = [listed.enforced, !listed.enforced];
    update();
  };
  const add = h("button", { type: "button", class: "primary", onclick: () => addAcls(load) }, "Add ACLs");
  const aclList = table({
    label: "ACLs", columns: ACLS(load), key: JSON.stringify, sort: "principal",
  });
  const userList = table({ label: "Users", columns: USERS, key: (row) => row.name, sort: "name" });

  function update() {
    if (!acls) return;
    const has = (text) => text.toLowerCase().includes(search.value.toLowerCase());
    const found = acls.filter((acl) => has(`${acl.principal} ${rule(acl)} ${resource(acl)} ${acl.host}`));
    const named = users.filter((user) => has(user.name));
    const byPrincipal = Map.groupBy(acls, (acl) => acl.principal);
    aclList.setEmpty(search.value ? "No ACL matches." : "There are no ACLs.");
    aclList.update(found.slice(0, ROWS_MAX));
    userList.setEmpty(search.value ? "No user matches." : "No user has a password.");
    userList.update(named.slice(0, ROWS_MAX).map((user) => ({
      ...user, acls: byPrincipal.get(`User:${user.name}`)?.length ?? 0,
    })));
    const cut = Math.max(found.length, named.length) > ROWS_MAX ? `, at most ${ROWS_MAX} shown` : "";
    setText(shown, `${count(found.length, "ACL")}, ${count(named.length, "user")}${cut}`);
  }

  repeat(load, isShown, report, 10_000);
  return h("div", {}, h("div", { class: "heading" }, h("h1", {}, "Access"), add), open,
    h("div", { class: "tools" }, search, shown), section("ACLs", aclList.element),
    section("Users", userList.element, h("p", { class: "facts" }, h("code", {}, "ringlog user add"),
      " creates users. Clients with a certificate or a token aren't listed.")));
}
