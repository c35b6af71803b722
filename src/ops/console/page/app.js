// Chooses the page by the address, and shows it.
import { clusterPage } from "./cluster.js";
import { onTraffic, watchTraffic } from "./data.js";
import { h, setText } from "./dom.js";
import { groupPage, groupsPage } from "./groups.js";
import { requestsPage } from "./requests.js";
import { topicPage } from "./topic.js";
import { topicsPage } from "./topics.js";

const PAGES = {
  "": ["Cluster", clusterPage], topics: ["Topics", topicsPage], groups: ["Groups", groupsPage],
  requests: ["Requests", requestsPage], topic: ["Topic", topicPage], group: ["Group", groupPage],
};
const MENU = [["", "Cluster"], ["topics", "Topics"], ["groups", "Groups"], ["requests", "Requests"]];
// The menu entry under which a page is found.
const PARENTS = { topic: "topics", group: "groups" };

const main = document.getElementById("main");
const problem = document.getElementById("problem");
const nav = document.getElementById("nav");
const links = MENU.map(([page, title]) => [page, h("a", { href: `#/${page}` }, title)]);
nav.append(...links.map(([, link]) => link));

let shown = 0;

function show() {
  if (!location.hash.startsWith("#/") && location.hash !== "") return;
  const words = location.hash.slice(2).split("/").map(decodeURIComponent);
  const [title, page] = PAGES[words[0]] ?? PAGES[""];
  const number = (shown += 1);
  for (const [name, link] of links) {
    if (name === (PARENTS[words[0]] ?? words[0])) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  document.title = `${words[1] ?? title} · Ringlog`;
  onTraffic(() => {});
  const report = (text) => {
    setText(problem, text);
    problem.hidden = !text;
  };
  report("");
  main.replaceChildren(page({ words, isShown: () => number === shown, report }));
}

window.addEventListener("hashchange", () => {
  show();
  main.focus({ preventScroll: true });
  window.scrollTo(0, 0);
});

const THEMES = ["system", "light", "dark"];
const theme = document.getElementById("theme");

function applyTheme(name) {
  const chosen = THEMES.includes(name) ? name : THEMES[0];
  document.documentElement.dataset.theme = chosen;
  setText(theme, { system: "Auto", light: "Light", dark: "Dark" }[chosen]);
  theme.setAttribute("aria-label", `Colours: ${theme.textContent}`);
}

theme.addEventListener("click", () => {
  const next = THEMES[(THEMES.indexOf(document.documentElement.dataset.theme) + 1) % THEMES.length];
  localStorage.setItem("theme", next);
  applyTheme(next);
});

applyTheme(localStorage.getItem("theme"));
show();
watchTraffic();
