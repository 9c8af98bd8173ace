// Shows a response of /v1/status. Text only ever becomes text nodes, never markup.

import { profileLabel } from "./plots.js";

const UNKNOWN = "–";
/** A group whose oldest unread record is older than this is highlighted. */
const BEHIND_MS = 60_000;
const PROBLEMS = {
  offline: ["bad", "offline"],
  "under-min-isr": ["bad", "below min.insync.replicas"],
  "under-replicated": ["warn", "under-replicated"],
  "at-risk": ["warn", "would not survive the loss of a broker"],
};
const GOALS = {
  placement: "a better node or rack",
  disk: "relieves a full disk",
  "leader-traffic": "evens out the leaders' traffic",
  "write-traffic": "evens out the writes",
  "replica-count": "evens out the numbers of replicas",
  "leader-count": "evens out the numbers of leaders",
};
/** Balancing relieves a disk that is fuller than this. */
const DISK_LIMIT = 0.8;

function element(tag, className, ...children) {
  const result = Object.assign(document.createElement(tag), { className });
  result.append(...children);
  return result;
}

const span = (className, ...children) => element("span", className, ...children);
const badge = (level, text) => span(`badge ${level}`, text);
const name = (text, className = "") => Object.assign(span(`name ${className}`, text), { title: text });
const sum = (values) => values.reduce((a, b) => a + b, 0);
const count = (value) => (Number.isFinite(value) ? Math.round(value).toLocaleString("en") : UNKNOWN);
const list = (ids) => ids.join(", ") || "none";

/** A value in the largest of the units that it reaches. */
function scaled(value, units) {
  if (!Number.isFinite(value)) return UNKNOWN;
  const [size, unit] = units.findLast(([size]) => value >= size) ?? units[0];
  return `${+(value / size).toFixed(value < 10 * size ? 1 : 0)} ${unit}`;
}

const bytes = (value) => scaled(value, ["B", "KiB", "MiB", "GiB", "TiB"].map((unit, i) => [1024 ** i, unit]));
const age = (ms) => scaled(ms, [[1e3, "s"], [60e3, "min"], [3600e3, "h"], [86400e3, "d"]]);

function bar(level, share) {
  const filled = span(level);
  filled.style.width = `${100 * share}%`;
  return span("bar", filled);
}

/** Fills a section with a table. A column is a title, a function for its cells, and optionally a class. */
function fill(id, rows, columns, { total = rows.length, empty } = {}) {
  const row = (tag, content) =>
    element("tr", "", ...columns.map((column) => element(tag, column[2] ?? "", content(column))));
  const head = element("thead", "", row("th", ([title]) => title));
  const body = element("tbody", "", ...rows.map((item) => row("td", ([, cell]) => cell(item))));
  const note = total > rows.length ? `${count(total - rows.length)} more are not shown.` : rows.length ? "" : empty;
  const section = document.getElementById(id);
  section.hidden = !rows.length && !note;
  section.lastChild.replaceChildren(rows.length ? element("table", "", head, body) : "", note ? element("p", "muted", note) : "");
}

let last;

/** Records per second by topic since the last call, over all brokers. Unknown after one of them has come, gone or restarted. */
function rates({ cluster, reports }) {
  const counters = new Map();
  for (const { brokerId, topics } of reports) {
    for (const topic of topics) counters.set(`${brokerId} ${topic.name}`, topic);
  }
  const epoch = (id) => cluster.brokers.find((broker) => broker.id === id)?.epoch;
  const now = { at: performance.now(), counters, brokers: reports.map(({ brokerId }) => [brokerId, epoch(brokerId)]).join() };
  const before = last?.brokers === now.brokers ? last : undefined;
  last = now;
  return (topic, counter) => {
    if (!before) return NaN;
    const at = (sample, id) => sample.counters.get(`${id} ${topic}`)?.[counter] ?? 0;
    const added = reports.map(({ brokerId }) => Math.max(0, at(now, brokerId) - at(before, brokerId)));
    return (1000 * sum(added)) / (now.at - before.at);
  };
}

