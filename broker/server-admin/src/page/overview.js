// Shows a response of /v1/status.

import { PROBLEMS, UNKNOWN, age, badge, bar, bytes, count, element, fill, fillTiles, link, list, name, span, sum } from "./elements.js";
import { showGroups } from "./groups.js";
import { showTopics } from "./topics.js";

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

let last;

/** The brokers that count as running, but do not answer. Whatever they contribute to is unknown. */
const silentBrokers = ({ problems }) => problems.filter(({ kind }) => kind === "silent").map(({ broker }) => broker);
const lacksController = ({ problems }) => problems.some(({ kind }) => kind === "no-controller");

/** Stands for all topics together, and is not the name of one. */
const ALL_TOPICS = "*";

/** Records per second by topic since the last call, over all brokers. Unknown after one of them has come, gone or restarted. */
function rates(status, filter) {
  const { cluster, reports } = status;
  const counters = new Map();
  for (const { brokerId, topics, traffic } of reports) {
    for (const topic of topics) counters.set(`${brokerId} ${topic.name}`, topic);
    counters.set(`${brokerId} ${ALL_TOPICS}`, traffic ?? { producedRecords: NaN, fetchedRecords: NaN });
  }
  const epoch = (id) => cluster.brokers.find((broker) => broker.id === id)?.epoch;
  const now = { at: performance.now(), counters, filter, brokers: reports.map(({ brokerId }) => [brokerId, epoch(brokerId)]).join() };
  const isComparable = last?.brokers === now.brokers && last.filter === filter && !silentBrokers(status).length;
  const before = isComparable ? last : undefined;
  last = now;
  return (topic, counter) => {
    if (!before) return NaN;
    const at = (sample, id) => sample.counters.get(`${id} ${topic}`)?.[counter] ?? 0;
    const added = reports.map(({ brokerId }) => Math.max(0, at(now, brokerId) - at(before, brokerId)));
    return (1000 * sum(added)) / (now.at - before.at);
  };
}

function verdict({ problems, notices, reports, links }) {
  const has = (kind) => problems.some((problem) => problem.kind === kind);
  if (has("no-controller")) return badge("bad", "No controller");
  if (has("offline")) return badge("bad", "Partitions offline");
  if (has("unknown")) return badge("bad", "State unknown");
  if (has("fenced-partitions")) return badge("bad", "Records lost");
  if (has("under-min-isr")) return badge("bad", "Too few replicas in sync");
  if (problems.length) return badge("warn", "Degraded");
  if (notices.some(({ kind }) => kind === "set-aside")) return badge("warn", "Records set aside");
  if (reports.some(({ isDiskSaturated }) => isDiskSaturated)) return badge("warn", "Disk at its limit");
  if (reports.some(({ tier }) => tier?.error || tier?.isBehind)) return badge("warn", "Tier needs attention");
  if (links.some(({ problem }) => problem)) return badge("warn", "Link needs attention");
  return badge("good", "All in sync");
}

