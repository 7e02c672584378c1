"use strict";
// Polls `ui/data` every two seconds and derives rates from counter deltas. Data is inserted as text, never as HTML.
const POLL_INTERVAL_MS = 2000, HISTORY_SAMPLES = 90, MAP_NAMES_MAX = 24;
const $ = (id) => document.getElementById(id);
const history = [];
let previous = null, paused = false;

const createElement = (tag, attributes = {}, ...children) => {
  const svg = ["line", "circle", "text", "polyline", "g", "title"].includes(tag);
  const element = svg ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
};
const formatScaled = (value, step, units) => {
  let index = 0;
  while (value >= step && index < units.length - 1) { value /= step; index += 1; }
  return (index === 0 || value >= 100 ? Math.round(value).toLocaleString("en") : value.toFixed(1)) + units[index];
};
const formatCount = (value) => formatScaled(value, 1000, ["", " k", " M", " G", " T"]);
const formatBytes = (value) => formatScaled(value, 1024, [" B", " KiB", " MiB", " GiB", " TiB"]);
const formatAge = (ms) => {
  const seconds = Math.max(0, Math.round(ms / 1000));
  for (const [unit, size] of [["d", 86400], ["h", 3600], ["min", 60]]) if (seconds >= size) return `${Math.floor(seconds / size)} ${unit}`;
  return `${seconds} s`;
};
const serverBadge = (server) => server.error ? ["bad", server.error] : server.health === "ok" ? ["good", "healthy"] : ["warn", server.health];

// A column is [title, CSS class, function from a row to text or an element]. The first column is the row header. Cells
// for which `isBlank` returns true stay empty.
const renderTable = (table, columns, rows, emptyText, isBlank = () => false) => {
  if (!rows.length) return table.replaceChildren(createElement("tbody", {}, createElement("tr", {}, createElement("td", { class: "empty" }, emptyText))));
  const head = createElement("tr", {}, ...columns.map(([title, kind]) => createElement("th", { scope: "col", class: kind }, title)));
  const cell = (row) => ([title, kind, renderCell], index) => createElement(index ? "td" : "th", index ? { class: kind } : { scope: "row" }, isBlank(row, title) ? "" : renderCell(row));
  table.replaceChildren(createElement("thead", {}, head), createElement("tbody", {}, ...rows.map((row) => createElement("tr", {}, ...columns.map(cell(row))))));
};

const addRates = (data) => {
  const seconds = previous ? (data.now_ms - previous.now_ms) / 1000 : 0;
  const rate = (current, earlier, name) => (earlier && seconds > 0 && current[name] >= earlier[name] ? (current[name] - earlier[name]) / seconds : 0);
  const traffic = ["in_msgs", "out_msgs", "in_bytes", "out_bytes"];
  for (const [kind, counters] of [["servers", traffic], ["accounts", traffic], ["streams", ["stored"]], ["consumers", ["sent"]]]) {
    const known = new Map((previous ? previous[kind] : []).map((entry) => [entry.id, entry]));
    for (const entry of data[kind]) for (const name of counters) entry[`${name}_s`] = rate(entry, known.get(entry.id), name);
  }
  for (const server of data.servers) {
    const known = previous && previous.servers.find((entry) => entry.id === server.id);
    for (const route of server.routes || []) {
      const earlier = known && (known.routes || []).find((entry) => entry.name === route.name);
      route.out_msgs_s = rate(route, earlier, "out_msgs");
    }
  }
};
const sum = (list, name) => list.reduce((total, entry) => total + (entry[name] || 0), 0);