function verdict({ problems, reports, links }) {
  const has = (kind) => problems.some((problem) => problem.kind === kind);
  if (has("no-controller")) return badge("bad", "No controller");
  if (has("offline")) return badge("bad", "Partitions offline");
  if (has("fenced-partitions")) return badge("bad", "Records lost");
  if (has("under-min-isr")) return badge("bad", "Too few replicas in sync");
  if (problems.length) return badge("warn", "Degraded");
  if (reports.some(({ isDiskSaturated }) => isDiskSaturated)) return badge("warn", "Disk at its limit");
  if (reports.some(({ tier }) => tier?.error || tier?.isBehind)) return badge("warn", "Tier needs attention");
  if (links.some(({ problem }) => problem)) return badge("warn", "Link needs attention");
  return badge("good", "All in sync");
}

function showUnoptimised({ reports }) {
  const ids = reports.filter((report) => report.isUnoptimised).map((report) => report.brokerId);
  const subject = ids.length === 1 ? `Broker ${ids[0]} is an unoptimised build` : `Brokers ${list(ids)} are unoptimised builds`;
  const command = element("code", "", "cargo run --release -p chronik-broker");
  const notice = document.getElementById("unoptimised");
  notice.hidden = !ids.length;
  notice.replaceChildren(`${subject}, and many times slower than a release. To measure or deploy, use `, command, ".");
}

function showSaturated({ reports }) {
  const ids = reports.filter((report) => report.isDiskSaturated).map((report) => report.brokerId);
  const subject = ids.length === 1 ? `The disk of broker ${ids[0]} is at its limit` : `The disks of brokers ${list(ids)} are at their limit`;
  const notice = document.getElementById("saturated");
  notice.hidden = !ids.length;
  notice.replaceChildren(`${subject}, so producers are slowed down. Add bandwidth, operations or brokers.`);
}

function showTiles({ cluster: { brokers, partitions, controllerId }, topics }, rate) {
  const running = brokers.filter((broker) => !broker.fenced).length;
  const total = (counter) => count(sum(topics.map((topic) => rate(topic.name, counter))));
  const tiles = [
    ["Brokers running", `${running} of ${brokers.length}`, running < brokers.length && "warn"],
    ["Controller", controllerId === null ? "none" : `broker ${controllerId}`, controllerId === null && "bad"],
    ["Partitions", count(partitions.total)],
    ["Under-replicated", count(partitions.underReplicated), partitions.underReplicated && "warn"],
    ["Offline", count(partitions.offline), partitions.offline && "bad"],
    ["Records in/s", total("producedRecords")],
    ["Records out/s", total("fetchedRecords")],
  ];
  const tile = ([title, value, level]) => element("div", "", element("dt", "", title), element("dd", level || "", value));
  document.getElementById("tiles").replaceChildren(...tiles.map(tile));
}

/** Why the partitions of a cause lack this broker. */
function reason({ brokerId, effects }, brokers) {
  if (brokerId === null) return effects[0].problem === "offline" ? "No leader is elected" : "Too few replicas are configured";
  const broker = brokers.find(({ id }) => id === brokerId);
  if (!broker) return `Broker ${brokerId} is not registered`;
  if (broker.impairment) return `Broker ${brokerId}: ${broker.impairment}`;
  return `Broker ${brokerId} is ${broker.fenced ? "not running" : "not in sync"}`;
}

function showCauses({ causes, cluster }) {
  const effect = ({ problem, partitions }) => badge(PROBLEMS[problem][0], `${count(partitions)} ${PROBLEMS[problem][1]}`);
  const topics = ({ topics, topicCount }) => {
    const more = topicCount > topics.length ? ` and ${count(topicCount - topics.length)} more` : "";
    return span("muted cause", list(topics), more);
  };
  fill("causes", causes, [
    ["Cause", (cause) => element("strong", "", reason(cause, cluster.brokers))],
    ["Partitions", ({ effects }) => span("", ...effects.map(effect))],
    ["Topics", topics],
  ]);
}

