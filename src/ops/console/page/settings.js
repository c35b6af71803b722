// The settings of a topic or a broker, with a search.
import { badge, h, NOTHING, pending } from "./dom.js";

// Without `change`, the settings can only be read.
export function settingsView(change) {
  const filter = h("input", { type: "search", placeholder: "Search settings", "aria-label": "Search settings" });
  const list = h("dl", { class: "settings" });
  const status = h("p", { class: "empty" }, pending());
  let settings = [];
  const entry = (setting) => h("div", { class: setting.set ? "set" : "" },
    h("dt", {}, h("code", {}, setting.name), setting.set && badge("set here")),
    h("dd", {}, h("code", {}, setting.value || NOTHING),
      change && !setting.read_only && h("button", {
        type: "button", class: "quiet", "aria-label": `Change ${setting.name}`,
        onclick: () => change(setting),
      }, "Change"),
      Boolean(setting.about) && h("p", {}, setting.about)));
  const draw = () => {
    const found = settings.filter((setting) => setting.name.includes(filter.value.trim().toLowerCase()));
    list.replaceChildren(...found.map(entry));
  };
  filter.addEventListener("input", draw);
  const update = (next) => {
    const sorted = next.toSorted((a, b) => b.set - a.set || a.name.localeCompare(b.name));
    if (JSON.stringify(sorted) === JSON.stringify(settings)) return;
    settings = sorted;
    status.remove();
    draw();
  };
  return { element: h("div", {}, h("div", { class: "tools" }, filter), status, list), update };
}
