// Renders the sections of `pages/layout.py`.

const SEARCH_DELAY_MS = 250;
const LABEL_CHARS_MAX = 12;
const UNWRAPPED_CHARS_MAX = 12;
const IPV4_WITH_PORT = /^(\d{1,3}(?:\.\d{1,3}){3}:)(\d{1,5})$/;

const withParameters = (changes) => {
  const parameters = new URLSearchParams(location.search);
  for (const [name, value] of Object.entries(changes)) value ? parameters.set(name, value) : parameters.delete(name);
  return `?${parameters}`;
};

const renderFacts = ({ items, is_large: isLarge }) => {
  const shown = Object.entries(items).filter(([, value]) => value !== "");
  const isLong = (value) => (value.text ?? value).length > 32;
  const item = ([label, value]) => html("div", { class: isLong(value) && "long" }, html("dt", {}, label), html("dd", {}, renderValue(value)));
  return [html("dl", { class: isLarge && "large" }, shown.map(item))];
};

const renderCode = ({ title, text }) => [html("pre", { class: "scrollable", tabindex: 0, role: "region", "aria-label": title }, text)];

const renderSettings = ({ items, json }) =>
  [...renderFacts({ items }), html("details", {}, html("summary", {}, "JSON"), renderCode({ title: "JSON", text: json }))];

const renderPager = ({ offset, total, reachable, size }) => {
  const end = Math.min(offset + size, total), number = (value) => value.toLocaleString("en");
  const step = (label, to, isPossible) => isPossible && html("a", { href: withParameters({ offset: to }) }, label);
  const last = Math.floor((reachable - 1) / size) * size;
  const limit = reachable < total && `In this order, the list ends after ${number(reachable)} rows.`;
  return html("nav", { class: "controls", "aria-label": "Pages" },
    html("span", { class: "muted" }, offset < total ? `${number(offset + 1)} to ${number(end)} of ${number(total)}` : ""),
    step("First", 0, offset > 0), step("Previous", Math.max(offset - size, 0), offset > 0),
    step("Next", offset + size, end < reachable), step("Last", last, end < reachable),
    limit && html("span", { class: "muted" }, limit));
};

const renderTable = ({ title, columns, rows, empty, paging, more }) => {
  const header = ({ title: label, sort, is_number: isNumber }) => {
    const order = paging && sort === paging.sort && (isNumber ? "descending" : "ascending");
    const content = paging && sort ? html("a", { href: withParameters({ sort, offset: 0 }) }, label) : label;
    return html("th", { scope: "col", class: isNumber && "number", "aria-sort": order }, content);
  };
  const cell = (row) => (column, at) => {
    const value = row[at] ?? "";
    const attributes = { scope: !at && "row", class: column.is_number && "number", "data-label": column.title };
    // An address may wrap only before its port.
    const address = at > 0 && typeof value === "string" && IPV4_WITH_PORT.exec(value);
    if (address) return html("td", attributes, address[1], html("wbr", {}), address[2]);
    const mayWrap = (value.text ?? value).length > UNWRAPPED_CHARS_MAX;
    return html(at ? "td" : "th", { ...attributes, "data-wraps": mayWrap }, renderValue(value));
  };
  const body = html("tbody", {}, rows.map((row) => html("tr", {}, columns.map(cell(row)))));
  const table = html("table", {}, html("thead", {}, html("tr", {}, columns.map(header))), body);
  const scroller = html("div", { class: "scrollable", tabindex: 0, role: "region", "aria-label": title }, table);
  return [rows.length ? scroller : html("p", { class: "muted" }, empty), paging && renderPager(paging), more && renderValue(more)];
};

const renderSearch = (paging, refresh) => {
  let timer;
  const input = (event) => {
    history.replaceState(null, "", withParameters({ search: event.target.value, offset: 0 }));
    clearTimeout(timer);
    timer = setTimeout(refresh, SEARCH_DELAY_MS);
  };
  const label = `Search by ${paging.search_label}`, value = new URLSearchParams(location.search).get("search") ?? "";
  return html("input", { type: "search", placeholder: label, "aria-label": label, value, input });
};

const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? html("code", {}, part) : part));

const renderProblems = ({ items, note }) => {
  const describe = ({ problem, href }) => [
    html("div", { class: "controls" },
      html("a", { href, class: problem.severity }, problem.title),
      html("span", { class: "muted" }, problem.is_first_seen ? "first seen " : "began ", renderTime(problem.since))),
    html("p", {}, problem.cause),
  ];
  const fold = ({ others, others_total: total }) => html("details", {},
    html("summary", {}, `${counted(total, "more problem")} of this kind`),
    html("ol", {}, others.map((each) => html("li", {}, describe(each)))),
    total > others.length && html("p", { class: "muted" }, `These are the first ${others.length}.`));
  const item = (entry) => html("li", { class: `problem ${entry.problem.severity}-edge` },
    describe(entry),
    entry.others_total > 0 && fold(entry),
    html("p", { class: "muted" }, withCode(entry.problem.action), " ", html("a", { href: entry.runbook, class: "runbook" }, "Runbook")));
  return [items.length > 0 && html("ol", {}, items.map(item)), note && html("p", { class: "ok" }, note)];
};

