// Draws /console/overview. Keys, documents and reasons come from callers, so they only ever become text nodes.
const POLL_MS = 2000;
const TIMEOUT_MS = 8000;
const CHANGES_SHOWN = 12;
// No person reads more, and each change costs the node work.
const CHANGES_PER_SECOND_MAX = 200;
// A cluster that is nearly idle has no hot shard.
const HOT_RATE_MIN = 100;

let overview, problem, selected, feed;
let clockOffset = 0;

const $ = (id) => document.getElementById(id);
const show = (id, ...children) => $(id).replaceChildren(...children.flat(Infinity).filter(Boolean));
const sum = (items, of) => items.reduce((total, item) => total + of(item), 0);
const number = (value) => value.toLocaleString("en");
const plural = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
const age = (at) => duration(Math.max(0, Date.now() + clockOffset - at));
const note = (text) => element("p.dim", text);
const nodeOf = (id) => overview.nodes.find((node) => node.id === id) ?? { name: `n${id}` };
const names = (ids) => ids.map((id) => nodeOf(id).name).join(", ");
const silentVoters = (shard) => shard.voters.filter((id) => !nodeOf(id).answers);
const total = (figure) => sum(overview.nodes, (node) => (node.answers ? node.status[figure] : 0));
const estimateMark = (shards) => (shards.some((shard) => shard.estimated) ? "~" : "");
const sizeOf = (shard) => (shard.reported ? estimateMark([shard]) + size(shard.bytes) : "size unknown");
const rateOf = (shard) => (shard.leader === null ? "?" : number(shard.rate));
const link = (name) => Object.assign(element("a", name), { href: `#${encodeURIComponent(name)}` });

// `selector` is a tag with classes: "p.dim".
function element(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const made = document.createElement(tag);
  made.classList.add(...classes);
  made.append(...children);
  return made;
}

