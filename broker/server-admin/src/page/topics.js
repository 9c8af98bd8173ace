// Shows the list of topics, and a response of /v1/topic.

import { PROBLEMS, UNKNOWN, badge, bytes, count, fill, fillTiles, list, opener, pager, span } from "./elements.js";
import { showGroups } from "./groups.js";
import { profileLabel } from "./plots.js";

/** `silent` are the brokers that do not answer, and `rate` gives the records per second for a topic and a counter. */
export function showTopics({ topics, topicCount, reports }, silent, rate, empty) {
  const sizes = new Map();
  for (const topic of reports.flatMap((report) => report.topics)) {
    sizes.set(topic.name, (sizes.get(topic.name) ?? 0) + (topic.sizeBytes ?? NaN));
  }
  const isTiered = topics.some((topic) => Number.isFinite(topic.tierBytes));
  const columns = [
    ["Topic", (topic) => opener("topic", topic.name, topic.internal ? "muted" : "")],
    ["WAL profile", (topic) => profileLabel(topic.walProfile)],
    ["Partitions", (topic) => count(topic.partitions), "number"],
    ["Replicas", (topic) => count(topic.replicas), "number"],
    ["On disks", (topic) => bytes(silent.length ? NaN : sizes.get(topic.name)), "number"],
    ...(isTiered ? [["In the tier", (topic) => bytes(topic.tierBytes ?? NaN), "number"]] : []),
    ["In/s", (topic) => count(rate(topic.name, "producedRecords")), "number"],
    ["Out/s", (topic) => count(rate(topic.name, "fetchedRecords")), "number"],
  ];
  const internalLast = topics.toSorted((a, b) => a.internal - b.internal);
  fill("topics", internalLast, columns, { total: topicCount, empty });
}

export function showTopic({ summary, profile, settings, partitions, groups, moreGroups, silentBrokers }, page) {
  fillTiles("topic-tiles", [
    ["Partitions", count(summary.partitions)],
    ["Replicas", count(summary.replicas)],
    ["WAL profile", profileLabel(summary.walProfile)],
    ["Groups", count(silentBrokers.length ? NaN : groups.length + moreGroups)],
    ...(summary.tierBytes === null ? [] : [["In the tier", bytes(summary.tierBytes)]]),
  ]);
  showGroups("topic-groups", groups, moreGroups, silentBrokers, "No group reads this topic.");

  const columns = [
    ["Partition", (p) => `${p.partition}`],
    ["State", (p) => (p.problem ? badge(...PROBLEMS[p.problem]) : badge("good", "in sync"))],
    ["Leader", (p) => `${p.leader ?? "none"}`],
    ["Replicas", (p) => (list(p.target) === list(p.replicas) ? list(p.replicas) : `${list(p.replicas)} → ${list(p.target)}`)],
    ["In sync", (p) => list(p.isr)],
    ["Start", (p) => count(p.startOffset), "number"],
    ["End", (p) => count(p.highWatermark), "number"],
    ["On the leader's disk", (p) => bytes(p.sizeBytes), "number"],
  ];
  const after = pager({ topic: summary.name }, page, summary.partitions);
  fill("topic-partitions", partitions, columns, { empty: "No partitions on this page.", after });

  const changedFirst = settings.toSorted((a, b) => (a.source === "default") - (b.source === "default"));
  fill("topic-settings", changedFirst, [
    ["Setting", (setting) => setting.name],
    ["Value", (setting) => span("cause", setting.value || UNKNOWN)],
    ["Set by", ({ source }) => (source === "default" ? span("muted", source) : badge("info", source))],
  ]);
  fill("topic-profile", Object.entries(profile), [
    ["Field", ([field]) => field],
    ["Value", ([, value]) => value],
  ]);
}
