"use strict";
// Figures come from `ui/data` every two seconds; rates are differences of counters. All text goes in as text, never as HTML.
const EVERY_MS = 2000, KEPT = 90, MAP_NAMES_MAX = 24;
const $ = (id) => document.getElementById(id);
const history = [];
let before = null, paused = false;

const make = (tag, attributes = {}, ...children) => {
  const svg = ["line", "circle", "text", "polyline", "g", "title"].includes(tag);
  const element = svg ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
};
const scaled = (value, step, units) => {
  let at = 0;
  while (value >= step && at < units.length - 1) { value /= step; at += 1; }
  return (at === 0 || value >= 100 ? Math.round(value).toLocaleString("en") : value.toFixed(1)) + units[at];
};
const count = (value) => scaled(value, 1000, ["", " k", " M", " G", " T"]);
const bytes = (value) => scaled(value, 1024, [" B", " KiB", " MiB", " GiB", " TiB"]);
const age = (ms) => {
  const seconds = Math.max(0, Math.round(ms / 1000));
  for (const [unit, size] of [["d", 86400], ["h", 3600], ["min", 60]]) if (seconds >= size) return `${Math.floor(seconds / size)} ${unit}`;
  return `${seconds} s`;
};
const badge = (server) => server.error ? ["bad", server.error] : server.health === "ok" ? ["good", "healthy"] : ["warn", server.health];

// Rows: the first cell names its row. A column is [title, class, text or element of a row]; what is `unknown` stays empty.
const fill = (table, columns, rows, none, unknown = () => false) => {
  if (!rows.length) return table.replaceChildren(make("tbody", {}, make("tr", {}, make("td", { class: "none" }, none))));
  const head = make("tr", {}, ...columns.map(([title, kind]) => make("th", { scope: "col", class: kind }, title)));
  const cell = (row) => ([title, kind, show], at) => make(at ? "td" : "th", at ? { class: kind } : { scope: "row" }, unknown(row, title) ? "" : show(row));
  table.replaceChildren(make("thead", {}, head), make("tbody", {}, ...rows.map((row) => make("tr", {}, ...columns.map(cell(row))))));
};

const rates = (data) => {
  const seconds = before ? (data.now_ms - before.now_ms) / 1000 : 0;
  const rate = (now, then, name) => (then && seconds > 0 && now[name] >= then[name] ? (now[name] - then[name]) / seconds : 0);
  const traffic = ["in_msgs", "out_msgs", "in_bytes", "out_bytes"];
  for (const [kind, counters] of [["servers", traffic], ["accounts", traffic], ["streams", ["stored"]], ["consumers", ["sent"]]]) {
    const known = new Map((before ? before[kind] : []).map((each) => [each.id, each]));
    for (const each of data[kind]) for (const name of counters) each[`${name}_s`] = rate(each, known.get(each.id), name);
  }
  for (const server of data.servers) {
    const known = before && before.servers.find((each) => each.id === server.id);
    for (const route of server.routes || []) {
      const then = known && (known.routes || []).find((each) => each.name === route.name);
      route.out_msgs_s = rate(route, then, "out_msgs");
    }
  }
};
const sum = (list, name) => list.reduce((total, each) => total + (each[name] || 0), 0);