function showNotices({ notices }) {
  const paragraphs = notices.map(({ message }) => element("p", "notice", `${capitalised(message)}.`));
  document.getElementById("notices").replaceChildren(...paragraphs);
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

function showTiles(status, rate, filter) {
  const { brokers, partitions, controllerId } = status.cluster;
  const isAway = (id) => status.problems.some(({ kind, broker }) => broker === id && ["down", "silent"].includes(kind));
  const running = brokers.filter(({ id }) => !isAway(id)).length;
  const affected = (title, known, level) => {
    if (!status.unknownPartitions) return [title, count(known), known && level];
    return [title, known ? `${count(known)} or more` : "unknown", level];
  };
  const scope = filter ? ", filtered" : "";
  fillTiles("tiles", [
    ["Brokers running", `${running} of ${brokers.length}`, running < brokers.length && "warn"],
    lacksController(status) ? ["Controller", "none", "bad"] : ["Controller", `broker ${controllerId}`],
    ["Partitions", count(partitions.total)],
    affected("Under-replicated", partitions.underReplicated, "warn"),
    affected("Offline", partitions.offline, "bad"),
    [`Records in/s${scope}`, count(rate(ALL_TOPICS, "producedRecords"))],
    [`Records out/s${scope}`, count(rate(ALL_TOPICS, "fetchedRecords"))],
  ]);
}

const capitalised = (text) => text[0].toUpperCase() + text.slice(1);

/** Why the partitions of a cause lack this broker, if it has no fault. */
function reason({ brokerId, effects }, brokers) {
  if (brokerId === null) return effects[0].problem === "offline" ? "No leader is elected" : "Too few replicas are configured";
  return `Broker ${brokerId} is ${brokers.some(({ id }) => id === brokerId) ? "not in sync" : "not registered"}`;
}

/** The faults of brokers with the partitions that they affect, and then the other causes. */
function showCauses({ problems, causes, cluster }) {
  const faults = problems.filter(({ broker }) => broker !== null);
  const ofFault = ({ broker, message }) => ({ ...causes.find(({ brokerId }) => brokerId === broker), text: capitalised(message) });
  const others = causes.filter(({ brokerId }) => !faults.some(({ broker }) => broker === brokerId));
  const ofQuorum = problems.filter(({ kind }) => ["no-controller", "too-few-voters"].includes(kind));
  const rows = [...faults.map(ofFault), ...ofQuorum.map(({ message }) => ({ text: capitalised(message) })), ...others.map((cause) => ({ ...cause, text: reason(cause, cluster.brokers) }))];

  const effect = ({ problem, partitions }) => badge(PROBLEMS[problem][0], `${count(partitions)} ${PROBLEMS[problem][1]}`);
  const topics = ({ topics = [], topicCount }) => {
    const more = topicCount > topics.length ? ` and ${count(topicCount - topics.length)} more` : "";
    return span("muted cause", topics.join(", "), more);
  };
  fill("causes", rows, [
    ["Cause", ({ text }) => element("strong", "cause", text)],
    ["Partitions", ({ effects = [] }) => span("", ...effects.map(effect))],
    ["Topics", topics],
  ]);
}

function showBrokers(status) {
  const { cluster, problems, caughtUpVoters, reports } = status;
  const report = (broker) => reports.find((report) => report.brokerId === broker.id);
  const state = (broker) => {
    const faults = problems.filter((problem) => problem.broker === broker.id && problem.kind !== "drained");
    return span(
      "",
      ...(faults.length ? faults.map(({ kind }) => badge("bad", kind === "down" ? "fenced" : kind)) : [badge("good", "running")]),
      broker.draining ? badge("warn", "drained") : "",
      ...["cordoned", "decommissioning"].filter((flag) => broker[flag]).map((flag) => badge("warn", flag)),
    );
  };
  const role = (broker) => {
    if (broker.id === cluster.controllerId && !lacksController(status)) return badge("info", "controller");
    if (!broker.voter) return span("muted", "observer");
    return lacksController(status) || caughtUpVoters.includes(broker.id) ? "voter" : span("warn", "voter, behind");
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

function adviceText(balance) {
  const summary = element("p", "", badge("info", balance.mode), " ", adviceSummary(balance));
  const obstacles = balance.obstacles.map((sentence) => element("p", "warn cause", sentence));
  const notes = balance.notes.map((sentence) => element("p", "muted", sentence));
  return [summary, ...obstacles, ...notes];
}

function showBalance({ balance }) {
  const change = (cell) => (broker) => {
    const [now, after] = [cell(broker.now, broker), cell(broker.after, broker)];
    return now === after ? now : span("", span("muted", `${now} → `), after);
  };
  // How full a disk is stands only with its broker, since other files count there.
  const size = (broker) => {
    const isAboveLimit = broker.capacityBytes !== null && broker.now.diskBytes >= DISK_LIMIT * broker.capacityBytes;
    return span(isAboveLimit ? "warn" : "", change((load) => bytes(load.diskBytes))(broker));
  };
  const columns = [
    ["Broker", (broker) => name(`${broker.id}`)],
    ["Rack", (broker) => name(broker.rack ?? UNKNOWN, "muted")],
    ["Size of replicas, now → afterwards", size, "number"],
    ["Space for replicas", (broker) => bytes(broker.capacityBytes ?? NaN), "number"],
    ["Traffic as leader", change((load) => `${bytes(load.leaderBytesPerSecond)}/s`), "number"],
    ["Writes", change((load) => `${bytes(load.writeBytesPerSecond)}/s`), "number"],
    ["Replicas", change((load) => count(load.replicas)), "number"],
    ["Leaders", change((load) => count(load.leaders)), "number"],
  ];
  fill("balance", balance?.brokers ?? [], columns, { before: balance ? adviceText(balance) : [] });

  const moves = [
    ["Partition", (move) => name(`${move.topic}-${move.partition}`)],
    ["From brokers", (move) => list(move.from)],
    ["To brokers", (move) => list(move.to)],
    ["Why", (move) => GOALS[move.goal] ?? move.goal],
    ["To copy", (move) => bytes(move.bytesToCopy), "number"],
  ];
  fill("advice", balance?.moves ?? [], moves, { total: balance?.moveCount });
}

function showPartitions({ attention, attentionCount, moves, cluster }) {
  const partition = ["Partition", (p) => link({ topic: p.topic }, `${p.topic}-${p.partition}`, "name")];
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

function showLists(status, rate, filter) {
  const { reports } = status;
  const silent = silentBrokers(status);
  showTopics(status, silent, rate, filter ? "No topic matches." : "No topics yet.");
  const more = sum(reports.map((report) => report.moreGroups));
  showGroups("groups", reports.flatMap((report) => report.groups), more, silent, filter ? "No group matches." : "No consumer groups.");
}

export function show(status, filter) {
  const { cluster, brokerId, reports } = status;
  const rate = rates(status, filter);
  const missing = cluster.brokers.filter(({ id }) => !reports.some((report) => report.brokerId === id));
  const note = missing.length ? span("warn", ` · no report from broker ${list(missing.map(({ id }) => id))}`) : "";
  document.getElementById("source").replaceChildren(`Cluster ${cluster.clusterId}, as broker ${brokerId} sees it`, note);
  document.getElementById("verdict").replaceChildren(verdict(status));
  const parts = [showNotices, showUnoptimised, showSaturated, showTiles, showCauses, showBrokers, showCommit, showTier, showLinks, showBalance, showPartitions, showLists];
  for (const part of parts) part(status, rate, filter);
}

/** An old verdict must not pass for a current one. */
export function showUnknown() {
  document.getElementById("verdict").replaceChildren();
}