function showBrokers({ cluster, caughtUpVoters, reports }) {
  const report = (broker) => reports.find((report) => report.brokerId === broker.id);
  const state = (broker) =>
    span(
      "",
      broker.fenced ? badge("bad", "fenced") : badge("good", "running"),
      broker.impairment ? badge("bad", broker.impairment) : "",
      ...["draining", "cordoned", "decommissioning"].filter((flag) => broker[flag]).map((flag) => badge("warn", flag)),
    );
  const role = (broker) => {
    if (broker.id === cluster.controllerId) return badge("info", "controller");
    if (!broker.voter) return span("muted", "observer");
    return cluster.controllerId === null || caughtUpVoters.includes(broker.id) ? "voter" : span("warn", "voter, behind");
  };
  const disk = (broker) => {
    const disk = report(broker)?.disks.find((disk) => disk.dir === "data");
    if (!disk) return UNKNOWN;
    const used = 1 - disk.freeBytes / disk.sizeBytes;
    return span("", bar(used > 0.9 ? "bad" : "info", used), `${bytes(disk.freeBytes)} of ${bytes(disk.sizeBytes)} free`);
  };
  fill("brokers", cluster.brokers, [
    ["Broker", (broker) => name(`${broker.id}`)],
    ["State", state],
    ["Quorum", role],
    ["Rack", (broker) => broker.rack ?? UNKNOWN],
    ["Listeners", (broker) => broker.listeners.filter((address) => !address.startsWith("PEER:")).join(", ")],
    ["Version", (broker) => [report(broker)?.version ?? UNKNOWN, report(broker)?.commit].filter(Boolean).join("+")],
    ["Disk", disk],
    ["Replicas", (broker) => count(broker.replicas), "number"],
  ]);
}

let lastWals = new Map();

/** What each broker's write-ahead log has chosen, and how groups were written since the last call. */
function showCommit({ reports }) {
  const [rows, before] = [reports.filter(({ wal }) => wal), lastWals];
  lastWals = new Map(rows.map(({ brokerId, wal }) => [brokerId, wal]));
  const share = (counter) => ({ brokerId, wal }) => {
    const added = (counter) => wal[counter] - before.get(brokerId)?.[counter];
    return added("groups") > 0 && added(counter) >= 0 ? `${Math.round((100 * added(counter)) / added("groups"))} %` : UNKNOWN;
  };
  fill("commit", rows, [
    ["Broker", ({ brokerId }) => name(`${brokerId}`)],
    ["Flush mode", ({ wal }) => wal.flushMode],
    ["Groups in flight", ({ wal }) => count(wal.inFlight)],
    ["Reason", ({ wal }) => wal.modeReason],
    ["Groups through io_uring", share("ioUringGroups"), "number"],
    ["Kept open for busy workers", share("delayedForWorkers"), "number"],
    ["For returning producers", share("delayedForProducers"), "number"],
    ["To save operations", share("delayedForOperations"), "number"],
  ]);
}

function showTier({ reports }) {
  const state = ({ error, isBehind }) => {
    if (error) return span("", badge("bad", "failing"), span("cause", ` ${error}`));
    return isBehind ? badge("warn", "behind") : badge("good", "working");
  };
  const brokers = reports.filter(({ tier }) => tier).map(({ brokerId, tier }) => ({ brokerId, ...tier }));
  fill("tier", brokers, [
    ["Broker", (tier) => name(`${tier.brokerId}`)],
    ["State", state],
    ["Store", (tier) => tier.url ?? UNKNOWN],
    ["Partitions led", (tier) => count(tier.partitions), "number"],
    ["In the tier", (tier) => bytes(tier.sizeBytes), "number"],
    ["Not uploaded", (tier) => bytes(tier.lagBytes), "number"],
    ["Oldest waiting", (tier) => age(tier.lagMs), "number"],
  ]);
}