const drawRate = () => {
  const [left, right, top, bottom] = [52, 632, 10, 222], most = Math.max(10, ...history.flatMap((p) => [p.in, p.out]));
  const magnitude = 10 ** Math.floor(Math.log10(most)), ceiling = [1, 2, 5, 10].find((n) => n * magnitude >= most) * magnitude;
  const x = (at) => right - ((history.length - 1 - at) * (right - left)) / (KEPT - 1), y = (value) => bottom - (value / ceiling) * (bottom - top);
  const parts = [0, 0.5, 1].flatMap((share) => [
    make("line", { class: "grid", x1: left, x2: right, y1: y(share * ceiling), y2: y(share * ceiling) }),
    make("text", { x: left - 6, y: y(share * ceiling) + 4, "text-anchor": "end" }, count(share * ceiling)),
  ]);
  parts.push(make("text", { x: left, y: 243 }, `${(KEPT * EVERY_MS) / 60000} min ago`), make("text", { x: right, y: 243, "text-anchor": "end" }, "now"));
  for (const name of ["in", "out"]) {
    parts.push(make("polyline", { class: `series ${name}`, points: history.map((p, at) => `${x(at).toFixed(1)},${y(p[name]).toFixed(1)}`).join(" ") }));
  }
  $("rate").replaceChildren(...parts);
  const last = history[history.length - 1];
  $("rate-now").textContent = `Now ${count(last.in)} received and ${count(last.out)} sent per second`;
};

const drawMap = (servers) => {
  const size = servers.length, many = size > MAP_NAMES_MAX, places = new Map();
  servers.forEach((server, at) => {
    const angle = (2 * Math.PI * at) / size - Math.PI / 2, alone = size === 1 ? 0 : 1;
    places.set(server.name, [240 + alone * 165 * Math.cos(angle), 145 + alone * 102 * Math.sin(angle), angle]);
  });
  const edges = new Map();
  for (const server of servers) for (const route of server.routes || []) {
    const key = [server.name, route.name].sort().join("\n");
    edges.set(key, (edges.get(key) || 0) + (route.out_msgs_s || 0));
  }
  const busiest = Math.max(1, ...edges.values()), lines = [], names = [];
  for (const [key, flow] of edges) {
    const [from, to] = key.split("\n").map((name) => places.get(name));
    if (!from || !to) continue;
    const title = make("title", {}, `${key.replace("\n", " and ")}: ${count(flow)} messages per second`);
    lines.push(make("line", { class: "edge", x1: from[0], y1: from[1], x2: to[0], y2: to[1], "stroke-width": (many ? 0.4 : 1.2) + (6 * flow) / busiest }, title));
    if (size <= 6 && flow >= 1) names.push(make("text", { x: (from[0] + to[0]) / 2, y: (from[1] + to[1]) / 2 + 4, class: "flow", "text-anchor": "middle" }, `${count(flow)}/s`));
  }
  for (const server of servers) {
    const [x, y, angle] = places.get(server.name), [kind, text] = badge(server), radius = many ? 6 : 13;
    names.push(make("circle", { class: `node ${kind}`, cx: x, cy: y, r: radius }, make("title", {}, `${server.name}: ${text}`)));
    if (!many) names.push(make("text", { class: "name", x, y: y + (Math.sin(angle) < -0.3 ? -19 : 29), "text-anchor": "middle" }, server.name));
  }
  $("map").replaceChildren(...lines, ...names);
  $("map-text").textContent = edges.size ? `${size} servers, ${edges.size} pairs of them connected; a thicker line carries more` : "No routes to other servers";
};

const roleMemory = (data, server) => {
  const node = data.nodes.find((each) => each.name === server.name);
  return node ? Object.values(node.memory).reduce((total, each) => total + each, 0) : server.memory || 0;
};
const groupBadge = (group) => !group.has_quorum ? ["bad", "no quorum"] : group.healthy < group.replicas ? ["warn", "degraded"] : ["good", "ok"];

