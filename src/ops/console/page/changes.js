// Changes. Each is first previewed by the broker, and made only after a look at what exactly will happen.
import { change } from "./data.js";
import { h, labelled, select, setText } from "./dom.js";

function open(title, content) {
  const dialog = h("dialog", { "aria-label": title }, h("h2", {}, title), content);
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

const cancel = () => h("button", {
  type: "button", onclick: (event) => event.target.closest("dialog").close(),
}, "Cancel");

// Runs a step of a dialog, and shows what went wrong.
async function attempt(dialog, run) {
  const problem = dialog.querySelector(".problem");
  const buttons = dialog.querySelectorAll("button");
  buttons.forEach((button) => (button.disabled = true));
  try {
    setText(problem, "");
    await run();
  } catch (error) {
    setText(problem, error.message);
  }
  buttons.forEach((button) => (button.disabled = false));
}

const problemLine = () => h("p", { class: "problem bad", role: "alert" });

// Shows the steps of a change. `final` turns the preview into the request that makes the change.
async function confirm({ name, body, title, verb, danger = false, done, final = (given) => given }) {
  const preview = await change(name, { ...body, preview: true });
  const make = () => attempt(dialog, async () => {
    await change(name, final(body, preview));
    dialog.close();
    await done();
  });
  const dialog = open(title, [
    h("p", {}, "This will happen:"), h("ul", { class: "steps" }, preview.steps.map((step) => h("li", {}, step))),
    problemLine(), h("div", { class: "buttons" }, cancel(),
      h("button", { type: "button", class: danger ? "danger" : "primary", onclick: make }, verb)),
  ]);
}

// Asks for the details of a change first. `read` turns the form into the request's body.
function ask({ title, fields, read, ...rest }) {
  const next = (event) => {
    event.preventDefault();
    attempt(dialog, async () => {
      await confirm({ title, body: read(new FormData(form)), ...rest });
      dialog.close();
    });
  };
  const form = h("form", { onsubmit: next }, fields, problemLine(),
    h("div", { class: "buttons" }, cancel(), h("button", { type: "submit", class: "primary" }, "Next")));
  const dialog = open(title, form);
}

const numberOrNull = (text) => (text === "" ? null : Number(text));

// `name=value` lines.
function settingsOf(text) {
  const lines = text.split("\n").map((line) => line.trim()).filter(Boolean);
  return Object.fromEntries(lines.map((line) => {
    const at = line.indexOf("=");
    if (at < 1) throw new Error(`Write each setting as name=value: ${line}`);
    return [line.slice(0, at).trim(), line.slice(at + 1).trim()];
  }));
}

export function createTopic(done) {
  ask({
    name: "create-topic", title: "Create a topic", verb: "Create topic", done,
    fields: [
      labelled("Name", h("input", { name: "name", required: true, autocomplete: "off", maxlength: 249 })),
      labelled("Partitions", h("input", { name: "partitions", type: "number", min: 1, placeholder: "Default" })),
      labelled("Replicas", h("input", { name: "replicas", type: "number", min: 1, placeholder: "Default" })),
      labelled("Settings", h("textarea", { name: "settings", rows: 3, placeholder: "retention.ms=86400000" })),
    ],
    read: (form) => ({
      name: form.get("name"), partitions: numberOrNull(form.get("partitions")),
      replicas: numberOrNull(form.get("replicas")), settings: settingsOf(form.get("settings")),
    }),
  });
}

export function changeSetting(topic, setting, done) {
  const reset = h("input", { type: "checkbox", name: "reset" });
  ask({
    name: "topic-settings", title: `Change ${setting.name}`, verb: "Change setting", done,
    fields: [
      setting.about && h("p", {}, setting.about),
      labelled("Value", h("input", { name: "value", value: setting.value ?? "", autocomplete: "off" })),
      setting.set && h("label", { class: "check" }, reset, "Return to the default"),
    ],
    read: (form) => ({ topic, settings: { [setting.name]: form.has("reset") ? null : form.get("value") } }),
  });
}

export async function deleteTopic(topic, done) {
  try {
    await confirm({
      name: "delete-topic", body: { topic }, title: `Delete ${topic}`, verb: "Delete topic", danger: true, done,
    });
  } catch (error) {
    open(`Delete ${topic}`, [h("p", { class: "bad" }, error.message), h("div", { class: "buttons" }, cancel())]);
  }
}

const TARGETS = [
  ["earliest", "The beginning"], ["latest", "The end"], ["time", "The first record since a time"],
  ["offset", "An offset"],
];

export function setOffsets(group, topics, done) {
  const to = select("to", TARGETS, "earliest");
  const time = labelled("Time", h("input", { name: "time", type: "datetime-local", step: 1 }));
  const offset = labelled("Offset", h("input", { name: "offset", type: "number", min: 0 }));
  const update = () => {
    time.hidden = to.value !== "time";
    offset.hidden = to.value !== "offset";
  };
  to.addEventListener("change", update);
  update();
  const names = h("datalist", { id: "topics" }, topics.map((topic) => h("option", { value: topic })));
  ask({
    name: "group-offsets", title: `Set the offsets of ${group}`, verb: "Set offsets", done,
    fields: [
      h("p", {}, "The group continues to read there. None of its members may be running."),
      labelled("Topic", h("input", { name: "topic", required: true, list: "topics", value: topics[0] ?? "" })), names,
      labelled("Continue at", to), time, offset,
    ],
    read: (form) => {
      const at = form.get("to") === "time" ? new Date(form.get("time")).getTime() : numberOrNull(form.get("offset"));
      if (form.get("to") === "time" && Number.isNaN(at)) throw new Error("Choose a time.");
      return { group, topic: form.get("topic"), to: form.get("to"), at };
    },
    // Exactly the offsets that were shown are set, even if there are new records meanwhile.
    final: (body, preview) => ({ group, topic: body.topic, offsets: preview.offsets }),
  });
}
