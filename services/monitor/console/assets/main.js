// Loads the page that the address names, and keeps it up to date without disturbing the reader.

const REFRESH_MS = 5000;
const FOCUSABLE = "a, button, input, select, textarea, [tabindex]";
let cards = new Map(), latest = null, requests = 0, timer, isPaused = false;

// What a section's elements depend on. The tools keep theirs, with what the user has read and typed, when other data changes.
const stateOf = (section) => {
  if (section.type !== "Tools") return JSON.stringify([section, section.paging && location.search]);
  return JSON.stringify([{ ...section, actions: section.actions.map(({ label }) => label) }, session, whyNoLogin]);
};

// The focus returns to the link with the same target, because rows change their places.
const identify = (element) => `${element.tagName} ${element.getAttribute("href") ?? element.name ?? ""}`;

// The outcome of a change stays on the page if the change has replaced or removed its section.
const keepOutcome = (card) => {
  const outcome = card.body.querySelector(".outcome:has(.ok)");
  if (outcome && session) $("done").replaceChildren(outcome);
};

const updateCard = (card, section) => {
  const state = stateOf(section), selection = getSelection();
  const isInUse = (!selection.isCollapsed && selection.containsNode(card.body, true)) || card.body.querySelector(".tip:not([hidden])");
  card.section = section;
  if (card.state === state || (isInUse && section.type !== "Tools")) return;
  card.state = state;
  keepOutcome(card);
  const find = (selector) => [...card.body.querySelectorAll(selector)];
  const active = document.activeElement, alike = () => find(FOCUSABLE).filter((each) => identify(each) === identify(active));
  const focused = alike().indexOf(active), { scrollLeft: left, scrollTop: top } = find(".scrollable")[0] ?? {};
  const wasOpen = find("details[open]").length > 0;
  card.body.replaceChildren(...RENDERERS[section.type](section, refresh, () => card.section).filter(Boolean));
  for (const details of find("details")) details.open = wasOpen;
  find(".scrollable")[0]?.scrollTo({ left, top });
  if (focused >= 0) (alike()[focused] ?? find(FOCUSABLE)[0])?.focus({ preventScroll: true });
};

// Setting a text ends a selection in it, even if the text is the same.
const setText = (element, text) => {
  if (element.textContent !== text) element.textContent = text;
};

const createCard = (section) => {
  const body = html("div"), search = section.paging && renderSearch(section.paging, refresh);
  const head = html("div", { class: "controls head" }, html("h2", {}, section.title), search);
  return { body, element: html("section", { class: section.type, "data-columns": section.type === "Chart" && section.columns, "aria-label": section.title }, head, body) };
};

const render = () => {
  const { page, server, status, problems, silent } = latest;
  whyNoLogin = latest.why_no_login;
  const summary = problems ? counted(problems, "problem") : status && "No problems";
  document.title = `${problems ? `(${problems}) ` : ""}${page.title} - ${server}`;
  setText($("server"), server);
  $("status").className = status;
  setText($("status"), summary);
  setText($("title"), page.title);
  for (const link of document.querySelectorAll("header nav a")) link.hidden = !latest.pages.includes(new URLSearchParams(link.search).get("page"));
  if ($("trail").textContent !== page.trail.map(({ text }) => text).join("")) $("trail").replaceChildren(...page.trail.map(renderValue));
  $("notice").textContent = silent.length ? `This page lacks the data of ${silent.join(", ")}, which did not answer.` : "";
  $("account").hidden = Boolean(whyNoLogin);
  setText($("account"), session ? `Log out ${latest.user ?? ""}`.trim() : "Log in");
  $("account").title = $("account").textContent;
  $("server").title = server;
  const earlier = cards, seen = new Map();
  cards = new Map();
  for (const section of page.sections) {
    const name = `${section.type} ${section.title}`;
    seen.set(name, (seen.get(name) ?? 0) + 1);
    const key = `${name} ${seen.get(name)}`;
    cards.set(key, earlier.get(key) ?? createCard(section));
    updateCard(cards.get(key), section);
  }
  // A section that stays is not moved, because moving it would take the focus from it.
  for (const [key, card] of earlier) {
    if (cards.has(key)) continue;
    keepOutcome(card);
    card.element.remove();
  }
  [...cards.values()].forEach(({ element }, at) => {
    const current = $("sections").children[at];
    if (current !== element) $("sections").insertBefore(element, current ?? null);
  });
  for (const time of document.querySelectorAll("time")) {
    if (getSelection().isCollapsed || !getSelection().containsNode(time, true)) setText(time, formatAge(time.dateTime));
  }
};

// With `require_login`, a visitor without a session sees only this.
const loginPage = ({ error, why_no_login: why }) => {
  const sections = [{ type: "Text", title: "Login", paragraphs: [error, why] }];
  return { page: { title: "Console", sections, trail: [] }, server: "", status: "", silent: [], pages: [], why_no_login: why };
};

const refresh = async () => {
  clearTimeout(timer);
  const request = ++requests;
  try {
    const response = await fetch(`ui/page${withParameters({ width: $("sections").clientWidth })}`, { cache: "no-store", headers: authorization() });
    const result = await response.json().catch(() => ({ error: `it responded with status ${response.status}` }));
    if (request !== requests) return;
    if (!response.ok && response.status !== 401) throw new Error(result.error);
    latest = response.ok ? result : loginPage(result);
    if (!response.ok && session) return setSession(null);
    render();
  } catch (error) {
    if (request !== requests) return;
    $("status").className = "critical";
    $("status").textContent = "No data";
    $("notice").textContent = `The monitor cannot supply this page, so it may be out of date: ${error.message}`;
  }
  timer = setTimeout(refreshIfWatched, REFRESH_MS);
};
const refreshIfWatched = () => isPaused || document.hidden || refresh();

$("pause").addEventListener("click", () => {
  isPaused = !isPaused;
  $("pause").setAttribute("aria-pressed", isPaused);
  refreshIfWatched();
});
$("account").addEventListener("click", () => (session ? logOut() : logIn()));
// A closed dialog keeps nothing, because it may hold a password.
$("dialog").addEventListener("close", () => $("dialog").open || $("dialog").replaceChildren());
document.addEventListener("session", () => {
  $("done").replaceChildren();
  if (latest) render();
  refresh();
});
document.addEventListener("visibilitychange", refreshIfWatched);
const listed = new URLSearchParams(location.search).get("page");
for (const link of document.querySelectorAll("header nav a")) {
  if (link.search === `?page=${listed}`) link.setAttribute("aria-current", "page");
}
addEventListener("hashchange", useLink);
useLink();
refresh();
