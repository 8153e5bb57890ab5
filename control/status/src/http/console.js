// Draws /console.json. Data enters the page only as text nodes, never as markup or attributes.
"use strict";

const POLL_MS = 2000;
/** A poll of a cluster with unresponsive servers takes up to six seconds. */
const TIMEOUT_MS = 10000;
/** Points that are further apart are not joined by a line. */
const GAP_MS = 60000;
/** A node that is further behind is catching up, and not merely busy. */
const BEHIND_MAX = 10000;

const $ = id => document.getElementById(id);

function element(name, className, ...children) {
  const it = document.createElement(name);
  if (className) it.className = className;
  it.append(...children.filter(child => child != null));
  return it;
}

function shape(name, attributes) {
  const it = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) it.setAttribute(key, value);
  return it;
}

/** Replaces only the children that have changed, so that selected text stays selected. */
function fill(id, children) {
  const old = [...$(id).childNodes];
  if (old.length !== children.length) return $(id).replaceChildren(...children);
  children.forEach((child, i) => child.isEqualNode(old[i]) || old[i].replaceWith(child));
}

const row = (...children) => element("div", "row", ...children);
const soft = text => text ? element("p", "soft", text) : null;
const strong = text => element("strong", "", text);
const state = (severity, text) => element("span", "state " + severity, text);

function table(headings, rows) {
  const cell = (content, i) => {
    const it = element("td", "", ...[content].flat());
    it.dataset.label = headings[i];
    return it;
  };
  return element("table", "",
    element("thead", "", element("tr", "", ...headings.map(it => element("th", "", it)))),
    element("tbody", "", ...rows.map(cells => element("tr", "", ...cells.map(cell)))));
}

// Formats

const number = value => value.toLocaleString("en", value < 100 ? { maximumSignificantDigits: 2 } : { maximumFractionDigits: 0 });
const milliseconds = value => value < 1000 ? number(value) + " ms" : number(value / 1000) + " s";
const clock = time => new Date(time).toLocaleTimeString("en-GB");
const date = time => new Date(time).toLocaleDateString("en", { month: "short", day: "numeric" }) + " " + clock(time);

function bytes(value) {
  const unit = Math.max(0, Math.min(4, Math.floor(Math.log2(value) / 10)));
  return number(value / 1024 ** unit) + " " + ["B", "KiB", "MiB", "GiB", "TiB"][unit];
}

function duration(seconds) {
  const minutes = Math.floor(seconds / 60);
  if (minutes < 2) return `${seconds} s`;
  return minutes < 120 ? `${minutes} min` : `${Math.floor(minutes / 60)} h ${minutes % 60} min`;
}

// Summary

const hasPrimary = ({ postgres, region }) => postgres && (!region || region.role === "primary");

/** The directories of a local cluster's writers are named after roles that they swap. */
const WRITER_LABELS = new Map([["writer", "Writer 1"], ["standby", "Writer 2"]]);
const writerLabel = name => WRITER_LABELS.get(name) ?? name;

function drawOverview({ overview: { advice }, facts }) {
  const rows = advice ? [["What to do", strong(advice.replaceAll("`", ""))], ...facts] : facts;
  $("overview").hidden = rows.length === 0;
  fill("overview", rows.flatMap(([label, text]) => [element("dt", "soft", label), element("dd", "", text)]));
}

function primaryState({ writer, postgres, region }) {
  if (!writer.up) return state("bad", "no active writer");
  if (!writer.takes_writes) return state("bad", "writes blocked");
  if (!postgres) return state("good", "accepting writes");
  if (postgres.waits_for_origin) return state("bad", "waiting for the clone's origin");
  const { up, state: name } = postgres.primary;
  if (region && region.role !== "primary") return up ? state("good", "forwards to " + region.primary) : state("warn", "no primary region");
  return state(!up ? "bad" : name === "up" || name === "paused" ? "good" : "warn", name);
}

