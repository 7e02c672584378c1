// Shows messages, keys and objects, and watches a subject.

const POLL_MS = 1000;
const VERSION_POLL_MS = 2000;
const PAGE_MESSAGES = 20;
const LIVE_MESSAGES_MAX = 200;
const HEX_BYTES_PER_LINE = 16;
const ENCODINGS = ["text", "crlf", "hex"];

const pause = (ms) => new Promise((resume) => setTimeout(resume, ms));

const formatHex = (base64) => {
  const bytes = atob(base64), lines = [];
  for (let at = 0; at < bytes.length; at += HEX_BYTES_PER_LINE) {
    const line = bytes.slice(at, at + HEX_BYTES_PER_LINE);
    const digits = [...line].map((byte) => byte.charCodeAt(0).toString(16).padStart(2, "0")).join(" ");
    lines.push(`${at.toString(16).padStart(6, "0")}  ${digits.padEnd(3 * HEX_BYTES_PER_LINE)} ${line.replace(/[^ -~]/g, ".")}`);
  }
  return lines.join("\n");
};

// Each name has an element of its own, so that no name can pass for the words around it.
const renderPublisher = ({ account, user, issuer, site, via }) => {
  const part = (words, name) => (name ? [words, html("bdi", {}, name)] : []);
  return html("p", { class: "publisher muted" }, via ? "Came over a leafnode connection" : "Published", part(via ? " of " : " by ", user), part(" of ", issuer), part(" at site ", site), part(" in account ", account));
};

const renderContent = ({ headers, payload, formatted, is_binary: isBinary, is_cut: isCut, publisher }) => [
  ...(isCut ? [html("p", { class: "warning cut" }, "This is only the beginning.")] : []),
  ...(publisher ? [renderPublisher(publisher)] : []),
  ...(headers.length ? [html("pre", { class: "muted" }, headers.join("\n"))] : []),
  html("pre", {}, isBinary ? formatHex(payload) : formatted ?? payload),
];

const renderEntry = (message, about, ...controls) => html("li", {},
  html("div", { class: "controls" },
    html("strong", {}, message.key || message.subject),
    html("span", { class: "muted" }, `${about}${counted(message.size, "byte")}, `, renderTime(message.time)),
    controls),
  renderContent(message));

const addLive = (list, items) => {
  list.prepend(...items.reverse());
  while (list.children.length > LIVE_MESSAGES_MAX) list.lastChild.remove();
};
const renderGap = (text) => html("li", { class: "muted" }, text);