function showLinks({ links }) {
  const state = ({ state, problem }) => {
    const level = problem ? "bad" : ({ mirroring: "good", promoted: "muted" }[state] ?? "warn");
    return span("", badge(level, state), problem ? span("cause", ` ${problem}`) : "");
  };
  const known = ({ state, lag }, value) => (state === "promoted" || (lag.unknownPartitions && !value) ? NaN : value);
  fill("links", links, [
    ["Link", (link) => name(link.name)],
    ["State", state],
    ["Source", (link) => name(link.source, "muted")],
    ["Topics", (link) => count(link.topics), "number"],
    ["Records behind", (link) => count(known(link, link.lag.records)), "number"],
    ["Bytes behind", (link) => bytes(known(link, link.lag.bytes)), "number"],
    ["Time behind", (link) => age(known(link, link.lag.ms)), "number"],
  ]);
}

/** What the advice amounts to, and who acts on it. */
function adviceSummary({ mode, moveCount, isPartial, isBlocked, bytesToCopy, seconds, moving, stalled, waitingSeconds }) {
  if (isBlocked) return "No plan can be made now.";
  const running = moving > stalled ? " The figures afterwards include the running reassignments." : "";
  if (!moveCount) return `Nothing to move.${running}`;
  const partitions = `${isPartial ? "At least " : ""}${count(moveCount)} ${moveCount === 1 ? "partition" : "partitions"}`;
  const time = seconds ? `, in at least ${age(1000 * seconds)}` : "";
  const waiting = waitingSeconds >= 60 ? ` Waiting for ${age(1000 * waitingSeconds)}.` : "";
  const actor = mode === "auto" ? ["The controller starts the moves."] : ["To act on it, run ", element("code", "", "chronik cluster rebalance"), "."];
  return span("", `${partitions} to change, ${bytes(bytesToCopy)} to copy${time}.${running}${waiting} `, ...actor);
}

function showBalance({ balance }) {
  const change = (cell) => (broker) => {
    const [now, after] = [cell(broker.now, broker), cell(broker.after, broker)];
    return now === after ? now : span("", span("muted", `${now} → `), after);
  };
  const used = ({ diskBytes }, { capacityBytes }) => (capacityBytes ? `${Math.floor((100 * diskBytes) / capacityBytes)} %` : bytes(diskBytes));
  const disk = (broker) => {
    const share = broker.now.diskBytes / broker.capacityBytes;
    return span("", broker.capacityBytes ? bar(share > DISK_LIMIT ? "warn" : "info", Math.min(share, 1)) : "", change(used)(broker));
  };
  fill("balance", balance?.brokers ?? [], [
    ["Broker", (broker) => name(`${broker.id}`)],
    ["Rack", (broker) => name(broker.rack ?? UNKNOWN, "muted")],
    ["Disk, now → afterwards", disk],
    ["Capacity", (broker) => bytes(broker.capacityBytes ?? NaN), "number"],
    ["Traffic as leader", change((load) => `${bytes(load.leaderBytesPerSecond)}/s`), "number"],
    ["Writes", change((load) => `${bytes(load.writeBytesPerSecond)}/s`), "number"],
    ["Replicas", change((load) => count(load.replicas)), "number"],
    ["Leaders", change((load) => count(load.leaders)), "number"],
  ]);
  const moves = [
    ["Partition", (move) => name(`${move.topic}-${move.partition}`)],
    ["From brokers", (move) => list(move.from)],
    ["To brokers", (move) => list(move.to)],
    ["Why", (move) => GOALS[move.goal] ?? move.goal],
    ["To copy", (move) => bytes(move.bytesToCopy), "number"],
  ];
  fill("advice", balance?.moves ?? [], moves, { total: balance?.moveCount });
  if (!balance) return;
  const summary = element("p", "", badge("info", balance.mode), " ", adviceSummary(balance));
  const obstacles = balance.obstacles.map((sentence) => element("p", "warn cause", sentence));
  const notes = balance.notes.map((sentence) => element("p", "muted", sentence));
  document.getElementById("balance").lastChild.prepend(summary, ...obstacles, ...notes);
}