function drawSummary({ status, machine, time_ms }) {
  const { writer, others, nodes, postgres, backtrack, archive } = status;
  const tile = (title, value, detail) =>
    element("div", "card", element("h3", "", title), element("p", "value", value), soft(detail));
  const count = (items, isGood) => `${items.filter(isGood).length} of ${items.length}`;
  const tiles = [tile(hasPrimary(status) ? "Primary" : "Active writer", writer.up ? writerLabel(writer.name) : "None", primaryState(status))];
  const standbys = others.filter(it => it.stands_by).length;
  tiles.push(tile("Standby writers", String(standbys),
    standbys ? state("good", "ready to take over") : state("warn", "no failover")));
  if (postgres) {
    const { replicas } = postgres, isHealthy = it => it.healthy;
    tiles.push(replicas.length === 0 ? tile("Read replicas", "None", "the primary serves reads")
      : tile("Read replicas", count(replicas, isHealthy), state(replicas.every(isHealthy) ? "good" : "warn", "healthy")));
  }
  const up = nodes.filter(it => it.up).length;
  tiles.push(tile("Storage nodes", `${up} of ${nodes.length}`,
    state(up === nodes.length ? "good" : up >= 4 ? "warn" : "bad", "up, writes need 4")));
  const seconds = backtrack?.available_seconds;
  tiles.push(!backtrack ? tile("Restore window", "Unknown", "needs an active writer")
    : seconds == null ? tile("Restore window", number(backtrack.available_lsns) + " LSNs", number(backtrack.window_lsns) + " configured")
    : tile("Restore window", duration(seconds), "since " + date(time_ms - seconds * 1000)));
  if (archive?.is_backup) {
    const { lag_seconds: lag, newest, problem, progress } = archive;
    const value = !newest ? (progress ? progress.percent + " % copied" : "None yet") : lag <= 2 ? "Up to date" : duration(lag) + " behind";
    tiles.push(tile("Backup", value, problem ? state("bad", "failing") : state(lag > 60 || !newest ? "warn" : "good", bytes(archive.bytes))));
  }
  fill("summary", tiles);
  const sizeProblem = postgres?.primary.instance?.problem;
  const notices = [archive?.problem, sizeProblem && "Primary: " + sizeProblem, status.outdated, machine?.problem && `${machine.name} is not ready: ${machine.problem}`];
  fill("notices", notices.filter(Boolean).map(it => element("p", "notice", it)));
}

// Charts

const DATABASE_CHARTS = [
  ["Transactions per second", number, { transactions: "primary", replica_transactions: "replicas" }],
  ["Connections", number, { connections: "primary", replica_connections: "replicas", active_connections: "active" }],
  ["Replica lag", milliseconds, { replica_lag_ms: "highest" }],
];
const CAPACITY_CHARTS = [
  ["CPUs of all servers", number, { capacity_cpus: "capacity", used_cpus: "used" }],
  ["Memory of all servers", bytes, { capacity_memory_bytes: "capacity", used_memory_bytes: "used" }],
];
const VOLUME_CHARTS = [
  ["Storage commit latency", milliseconds, { commit_mean_ms: "mean", commit_p99_ms: "p99 ≤" }],
  ["Storage commits per second", number, { volume_commits: "mini-transactions" }],
  ["Storage writes per second", bytes, { volume_bytes: "written" }],
];

/** Returns a round number, at least `value`, whose half is also round. */
function scaleTop(value, format) {
  if (format === bytes) return 2 ** Math.ceil(Math.log2(Math.max(value, 2048)));
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return power * [2, 4, 6, 8, 10].find(step => step * power >= value);
}