// The monitor cuts the response short if the object is incomplete or does not match its digest.
const download = async (request, name) => {
  const response = await send("request", request), content = await response.blob();
  if (content.size !== Number(response.headers.get("Natsfleet-Object-Size"))) {
    throw new Error(`${name} is incomplete or damaged, so it was not saved. The server's log has the reason.`);
  }
  const href = URL.createObjectURL(content);
  html("a", { href, download: name.split("/").pop() }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
};

const readParameter = (name) => new URLSearchParams(location.search).get(name) ?? "";
// The link from a consumer's page selects its dead letters. Without it, the search does not have these fields.
const LETTER_FIELDS = [{ name: "origin", label: "Dead letters from stream" }, { name: "consumer", label: "Of consumer" }]
  .map((field) => ({ ...field, value: readParameter(field.name) }))
  .filter(({ value }) => value);

const SEARCH_FIELDS = {
  messages: [
    { name: "subject", label: "Subject", hint: "may have * or >", value: readParameter("subject") },
    ...LETTER_FIELDS,
    { name: "header", label: "Header contains" },
    { name: "text", label: "Payload contains" },
    { name: "publisher", label: "Publisher", hint: "user or site" },
    { name: "since", label: "From the time", type: "datetime-local" },
    { name: "until", label: "Before the time", type: "datetime-local" },
    { name: "start", label: "From sequence", type: "number", value: readParameter("start") },
  ],
  keys: [{ name: "subject", label: "Key, with * or >" }, { name: "text", label: "Key or value contains" }],
  objects: [{ name: "text", label: "Name contains" }],
};

// Browses the messages of a stream, or the keys or objects of a bucket. `act` confirms and sends a change.
const renderBrowser = ({ account, stream, browser: kind, is_read_only: isReadOnly, allows_deletes: allowsDeletes, allows_ttl: allowsTtl }, act, report) => {
  const hasSequences = kind === "messages";
  const list = html("ol", { class: "messages" }), state = html("p", { class: "muted", role: "status" });
  // `place` is the position of the shown page in a request, and `earlier` holds those of the pages of names before it.
  let filters = {}, place = {}, earlier = [], neighbours = {}, runs = 0;
  // Messages are listed from the newest, unless the search says where to begin.
  let isAscending = !hasSequences;
  // `version` is that of the stream when the list was read. It is null while the list is being read, and if that has failed.
  let version = null;
  const outdated = html("p", { class: "warning outdated", role: "status" });
  const read = (request) => post("request", { account, stream, ...request });
  const attempt = (task) => () => task().catch(report);

  // Returns an entry whose button replaces it with the whole message, if it is cut.
  const renderExpandable = (message, render) => {
    const showAll = async () => {
      const [whole] = (await read({ action: "read_message", seq: message.seq })).messages;
      item.replaceChildren(...render({ ...whole, key: message.key }).childNodes);
    };
    const item = render(message, message.is_cut && button("Show all", attempt(showAll)));
    return item;
  };

  const deleteButton = (question, request) =>
    button("Delete", () => act({ label: "Delete", question, request: { stream, ...request } }), { class: "destructive apart" });

  const keyControls = ({ key, seq, subject, is_deleted: isDeleted }) => {
    const request = { stream, key, revision: seq };
    // The key may have changed since it was listed.
    const readNewest = async () => (await read({ action: "read_keys", subject: key, find_deleted: true })).messages[0];
    const edit = async () => {
      const newest = await readNewest();
      if (!newest || newest.is_deleted) throw new Error(`The key ${key} has been deleted.`);
      const { payload, encoding, ttl } = await read({ action: "read_value", seq: newest.seq });
      const fields = [
        { name: "payload", label: "Value", value: payload, is_long: true },
        { name: "encoding", label: "The text above is", value: encoding, choices: ENCODINGS },
      ];
      if (allowsTtl) fields.push({ name: "ttl", label: "Time to live, from now", value: ttl, hint: "that of the bucket", syntax: "ttl" });
      act({ label: "Save", question: `Replace the value of ${key}?`, request: { action: "put_key", ...request, revision: newest.seq }, fields });
    };
    const showHistory = async () => {
      const newest = await readNewest();
      if (!newest) throw new Error(`The key ${key} has been removed with its history.`);
      let revisions = [], before = newest.seq + 1;
      while (before && revisions.length < LIVE_MESSAGES_MAX) {
        const page = await read({ action: "read_messages", subject, before });
        revisions = [...revisions, ...page.messages.reverse()];
        before = page.before;
      }
      const render = (revision, showAll) => renderEntry(revision, `revision ${revision.seq}, `, showAll);
      const items = revisions.map((each) => renderExpandable({ ...each, key }, render));
      const intro = html("ol", { class: "messages" }, items, before > 0 && renderGap("Earlier revisions are not shown."));
      ask({ question: `History of ${key}`, label: "Close", intro, submit: () => {} });
    };
    const history = button("History", attempt(showHistory));
    if (isDeleted || isReadOnly) return [isDeleted && html("span", { class: "warning" }, "deleted"), history];
    return [button("Edit", attempt(edit)), history, deleteButton(`Delete the key ${key}?`, { action: "delete_key", ...request })];
  };

  const renderMessage = (message) => {
    const { seq, key, dead_letter: letter } = message;
    if (!seq) return renderEntry(message, "");
    if (kind === "objects") {
      const save = async ({ target }) => {
        target.disabled = true;
        await download({ action: "download_object", account, stream, seq }, key).catch(report);
        target.disabled = false;
      };
      return renderEntry(message, "", button("Download", save), !isReadOnly && deleteButton(`Delete the object ${key}?`, { action: "delete_object", name: key }));
    }
    const question = `Send dead letter ${seq} back to its origin, and delete it from ${stream}?`;
    const item = renderExpandable(message, (shown, showAll) => renderEntry(shown, `${key ? "revision" : "sequence"} ${seq}, `,
      letter && html("span", { class: "warning" }, `dead letter of ${letter}`),
      letter && button("Redrive", () => act({ label: "Redrive", question, request: { action: "redrive", stream, seq } })),
      showAll,
      allowsDeletes && deleteButton(`Delete ${letter ? "dead letter" : "message"} ${seq} from ${stream}?`, { action: "delete_message", seq }),
      ...(key ? keyControls(message) : [])));
    redriveAll.hidden &&= !letter;
    return item;
  };

  // An entry that has not changed keeps its element, and with it the focus and what the user has opened.
  const entries = new WeakMap();
  const renderOrKeep = (message) => {
    const text = JSON.stringify(message);
    const item = [...list.children].find((each) => entries.get(each) === text) ?? renderMessage(message);
    entries.set(item, text);
    return item;
  };

  const begin = () => {
    version = null;
    outdated.textContent = "";
    tail.setAttribute("aria-pressed", false);
    const run = ++runs;
    return () => run === runs && list.isConnected;
  };

  // Shows results as they come, and asks for more until the page is full.
  const show = async (to, isCurrent) => {
    const isBackward = hasSequences && Boolean(to.before || !(to.start || filters.since));
    let position = (place = to), count = 0;
    const current = await read({ action: "read_version" });
    for (let isFirst = true; ; isFirst = false) {
      const page = await read({ action: `read_${kind}`, ...filters, ...position, ...(kind === "keys" && { find_deleted: true }) });
      if (!isCurrent()) return;
      const items = page.messages.map(renderOrKeep), focused = document.activeElement;
      if (isFirst) list.replaceChildren();
      if (!isAscending) items.reverse();
      if (isAscending === isBackward) list.prepend(...items);
      else list.append(...items);
      if (list.contains(focused)) focused.focus({ preventScroll: true });
      if (isFirst || isBackward) neighbours.before = page.before;
      if (isFirst || !isBackward) Object.assign(neighbours, { start: page.newer, hasMore: page.has_more });
      older.disabled = !(hasSequences ? neighbours.before : earlier.length);
      newer.disabled = !neighbours.hasMore;
      if (!hasSequences && !count && items.length && !isFirst) place = position; // Coming back need not search again.
      position = isBackward ? { before: page.before } : { start: page.newer };
      count += items.length;
      stop.hidden = !page.is_partial || count >= PAGE_MESSAGES;
      const reached = `${hasSequences ? "sequence" : "entry"} ${(position.before ?? position.start).toLocaleString("en")}`;
      state.textContent = stop.hidden ? (count ? "" : "Nothing was found.") : `Searching; ${count} found up to ${reached}.`;
      if (stop.hidden) break;
    }
    version = current;
  };
  const go = async (to) => {
    const isCurrent = begin();
    try {
      await show(to, isCurrent);
    } catch (error) {
      if (!isCurrent()) return;
      list.replaceChildren();
      stop.hidden = true;
      state.replaceChildren(html("span", { class: "critical" }, error.message));
    }
  };

  // Keys and objects follow their bucket. Messages would move under the reader, and a search for a text is costly.
  const keepCurrent = async () => {
    const shown = version;
    const current = await read({ action: "read_version" });
    if (version !== shown) return;
    outdated.textContent = "";
    if (current === shown) return;
    const isSelected = !getSelection().isCollapsed && getSelection().containsNode(list, true);
    if (hasSequences || filters.text || isSelected) {
      outdated.textContent = "This list is from before the latest change. Show reads it again.";
      return;
    }
    const isCurrent = begin();
    await show(place, isCurrent).catch((error) => {
      if (isCurrent()) version = shown;
      throw error;
    });
  };
  const watchVersion = async () => {
    for (await pause(VERSION_POLL_MS); list.isConnected; await pause(VERSION_POLL_MS)) {
      if (version === null || isPaused || document.hidden) continue;
      await keepCurrent().catch((error) => (outdated.textContent = `This list may be out of date. ${error.message}`));
    }
  };

  const follow = async () => {
    const isCurrent = begin();
    const { since, until, start, ...others } = readForm(form);
    filters = others;
    isAscending = false;
    tail.setAttribute("aria-pressed", true);
    const latest = async () => {
      const page = await read({ action: "read_messages", ...filters });
      list.replaceChildren(...page.messages.map(renderMessage).reverse());
      return page;
    };
    [state.textContent, stop.hidden] = ["", true];
    for (let page = await latest(); isCurrent(); await pause(POLL_MS)) {
      if (document.hidden) continue;
      // One page a second is the limit, so that a busy stream is sampled instead of copied to the browser.
      if (page.has_more) {
        page = await latest();
        list.append(renderGap("Earlier messages were skipped, because the stream is too busy."));
      } else {
        page = await read({ action: "read_messages", ...filters, start: page.newer });
        if (isCurrent()) addLive(list, page.messages.map(renderMessage));
      }
    }
  };
  const isTailing = () => tail.getAttribute("aria-pressed") === "true";

  const older = button(hasSequences ? "Older" : "Previous", () => go(hasSequences ? { before: neighbours.before } : earlier.pop()));
  const newer = button(hasSequences ? "Newer" : "Next", () => {
    earlier.push(place);
    go({ start: neighbours.start });
  });
  const tail = button("Tail", () => (isTailing() ? begin() : follow().catch((error) => (begin(), report(error)))), { "aria-pressed": "false" });
  const stop = button("Stop", () => {
    begin();
    [stop.hidden, state.textContent] = [true, state.textContent.replace("Searching", "Stopped")];
  }, { hidden: true });
  const redriveAll = button("Send all back", () => act({
    label: "Redrive",
    question: "Send dead letters back to their origins?",
    request: { action: "redrive_all", stream },
    fields: [
      { name: "subject", label: "Only on this subject", value: filters.subject, hint: "all" },
      { name: "origin", label: "Only from this stream", value: filters.origin, hint: "all" },
      { name: "consumer", label: "Only from this consumer", value: filters.consumer, hint: "all" },
    ],
  }), { hidden: true });
  const search = (event) => {
    event?.preventDefault();
    const { start, ...others } = readForm(form);
    [filters, earlier] = [others, []];
    isAscending = !hasSequences || Boolean(start || filters.since);
    go(start ? { start } : {});
  };
  const form = html("form", { class: "controls search", submit: search },
    SEARCH_FIELDS[kind].map(renderField),
    html("div", { class: "controls" }, html("button", {}, "Show"), older, newer, hasSequences && tail, stop, redriveAll));
  search();
  watchVersion();
  return { elements: [form, state, outdated, list], reload: () => isTailing() || go(place) };
};

// Shows the messages on a core subject as they pass.
const renderWatch = ({ account, stream: subject }, _, report) => {
  const list = html("ol", { class: "messages" });
  const poll = (wanted) => post("request", { action: "watch", account, subject: wanted });
  const render = (message) => renderEntry(message, "", message.reply && html("span", { class: "muted" }, `reply to ${message.reply}`));
  let runs = 0;
  const watch = async (run) => {
    await poll("");
    for (; run === runs && list.isConnected; await pause(POLL_MS)) {
      const { messages, has_skipped: hasSkipped } = await poll(subject);
      toggle.textContent = "Stop watching";
      addLive(list, [...messages.map(render), ...(hasSkipped ? [renderGap("Messages were skipped, because the subject is too busy.")] : [])]);
    }
    await poll("");
  };
  const toggle = button("Watch", () => {
    if (toggle.textContent !== "Watch") return void (runs += 1, toggle.disabled = true);
    toggle.textContent = "Starting";
    watch(++runs).catch(report).finally(() => Object.assign(toggle, { textContent: "Watch", disabled: false }));
  });
  const effect = html("span", { class: "muted" }, 'While you watch, a request that nobody serves times out instead of getting "no responders".');
  return { elements: [html("p", { class: "controls" }, toggle, effect), list], reload: () => {} };
};
