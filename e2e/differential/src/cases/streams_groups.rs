//! Streams groups (KIP-1071): topologies, their topics, and members.

use anyhow::Result;
use serde_json::{Value, json};

use super::fixture::wait_for_topic;
use super::{Case, Scenario, case, json_with, sample};
use crate::pair::Pair;

const HEARTBEAT: &str = "StreamsGroupHeartbeat";
const DESCRIBE: &str = "StreamsGroupDescribe";

pub const SCENARIOS: &[Scenario] = &[
    Scenario { api: HEARTBEAT, name: "an application", run: application },
    Scenario { api: HEARTBEAT, name: "topics that do not fit", run: not_ready },
    Scenario { api: HEARTBEAT, name: "a static member", run: static_member },
];

fn beat(group: &str, member: &str, epoch: Value) -> Value {
    json!({"GroupId": group, "MemberId": member, "MemberEpoch": epoch})
}

fn owning(active: Value) -> Value {
    json!({"ActiveTasks": active, "StandbyTasks": [], "WarmupTasks": []})
}

pub fn join(group: &str, member: &str, subtopologies: Value) -> Value {
    let topology = json!({"Subtopologies": subtopologies});
    let fields = json!({"RebalanceTimeoutMs": 300_000, "ProcessId": member, "Topology": topology});
    json_with(json_with(beat(group, member, json!(0)), &fields), &owning(json!([])))
}

pub fn reading(topic: &str) -> Value {
    json!([{"SubtopologyId": "0", "SourceTopics": [topic]}])
}

/// None of these creates a streams group.
pub fn cases() -> Vec<Case> {
    let member = beat("unstreamed", "m{n}", json!(1));
    let with = |fields: Value| json_with(member.clone(), &fields);
    let joining = |subtopologies: Value| join("unstreamed", "m", subtopologies);
    let join_with = |fields: Value| json_with(joining(reading("plain")), &fields);
    let first = |fields: Value| joining(json!([json_with(reading("plain")[0].clone(), &fields)]));
    let cycle = json!([{"SubtopologyId": "0", "RepartitionSourceTopics": [{"Name": "r"}], "RepartitionSinkTopics": ["r"]}]);
    vec![
        sample(
            DESCRIBE,
            json!({"GroupIds": ["unstreamed", "committed"], "IncludeAuthorizedOperations": true}),
        ),
        sample(HEARTBEAT, with(json!({"RackId": "r", "ProcessId": "p"}))),
        case(HEARTBEAT, "no group to leave", with(json!({"MemberEpoch": -1}))),
        case(HEARTBEAT, "no instance id", with(json!({"MemberEpoch": -2}))),
        case(HEARTBEAT, "an invalid epoch", with(json!({"MemberEpoch": -3}))),
        case(HEARTBEAT, "another type", with(json!({"GroupId": "committed"}))),
        case(HEARTBEAT, "one list of tasks", with(json!({"ActiveTasks": []}))),
        case(HEARTBEAT, "a late topology", join_with(json!({"MemberEpoch": 1}))),
        case(HEARTBEAT, "no topology", join_with(json!({"Topology": null}))),
        case(HEARTBEAT, "no timeout", join_with(json!({"RebalanceTimeoutMs": -1}))),
        case(
            HEARTBEAT,
            "joining with tasks",
            join_with(owning(json!([{"SubtopologyId": "0", "Partitions": [0]}]))),
        ),
        case(HEARTBEAT, "an internal topic", joining(reading("__consumer_offsets"))),
        case(HEARTBEAT, "an invalid name", joining(reading("a b"))),
        case(HEARTBEAT, "a pattern", first(json!({"SourceTopicRegex": ["a.*"]}))),
        case(
            HEARTBEAT,
            "a sized changelog",
            first(json!({"StateChangelogTopics": [{"Name": "c", "Partitions": 1}]})),
        ),
        case(HEARTBEAT, "no writer", first(json!({"RepartitionSourceTopics": [{"Name": "r"}]}))),
        case(HEARTBEAT, "no source", first(json!({"SourceTopics": []}))),
        case(HEARTBEAT, "a cycle", joining(cycle)),
    ]
}