function chart([title, format, labels], { history, events, time_ms }, windowMs) {
  const keys = Object.keys(labels).filter((key, i) => i === 0 || history.some(it => it[key] != null));
  const color = key => "series" + Object.keys(labels).indexOf(key);
  const top = scaleTop(Math.max(0, ...history.flatMap(point => keys.map(key => point[key]))), format);
  const x = time => (100 - (time_ms - time) / windowMs * 100).toFixed(2);
  const line = key => history.map((point, i) => {
    if (point[key] == null) return "";
    const isJoined = history[i - 1]?.[key] != null && point.time_ms - history[i - 1].time_ms < GAP_MS;
    const place = `${x(point.time_ms)} ${(100 - point[key] / top * 100).toFixed(1)}`;
    return isJoined ? `L${place}` : `M${place}h0`;
  }).join("");
  const failovers = events.filter(it => it.component === "writer" && it.change !== "down" && time_ms - it.time_ms < windowMs);
  const svg = shape("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": title });
  svg.append(shape("path", { class: "rule", d: "M0 0H100M0 50H100M0 100H100" }),
    shape("path", { class: "marker", d: failovers.map(it => `M${x(it.time_ms)} 0V100`).join("") }),
    ...keys.map(key => shape("path", { class: color(key), d: line(key) })).reverse());
  const latest = key => history.at(-1)?.[key] == null ? "–" : format(history.at(-1)[key]);
  const legend = keys.map(key => element("span", color(key), labels[key] + " ", strong(latest(key))));
  const spans = texts => texts.map(text => element("span", "", text));
  return element("div", "card", element("h3", "", title), element("div", "legend", ...legend),
    element("div", "plot", element("div", "scale", ...spans([top, top / 2, 0].map(format))), svg,
      row(...spans([time_ms - windowMs, time_ms - windowMs / 2, time_ms].map(clock)))));
}

// Servers and machines

function drawServers({ status, machine }) {
  const { writer, others, postgres } = status;
  const named = (name, role) => [strong(writerLabel(name)), " ", element("span", "soft", role)];
  const connections = server => server?.connections == null ? null : number(server.connections);
  const load = ({ instance: it } = {}) => it?.size &&
    `${number(it.used_cpus)} of ${number(it.cpus)} CPUs, ${bytes(it.used_memory_bytes)} of ${bytes(it.memory_bytes)}`;
  const rows = [[named(writer.name, !writer.up ? "writer" : hasPrimary(status) ? "primary" : "active writer"),
    [primaryState(status), soft(writer.problem ?? postgres?.primary.problem)], connections(postgres?.primary), null, load(postgres?.primary)]];
  for (const it of others) {
    const standing = it.stands_by ? state("good", "ready to take over") : [state("warn", "unavailable"), soft(it.problem)];
    rows.push([named(it.name, "standby"), standing, null, null, null]);
  }
  for (const it of postgres?.replicas ?? []) {
    const host = machine?.machines.find(({ replicas }) => replicas.includes(it.name));
    const text = it.state !== "up" ? it.state : !it.streaming ? "not streaming" : it.healthy ? "streaming" : "lagging";
    rows.push([named(it.name, host ? "replica on " + host.name : "replica"),
      [state(it.healthy ? "good" : it.up ? "warn" : "bad", text), soft(it.problem)],
      connections(it), it.lag_ms == null ? null : `${milliseconds(it.lag_ms)}, ${bytes(it.lag_bytes)}`, load(it)]);
  }
  const columns = !postgres ? 2 : rows.some(it => it[4]) ? 5 : 4;
  fill("servers", [table(["Name", "State", "Connections", "Lag", "Load and capacity"].slice(0, columns), rows.map(it => it.slice(0, columns)))]);
}

function drawRegions({ status: { region } }) {
  $("regions").parentElement.hidden = !region;
  if (!region) return;
  const bound = (seconds, holds) => seconds == null ? "none" : duration(seconds) + (holds ? "" : ", once caught up");
  const isWell = region.role === "primary" || (region.role === "secondary" && region.is_connected);
  const own = [state(isWell ? "good" : "warn", region.role.replace("_", " ")), soft(region.problem),
    soft(region.last_commit && "has all commits up to " + date(region.last_commit))];
  const peerState = it => {
    if (it.state == null && it.name !== region.primary) return "secondary";
    if (it.state == null) return region.is_connected ? state("good", "primary") : state("warn", "primary, disconnected");
    const detail = it.state === "copying" ? number(it.missing_pages) + " pages left" : it.problem;
    if (it.state === "streaming") return state("good", "streaming");
    return [it.blocks_commits ? state("bad", it.state + ", commits wait") : state("warn", it.state), soft(detail)];
  };
  const rows = region.regions.map(it => [strong(it.name), peerState(it), it.lag_ms == null ? null : milliseconds(it.lag_ms),
    it.state == null ? null : bytes(it.sent_bytes), bound(it.max_loss_seconds, it.is_bounded)]);
  rows.unshift([[strong(region.name ?? "unnamed"), " ", element("span", "soft", "this region")], own, null, null, bound(region.max_loss_seconds, true)]);
  fill("regions", [table(["Name", "State", "Lag", "Sent", "Max loss"], rows)]);
}