// Shows the values of the step under the pointer. The first and the last line of the time axis give the scale.
const followPointer = (drawn, values, stepS) => {
  const tip = html("div", { class: "tip", role: "status", hidden: true }), rule = svg("path", { class: "rule" });
  const ticks = [...drawn.querySelectorAll(".axis.x path")];
  ticks.at(-1).parentNode.append(rule);
  const pointermove = ({ clientX }) => {
    const [start, end] = [ticks[0], ticks.at(-1)].map((tick) => tick.getBoundingClientRect().left);
    const last = values.length - 1, step = Math.min(Math.max(Math.round((end - clientX) / (end - start) * last), 0), last);
    const [first, now] = [ticks[0], ticks.at(-1)].map((tick) => tick.getBBox());
    rule.setAttribute("d", `M${now.x - (now.x - first.x) * step / last} ${now.y}v${now.height}`);
    tip.textContent = `${new Date(Date.now() - step * stepS * 1000).toLocaleTimeString()}: ${values[step] || "no data"}`;
    tip.hidden = false;
  };
  const pointerleave = () => {
    tip.hidden = true;
    rule.removeAttribute("d");
  };
  fill(drawn, { pointermove, pointerleave }, []);
  return tip;
};

const renderChart = ({ title, svg: picture, legend, values, step_s: stepS }) => {
  const drawn = picture && new DOMParser().parseFromString(picture, "image/svg+xml").documentElement;
  const caption = html("figcaption", {}, legend.map((text, at) => html("span", { class: drawn && `line-${at}` }, text)));
  if (!drawn) return [html("figure", {}, caption)];
  return [html("figure", {}, fill(drawn, { class: "chart", role: "img", "aria-label": title }, []), followPointer(drawn, values, stepS), caption)];
};

const renderText = ({ paragraphs }) => paragraphs.map((text) => html("p", { class: "prose" }, withCode(text)));

const renderLookup = ({ href, parameter, label, value }) => {
  const submit = (event) => {
    event.preventDefault();
    location.search = `${href}&${new URLSearchParams(readForm(event.target))}`;
  };
  return [html("form", { class: "controls", submit }, renderField({ name: parameter, label, value }), html("button", {}, "Look up"))];
};

const renderTopology = ({ width, height, nodes, edges }) => {
  const edge = (ends) => {
    const [from, to] = ends.map((at) => nodes[at]);
    return svg("line", { x1: from.x, y1: from.y, x2: to.x, y2: to.y, class: from.kind !== to.kind && "remote" });
  };
  const shapes = {
    server: () => svg("circle", { r: 13 }),
    gateway: () => svg("rect", { x: -18, y: -11, width: 36, height: 22, rx: 5 }),
    leafnode: () => svg("path", { d: "M0 -13 13 0 0 13 -13 0Z" }),
  };
  const node = ({ label, kind, x, y }) => {
    const short = label.text.length > LABEL_CHARS_MAX ? `${label.text.slice(0, LABEL_CHARS_MAX - 1)}…` : label.text;
    const state = { warning: ", has a problem", critical: ", has a critical problem" }[label.tone] ?? "";
    const name = `${kind} ${label.text}${state}`, mark = state && svg("text", { y: 5, class: "mark" }, "!");
    return svg("a", { href: label.href, "aria-label": name, class: `node ${kind} ${label.tone ?? ""}` },
      svg("g", { transform: `translate(${x} ${y})` }, svg("title", {}, name), shapes[kind](), mark, svg("text", { y: 30 }, short)));
  };
  const caption = html("figcaption", {}, "Circles are servers, boxes are other clusters, and diamonds are leafnodes.");
  return [html("figure", {}, svg("svg", { class: "topology", viewBox: `0 0 ${width} ${height}` }, edges.map(edge), nodes.map(node)), caption)];
};

const renderReceiver = (receiver) => {
  const name = receiver.name || receiver.server || receiver.cluster || (receiver.ip ? `${receiver.ip}:${receiver.port}` : "");
  const subject = receiver.subscription ? ` subscribed to ${receiver.subscription}` : "";
  const queue = receiver.queue ? `, queue group ${receiver.queue} (${receiver.weight})` : "";
  const denied = receiver.denied ? ", blocked by a deny permission" : "";
  const there = receiver.there?.length > 0 && html("ul", {}, receiver.there.map(renderReceiver));
  return html("li", {}, `${receiver.hop} ${name}${subject}${queue}${denied}`, there);
};

const renderDeliveryForm = ({ account }) => {
  const sentence = html("p", { role: "status" }, "Nothing is published."), receivers = html("ul", { id: "receivers" });
  const explain = async (query) => {
    const response = await fetch(`why/delivery?${query}`, { headers: authorization(), signal: AbortSignal.timeout(READ_TIMEOUT_MS) });
    return response.ok ? response.json() : { sentence: await response.text(), cases: [] };
  };
  const submit = async (event) => {
    event.preventDefault();
    const query = new URLSearchParams({ account, subject: event.target.elements.subject.value.trim() });
    sentence.textContent = "Asking the servers.";
    receivers.replaceChildren();
    const result = await explain(query).catch((error) => ({ sentence: `There is no answer: ${describeFailure(error)}.`, cases: [] }));
    sentence.textContent = result.sentence;
    receivers.replaceChildren(...result.cases.flatMap((entry) => entry.receivers.map(renderReceiver)));
  };
  const subject = renderField({ name: "subject", label: "Subject" });
  return [html("form", { id: "why", class: "controls", submit }, subject, html("button", {}, "Explain")), sentence, receivers];
};

const RENDERERS = {
  Facts: renderFacts,
  Table: renderTable,
  Problems: renderProblems,
  Chart: renderChart,
  Topology: renderTopology,
  Code: renderCode,
  Settings: renderSettings,
  Text: renderText,
  Lookup: renderLookup,
  Tools: renderTools,
  DeliveryForm: renderDeliveryForm,
};