const showCluster = (data) => {
  const roles = [...new Set(data.nodes.flatMap((node) => Object.keys(node.memory)))];
  fill($("nodes"), [
    ["Server", "", (n) => n.name],
    ["Disk free", "", (n) => n.disk ? `${bytes(n.disk.free_bytes)} of ${bytes(n.disk.total_bytes)}` : ""],
    ["WAL", "", (n) => n.disk ? bytes(n.disk.wal_bytes) : ""],
    ...roles.map((role) => [role, "", (n) => role in n.memory ? bytes(n.memory[role]) : ""]),
  ], data.nodes, "No natsfleet node answers");
  fill($("groups"), [
    ["Group", "", (g) => g.stream || "meta group"], ["Account", "text", (g) => g.account],
    ["Quorum", "text", (g) => make("span", { class: groupBadge(g)[0] }, groupBadge(g)[1])],
    ["Replicas", "", (g) => `${g.healthy} of ${g.replicas}`], ["Leader", "text", (g) => g.leader],
    ["Lag", "", (g) => count(g.lag)], ["Problems", "text", (g) => g.problems.join("; ")],
  ], data.groups, "This node runs no JetStream");
  fill($("sources"), [
    ["Stream", "", (s) => s.stream], ["Account", "text", (s) => s.account], ["Origin", "text", (s) => s.origin], ["Lag", "", (s) => count(s.lag)],
    ["State", "text", (s) => make("span", { class: s.problem ? "bad" : "good" }, s.problem || "connected")],
  ], data.sources, "No stream has a mirror or source");
};

const show = (data) => {
  rates(data);
  const servers = data.servers.sort((one, other) => one.name.localeCompare(other.name, "en", { numeric: true })), sick = servers.filter((each) => badge(each)[0] !== "good");
  $("title").textContent = data.cluster ? `Cluster ${data.cluster}` : data.own;
  document.title = `${sick.length ? `${sick.length} unhealthy, ` : ""}${data.cluster || data.own}`;
  const troubled = data.groups.some((group) => groupBadge(group)[0] !== "good") || data.sources.some((source) => source.problem);
  $("state").className = `state ${sick.length ? (sick.some((each) => each.error) ? "bad" : "warn") : troubled ? "warn" : "good"}`;
  const state = sick.length ? `${sick.length} of ${servers.length} servers need attention: ${sick.slice(0, 5).map((each) => each.name).join(", ")}` : `${servers.length === 1 ? "The server is" : `All ${servers.length} servers are`} healthy${troubled ? ", but replicas or sources need attention" : ""}`;
  if ($("state").textContent !== state) $("state").textContent = state;
  const totals = [
    ["Servers present", `${servers.filter((each) => !each.error).length} of ${servers.length}`],
    ["Received", `${count(sum(servers, "in_msgs_s"))}/s`], ["Sent", `${count(sum(servers, "out_msgs_s"))}/s`],
    ["Received data", `${bytes(sum(servers, "in_bytes_s"))}/s`], ["Sent data", `${bytes(sum(servers, "out_bytes_s"))}/s`],
    ["Connections", count(sum(servers, "connections"))], ["Subscriptions", count(sum(servers, "subscriptions"))],
    ["Slow consumers", count(sum(servers, "slow_consumers"))],
  ];
  $("totals").replaceChildren(...totals.map(([name, value]) => make("div", {}, make("dt", {}, name), make("dd", {}, value))));
  if (before) {
    history.push({ in: sum(servers, "in_msgs_s"), out: sum(servers, "out_msgs_s") });
    if (history.length > KEPT) history.shift();
    drawRate();
  }
  drawMap(servers);
  showCluster(data);
  fill($("servers"), [
    ["Server", "", (s) => s.name], ["Health", "text", (s) => make("span", { class: badge(s)[0] }, badge(s)[1])],
    ["Connections", "", (s) => count(s.connections || 0)], ["Subscriptions", "", (s) => count(s.subscriptions || 0)],
    ["Received/s", "", (s) => count(s.in_msgs_s)], ["Sent/s", "", (s) => count(s.out_msgs_s)], ["Sent data/s", "", (s) => bytes(s.out_bytes_s)],
    ["CPU", "", (s) => { const span = make("span"); span.append(make("meter", { min: 0, max: 100 * (s.cores || 1), value: s.cpu || 0, "aria-hidden": "true" }), `${Math.round(s.cpu || 0)} %`); return span; }],
    ["Memory", "", (s) => bytes(roleMemory(data, s))], ["Slow", "", (s) => count(s.slow_consumers || 0)],
    ["Up", "", (s) => age(data.now_ms - s.started_ms)],
  ], [...sick, ...servers.filter((each) => !sick.includes(each))], "No server answers", (s, title) => s.error && !["Server", "Health"].includes(title));
  fill($("accounts"), [
    ["Account", "", (a) => a.id], ["Connections", "", (a) => count(a.connections)], ["Leaf nodes", "", (a) => count(a.leafnodes)], ["Subscriptions", "", (a) => count(a.subscriptions)],
    ["In/s", "", (a) => count(a.in_msgs_s)], ["Out/s", "", (a) => count(a.out_msgs_s)], ["Slow", "", (a) => count(a.slow_consumers)],
  ], data.accounts, "No account is in use");
  fill($("slow"), [
    ["Client", "", (c) => c.name || `${c.ip}:${c.port}`], ["Server", "text", (c) => c.server], ["Account", "text", (c) => c.account || ""], ["Reason", "text", (c) => c.reason], ["Cut", "", (c) => `${age(data.now_ms - Date.parse(c.stop))} ago`],
  ], data.slow, "No client was cut for being slow");
  fill($("streams"), [
    ["Stream", "", (s) => s.name], ["Account", "text", (s) => s.account], ["Leader", "text", (s) => s.leader], ["Messages", "", (s) => count(s.messages)], ["Size", "", (s) => bytes(s.bytes)], ["Stored/s", "", (s) => count(s.stored_s)], ["Consumers", "", (s) => count(s.consumers)],
  ], data.streams, data.jetstream ? "There are no streams yet" : "None of these servers has JetStream enabled");
  fill($("consumers"), [
    ["Consumer", "", (c) => c.name], ["Stream", "text", (c) => c.stream], ["Account", "text", (c) => c.account], ["To send", "", (c) => count(c.pending)], ["Unacked", "", (c) => count(c.unacknowledged)], ["Resent", "", (c) => count(c.redelivered)], ["Sent/s", "", (c) => count(c.sent_s)],
  ], data.consumers, data.consumers_total ? `There are ${count(data.consumers_total)} consumers; the metrics tell of them` : "There are no consumers");
  before = data;
};

