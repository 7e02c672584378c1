// What needs a login. The token stays in this tab's storage and is sent in a header, which another site cannot do.

const SESSION_KEY = `natsfleet ${location.pathname}`;
const TAIL_MS = 1000;
const TAIL_MESSAGES_MAX = 200;
let session = JSON.parse(sessionStorage.getItem(SESSION_KEY));
let whyNoLogin = "";

const setSession = (opened) => {
  session = opened;
  if (opened) sessionStorage.setItem(SESSION_KEY, JSON.stringify(opened));
  else sessionStorage.removeItem(SESSION_KEY);
  document.dispatchEvent(new Event("session"));
};

const post = async (endpoint, body) => {
  const headers = { "Content-Type": "application/json", ...(session && { Authorization: `Bearer ${session.token}` }) };
  const response = await fetch(`ui/${endpoint}`, { method: "POST", headers, body: JSON.stringify(body) });
  const result = await response.json().catch(() => ({ error: `The monitor responded with status ${response.status}.` }));
  if (response.status === 401) setSession(null);
  if (!response.ok) throw new Error(result.error);
  return result;
};

const logIn = () => {
  const readFile = async (event) => {
    event.target.form.elements.creds.value = await event.target.files[0].text();
  };
  const file = html("label", {}, "Or choose the file", html("input", { type: "file", change: readFile }));
  const others = [
    { name: "token", label: "Token", type: "password" },
    { name: "creds", label: "Text of a credentials file, or an nkey seed", is_long: true },
  ];
  const prefix = renderField({ name: "inbox_prefix", label: "Inbox prefix, if the user may not subscribe to _INBOX.>" });
  ask({
    question: "Log in as a NATS user",
    label: "Log in",
    fields: [{ name: "user", label: "User" }, { name: "password", label: "Password", type: "password" }],
    extra: [
      html("details", {}, html("summary", {}, "Token or credentials file"), others.map(renderField), file, prefix),
      html("p", { class: "muted" }, "Leave everything empty if the server needs no credentials."),
    ],
    submit: async (credentials) => setSession(await post("login", credentials)),
  });
};

const logOut = () => post("logout", {}).finally(() => setSession(null));