function showPartitions({ attention, attentionCount, moves, cluster }) {
  const partition = ["Partition", (p) => name(`${p.topic}-${p.partition}`)];
  const problems = [
    partition,
    ["Problem", (p) => badge(...PROBLEMS[p.problem])],
    ["Leader", (p) => `${p.leader ?? "none"}`],
    ["Replicas", (p) => list(p.replicas)],
    ["In sync", (p) => list(p.isr)],
  ];
  fill("attention", attention, problems, { total: attentionCount });
  const moving = [
    partition,
    ["From brokers", (p) => list(p.replicas)],
    ["To brokers", (p) => list(p.target)],
    ["Catching up", (p) => list(p.target.filter((id) => !p.isr.includes(id)))],
  ];
  fill("moves", moves, moving, { total: cluster.partitions.reassigning });
}

function showTopics({ topics, reports, cluster }, rate) {
  const sizes = new Map();
  for (const topic of reports.flatMap((report) => report.topics)) {
    sizes.set(topic.name, (sizes.get(topic.name) ?? 0) + (topic.sizeBytes ?? NaN));
  }
  const isTiered = topics.some((topic) => Number.isFinite(topic.tierBytes));
  const columns = [
    ["Topic", (topic) => name(topic.name, topic.internal ? "muted" : "")],
    ["WAL profile", (topic) => profileLabel(topic.walProfile)],
    ["Partitions", (topic) => count(topic.partitions), "number"],
    ["Replicas", (topic) => count(topic.replicas), "number"],
    ["On disks", (topic) => bytes(sizes.get(topic.name)), "number"],
    ...(isTiered ? [["In the tier", (topic) => bytes(topic.tierBytes ?? NaN), "number"]] : []),
    ["In/s", (topic) => count(rate(topic.name, "producedRecords")), "number"],
    ["Out/s", (topic) => count(rate(topic.name, "fetchedRecords")), "number"],
  ];
  const internalLast = topics.toSorted((a, b) => a.internal - b.internal);
  fill("topics", internalLast, columns, { total: cluster.topics, empty: "No topics yet." });
}

function showGroups({ reports }) {
  const groups = reports.flatMap((report) => report.groups);
  groups.sort((a, b) => b.lagMs - a.lagMs || b.lagRecords - a.lagRecords || b.uncommittedRecords - a.uncommittedRecords || a.id.localeCompare(b.id));
  const lag = (group, text) => span(group.lagMs > BEHIND_MS ? "warn" : "", text);
  const columns = [
    ["Group", (group) => name(group.id)],
    ["State", (group) => badge({ Stable: "good", Empty: "muted" }[group.state] ?? "warn", group.state)],
    ["Topics", (group) => name(list(group.topics), "muted")],
    ["Members", (group) => count(group.members), "number"],
    ["Lag", (group) => lag(group, count(group.lagRecords)), "number"],
    ["Oldest unread", (group) => lag(group, age(group.lagMs)), "number"],
    ["Without a commit", (group) => count(group.uncommittedRecords), "number"],
  ];
  const total = groups.length + sum(reports.map((report) => report.moreGroups));
  fill("groups", groups, columns, { total, empty: "No consumer groups." });
}

export function show(status) {
  const { cluster, brokerId, reports } = status;
  const rate = rates(status);
  const missing = cluster.brokers.filter(({ id }) => !reports.some((report) => report.brokerId === id));
  const note = missing.length ? span("warn", ` · no report from broker ${list(missing.map(({ id }) => id))}`) : "";
  document.getElementById("source").replaceChildren(`Cluster ${cluster.clusterId}, as broker ${brokerId} sees it`, note);
  document.getElementById("verdict").replaceChildren(verdict(status));
  const parts = [showUnoptimised, showSaturated, showTiles, showCauses, showBrokers, showCommit, showTier, showLinks, showBalance, showPartitions, showTopics, showGroups];
  for (const part of parts) part(status, rate);
}

/** An old verdict must not pass for a current one. */
export function showUnknown() {
  document.getElementById("verdict").replaceChildren();
}