const drawRate = () => {
  const [left, right, top, bottom] = [52, 632, 10, 222], peak = Math.max(10, ...history.flatMap((p) => [p.in, p.out]));
  const magnitude = 10 ** Math.floor(Math.log10(peak)), ceiling = [1, 2, 5, 10].find((n) => n * magnitude >= peak) * magnitude;
  const x = (index) => right - ((history.length - 1 - index) * (right - left)) / (HISTORY_SAMPLES - 1), y = (value) => bottom - (value / ceiling) * (bottom - top);
  const parts = [0, 0.5, 1].flatMap((fraction) => [
    createElement("line", { class: "grid", x1: left, x2: right, y1: y(fraction * ceiling), y2: y(fraction * ceiling) }),
    createElement("text", { x: left - 6, y: y(fraction * ceiling) + 4, "text-anchor": "end" }, formatCount(fraction * ceiling)),
  ]);
  parts.push(createElement("text", { x: left, y: 243 }, `${(HISTORY_SAMPLES * POLL_INTERVAL_MS) / 60000} min ago`), createElement("text", { x: right, y: 243, "text-anchor": "end" }, "now"));
  for (const name of ["in", "out"]) {
    parts.push(createElement("polyline", { class: `series ${name}`, points: history.map((p, index) => `${x(index).toFixed(1)},${y(p[name]).toFixed(1)}`).join(" ") }));
  }
  $("rate").replaceChildren(...parts);
  const last = history[history.length - 1];
  $("rate-now").textContent = `Now ${formatCount(last.in)} received and ${formatCount(last.out)} sent per second`;
};

const drawMap = (servers) => {
  const size = servers.length, isCrowded = size > MAP_NAMES_MAX, positions = new Map();
  servers.forEach((server, index) => {
    const angle = (2 * Math.PI * index) / size - Math.PI / 2, spread = size === 1 ? 0 : 1;
    positions.set(server.name, [240 + spread * 165 * Math.cos(angle), 145 + spread * 102 * Math.sin(angle), angle]);
  });
  const edges = new Map();
  for (const server of servers) for (const route of server.routes || []) {
    const key = [server.name, route.name].sort().join("\n");
    edges.set(key, (edges.get(key) || 0) + (route.out_msgs_s || 0));
  }
  const busiest = Math.max(1, ...edges.values()), lines = [], names = [];
  for (const [key, flow] of edges) {
    const [from, to] = key.split("\n").map((name) => positions.get(name));
    if (!from || !to) continue;
    const title = createElement("title", {}, `${key.replace("\n", " and ")}: ${formatCount(flow)} messages per second`);
    lines.push(createElement("line", { class: "edge", x1: from[0], y1: from[1], x2: to[0], y2: to[1], "stroke-width": (isCrowded ? 0.4 : 1.2) + (6 * flow) / busiest }, title));
    if (size <= 6 && flow >= 1) names.push(createElement("text", { x: (from[0] + to[0]) / 2, y: (from[1] + to[1]) / 2 + 4, class: "flow", "text-anchor": "middle" }, `${formatCount(flow)}/s`));
  }
  for (const server of servers) {
    const [x, y, angle] = positions.get(server.name), [kind, text] = serverBadge(server), radius = isCrowded ? 6 : 13;
    names.push(createElement("circle", { class: `node ${kind}`, cx: x, cy: y, r: radius }, createElement("title", {}, `${server.name}: ${text}`)));
    if (!isCrowded) names.push(createElement("text", { class: "name", x, y: y + (Math.sin(angle) < -0.3 ? -19 : 29), "text-anchor": "middle" }, server.name));
  }
  $("map").replaceChildren(...lines, ...names);
  $("map-text").textContent = edges.size ? `${size} servers, ${edges.size} connected pairs; thicker lines carry more traffic` : "No routes to other servers";
};

const roleMemory = (data, server) => {
  const node = data.nodes.find((entry) => entry.name === server.name);
  return node ? Object.values(node.memory).reduce((total, entry) => total + entry, 0) : server.memory || 0;
};
const groupBadge = (group) => !group.has_quorum ? ["bad", "no quorum"] : group.healthy < group.replicas ? ["warn", "degraded"] : ["good", "ok"];

