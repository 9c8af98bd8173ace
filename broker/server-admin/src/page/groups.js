// Shows the list of consumer groups, and a response of /v1/group.

import { UNKNOWN, age, badge, count, element, fill, fillTiles, list, name, opener, pager, span, update } from "./elements.js";

/** A group whose oldest unread record is older than this is highlighted. */
const BEHIND_MS = 60_000;

const stateLevel = (state) => ({ Stable: "good", Empty: "muted" })[state] ?? "warn";
const lagLevel = ({ lagMs }) => (lagMs > BEHIND_MS ? "warn" : "");
const LAG_COLUMNS = [
  ["Lag", (row) => span(lagLevel(row), count(row.lagRecords)), "number"],
  ["Oldest unread", (row) => span(lagLevel(row), age(row.lagMs)), "number"],
];
const UNCOMMITTED_COLUMN = ["Without a commit", (row) => count(row.uncommittedRecords), "number"];

/** `more` is the number of groups that the brokers have left out, and `silent` are the brokers that do not answer. */
export function showGroups(id, groups, more, silent, empty) {
  const byLag = (a, b) => b.lagMs - a.lagMs || b.lagRecords - a.lagRecords || b.uncommittedRecords - a.uncommittedRecords;
  const columns = [
    ["Group", (group) => opener("group", group.id)],
    ["State", (group) => badge(stateLevel(group.state), group.state)],
    ["Topics", (group) => name(list(group.topics), "muted")],
    ["Members", (group) => count(group.members), "number"],
    ...LAG_COLUMNS,
    UNCOMMITTED_COLUMN,
  ];
  const sorted = groups.toSorted((a, b) => byLag(a, b) || a.id.localeCompare(b.id));
  const total = groups.length + more;
  const missing = silent.length ? element("p", "warn", `The groups of broker ${list(silent)} are unknown.`) : undefined;
  fill(id, sorted, columns, missing ? { total, after: [missing] } : { total, empty });
}

const MEMBER_COLUMNS = [
  ["Client", ({ member }) => (member ? name(member.clientId) : UNKNOWN)],
  ["Host", ({ member }) => member?.host ?? UNKNOWN],
];

function memberId({ member, memberCount }) {
  if (!member) return span("muted", "none");
  const others = memberCount > 1 ? ` and ${count(memberCount - 1)} more` : "";
  return name(`${member.instanceId ?? member.id}${others}`, "wide");
}

export function showGroup({ summary, groupType, coordinator, lastRebalance, members, partitions, partitionCount }, page) {
  fillTiles("group-tiles", [
    ["State", summary.state, stateLevel(summary.state)],
    ["Type", groupType],
    ["Members", count(summary.members)],
    ["Lag", count(summary.lagRecords), lagLevel(summary)],
    ["Oldest unread", age(summary.lagMs), lagLevel(summary)],
    ["Without a commit", count(summary.uncommittedRecords)],
    ["Coordinator", `broker ${coordinator}`],
  ]);

  const rebalance = lastRebalance
    ? element("p", "cause", `${age(lastRebalance.ageMs)} ago: `, element("bdi", "", lastRebalance.cause))
    : element("p", "muted", `None since broker ${coordinator} became the coordinator.`);
  update(document.getElementById("group-rebalance").lastChild, rebalance);

  const byPartition = [
    ["Topic", (p) => opener("topic", p.topic)],
    ["Partition", (p) => `${p.partition}`, "number"],
    ...LAG_COLUMNS,
    UNCOMMITTED_COLUMN,
    ["Committed", (p) => count(p.committedOffset), "number"],
    ["End", (p) => count(p.highWatermark), "number"],
    ["Member", memberId, "spaced"],
    ...MEMBER_COLUMNS,
  ];
  const after = pager({ group: summary.id }, page, partitionCount);
  fill("group-partitions", partitions, byPartition, { empty: "No partitions.", after });

  const byMember = [
    ["Member", memberId],
    ...MEMBER_COLUMNS,
    ["Partitions", (member) => count(member.partitions), "number"],
    ["Lag", (member) => count(member.lagRecords), "number"],
    UNCOMMITTED_COLUMN,
  ];
  fill("group-members", members, byMember, { total: summary.members, empty: "No members." });
}
