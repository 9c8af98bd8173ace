//! Groups of the consumer protocol (KIP-848), with members.

use anyhow::Result;
use serde_json::json;

use super::groups::committed;
use super::transactions::{init_producer, initialized};
use super::{Scenario, json_with};
use crate::pair::Pair;

pub const SCENARIOS: &[Scenario] =
    &[Scenario { api: "ConsumerGroupHeartbeat", name: "two members", run: two_members }];

const API: &str = "ConsumerGroupHeartbeat";
/// With two partitions, and known to both coordinators since the fixture.
const TOPIC: &str = "decided";

/// The first member gets both partitions, and has to give one to the second.
fn two_members(pair: &mut Pair<'_>, v: i16) -> Result<()> {
    let group = format!("consumers-{v}");
    let beat = |member: &str, epoch: i32| json!({"GroupId": group, "MemberId": member, "MemberEpoch": epoch});
    let join = |member: &str| {
        let subscription =
            json!({"RebalanceTimeoutMs": 60_000, "SubscribedTopicNames": [TOPIC], "TopicPartitions": []});
        json_with(beat(member, 0), &subscription)
    };
    let owns = |partitions: &[i32]| json!({"TopicPartitions": [{"TopicId": format!("${TOPIC}"), "Partitions": partitions}]});
    pair.ask(API, v, join("a"))?;
    describe(pair, v, &group)?;
    pair.ask(API, v, beat("a", 2))?;
    pair.ask(API, v, join("b"))?;
    // It still owns the partition that it must revoke.
    pair.ask(API, v, json_with(beat("a", 2), &owns(&[0, 1])))?;
    describe(pair, v, &group)?;
    pair.ask(API, v, json_with(beat("a", 2), &owns(&[0])))?;
    pair.ask(API, v, beat("b", 3))?;
    describe(pair, v, &group)?;
    for (member, epoch) in [("a", 3), ("a", 4), ("a", 1), ("b", 2), ("nobody", 3), ("", -1)] {
        commit(pair, &group, member, epoch)?;
    }
    for (member, epoch) in [("a", 9), ("b", -1), ("a", -1), ("a", 3)] {
        pair.ask(API, v, beat(member, epoch))?;
    }
    describe(pair, v, &group)
}

fn describe(pair: &mut Pair<'_>, v: i16, group: &str) -> Result<()> {
    pair.ask("ConsumerGroupDescribe", v, json!({"GroupIds": [group]}))?;
    Ok(())
}

/// Commits and fetches offsets as this member, in all ways: each API has its own errors for members that it
/// does not know.
fn commit(pair: &mut Pair<'_>, group: &str, member: &str, epoch: i32) -> Result<()> {
    let offsets = committed(group, TOPIC, 0, 3);
    let of_member = json!({"GenerationIdOrMemberEpoch": epoch, "MemberId": member});
    for version in [8, 9, 10] {
        pair.ask("OffsetCommit", version, json_with(offsets.clone(), &of_member))?;
    }
    let groups = json!([{"GroupId": group, "MemberId": member, "MemberEpoch": epoch, "Topics": null}]);
    for version in [9, 10] {
        pair.ask("OffsetFetch", version, json!({"Groups": groups}))?;
    }
    let producer = format!("{group}-{member}-{epoch}");
    init_producer(pair, 4, &producer)?;
    let in_transaction = json!({
        "GroupId": group, "GenerationIdOrMemberEpoch": epoch, "MemberId": member,
        "Topics": [{"Name": TOPIC, "TopicId": format!("${TOPIC}"), "Partitions": [{"PartitionIndex": 0, "CommittedOffset": 4}]}],
    });
    for version in [5, 6] {
        pair.ask("TxnOffsetCommit", version, json_with(initialized(&producer), &in_transaction))?;
    }
    Ok(())
}