const renderCluster = (data) => {
  const roles = [...new Set(data.nodes.flatMap((node) => Object.keys(node.memory)))];
  renderTable($("nodes"), [
    ["Server", "", (n) => n.name],
    ["Disk free", "", (n) => n.disk ? `${formatBytes(n.disk.free_bytes)} of ${formatBytes(n.disk.total_bytes)}` : ""],
    ["WAL", "", (n) => n.disk ? formatBytes(n.disk.wal_bytes) : ""],
    ...roles.map((role) => [role, "", (n) => role in n.memory ? formatBytes(n.memory[role]) : ""]),
  ], data.nodes, "No natsfleet node is responding");
  renderTable($("groups"), [
    ["Group", "", (g) => g.stream || "meta group"], ["Account", "text", (g) => g.account],
    ["Quorum", "text", (g) => createElement("span", { class: groupBadge(g)[0] }, groupBadge(g)[1])],
    ["Replicas", "", (g) => `${g.healthy} of ${g.replicas}`], ["Leader", "text", (g) => g.leader],
    ["Lag", "", (g) => formatCount(g.lag)], ["Problems", "text", (g) => g.problems.join("; ")],
  ], data.groups, "JetStream is not running on this node");
  renderTable($("sources"), [
    ["Stream", "", (s) => s.stream], ["Account", "text", (s) => s.account], ["Origin", "text", (s) => s.origin], ["Lag", "", (s) => formatCount(s.lag)],
    ["State", "text", (s) => createElement("span", { class: s.problem ? "bad" : "good" }, s.problem || "connected")],
  ], data.sources, "No stream has a mirror or source");
};

const render = (data) => {
  addRates(data);
  const servers = data.servers.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true })), unhealthy = servers.filter((entry) => serverBadge(entry)[0] !== "good");
  $("title").textContent = data.cluster ? `Cluster ${data.cluster}` : data.own;
  document.title = `${unhealthy.length ? `${unhealthy.length} unhealthy, ` : ""}${data.cluster || data.own}`;
  const isDegraded = data.groups.some((group) => groupBadge(group)[0] !== "good") || data.sources.some((source) => source.problem);
  $("state").className = `state ${unhealthy.length ? (unhealthy.some((entry) => entry.error) ? "bad" : "warn") : isDegraded ? "warn" : "good"}`;
  const state = unhealthy.length ? `${unhealthy.length} of ${servers.length} servers need attention: ${unhealthy.slice(0, 5).map((entry) => entry.name).join(", ")}` : `${servers.length === 1 ? "The server is" : `All ${servers.length} servers are`} healthy${isDegraded ? ", but replicas or sources need attention" : ""}`;
  if ($("state").textContent !== state) $("state").textContent = state;
  const totals = [
    ["Servers online", `${servers.filter((entry) => !entry.error).length} of ${servers.length}`],
    ["Received", `${formatCount(sum(servers, "in_msgs_s"))}/s`], ["Sent", `${formatCount(sum(servers, "out_msgs_s"))}/s`],
    ["Received data", `${formatBytes(sum(servers, "in_bytes_s"))}/s`], ["Sent data", `${formatBytes(sum(servers, "out_bytes_s"))}/s`],
    ["Connections", formatCount(sum(servers, "connections"))], ["Subscriptions", formatCount(sum(servers, "subscriptions"))],
    ["Slow consumers", formatCount(sum(servers, "slow_consumers"))],
  ];
  $("totals").replaceChildren(...totals.map(([name, value]) => createElement("div", {}, createElement("dt", {}, name), createElement("dd", {}, value))));
  if (previous) {
    history.push({ in: sum(servers, "in_msgs_s"), out: sum(servers, "out_msgs_s") });
    if (history.length > HISTORY_SAMPLES) history.shift();
    drawRate();
  }
  drawMap(servers);
  renderCluster(data);
  renderTable($("servers"), [
    ["Server", "", (s) => s.name], ["Health", "text", (s) => createElement("span", { class: serverBadge(s)[0] }, serverBadge(s)[1])],
    ["Connections", "", (s) => formatCount(s.connections || 0)], ["Subscriptions", "", (s) => formatCount(s.subscriptions || 0)],
    ["Received/s", "", (s) => formatCount(s.in_msgs_s)], ["Sent/s", "", (s) => formatCount(s.out_msgs_s)], ["Sent data/s", "", (s) => formatBytes(s.out_bytes_s)],
    ["CPU", "", (s) => { const span = createElement("span"); span.append(createElement("meter", { min: 0, max: 100 * (s.cores || 1), value: s.cpu || 0, "aria-hidden": "true" }), `${Math.round(s.cpu || 0)} %`); return span; }],
    ["Memory", "", (s) => formatBytes(roleMemory(data, s))], ["Slow", "", (s) => formatCount(s.slow_consumers || 0)],
    ["Uptime", "", (s) => formatAge(data.now_ms - s.started_ms)],
  ], [...unhealthy, ...servers.filter((entry) => !unhealthy.includes(entry))], "No server is responding", (s, title) => s.error && !["Server", "Health"].includes(title));
  renderTable($("accounts"), [
    ["Account", "", (a) => a.id], ["Connections", "", (a) => formatCount(a.connections)], ["Leafnodes", "", (a) => formatCount(a.leafnodes)], ["Subscriptions", "", (a) => formatCount(a.subscriptions)],
    ["In/s", "", (a) => formatCount(a.in_msgs_s)], ["Out/s", "", (a) => formatCount(a.out_msgs_s)], ["Slow", "", (a) => formatCount(a.slow_consumers)],
  ], data.accounts, "No active accounts");
  renderTable($("slow"), [
    ["Client", "", (c) => c.name || `${c.ip}:${c.port}`], ["Server", "text", (c) => c.server], ["Account", "text", (c) => c.account || ""], ["Reason", "text", (c) => c.reason], ["Disconnected", "", (c) => `${formatAge(data.now_ms - Date.parse(c.stop))} ago`],
  ], data.slow, "No slow consumers were disconnected");
  renderTable($("streams"), [
    ["Stream", "", (s) => s.name], ["Account", "text", (s) => s.account], ["Leader", "text", (s) => s.leader], ["Messages", "", (s) => formatCount(s.messages)], ["Size", "", (s) => formatBytes(s.bytes)], ["Stored/s", "", (s) => formatCount(s.stored_s)], ["Consumers", "", (s) => formatCount(s.consumers)],
  ], data.streams, data.jetstream ? "There are no streams yet" : "None of these servers has JetStream enabled");
  renderTable($("consumers"), [
    ["Consumer", "", (c) => c.name], ["Stream", "text", (c) => c.stream], ["Account", "text", (c) => c.account], ["Pending", "", (c) => formatCount(c.pending)], ["Unacked", "", (c) => formatCount(c.unacknowledged)], ["Redelivered", "", (c) => formatCount(c.redelivered)], ["Sent/s", "", (c) => formatCount(c.sent_s)],
  ], data.consumers, data.consumers_total ? `${formatCount(data.consumers_total)} consumers are too isCrowded to list; see /metrics` : "There are no consumers");
  previous = data;
};

