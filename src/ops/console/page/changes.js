// Changes. Each is first previewed by the broker, and made only after a look at what exactly will happen.
import { change, groupsOf } from "./data.js";
import { h, labelled, select, setText, TIME_LABEL } from "./dom.js";

export function open(title, content) {
  const dialog = h("dialog", { "aria-label": title }, h("h2", {}, title), content);
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

export const cancel = (text = "Cancel") => h("button", {
  type: "button", onclick: (event) => event.target.closest("dialog").close(),
}, text);

// Runs a step of a dialog, and shows what went wrong.
export async function attempt(dialog, run) {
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

export const problemLine = () => h("p", { class: "problem bad", role: "alert" });

// A preview opens under the pointer, so its button ignores the rest of a double click or a double tap.
const ARMING_MS = 600;

// Shows the steps of a change, and returns the dialog. `more` finds further steps. `final` turns the preview into the
// request that makes the change.
async function confirm({ name, body, title, verb, keep, danger = false, done, more, final = (given) => given }) {
  const address = location.hash;
  const preview = await change(name, { ...body, preview: true });
  const steps = [...preview.steps, ...await more?.() ?? []];
  const make = () => attempt(dialog, async () => {
    const result = await change(name, final(body, preview));
    dialog.close();
    await done(result);
  });
  const tone = danger || preview.destroys ? "danger" : "primary";
  const onclick = (event) => event.detail <= 1 && make();
  const button = h("button", { type: "button", class: tone, disabled: true, onclick }, verb);
  setTimeout(() => (button.disabled = false), ARMING_MS);
  const dialog = open(title, [
    h("p", {}, "This will happen:"), h("ul", { class: "steps" }, steps.map((step) => h("li", {}, step))),
    problemLine(), h("div", { class: "buttons" }, cancel(keep), button),
  ]);
  // The user may have left the page while the broker was asked.
  if (location.hash !== address) dialog.close();
  return dialog;
}

// Asks for the details of a change first. `read` turns the form into the request's body. The form waits behind the
// preview, so that Back loses nothing.
export function ask({ title, fields, read, done, ...rest }) {
  const finish = (result) => {
    dialog.close();
    return done(result);
  };
  const next = (event) => {
    event.preventDefault();
    attempt(dialog, async () => {
      const preview = await confirm({ title, body: read(new FormData(form)), keep: "Back", done: finish, ...rest });
      dialog.hidden = true;
      preview.addEventListener("close", () => {
        dialog.hidden = false;
        form.querySelector("[type=submit]").focus();
      });
    });
  };
  const form = h("form", { onsubmit: next }, fields, problemLine(),
    h("div", { class: "buttons" }, cancel(), h("button", { type: "submit", class: "primary" }, "Next")));
  const dialog = open(title, form);
}

export const numberOrNull = (text) => (text === "" ? null : Number(text));

// `name=value` lines.
function pairsOf(text, noun) {
  const lines = text.split("\n").map((line) => line.trim()).filter(Boolean);
  return lines.map((line) => {
    const at = line.indexOf("=");
    if (at < 1) throw new Error(`Write each ${noun} as name=value: ${line}`);
    return [line.slice(0, at).trim(), line.slice(at + 1).trim()];
  });
}

export function createTopic(done) {
  ask({
    name: "create-topic", title: "Create a topic", verb: "Create topic", done,
    fields: [
      labelled("Name", h("input", { name: "name", required: true, autocomplete: "off", maxlength: 249 })),
      labelled("Partitions", h("input", { name: "partitions", type: "number", min: 1, placeholder: "Default" })),
      labelled("Replicas", h("input", { name: "replicas", type: "number", min: 1, placeholder: "Default" })),
      labelled("Settings", h("textarea", { name: "settings", rows: 3, placeholder: "retention.ms=7d" })),
    ],
    read: (form) => ({
      name: form.get("name"), partitions: numberOrNull(form.get("partitions")),
      replicas: numberOrNull(form.get("replicas")),
      settings: Object.fromEntries(pairsOf(form.get("settings"), "setting")),
    }),
  });
}

// The change is refused if the topic was created anew since the preview.
const ofSameTopic = (body, preview) => ({ ...body, id: preview.id });

export function changeSetting(topic, setting, done) {
  const reset = h("input", { type: "checkbox", name: "reset" });
  ask({
    name: "topic-settings", title: `Change ${setting.name}`, verb: "Change setting", done, final: ofSameTopic,
    fields: [
      setting.about && h("p", {}, setting.about),
      labelled("Value", h("input", { name: "value", value: setting.value ?? "", autocomplete: "off" })),
      setting.set && h("label", { class: "check" }, reset, "Return to the default"),
    ],
    read: (form) => ({ topic, settings: { [setting.name]: form.has("reset") ? null : form.get("value") } }),
  });
}

// Previews a change that needs no details. It counts as one that destroys something, unless `danger` is false.
export async function destroy(options) {
  try {
    await confirm({ danger: true, ...options });
  } catch (error) {
    open(options.title, [h("p", { class: "bad" }, error.message), h("div", { class: "buttons" }, cancel())]);
  }
}

export function deleteTopic(topic, done) {
  const more = async () => {
    // A topic must be easy to delete in a broken cluster too.
    const { names, partial } = await groupsOf(topic).catch(() => ({ names: [], partial: true }));
    if (names.length === 0) return [partial ? "No group is known to read it." : "No group reads it."];
    return [`These groups read it: ${names.join(", ")}${partial ? ", and possibly others" : ""}.`];
  };
  destroy({
    name: "delete-topic", body: { topic }, title: `Delete ${topic}`, verb: "Delete topic", done, more, final: ofSameTopic,
  });
}

export function setPaused(group, paused, done) {
  const verb = paused ? "Pause" : "Resume";
  destroy({ name: "pause", body: { group, paused }, title: `${verb} ${group}`, verb, danger: false, done });
}

export function replayLetters(group, done) {
  const title = `Replay the dead letters of ${group}`;
  const report = ({ gone }) => {
    const text = `Not replayed: ${gone}. These letters have no copy, and their records are no longer in the topic.`;
    if (gone > 0) open(title, [h("p", { class: "bad" }, text), h("div", { class: "buttons" }, cancel("Close"))]);
    return done();
  };
  destroy({ name: "replay", body: { group }, title, verb: "Replay", danger: false, done: report });
}

// The form of each topic's record. It keeps what was typed until the record is produced.
const drafts = new Map();

export function produce(topic, done) {
  if (!drafts.has(topic)) drafts.set(topic, recordForm(topic));
  ask({ ...drafts.get(topic), done: (result) => {
    drafts.delete(topic);
    return done(result);
  } });
}

function recordForm(topic) {
  const value = h("textarea", { name: "value", rows: 6 });
  const tombstone = h("input", { type: "checkbox", onchange: () => (value.disabled = tombstone.checked) });
  return {
    name: "produce", title: `Produce a record to ${topic}`, verb: "Produce",
    fields: [
      h("div", { class: "pair" },
        labelled("Key", h("input", { name: "key", autocomplete: "off", placeholder: "None" })),
        labelled("Partition", h("input", { name: "partition", type: "number", min: 0, placeholder: "By the key" }))),
      labelled("Value", value), h("label", { class: "check" }, tombstone, "No value (a tombstone)"),
      labelled("Headers, one in each line", h("textarea", { name: "headers", rows: 2, placeholder: "name=value" })),
    ],
    read: (form) => ({
      topic, key: form.get("key") || null, value: tombstone.checked ? null : value.value,
      partition: numberOrNull(form.get("partition")),
      headers: pairsOf(form.get("headers"), "header").map(([name, text]) => ({ name, value: text })),
    }),
    final: (body, preview) => ({ ...body, partition: preview.partition }),
  };
}

const TARGETS = [
  ["earliest", "The beginning"], ["latest", "The end"], ["time", "The first record since a time"],
  ["offset", "An offset"],
];

export function setOffsets(group, topics, done) {
  const to = select("to", TARGETS, "earliest");
  const time = labelled(TIME_LABEL, h("input", { name: "time", type: "datetime-local", step: 1 }));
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
      if (form.get("to") === "offset" && at === null) throw new Error("Enter an offset.");
      return { group, topic: form.get("topic"), to: form.get("to"), at };
    },
    // Exactly the offsets that were shown are set, even if there are new records meanwhile.
    final: (body, preview) => ({ group, topic: body.topic, offsets: preview.offsets }),
  });
}