function drawMachines({ machine }) {
  $("machines").parentElement.hidden = !machine;
  const rows = (machine?.machines ?? []).map(it => [strong(it.name),
    it.is_reachable ? state("good", "reachable") : state("bad", "unreachable"), it.host, it.zone, it.version]);
  fill("machines", [table(["Name", "State", "Host", "Zone", "Version"], rows)]);
}

// Statements

/** Why their text is not shown, although it was asked for. */
let textRefusal = null;

function drawStatements(servers) {
  const hasText = isRevealed();
  const rows = (list, cells) => servers.flatMap(server => (server[list] ?? []).map(it =>
    [strong(server.name), ...cells(it), ...hasText ? [element("code", "", it.query?.slice(0, 400))] : []]));
  const running = rows("running", it => [String(it.pid), it.user, it.database,
    it.blocked_by.length ? state("warn", "blocked by " + it.blocked_by.join(", ")) : it.state, milliseconds(it.seconds * 1000)]);
  const costliest = rows("costliest", it => [it.user, it.database, number(it.calls), milliseconds(it.total_ms), milliseconds(it.total_ms / (it.calls || 1))]);
  const list = (title, headings, cells) => element("div", "item", element("h3", "", title), table([...headings, ...hasText ? ["Statement"] : []], cells));
  fill("statements", [soft(textRefusal), ...servers.map(it => soft(it.problem && `${it.name} is not listed: ${it.problem}`)),
    running.length ? list("Running", ["Server", "PID", "User", "Database", "State", "For"], running) : soft("No statement is running."),
    costliest.length ? list("Costliest", ["Server", "User", "Database", "Calls", "Total", "Mean"], costliest)
      : soft("The costliest statements need the extension pg_stat_statements in the database postgres.")].filter(Boolean));
}

const isRevealed = () => $("reveal").getAttribute("aria-pressed") === "true";

/** It has no time limit, because the browser may ask for the token. */
async function pollStatements() {
  try {
    if (document.hidden) return;
    const response = await fetch(new URL(isRevealed() ? "queries.json?text" : "queries.json", location.origin + location.pathname));
    if (isRevealed() && [401, 403].includes(response.status)) {
      $("reveal").setAttribute("aria-pressed", false);
      textRefusal = (await response.text()).replaceAll("`", "");
      return;
    }
    $("statements").parentElement.hidden = !response.ok;
    if (response.ok) drawStatements((await response.json()).servers);
  } catch {
    // The poll of the status reports an unreachable server.
  } finally {
    setTimeout(pollStatements, POLL_MS);
  }
}

// Storage

function nodeState(node) {
  if (!node.up) return state("bad", "down");
  if (node.is_full) return state("bad", "disk full");
  if (node.scrub.is_unsound) return state("bad", "log files lost");
  if (node.scrub.damaged > 0) return state("bad", "damaged records");
  if (node.impaired) return state("warn", "impaired");
  return node.behind > BEHIND_MAX ? state("warn", "catching up") : state("good", "up");
}

function drawStorage({ status: { writer, nodes, repairs, repairs_paused } }) {
  $("positions").textContent = writer.up ? `Durable LSN (VDL) ${number(writer.vdl)} · epoch ${writer.epoch.counter}` : "";
  const item = node => element("div", "item", row(strong(node.name), nodeState(node)), soft(!node.up ? node.problem
    : `SCL ${number(node.scl)} · ${node.behind ? number(node.behind) + " behind" : "caught up"} · log ${bytes(node.log_bytes)}`));
  fill("zones", [...new Set(nodes.map(it => it.zone))].map(zone => element("div", "card",
    element("h3", "", zone == null ? "Nodes" : "Zone " + zone), ...nodes.filter(it => it.zone === zone).map(item))));
  const items = repairs.map(({ group, old, new: replacement, scl, target }) => {
    const bar = element("i");
    bar.style.width = (target ? Math.min(1, scl / target) : 1) * 100 + "%";
    return element("div", "item", row(strong(`Replacing ${old} with ${replacement} in group ${group}`),
      soft(`LSN ${number(Math.min(scl, target))} of ${number(target)}`)), element("div", "track", bar));
  });
  if (items.length === 0) items.push(soft(writer.up ? "No repair is in progress." : "Unknown without an active writer."));
  if (repairs_paused) items.push(state("warn", "Automatic repair is paused. Resume it with: quorate repair --resume"));
  fill("repairs", items);
}

