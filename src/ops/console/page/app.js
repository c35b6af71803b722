// Chooses the page by the address, and shows it.
import { accessPage } from "./access.js";
import { brokerPage } from "./broker.js";
import { clusterPage } from "./cluster.js";
import { getMe, signOut } from "./data.js";
import { h, setText } from "./dom.js";
import { findingsPage, onFindings, watchFindings } from "./findings.js";
import { groupPage, groupsPage } from "./groups.js";
import { mirrorsPage } from "./mirrors.js";
import { movesPage } from "./moves.js";
import { quotasPage } from "./quotas.js";
import { requestsPage } from "./requests.js";
import { subjectPage, subjectsPage } from "./subjects.js";
import { topicPage } from "./topic.js";
import { topicsPage } from "./topics.js";
import { transactionsPage } from "./transactions.js";

// Each page has a title and a function. A page that isn't in the menu also names the entry under which it is found.
const PAGES = new Map([
  ["", ["Cluster", clusterPage]], ["broker", ["Broker", brokerPage, ""]],
  ["topics", ["Topics", topicsPage]], ["topic", ["Topic", topicPage, "topics"]],
  ["groups", ["Groups", groupsPage]], ["group", ["Group", groupPage, "groups"]],
  ["schemas", ["Schemas", subjectsPage]], ["subject", ["Subject", subjectPage, "schemas"]],
  ["transactions", ["Transactions", transactionsPage]], ["moves", ["Moves", movesPage]],
  ["mirrors", ["Mirrors", mirrorsPage]], ["access", ["Access", accessPage]], ["quotas", ["Quotas", quotasPage]],
  ["requests", ["Requests", requestsPage]], ["findings", ["Findings", findingsPage]],
]);
const MENU = [...PAGES].filter(([, page]) => page.length === 2);

const main = document.getElementById("main");
const problem = document.getElementById("problem");
const nav = document.getElementById("nav");
const links = MENU.map(([page, [title]]) => [page, h("a", { href: `#/${page}` }, title)]);
nav.append(...links.map(([, link]) => link));

let shown = 0;

function decoded(word) {
  try {
    return decodeURIComponent(word);
  } catch {
    return word;
  }
}

function show() {
  if (!location.hash.startsWith("#/") && location.hash !== "") return;
  const words = location.hash.slice(2).split("?")[0].split("/").map(decoded);
  document.querySelectorAll("dialog").forEach((dialog) => dialog.close());
  const [title, page, parent = words[0]] = PAGES.get(words[0]) ?? PAGES.get("");
  const number = (shown += 1);
  for (const [name, link] of links) {
    if (name === parent) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  // A phone has room for only a part of the menu.
  nav.querySelector("[aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" });
  document.body.dataset.page = words[0];
  document.title = `${words[1] ?? title} · Ringlog`;
  onFindings(() => {});
  // A page has several sources of data, and the success of one must not hide the failure of another.
  const problems = new Map();
  const report = (text, source) => {
    problems.set(source, text);
    const first = [...problems.values()].find(Boolean) ?? "";
    setText(problem, first);
    problem.hidden = !first;
    for (const one of main.querySelectorAll("[data-pending]")) setText(one, first ? "Not loaded" : one.dataset.pending);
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

// The menu has only the pages that can show the user something.
getMe().then((me) => {
  const [user, button] = ["user", "sign-out"].map((id) => document.getElementById(id));
  setText(user, me.user?.replace(/^User:/, "") ?? "");
  user.hidden = !me.user;
  button.hidden = !me.can_sign_out;
  button.addEventListener("click", async () => {
    if (await signOut()) location.replace("/sign-out");
  });
  if (me.sees_everything) watchFindings(document.getElementById("banner"));
  const hidden = [
    ...me.sees_everything ? [] : ["requests", "findings"],
    ...me.sees_cluster ? [] : ["moves", "mirrors", "access", "quotas"],
  ];
  for (const [page, link] of links) link.hidden = hidden.includes(page);
}, () => watchFindings(document.getElementById("banner")));