// Browses the messages of a stream or the keys of a bucket. `act` confirms and sends a change.
const renderBrowser = ({ account, stream, browser }, act, report) => {
  const hasKeys = browser === "keys";
  const list = html("ol", { class: "messages" });
  let page = { messages: [] }, start = 0, tailing = 0;
  const read = (request) => post("request", { account, stream, ...request });
  const readWhole = async (message) => (await read({ action: "read_message", seq: message.seq })).messages[0];

  const renderMessage = (message) => {
    const { seq, key } = message;
    const edit = async () => {
      const fields = [{ name: "payload", label: "Value", value: (await readWhole(message)).payload, is_long: true }];
      act({ label: "Save", question: `Replace the value of ${key}?`, request: { action: "put_key", stream, key, revision: seq }, fields });
    };
    const remove = { label: "Delete", question: `Delete the key ${key}?`, request: { action: "delete_key", stream, key, revision: seq } };
    const question = `Send dead letter ${seq} back to its origin, and delete it from ${stream}?`;
    const redrive = { label: "Redrive", question, request: { action: "redrive", stream, seq } };
    const showAll = async () => item.replaceWith(renderMessage({ ...(await readWhole(message)), key }));
    const about = `${key ? "revision" : "sequence"} ${seq}, ${message.size} bytes${message.is_binary ? " in base64" : ""}, `;
    const item = html("li", {},
      html("div", { class: "controls" },
        html("strong", {}, key || message.subject),
        html("span", { class: "muted" }, about, renderTime(message.time)),
        message.dead_letter && html("span", { class: "warning" }, `dead letter of ${message.dead_letter}`),
        message.dead_letter && button("Redrive", () => act(redrive)),
        message.is_cut && button("Show all", () => showAll().catch(report)),
        key && !message.is_binary && button("Edit", () => edit().catch(report)),
        key && button("Delete", () => act(remove))),
      message.headers.length > 0 && html("pre", { class: "muted" }, message.headers.join("\n")),
      html("pre", {}, message.payload));
    return item;
  };

  const fetchPage = async (from) => {
    page = await read({ action: hasKeys ? "read_keys" : "read_messages", start: from, subject: form.elements.subject.value.trim() });
    older.disabled = !page.older;
    newer.disabled = !page.has_more;
    return page.messages.map(renderMessage);
  };
  const show = async (from = start) => {
    start = from;
    const items = await fetchPage(from);
    list.replaceChildren(...(hasKeys ? items : items.reverse()));
  };
  const stopTail = () => {
    tailing = 0;
    tail.setAttribute("aria-pressed", false);
  };
  const go = (from) => {
    stopTail();
    return show(from).catch(report);
  };
  const follow = async () => {
    const run = (tailing = Date.now());
    tail.setAttribute("aria-pressed", true);
    await show(0);
    while (tailing === run && list.isConnected) {
      await new Promise((resume) => setTimeout(resume, TAIL_MS));
      if (tailing !== run || document.hidden) continue;
      // One page a second is the limit, so that a busy stream is sampled instead of copied to the browser.
      if (page.has_more && !form.elements.subject.value.trim()) {
        await show(0);
        list.append(html("li", { class: "muted" }, "Earlier messages were skipped, because the stream is too busy."));
      } else {
        list.prepend(...(await fetchPage(page.newer)).reverse());
      }
      while (list.children.length > TAIL_MESSAGES_MAX) list.lastChild.remove();
    }
  };
  const older = button(hasKeys ? "Previous" : "Older", () => go(page.older));
  const newer = button(hasKeys ? "Next" : "Newer", () => go(page.newer));
  const tail = button("Tail", () => (tailing ? stopTail() : follow().catch((error) => (stopTail(), report(error)))), { "aria-pressed": "false" });
  const search = (event) => {
    event.preventDefault();
    go(hasKeys ? 0 : Number(form.elements.start.value) || 0);
  };
  const form = html("form", { class: "controls", submit: search },
    renderField({ name: "subject", label: hasKeys ? "Key, with * or >" : "Subject, with * or >" }),
    !hasKeys && renderField({ name: "start", label: "From sequence", type: "number" }),
    html("button", {}, "Show"), older, newer, !hasKeys && tail);
  go(0);
  return { elements: [form, list], reload: () => tailing || show().catch(report) };
};

const renderTools = (tools, refresh) => {
  if (whyNoLogin) return [html("p", { class: "muted" }, whyNoLogin)];
  const who = tools.account ? `a user of account ${tools.account}` : "a user of the system account";
  if (!session || (tools.account && tools.account !== session.account)) {
    const state = session ? `You are logged in to account ${session.account}. ` : "";
    return [html("div", { class: "controls" }, html("span", { class: "muted" }, `${state}This needs ${who}.`), button("Log in", logIn))];
  }
  const outcome = html("p", { class: "outcome", role: "status" });
  const report = (result) => outcome.replaceChildren(html("span", { class: result.outcome ? "ok" : "critical" }, result.outcome || result.message));
  const act = (action) => ask({
    ...action,
    submit: async (values) => {
      report(await post("request", { ...action.request, ...values, account: tools.account, confirmed: true }));
      browser?.reload();
      refresh();
    },
  });
  const browser = tools.browser ? renderBrowser(tools, act, report) : null;
  const buttons = tools.actions.map((action) => button(action.label, () => act(action)));
  const hint = !tools.account && html("span", { class: "muted" }, `This needs ${who}.`);
  return [html("div", { class: "controls" }, buttons, hint), outcome, ...(browser?.elements ?? [])];
};