fn describe(pair: &mut Pair<'_>, version: i16, group: &str) -> Result<()> {
    let mut body = json!({"GroupIds": [group], "IncludeAuthorizedOperations": true});
    if version > 0 {
        body["IncludeTopologyDescription"] = json!(true);
    }
    pair.ask(DESCRIBE, version, body).map(drop)
}

/// Repeats a join until the member has tasks. Saves its epoch under its name.
fn join_until_assigned(pair: &mut Pair<'_>, request: &Value, member: &str) -> Result<()> {
    let joined = pair.wait_until(HEARTBEAT, request, |it| it.pointer("/ActiveTasks/0").is_some())?;
    pair.save(member, &joined, "/MemberEpoch");
    Ok(())
}

fn application(pair: &mut Pair<'_>, v: i16) -> Result<()> {
    let group = &format!("counting-{v}");
    // Kafka fails a join if its coordinator does not know the input yet, so that is not a new topic.
    let input = "decided";
    let [repartition, changelog] = ["repartition", "changelog"].map(|name| format!("{group}-{name}"));
    let compacted =
        json!({"Name": changelog, "TopicConfigs": [{"Key": "cleanup.policy", "Value": "compact"}]});
    let topology = json!([
        {"SubtopologyId": "0", "SourceTopics": [input], "RepartitionSinkTopics": [repartition]},
        {"SubtopologyId": "1", "RepartitionSourceTopics": [{"Name": repartition}], "StateChangelogTopics": [compacted]},
    ]);
    let endpoint =
        json!({"UserEndpoint": {"Host": "a.invalid", "Port": 1}, "ClientTags": [{"Key": "k", "Value": "v"}]});
    let joining = json_with(join(group, "a", topology), &endpoint);

    pair.ask(HEARTBEAT, v, joining.clone())?;
    wait_for_topic(pair, &repartition)?;
    wait_for_topic(pair, &changelog)?;
    join_until_assigned(pair, &joining, "a")?;
    let policy =
        json!({"ResourceType": 2, "ResourceName": changelog, "ConfigurationKeys": ["cleanup.policy"]});
    pair.ask("DescribeConfigs", i16::MAX, json!({"Resources": [policy]}))?;

    let all =
        json!([{"SubtopologyId": "0", "Partitions": [0, 1]}, {"SubtopologyId": "1", "Partitions": [0, 1]}]);
    let offsets = json!([{"SubtopologyId": "1", "Partition": 0, "Offset": 5}]);
    let own = |fields: Value| json_with(beat(group, "a", json!("$a")), &fields);
    for body in [
        own(owning(all)),
        own(json!({"TaskOffsets": offsets, "TaskEndOffsets": offsets, "EndpointInformationEpoch": 99})),
        own(owning(json!([{"SubtopologyId": "0", "Partitions": [2]}]))),
        own(owning(json!([{"SubtopologyId": "2", "Partitions": [0]}]))),
        beat(group, "a", json!(99)),
        beat(group, "nobody", json!(1)),
        beat(group, "nobody", json!(-1)),
        join(group, "b", reading(input)),
        own(json!({"ShutdownApplication": true})),
    ] {
        pair.ask(HEARTBEAT, v, body)?;
    }
    describe(pair, v, group)?;
    other_apis(pair, group, input)?;

    pair.ask(HEARTBEAT, v, beat(group, "a", json!(-1)))?;
    describe(pair, v, group)?;
    pair.ask("DeleteGroups", i16::MAX, json!({"GroupsNames": [group]}))?;
    describe(pair, v, group)
}

