//! The states that timers reach: transactions, members, offsets and producers that have expired.
//!
//! Both servers need short timers, which `cargo xtask differential` sets. A state is probed only when both have reached it.

use anyhow::Result;
use serde_json::{Value, json};

use super::fixture::{self, create, produce_request};
use super::group_members::{member, sync};
use super::groups::{committed, join};
use super::json_with;
use super::transactions::{CLASSIC_END, add, init_producer, initialized, send, txn_offsets, wait_for_state};
use crate::pair::Pair;

/// The cases' names begin with this.
pub const PREFIX: &str = "expired";
/// The timeout of a transaction, and of a member that takes too long for a rebalance. The requests that set it up must fit in.
const TIMEOUT_MS: i32 = 4_000;
/// For a timer that is started by the only request of its set-up.
const SHORT_MS: i32 = 500;
/// The last version of JoinGroup in which one request makes a member.
const JOIN_AT_ONCE: i16 = 3;
const HEARTBEAT: &str = "ConsumerGroupHeartbeat";

type Step = fn(&mut Pair<'_>) -> Result<()>;

/// Name, set-up and probe, in the order in which the timers end.
const STATES: [(&str, Step, Step); 9] = [
    ("transactions", begin_transactions, probe_transactions),
    ("offsets", commit_briefly, probe_offsets),
    ("a classic session", join_briefly, probe_classic_session),
    ("a missing SyncGroup", join_without_sync, probe_missing_sync),
    ("a missing JoinGroup", |_| Ok(()), probe_missing_join),
    ("a revocation", |_| Ok(()), probe_revocation),
    ("a consumer's session", join_as_consumer, probe_consumer_session),
    ("a producer", produce_once, probe_producer),
    ("a transactional id", |pair| init_producer_as(pair, "forgotten"), probe_transactional_id),
];

/// Starts all timers, so that they run at the same time, and then probes each state.
///
/// # Errors
/// When a server cannot be reached, or a state cannot be set up.
pub fn run(pair: &mut Pair<'_>) -> Result<()> {
    pair.case = "fixture".to_owned();
    fixture::build(pair)?;

    for (name, set_up, _) in STATES {
        pair.case = format!("{PREFIX}: {name}, before");
        set_up(pair)?;
    }
    for (name, _, probe) in STATES {
        pair.case = format!("{PREFIX}: {name}");
        if let Err(why) = probe(pair) {
            pair.results.failed_cases.push(format!("{}: {why:#}", pair.case));
        }
    }
    Ok(())
}

/// What a producer may send next after its transaction has timed out.
const AFTER_TIMEOUT: [&str; 7] = ["abort", "commit", "init", "add", "produce", "offsets", "successor"];

/// An id and topic for each of these requests, in both versions of transactions.
fn timed_out() -> impl Iterator<Item = (String, i16, &'static str)> {
    let of_version = |end: i16| AFTER_TIMEOUT.map(|next| (format!("late-{next}-{end}"), end, next));
    [CLASSIC_END, CLASSIC_END + 1].into_iter().flat_map(of_version)
}

fn begin_transactions(pair: &mut Pair<'_>) -> Result<()> {
    for (id, ..) in timed_out() {
        create(pair, &id, 1, &[])?;
    }
    for (id, end, _) in timed_out() {
        init_producer_as(pair, &id)?;
        write(pair, end, &id, 0)?;
    }
    Ok(())
}

/// Initializes a producer with a short timeout, which [`resume`] makes `$pid` and `$epoch` again.
fn init_producer_as(pair: &mut Pair<'_>, id: &str) -> Result<()> {
    let body = json!({"TransactionalId": id, "TransactionTimeoutMs": TIMEOUT_MS});
    let responses = pair.ask("InitProducerId", 4, body)?;
    pair.save(&format!("{id}-producer"), &responses, "");
    resume(pair, id);
    Ok(())
}

fn resume(pair: &mut Pair<'_>, id: &str) {
    let responses = [0, 1].map(|server| pair.substituted(&json!(format!("${id}-producer")), server));
    pair.save("pid", &responses, "/ProducerId");
    pair.save("epoch", &responses, "/ProducerEpoch");
}

/// Writes to the topic `id` as a client does that ends transactions with this version of EndTxn.
fn write(pair: &mut Pair<'_>, end: i16, id: &str, sequence: i32) -> Result<()> {
    let epoch = json!("$epoch");
    if end > CLASSIC_END {
        return send(pair, i16::MAX, id, id, &epoch, sequence);
    }
    add(pair, 3, id, &epoch, &json!([{"Name": id, "Partitions": [0]}]), false)?;
    send(pair, 11, id, id, &epoch, sequence)
}

fn probe_transactions(pair: &mut Pair<'_>) -> Result<()> {
    for (id, end, next) in timed_out() {
        pair.case = format!("{PREFIX}: transactions, {next} with EndTxn {end}");
        wait_for_state(pair, &id, "CompleteAbort")?;
        resume(pair, &id);
        pair.ask("DescribeTransactions", 0, json!({"TransactionalIds": [id]}))?;

        let end_txn = |commit: bool| json_with(initialized(&id), &json!({"Committed": commit}));
        let init = json_with(initialized(&id), &json!({"TransactionTimeoutMs": 60_000}));
        match next {
            "abort" => drop(pair.ask("EndTxn", end, end_txn(false))?),
            "commit" => drop(pair.ask("EndTxn", end, end_txn(true))?),
            "init" => drop(pair.ask("InitProducerId", 4, init.clone())?),
            "add" => write(pair, CLASSIC_END, &id, 2)?,
            "produce" => write(pair, end, &id, 2)?,
            "offsets" => drop(pair.ask("TxnOffsetCommit", end, txn_offsets(&initialized(&id), &id))?),
            _ => {
                init_producer(pair, 4, &id)?;
                resume(pair, &id);
            }
        }

        // Whatever it has tried, a client then aborts or asks for a new epoch.
        pair.ask("EndTxn", end, end_txn(false))?;
        pair.ask("InitProducerId", 4, init)?;
        pair.ask("DescribeTransactions", 0, json!({"TransactionalIds": [id]}))?;
        fetch_committed(pair, &id)?;
    }
    Ok(())
}

fn fetch_committed(pair: &mut Pair<'_>, topic: &str) -> Result<()> {
    let partition = json!({"Partition": 0, "FetchOffset": 0, "PartitionMaxBytes": 1 << 20});
    let topics = json!([{"Topic": topic, "TopicId": format!("${topic}"), "Partitions": [partition]}]);
    pair.ask("Fetch", i16::MAX, json!({"MaxWaitMs": 1, "IsolationLevel": 1, "Topics": topics}))?;
    Ok(())
}

fn probe_transactional_id(pair: &mut Pair<'_>) -> Result<()> {
    const TRANSACTIONAL_ID_NOT_FOUND: i16 = 105;
    let id = "forgotten";
    let describe = json!({"TransactionalIds": [id]});
    pair.wait_until("DescribeTransactions", &describe, |response| {
        response.pointer("/TransactionStates/0/ErrorCode") == Some(&json!(TRANSACTIONAL_ID_NOT_FOUND))
    })?;

    create(pair, id, 1, &[])?;
    resume(pair, id);
    for end in [CLASSIC_END, CLASSIC_END + 1] {
        write(pair, end, id, 0)?;
        pair.ask("EndTxn", end, json_with(initialized(id), &json!({"Committed": false})))?;
    }
    pair.ask("InitProducerId", 4, json_with(initialized(id), &json!({"TransactionTimeoutMs": 60_000})))?;
    pair.ask("DescribeTransactions", 0, describe)?;
    Ok(())
}

fn idempotent(sequence: i32) -> Value {
    produce_request("idle", 0, &json!({"producer": "$idler", "epoch": 0, "sequence": sequence, "count": 2}))
}

fn produce_once(pair: &mut Pair<'_>) -> Result<()> {
    create(pair, "idle", 1, &[])?;
    let responses = pair.ask("InitProducerId", 4, json!({"TransactionalId": null}))?;
    pair.save("idler", &responses, "/ProducerId");
    pair.ask("Produce", i16::MAX, idempotent(0))?;
    Ok(())
}

fn probe_producer(pair: &mut Pair<'_>) -> Result<()> {
    let describe = json!({"Topics": [{"Name": "idle", "PartitionIndexes": [0]}]});
    pair.wait_until("DescribeProducers", &describe, |response| {
        response.pointer("/Topics/0/Partitions/0/ActiveProducers") == Some(&json!([]))
    })?;
    pair.ask("Produce", i16::MAX, idempotent(2))?;
    fetch_committed(pair, "idle")
}

/// Old versions of OffsetCommit choose their retention.
fn commit_briefly(pair: &mut Pair<'_>) -> Result<()> {
    let briefly =
        |group: &str| json_with(committed(group, "plain", 0, 3), &json!({"RetentionTimeMs": SHORT_MS}));
    pair.ask("OffsetCommit", 4, committed("partly", "plain", 1, 1))?;
    pair.ask("OffsetCommit", 4, briefly("partly"))?;
    pair.ask("OffsetCommit", 4, briefly("wholly"))?;
    Ok(())
}

fn probe_offsets(pair: &mut Pair<'_>) -> Result<()> {
    let topics = json!([{"Name": "plain", "TopicId": "$plain", "PartitionIndexes": [0]}]);
    let first = json!({"Groups": [{"GroupId": "partly", "Topics": topics}]});
    pair.wait_until("OffsetFetch", &first, |response| {
        response.pointer("/Groups/0/Topics/0/Partitions/0/CommittedOffset") == Some(&json!(-1))
    })?;
    wait_for_group(pair, "wholly", "Dead")?;

    for group in ["partly", "wholly"] {
        pair.ask("OffsetFetch", 9, json!({"Groups": [{"GroupId": group, "Topics": null}]}))?;
        pair.ask("DescribeGroups", 6, json!({"Groups": [group]}))?;
        pair.ask("DeleteGroups", 2, json!({"GroupsNames": [group]}))?;
    }
    Ok(())
}

fn wait_for_group(pair: &mut Pair<'_>, group: &str, state: &str) -> Result<()> {
    pair.wait_until("DescribeGroups", &json!({"Groups": [group]}), |response| {
        response.pointer("/Groups/0/GroupState") == Some(&json!(state))
    })?;
    Ok(())
}

/// Gives a group an offset, so that it outlives its members.
fn keep(pair: &mut Pair<'_>, group: &str) -> Result<()> {
    pair.ask("OffsetCommit", 9, committed(group, "plain", 0, 1))?;
    Ok(())
}

/// Joins a new group, and saves the member id under the group's name.
fn join_with(pair: &mut Pair<'_>, group: &str, timeouts: &Value) -> Result<()> {
    keep(pair, group)?;
    let responses = pair.ask("JoinGroup", JOIN_AT_ONCE, json_with(join(group, ""), timeouts))?;
    pair.save(group, &responses, "/MemberId");
    Ok(())
}

fn join_briefly(pair: &mut Pair<'_>) -> Result<()> {
    join_with(pair, "silent", &json!({"SessionTimeoutMs": SHORT_MS}))
}

fn probe_classic_session(pair: &mut Pair<'_>) -> Result<()> {
    wait_for_group(pair, "silent", "Empty")?;
    return_to(pair, "silent")
}

fn join_without_sync(pair: &mut Pair<'_>) -> Result<()> {
    join_with(pair, "unsynced", &json!({"RebalanceTimeoutMs": SHORT_MS}))
}

fn probe_missing_sync(pair: &mut Pair<'_>) -> Result<()> {
    wait_for_group(pair, "unsynced", "Empty")?;
    return_to(pair, "unsynced")
}

/// A second member waits for the first one until the rebalance times out.
fn probe_missing_join(pair: &mut Pair<'_>) -> Result<()> {
    let timeouts = json!({"RebalanceTimeoutMs": TIMEOUT_MS});
    join_with(pair, "absent", &timeouts)?;
    pair.ask("SyncGroup", 5, sync("absent", 1, "$absent", &["$absent"]))?;

    let responses = pair.ask("JoinGroup", JOIN_AT_ONCE, json_with(join("absent", ""), &timeouts))?;
    pair.save("present", &responses, "/MemberId");
    pair.ask("SyncGroup", 5, sync("absent", 2, "$present", &["$present"]))?;
    return_to(pair, "absent")
}

/// All requests of the member that [`join_with`] has made, and that the group has removed.
fn return_to(pair: &mut Pair<'_>, group: &str) -> Result<()> {
    let id = format!("${group}");
    let of_member = json!({"GenerationIdOrMemberEpoch": 1, "MemberId": id});
    pair.ask("Heartbeat", 4, member(group, 1, &id))?;
    pair.ask("SyncGroup", 5, sync(group, 1, &id, &[]))?;
    pair.ask("OffsetCommit", 9, json_with(committed(group, "plain", 0, 2), &of_member))?;
    pair.ask("JoinGroup", 9, join(group, &id))?;
    pair.ask("LeaveGroup", 5, json!({"GroupId": group, "Members": [{"MemberId": id}]}))?;
    pair.ask("DescribeGroups", 6, json!({"Groups": [group]}))?;
    Ok(())
}

fn heartbeat(group: &str, member: &str, epoch: i32) -> Value {
    json!({"GroupId": group, "MemberId": member, "MemberEpoch": epoch})
}

fn subscribe(group: &str, member: &str) -> Value {
    let subscription =
        json!({"RebalanceTimeoutMs": SHORT_MS, "SubscribedTopicNames": ["decided"], "TopicPartitions": []});
    json_with(heartbeat(group, member, 0), &subscription)
}

fn wait_for_members(pair: &mut Pair<'_>, group: &str, count: usize) -> Result<()> {
    pair.wait_until("ConsumerGroupDescribe", &json!({"GroupIds": [group]}), |response| {
        response.pointer("/Groups/0/Members").and_then(Value::as_array).map(Vec::len) == Some(count)
    })?;
    Ok(())
}

fn join_as_consumer(pair: &mut Pair<'_>) -> Result<()> {
    keep(pair, "quiet")?;
    pair.ask(HEARTBEAT, 1, json_with(subscribe("quiet", "a"), &json!({"InstanceId": "i"})))?;
    Ok(())
}

fn probe_consumer_session(pair: &mut Pair<'_>) -> Result<()> {
    wait_for_members(pair, "quiet", 0)?;
    return_as_consumer(pair, "quiet")
}

/// The first member does not give up a partition in time.
fn probe_revocation(pair: &mut Pair<'_>) -> Result<()> {
    let owns_both = json!({"TopicPartitions": [{"TopicId": "$decided", "Partitions": [0, 1]}]});
    pair.ask(HEARTBEAT, 1, subscribe("greedy", "a"))?;
    pair.ask(HEARTBEAT, 1, subscribe("greedy", "b"))?;
    pair.ask(HEARTBEAT, 1, json_with(heartbeat("greedy", "a", 2), &owns_both))?;

    wait_for_members(pair, "greedy", 1)?;
    pair.ask(HEARTBEAT, 1, heartbeat("greedy", "b", 3))?;
    return_as_consumer(pair, "greedy")
}

/// All requests of member `a`, which the group has removed.
fn return_as_consumer(pair: &mut Pair<'_>, group: &str) -> Result<()> {
    let of_member = json!({"GenerationIdOrMemberEpoch": 2, "MemberId": "a"});
    let fetch = json!([{"GroupId": group, "MemberId": "a", "MemberEpoch": 2, "Topics": null}]);
    pair.ask("ConsumerGroupDescribe", 1, json!({"GroupIds": [group]}))?;
    pair.ask(HEARTBEAT, 1, heartbeat(group, "a", 2))?;
    pair.ask("OffsetCommit", 9, json_with(committed(group, "decided", 0, 2), &of_member))?;
    pair.ask("OffsetFetch", 9, json!({"Groups": fetch}))?;
    pair.ask(HEARTBEAT, 1, heartbeat(group, "a", -1))?;
    pair.ask(HEARTBEAT, 1, subscribe(group, "a"))?;
    Ok(())
}