function drawEvents({ events }) {
  fill("events", events.map(it => element("div", "item", element("time", "soft", date(it.time_ms)),
    element("span", "", state(it.severity, ""), it.message.replace(/(?:Writer )?`(writer|standby)`/g, (_, name) => writerLabel(name)).replaceAll("`", "")))));
}

// Polling

let windowSeconds = 300;
/** When the data on the page arrived. */
let updated = null;
/** The latest poll. An earlier one, for another time range, is ignored. */
let latestPoll = 0;

function setVerdict(severity, text) {
  $("verdict").className = "badge " + severity;
  if ($("verdict").textContent !== text) $("verdict").textContent = text;
  document.title = severity === "good" ? "Quorate" : "! Quorate";
}

function draw(data) {
  const { status, machine } = data;
  $("source").textContent = `volume ${status.volume}` + (machine ? `, as seen from ${machine.name}` : "");
  setVerdict(status.verdict.mood, `${data.overview.health.toUpperCase()}: ${data.overview.reason}`);
  const hasSizes = data.history.some(it => it.capacity_cpus > 0);
  const charts = [...status.postgres ? DATABASE_CHARTS : [], ...VOLUME_CHARTS, ...hasSizes ? CAPACITY_CHARTS : []];
  fill("charts", charts.map(it => chart(it, data, windowSeconds * 1000)));
  for (const part of [drawOverview, drawSummary, drawServers, drawRegions, drawMachines, drawStorage, drawEvents]) part(data);
  updated = Date.now();
}

/** Marks the page as out of date because of `problem`, or as current if that is null. */
function setStale(problem) {
  const main = document.querySelector("main");
  main.hidden = updated == null;
  main.classList.toggle("stale", problem != null);
  $("stale").hidden = problem == null;
  if (problem == null) return;
  setVerdict("bad", "Status unknown");
  const text = `${problem}. ${updated == null ? "" : `The data below is from ${date(updated)}. `}Retrying.`;
  if ($("stale").textContent !== text) $("stale").textContent = text;
}

async function load() {
  try {
    const signal = AbortSignal.timeout(TIMEOUT_MS);
    // A relative URL would inherit a token in the page's own URL, which `fetch` refuses.
    const url = new URL(`console.json?seconds=${windowSeconds}`, location.origin + location.pathname);
    const request = () => fetch(url, { signal });
    // The server closes a connection whose request is late, so one failure is not yet an outage.
    const response = await request().catch(request);
    if (response.ok) return { data: await response.json() };
    return { problem: `The status server responded with ${response.status}: ${(await response.text()).trim().slice(0, 500)}` };
  } catch (error) {
    return { problem: error.name === "TimeoutError" ? "The status server is not responding" : "The status server is unreachable" };
  }
}

async function poll() {
  const own = ++latestPoll;
  // A hidden tab puts no load on the cluster.
  if (document.hidden && updated != null) return;
  const { data, problem } = await load();
  if (own !== latestPoll) return;
  setTimeout(() => own === latestPoll && poll(), POLL_MS);
  if (data) draw(data);
  setStale(problem);
}

for (const button of $("windows").children) {
  button.addEventListener("click", () => {
    windowSeconds = Number(button.value);
    for (const it of $("windows").children) it.setAttribute("aria-pressed", it === button);
    poll();
  });
}
document.addEventListener("visibilitychange", () => {
  if (document.hidden) return;
  if (updated != null && Date.now() - updated > TIMEOUT_MS) setStale("Updates were paused while this tab was hidden");
  poll();
});
$("reveal").addEventListener("click", () => {
  $("reveal").setAttribute("aria-pressed", !isRevealed());
  textRefusal = null;
});
poll();
pollStatements();