/// The APIs of other groups, while the member `a` has all tasks.
fn other_apis(pair: &mut Pair<'_>, group: &str, input: &str) -> Result<()> {
    let protocols = json!([{"Name": "range", "Metadata": ""}]);
    let partitions = json!([{"Name": input, "TopicId": format!("${input}"), "Partitions": [{}]}]);
    let commit = |member: &str, epoch: Value| json!({"GroupId": group, "MemberId": member, "GenerationIdOrMemberEpoch": epoch, "Topics": partitions});
    for (api, body) in [
        ("ListGroups", json!({"TypesFilter": ["Streams"], "StatesFilter": ["stable"]})),
        (
            "JoinGroup",
            json!({"GroupId": group, "SessionTimeoutMs": 30_000, "ProtocolType": "consumer", "Protocols": protocols}),
        ),
        ("Heartbeat", json!({"GroupId": group, "MemberId": "a"})),
        ("LeaveGroup", json!({"GroupId": group, "Members": [{"MemberId": "a"}]})),
        ("ConsumerGroupHeartbeat", json!({"GroupId": group, "MemberId": "c", "MemberEpoch": 1})),
        ("ConsumerGroupDescribe", json!({"GroupIds": [group]})),
        ("DescribeGroups", json!({"Groups": [group]})),
        ("OffsetCommit", commit("a", json!("$a"))),
        ("OffsetCommit", commit("a", json!(1))),
        ("OffsetCommit", commit("a", json!(99))),
        ("OffsetCommit", commit("", json!(-1))),
        ("OffsetFetch", json!({"Groups": [{"GroupId": group, "Topics": null}]})),
        (
            "OffsetFetch",
            json!({"Groups": [{"GroupId": group, "MemberId": "a", "MemberEpoch": 1, "Topics": null}]}),
        ),
        ("OffsetDelete", json!({"GroupId": group, "Topics": [{"Name": input, "Partitions": [{}]}]})),
        ("DeleteGroups", json!({"GroupsNames": [group]})),
    ] {
        pair.ask(api, i16::MAX, body)?;
    }
    Ok(())
}

fn not_ready(pair: &mut Pair<'_>, v: i16) -> Result<()> {
    let joined = json!([{"SourceTopics": [0, 1]}]);
    let [narrow, wide] = ["empty", "decided"];
    for (name, topology) in [
        ("missing", reading("nobody-knows")),
        (
            "joined",
            json!([{"SubtopologyId": "0", "SourceTopics": [narrow, wide], "CopartitionGroups": joined}]),
        ),
        (
            "existing",
            json!([{"SubtopologyId": "0", "SourceTopics": [narrow], "StateChangelogTopics": [{"Name": wide}]}]),
        ),
    ] {
        let group = &format!("unfit-{v}-{name}");
        pair.ask(HEARTBEAT, v, join(group, "a", topology))?;
        describe(pair, v, group)?;
        pair.ask(HEARTBEAT, v, beat(group, "a", json!(-1)))?;
    }
    Ok(())
}

fn static_member(pair: &mut Pair<'_>, v: i16) -> Result<()> {
    let group = &format!("static-streams-{v}");
    let instance = |body: Value| json_with(body, &json!({"InstanceId": "i"}));
    let joining =
        |member: &str| instance(json_with(join(group, member, reading("plain")), &json!({"ProcessId": "p"})));
    let joined = pair.ask(HEARTBEAT, v, joining("a"))?;
    pair.save("a", &joined, "/MemberEpoch");

    for body in [
        joining("rival"),
        instance(beat(group, "rival", json!("$a"))),
        instance(beat(group, "a", json!(-2))),
        joining("again"),
        instance(beat(group, "a", json!("$a"))),
    ] {
        pair.ask(HEARTBEAT, v, body)?;
    }
    describe(pair, v, group)?;
    pair.ask(HEARTBEAT, v, instance(beat(group, "again", json!(-1)))).map(drop)
}