function shape(tag, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

function table(heads, rows) {
  const row = (tag, cells) => element("tr", ...heads.map((_, at) => element(tag, cells[at] ?? "-")));
  return rows.length > 0 && element("div.scroll", element("table", row("th", heads), ...rows.map((cells) => row("td", cells))));
}

function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(bytes || 1) / 10));
  const value = bytes / 1024 ** power;
  return `${value.toFixed(power && value < 10 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

function duration(ms) {
  const [unit, length] = [["d", 864e5], ["h", 36e5], ["min", 6e4]].find(([, length]) => ms >= 2 * length) ?? ["s", 1e3];
  return `${Math.floor(ms / length)} ${unit}`;
}

async function get(path) {
  const options = { headers: { prefer: "wait=2" }, signal: AbortSignal.timeout(TIMEOUT_MS) };
  const answer = await fetch(path, options).catch(() => Promise.reject(new Error("This node does not answer")));
  if (answer.status === 401) throw new Error("The login has ended. Get a new link: isxctl console");
  if (!answer.ok) throw new Error((await answer.json()).detail);
  return answer;
}

// A finding is [level, what, why, command].
function troubleOf(shard) {
  const silent = silentVoters(shard);
  const why = `No answer from the voters on ${names(silent)}.`;
  if (2 * silent.length >= shard.voters.length) return ["bad", "without a majority", why];
  if (shard.leader === null) return ["bad", "without a leader", silent.length ? why : "An election has not ended yet."];
  if (shard.frozen) return ["warn", "frozen", "An operator or a merge has stopped writes."];
  if (silent.length) return ["warn", "with a silent replica", why];
}

function* findings() {
  const troubled = Map.groupBy(overview.shards.filter(troubleOf), (shard) => troubleOf(shard).join());
  for (const shards of troubled.values()) {
    const [level, what, why] = troubleOf(shards[0]);
    yield [level, `${plural(shards.length, "shard")} ${what}`, why, `isxctl why ${shards[0].id}`];
  }
  for (const { name, membership, answers, status } of overview.nodes) {
    const command = `isxctl why ${name}`;
    if (membership === "pending") yield ["warn", `${name} waits to join`, "Its token needs an approval.", `isxctl node approve ${name}`];
    else if (!answers) yield ["warn", `${name} is silent`, "It is down, too busy, or cut off from the node that serves this page.", command];
    else for (const text of status.findings) yield ["warn", `${name} reports a problem`, text, command];
  }
  for (const op of overview.ops) for (const { why, next } of op.blocked) yield ["warn", `${op.id} is blocked`, why, next];
  if (total("parked")) yield ["warn", `${plural(total("parked"), "pair")} with parked messages`, "See the causes below.", "isxctl activity list"];
}

function drawSummary() {
  const found = [...findings()].sort(([one], [other]) => one.localeCompare(other));
  const level = found[0]?.[0] ?? "good";
  show("verdict", element(`span.${level}`, { good: "All shards serve", warn: "Needs attention", bad: "Shards are unavailable" }[level]));
  const finding = ([level, what, why, command]) =>
    element(`div.finding.${level}`, element("b", what), element("div", why, " ", element("code.dim", command)));
  show("findings", found.length ? found.map(finding) : note("None here. isxctl health checks more."));
  const { nodes, shards, shardCount } = overview;
  const part = shards.length < shardCount || shards.some((shard) => !shard.reported) ? "≥ " : "";
  // An index is a service with a dot in its name.
  const entities = sum(shards, (shard) => (shard.service.includes(".") ? 0 : shard.entities));
  const figures = {
    "nodes up": `${nodes.filter((node) => node.answers).length} of ${nodes.length}`,
    shards: number(shardCount),
    entities: part + estimateMark(shards) + number(entities),
    data: part + estimateMark(shards) + size(sum(shards, (shard) => shard.bytes)),
    "requests/s": part + number(sum(shards, (shard) => shard.rate)),
    operations: overview.opsAt === overview.at ? number(overview.ops.length) : "?",
  };
  show("figures", Object.entries(figures).map(([name, value]) => element("div", element("b", value), name)));
}

function drawNodes() {
  const rows = overview.nodes.map(({ name, zone, membership, answers, status }) => {
    const state = answers ? element("span.good", membership) : element("b.bad", membership === "pending" ? membership : "silent");
    if (!status) return [name, state, "never", zone];
    const sync = `${(status.syncUs / 1000).toFixed(1)} ms`;
    const figures = [`${status.leads} of ${status.replicas}`, size(status.storeBytes), size(status.freeBytes), sync, duration(status.uptimeMs), status.version];
    return [name, state, `${age(status.at)} ago`, zone, ...figures.map((text) => element(answers ? "span" : "i.dim", text))];
  });
  const { scrollLeft, scrollTop } = $("nodes").firstChild ?? {};
  show("nodes", table(["Node", "State", "Figures of", "Zone", "Leads", "Store", "Disk free", "Slowest sync", "Uptime", "Version"], rows));
  $("nodes").firstChild?.scrollTo(scrollLeft, scrollTop);
}

function describe(shard) {
  const state = troubleOf(shard)?.[1] ?? `led by ${nodeOf(shard.leader).name}`;
  return `${shard.id}, from ${shard.from ? JSON.stringify(shard.from) : "the start"}: ${sizeOf(shard)}, ${rateOf(shard)} requests/s, ` +
    `on ${names(shard.voters)}, ${state}`;
}

// One service's shards in key order. A third of the width is shared evenly, so that empty shards can be seen.
function strip(shards, width, hottest) {
  const bytes = sum(shards, (shard) => shard.bytes + 1);
  const svg = shape("svg", { width: "100%", height: 30, role: "img", "aria-label": `Shards of ${shards[0].service}` });
  let x = 1;
  for (const shard of shards) {
    const room = (width * (1 / shards.length + (2 * (shard.bytes + 1)) / bytes)) / 3;
    const box = { x, y: 1, width: room - Math.min(4, room / 4), height: 28, rx: 3, class: troubleOf(shard)?.[0] ?? "" };
    const rect = shape("rect", box, shape("title", {}, describe(shard)));
    rect.style.setProperty("--heat", `${(100 * shard.rate) / hottest}%`);
    rect.onclick = () => {
      selected = shard.id;
      drawShards();
    };
    const label = [`${shard.id} · ${sizeOf(shard)} · ${rateOf(shard)}/s`, shard.id].find((text) => 7 * text.length + 12 < room);
    svg.append(rect, shape("text", { x: x + 6, y: 19 }, label ?? ""));
    x += room;
  }
  return svg;
}

function drawShards() {
  const { shards, shardCount } = overview;
  const hottest = Math.max(HOT_RATE_MIN, ...shards.map((shard) => shard.rate));
  const services = [...Map.groupBy(shards, (shard) => shard.service)];
  show(
    "shards",
    services.map(([service, shards]) => [element("h3", service), strip(shards, $("shards").clientWidth, hottest)]),
    shards.length < shardCount && note(`${number(shards.length)} of ${number(shardCount)} shards: those without a leader, and the busiest.`),
  );
  const shard = shards.find((shard) => shard.id === selected);
  show("shard", shard ? describe(shard) : "Wider is larger, orange is busier, an outline is a finding. Select a shard for details.");
}

function drawOps() {
  const { ops, opsAt, at } = overview;
  const op = (op) => [
    element("h3", `${op.id}: ${op.goal}`),
    Object.assign(element("progress"), { max: op.total || 1, value: op.done }),
    note(`${op.state}, ${op.done} of ${op.total} done, started by ${op.by}${op.limitedBy && `, limited by ${op.limitedBy}`}`),
  ];
  const old = opsAt !== at && element("p.warn", `The directory does not answer.${opsAt ? ` This is ${age(opsAt)} old.` : ""}`);
  show("ops", old, ops.length ? ops.map(op) : opsAt && note("None under way."));
}

function drawMessages() {
  const { nodes, parked, shards } = overview;
  const oldest = Math.max(0, ...nodes.map((node) => (node.answers ? node.status.oldestMs : 0)));
  const cause = ([why, pairs]) => [
    element("h3.warn", `${plural(pairs.length, "pair")} parked: ${why}`),
    pairs.slice(0, 5).map((pair) => element("p", link(pair.from), " to ", link(pair.to), `, for ${age(pair.since)}`)),
  ];
  show(
    "messages",
    shards.some((shard) => shard.leader === null) && element("p.warn", "Shards without a leader are not counted."),
    note(`${number(total("pending"))} pending${oldest ? `, the oldest for ${duration(oldest)}` : ""}; ${plural(total("tentative"), "open reservation")}.`),
    [...Map.groupBy(parked, (pair) => pair.cause)].map(cause),
    total("parked") > parked.length && note(`${plural(total("parked") - parked.length, "more parked pair")}: isxctl activity list`),
  );
}

function draw() {
  if (overview) {
    for (const part of [drawSummary, drawNodes, drawShards, drawOps, drawMessages]) part();
    show("age", `seen from ${location.host}, ${age(overview.at)} ago`);
    const services = overview.services.filter((name) => !name.includes("."));
    const option = (name) => new Option(name, name, name === $("service").value, name === $("service").value);
    if ($("service").textContent !== services.join("")) show("service", services.map(option));
  }
  if (problem) show("verdict", element("span.bad", problem));
  document.querySelector("main").classList.toggle("stale", Boolean(problem));
}

async function poll() {
  try {
    if (document.hidden) return;
    const answer = await get("/console/overview");
    clockOffset = answer.headers.get("isx-now") - Date.now();
    [overview, problem] = [await answer.json(), undefined];
  } catch (error) {
    problem = error.message;
  } finally {
    setTimeout(poll, POLL_MS);
    draw();
  }
}

async function showEntity() {
  const { hash } = location;
  const [name, service, key] = decodeURIComponent(hash.slice(1)).match(/^([^/]+)\/(.+)$/s) ?? [];
  if (!name) return;
  $("name").value = name;
  $("entity-section").scrollIntoView({ block: "nearest" });
  show("entity", note("Loading"));
  const address = `/v1/${encodeURIComponent(service)}/${encodeURIComponent(key)}`;
  const part = async (title, path, render) => {
    const content = get(address + path).then((answer) => answer.text()).then(render);
    return [element("h3", title), (await content.catch((error) => element("p.warn", error.message))) || note("None.")];
  };
  const version = (one) => [one.version, one.updated, one.how, one.cause];
  const partner = (one) => [link(one.with), one.sent, one.pending, one.parked, one.received];
  const partners = (page) => table([page.continue ? "First partners" : "With", "Sent", "Pending", "Parked", "Received"], page.partners.map(partner));
  const parts = await Promise.all([
    // Not parsed: JavaScript would round large numbers.
    part("Document", "", (text) => element("pre", text)),
    part("History", "/history", (text) => table(["Version", "Updated", "How", "Cause"], JSON.parse(text).versions.map(version))),
    part("Partners", "/messages", (text) => partners(JSON.parse(text))),
  ]);
  if (location.hash === hash) show("entity", parts);
}

function stopFollowing(why) {
  feed.close();
  feed = undefined;
  show("toggle", "Follow");
  show("feed", why);
}

function follow() {
  const service = $("service").value;
  let [rows, arrivals] = [[], []];
  feed = new EventSource(`/v1/${encodeURIComponent(service)}?prefix=${encodeURIComponent($("prefix").value)}`);
  show("toggle", "Stop");
  show("feed", "Connecting");
  feed.onopen = () => show("feed", `Following ${service}`);
  feed.onerror = () => (feed.readyState === EventSource.CLOSED ? stopFollowing("The changes are not available.") : show("feed", "Reconnecting"));
  feed.addEventListener("change", ({ data, timeStamp }) => {
    const change = JSON.parse(data);
    rows = [[link(`${service}/${change.key}`), change.deleted ? "deleted" : change.version, change.updated], ...rows].slice(0, CHANGES_SHOWN);
    show("changes", table(["Entity", "Version", "Updated"], rows));
    arrivals = [...arrivals.filter((at) => timeStamp - at < 1000), timeStamp];
    if (arrivals.length > CHANGES_PER_SECOND_MAX) stopFollowing(`Stopped at ${CHANGES_PER_SECOND_MAX} changes a second. Give a longer prefix.`);
  });
}

$("lookup").onsubmit = (event) => {
  event.preventDefault();
  history.pushState(null, "", `#${encodeURIComponent($("name").value)}`);
  showEntity();
};
$("follow").onsubmit = (event) => {
  event.preventDefault();
  if (feed) stopFollowing("Stopped");
  else follow();
};
addEventListener("hashchange", showEntity);
addEventListener("resize", draw);
poll();
showEntity();