const refresh = async () => {
  if (!paused && !document.hidden) {
    try {
      const response = await fetch("ui/data", { cache: "no-store" });
      if (!response.ok) throw new Error(await response.text());
      render(await response.json());
    } catch (error) {
      $("state").className = "state bad";
      $("state").textContent = `Cannot load data from the monitor: ${error.message}`;
    }
  }
  setTimeout(refresh, POLL_INTERVAL_MS);
};
$("pause").addEventListener("click", () => {
  paused = !paused;
  $("pause").setAttribute("aria-pressed", paused);
  $("pause").textContent = paused ? "Resume" : "Pause";
});

const renderReceiver = (receiver) => {
  const label = receiver.name || receiver.server || receiver.cluster || (receiver.ip ? `${receiver.ip}:${receiver.port}` : receiver.hop);
  const queue = receiver.queue ? `, queue group ${receiver.queue} (${receiver.weight})` : "";
  const item = createElement("li", {}, `${receiver.hop} ${label}${receiver.subscription ? ` subscribed to ${receiver.subscription}` : ""}${queue}${receiver.denied ? ", blocked by a deny permission" : ""}`);
  if (receiver.there && receiver.there.length) item.append(createElement("ul", {}, ...receiver.there.map(renderReceiver)));
  return item;
};
$("why").addEventListener("submit", async (event) => {
  event.preventDefault();
  const response = await fetch(`why/delivery?${new URLSearchParams(new FormData(event.target))}`);
  const result = response.ok ? await response.json() : { sentence: await response.text(), cases: [] };
  $("explanation").textContent = result.sentence;
  $("receivers").replaceChildren(...result.cases.flatMap((entry) => entry.receivers.map(renderReceiver)));
});
refresh();
