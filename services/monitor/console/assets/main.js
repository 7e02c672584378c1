// Loads the page that the address names, and keeps it up to date without disturbing the reader.

const REFRESH_MS = 5000;
const LATE_MS = 5000;
const PAGE_TIMEOUT_MS = 30_000;
const NOTICE_MS = 30_000;
const FOCUSABLE = "a, button, input, select, textarea, [tabindex]";
let cards = new Map(), latest = null, requests = 0, timer, isPaused = false;
let loadedAt = null;

// What a section's elements depend on. The tools keep theirs, with what the user has read and typed, when other data changes.
const stateOf = (section) => {
  if (section.type !== "Tools") return JSON.stringify([section, section.paging && location.search]);
  return JSON.stringify([{ ...section, actions: section.actions.map(({ label }) => label) }, session, whyNoLogin]);
};

// The focus returns to the link with the same target, because rows change their places.
const identify = (element) => `${element.tagName} ${element.getAttribute("href") ?? element.name ?? ""}`;

// The outcome of a change stays on the page if the change has replaced or removed its section.
const keepOutcome = (card) => {
  const outcome = card.body.querySelector(".outcome:has(.ok, .warning)");
  if (outcome && session) $("done").replaceChildren(outcome);
};

// A notice describes one moment. It goes with the user's next action, and after a while unless a reply belongs to it.
const noticesShownAt = new WeakMap();
const clearNotices = () => {
  for (const holder of document.querySelectorAll("#done, .outcome")) holder.replaceChildren();
};
const expireNotices = () => {
  for (const notice of document.querySelectorAll(":is(#done, .outcome) > :is(p, span):only-child")) {
    if (!noticesShownAt.has(notice)) noticesShownAt.set(notice, Date.now());
    if (Date.now() - noticesShownAt.get(notice) >= NOTICE_MS) notice.remove();
  }
};

// Says that the page no longer shows the present, and takes the green from it.
const markStale = (status, reason) => {
  $("sections").classList.add("stale");
  $("status").className = isPaused ? "muted" : "critical";
  setText($("status"), status);
  document.title = `${status} - natsfleet`;
  const state = loadedAt ? `This page is out of date, and shows the state of ${loadedAt.toLocaleTimeString()}` : "This page cannot be shown";
  setText($("notice"), `${state}: ${reason}.`);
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
  const { page, server, problems, silent } = latest;
  whyNoLogin = latest.why_no_login;
  // The list of problems can be a few seconds older than the page.
  const status = latest.status === "ok" && silent.length > 0 ? "warning" : latest.status;
  const summary = problems ? counted(problems, "problem") : { ok: "No problems", warning: "Incomplete" }[status] ?? "";
  document.title = `${problems ? `(${problems}) ` : ""}${page.title} - ${server}`;
  setText($("server"), server);
  $("status").className = status;
  setText($("status"), summary);
  setText($("title"), page.title);
  for (const link of document.querySelectorAll("header nav a")) link.hidden = !latest.pages.includes(new URLSearchParams(link.search).get("page"));
  if ($("trail").textContent !== page.trail.map(({ text }) => text).join("")) $("trail").replaceChildren(...page.trail.map(renderValue));
  const lacking = silent.length > 0 && `This page lacks the data of ${silent.join(", ")}, which did not answer.`;
  setText($("notice"), [hasSessionEnded && SESSION_ENDED, lacking].filter(Boolean).join(" "));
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

const showPage = (result) => {
  latest = result;
  loadedAt = new Date();
  const pinned = latest.page.pinned ?? {};
  if (Object.keys(pinned).length > 0) history.replaceState(null, "", withParameters(pinned) + location.hash);
  $("sections").classList.remove("stale");
  if (session && !latest.is_logged_in) return endSession();
  render();
  expireNotices();
  if (isPaused) markPaused();
};
const markPaused = () => markStale("Paused", "updates are paused");

const refresh = async () => {
  clearTimeout(timer);
  const request = ++requests;
  const fail = (reason) => request === requests && markStale("No data", reason);
  const late = setTimeout(() => fail("the monitor does not answer"), LATE_MS);
  try {
    const options = { cache: "no-store", headers: authorization(), signal: AbortSignal.timeout(PAGE_TIMEOUT_MS) };
    const response = await fetch(`ui/page${withParameters({ width: $("sections").clientWidth })}`, options);
    const result = await response.json().catch(() => null);
    if (request !== requests) return;
    if (!result) throw new Error(`the response, with status ${response.status}, is incomplete or not the monitor's`);
    if (!response.ok && response.status !== 401) throw new Error(result.error);
    showPage(response.ok ? result : loginPage(result));
  } catch (error) {
    fail(describeFailure(error).replace(/\.$/, ""));
  } finally {
    clearTimeout(late);
  }
  if (request === requests) timer = setTimeout(refreshIfWatched, REFRESH_MS);
};
const refreshIfWatched = () => isPaused || document.hidden || refresh();

$("pause").addEventListener("click", () => {
  isPaused = !isPaused;
  $("pause").setAttribute("aria-pressed", isPaused);
  if (isPaused) markPaused();
  refreshIfWatched();
});
document.querySelector("main").addEventListener("click", ({ target }) => target.closest("button") && clearNotices(), { capture: true });
$("account").addEventListener("click", () => (session ? logOut() : logIn()));
// A closed dialog keeps nothing, because it may hold a password.
$("dialog").addEventListener("close", () => {
  if ($("dialog").open) return;
  $("dialog").replaceChildren();
  unanswered = null;
});
document.addEventListener("session", () => {
  $("done").replaceChildren();
  if (latest) render();
  if (latest && $("sections").matches(".stale")) markStale("No data", "it is being loaded again");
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