const refresh = async () => {
  if (!paused && !document.hidden) {
    try {
      const response = await fetch("ui/data", { cache: "no-store" });
      if (!response.ok) throw new Error(await response.text());
      show(await response.json());
    } catch (error) {
      $("state").className = "state bad";
      $("state").textContent = `The monitor does not answer: ${error.message}`;
    }
  }
  setTimeout(refresh, EVERY_MS);
};
$("pause").addEventListener("click", () => {
  paused = !paused;
  $("pause").setAttribute("aria-pressed", paused);
  $("pause").textContent = paused ? "Go on" : "Pause";
});

const describe = (receiver) => {
  const who = receiver.name || receiver.server || receiver.cluster || (receiver.ip ? `${receiver.ip}:${receiver.port}` : receiver.hop);
  const queue = receiver.queue ? `, queue group ${receiver.queue} (${receiver.weight})` : "";
  const item = make("li", {}, `${receiver.hop} ${who}${receiver.subscription ? ` by ${receiver.subscription}` : ""}${queue}${receiver.denied ? ", but a deny list keeps it away" : ""}`);
  if (receiver.there && receiver.there.length) item.append(make("ul", {}, ...receiver.there.map(describe)));
  return item;
};
$("why").addEventListener("submit", async (event) => {
  event.preventDefault();
  const response = await fetch(`why/delivery?${new URLSearchParams(new FormData(event.target))}`);
  const found = response.ok ? await response.json() : { sentence: await response.text(), cases: [] };
  $("because").textContent = found.sentence;
  $("receivers").replaceChildren(...found.cases.flatMap((each) => each.receivers.map(describe)));
});
refresh();
