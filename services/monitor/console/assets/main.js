// Loads the page that the address names, and keeps it up to date without disturbing the reader.

const REFRESH_MS = 5000;
const FOCUSABLE = "a, button, input, textarea, [tabindex]";
let cards = new Map(), latest = null, requests = 0, timer, isPaused = false;

const updateCard = (card, section) => {
  const state = JSON.stringify([section, section.type === "Tools" && [session, whyNoLogin], section.paging && location.search]);
  if (card.state === state) return;
  card.state = state;
  const find = (selector) => [...card.body.querySelectorAll(selector)];
  const focused = find(FOCUSABLE).indexOf(document.activeElement), scrolled = find(".scrollable")[0]?.scrollLeft;
  card.body.replaceChildren(...RENDERERS[section.type](section, refresh).filter(Boolean));
  find(".scrollable")[0]?.scrollTo({ left: scrolled });
  find(FOCUSABLE)[focused]?.focus({ preventScroll: true });
};

const createCard = (section) => {
  const body = html("div"), search = section.paging && renderSearch(section.paging, refresh);
  const head = html("div", { class: "controls head" }, html("h2", {}, section.title), search);
  return { body, element: html("section", { class: section.type, "aria-label": section.title }, head, body) };
};

const render = () => {
  const { page, server, status, problems, silent } = latest;
  whyNoLogin = latest.why_no_login;
  const summary = problems ? `${problems} problem${problems === 1 ? "" : "s"}` : "No problems";
  document.title = `${problems ? `(${problems}) ` : ""}${page.title} - ${server}`;
  $("server").textContent = server;
  $("status").className = status;
  if ($("status").textContent !== summary) $("status").textContent = summary;
  $("title").textContent = page.title;
  if (!$("trail").children.length) $("trail").append(...page.trail.map(renderValue));
  $("notice").textContent = silent.length ? `This page lacks the data of ${silent.join(", ")}, which did not answer.` : "";
  $("account").hidden = Boolean(whyNoLogin);
  $("account").textContent = session ? `Log out ${session.user.slice(0, 16)}` : "Log in";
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
  for (const [key, card] of earlier) if (!cards.has(key)) card.element.remove();
  [...cards.values()].forEach(({ element }, at) => {
    const current = $("sections").children[at];
    if (current !== element) $("sections").insertBefore(element, current ?? null);
  });
  for (const time of document.querySelectorAll("time")) time.textContent = formatAge(time.dateTime);
};

const refresh = async () => {
  clearTimeout(timer);
  const request = ++requests;
  try {
    const response = await fetch(`ui/page${withParameters({ width: $("sections").clientWidth })}`, { cache: "no-store" });
    const result = await response.json().catch(() => ({ error: `it responded with status ${response.status}` }));
    if (request !== requests) return;
    if (!response.ok) throw new Error(result.error);
    latest = result;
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
document.addEventListener("session", () => latest && render());
document.addEventListener("visibilitychange", refreshIfWatched);
const listed = new URLSearchParams(location.search).get("page");
for (const link of document.querySelectorAll("header nav a")) {
  if (link.search === `?page=${listed}`) link.setAttribute("aria-current", "page");
}
refresh();
