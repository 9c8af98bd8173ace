//! Both servers with an authorizer and the same rules: every API in every version, as users with different rights.
//!
//! Besides `admin`, `alice` with a few rights, `nobody` and an anonymous client, there is a user for each single operation. Those
//! show which operation an API asks for.

use anyhow::Result;
use serde_json::{Value, json};

use super::fixture::{self, produce_request};
use super::transactions::{init_producer, initialized};
use super::{Case, all_cases, case, json_with, quotas, send};
use crate::pair::Pair;

const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
const TRANSACTIONAL_ID: i8 = 5;
const ALL: i8 = 2;
const READ: i8 = 3;
const WRITE: i8 = 4;
const DESCRIBE: i8 = 8;
/// From Read to IdempotentWrite.
const OPERATIONS: std::ops::RangeInclusive<i8> = 3..=12;

/// The first does not exist. Alice may do nothing with the second, describe the third, and do everything with the last.
/// Rejected topics come first, because the servers put them at different places of some responses.
const TOPICS: [&str; 4] = ["nobody-knows", "small", "decided", "plain"];

fn allow(user: &str, operation: i8, resource_type: i8, name: &str) -> Value {
    json!({"ResourceType": resource_type, "ResourceName": name, "ResourcePatternType": 3,
        "Principal": format!("User:{user}"), "Host": "*", "Operation": operation, "PermissionType": 3})
}

fn filter(fields: &Value) -> Value {
    let anything = json!({"ResourceTypeFilter": 1, "ResourceNameFilter": null, "PatternTypeFilter": 1,
        "PrincipalFilter": null, "HostFilter": null, "Operation": 1, "PermissionType": 1});
    json_with(anything, fields)
}

fn rules() -> Vec<Value> {
    let prefixed = |rule| json_with(rule, &json!({"ResourcePatternType": 4}));
    let mut rules = vec![
        allow("alice", ALL, TOPIC, "plain"),
        allow("alice", DESCRIBE, TOPIC, "decided"),
        prefixed(allow("alice", ALL, TOPIC, "s")),
        json_with(allow("alice", ALL, TOPIC, "small"), &json!({"PermissionType": 2})),
        prefixed(allow("alice", ALL, GROUP, "co")),
        prefixed(allow("alice", WRITE, TRANSACTIONAL_ID, "of-")),
        json_with(allow("nobody", ALL, TOPIC, "*"), &json!({"Host": "192.0.2.1"})),
        json_with(allow("ANONYMOUS", READ, TOPIC, "plain"), &json!({"Host": "127.0.0.1"})),
        allow("*", DESCRIBE, TOPIC, "appended"),
    ];
    for operation in OPERATIONS {
        rules.push(allow(&format!("cluster{operation}"), operation, CLUSTER, "kafka-cluster"));
        rules.extend(
            [TOPIC, GROUP, TRANSACTIONAL_ID]
                .map(|kind| allow(&format!("only{operation}"), operation, kind, "*")),
        );
    }
    rules
}

/// `addresses`: of the listeners with SASL PLAIN, where each user's password is its name.
///
/// # Errors
/// When a server cannot be reached, or the fixture cannot be created.
pub fn run(pair: &mut Pair<'_>, addresses: &[String], only: Option<&str>) -> Result<()> {
    let log_in = |pair: &mut Pair<'_>, user: &str| {
        pair.case = format!("authorized: {user}");
        for (server, address) in pair.servers.iter_mut().zip(addresses) {
            server.log_in((user != "ANONYMOUS").then(|| (address.clone(), user.to_owned())));
        }
    };
    log_in(pair, "admin");
    fixture::build(pair)?;
    pair.ask("CreateAcls", i16::MAX, json!({"Creations": rules()}))?;
    for version in 1..=3 {
        manage(pair, version)?;
    }
    let single = OPERATIONS.flat_map(|n| [format!("only{n}"), format!("cluster{n}")]);
    for user in ["admin", "alice", "nobody", "ANONYMOUS"].map(str::to_owned).into_iter().chain(single) {
        log_in(pair, "admin");
        fixture::create(pair, &format!("doomed-{user}"), 1, &[])?;
        fixture::wait_for_configs(pair)?;
        init_producer(pair, 4, &format!("of-{user}"))?;
        log_in(pair, &user);
        // The sample of DeleteAcls would delete all rules, and a handshake would begin another login.
        let samples = all_cases().filter(|case| {
            case.mutated && case.api != "DeleteAcls" && (case.api != "SaslHandshake" || user == "ANONYMOUS")
        });
        let cases = [
            lists(),
            of_topics(),
            of_groups(&user),
            of_share_groups(),
            of_streams_groups(),
            of_transactions(&user),
            samples.collect(),
            changes(&user),
        ];
        for case in cases.into_iter().flatten().filter(|case| only.is_none_or(|only| only == case.api)) {
            let name = format!("authorized: {user}, {}", case.name);
            send(pair, &Case { mutated: false, ..case }, &name)?;
        }
    }
    // A user's quota applies to nobody else, and also to super users and to denied requests.
    for limited in ["admin", "alice", "nobody", "ANONYMOUS"] {
        log_in(pair, "admin");
        quotas::limited(pair, Some(limited), ("producer_byte_rate", 1.0), |pair| {
            [limited, "only4"].into_iter().try_for_each(|user| {
                log_in(pair, user);
                fixture::produce(pair, "plain", 2, &json!({"count": 1}))
            })
        })?;
    }
    Ok(())
}

/// Creates, lists and deletes rules, also with invalid fields.
fn manage(pair: &mut Pair<'_>, version: i16) -> Result<()> {
    let valid = allow("other", READ, TOPIC, "small");
    let changes = json!([{}, {}, {"ResourceName": ""}, {"ResourceType": 4}, {"Principal": "other"}, {"Host": "a.example"},
        {"ResourceType": 99}, {"ResourcePatternType": 99}, {"Operation": 99}, {"PermissionType": 99}, {"ResourceType": 1},
        {"Operation": 15}, {"ResourceType": 6}, {"ResourceName": "sm", "ResourcePatternType": 4}]);
    for change in changes.as_array().into_iter().flatten() {
        pair.ask("CreateAcls", version, json!({"Creations": [json_with(valid.clone(), change)]}))?;
    }
    let filters = json!([{"Operation": 99}, {"PatternTypeFilter": 99}, {"PermissionType": 2}, {"Operation": 15},
        {"HostFilter": "a.example"}, {"ResourceNameFilter": "*"}, {"ResourceNameFilter": "small", "PatternTypeFilter": 4},
        {"ResourceTypeFilter": 2, "ResourceNameFilter": "small", "PatternTypeFilter": 2}, {}]);
    for fields in filters.as_array().into_iter().flatten() {
        fixture::wait_for_configs(pair)?;
        pair.ask("DescribeAcls", version, filter(fields))?;
        let of_other = json_with(filter(fields), &json!({"PrincipalFilter": "User:other"}));
        pair.ask("DeleteAcls", version, json!({"Filters": [of_other, of_other]}))?;
    }
    Ok(())
}

/// An element for each of [`TOPICS`], from its name and id.
fn topics(element: impl Fn(&str, String) -> Value) -> Value {
    let id = |name: &str| if name == "nobody-knows" { "7".repeat(32) } else { format!("${name}") };
    TOPICS.iter().map(|name| element(name, id(name))).collect()
}

/// These come first, while Kafka's broker has all changes of its controller.
fn lists() -> Vec<Case> {
    let resources =
        [(2, "plain"), (2, "small"), (2, "nobody-knows"), (4, "1"), (8, "1"), (16, "m"), (32, "committed")];
    let resources = resources.map(|(kind, name)| json!({"ResourceType": kind, "ResourceName": name, "ConfigurationKeys": ["retention.ms"]}));
    vec![
        case("Metadata", "all", json!({"Topics": null})),
        case("Metadata", "cluster", json!({"Topics": [], "IncludeClusterAuthorizedOperations": true})),
        case("DescribeTopicPartitions", "all", json!({"Topics": []})),
        case("ListTransactions", "all", json!({})),
        case("ListConfigResources", "all", json!({})),
        case("DescribeConfigs", "mixed", json!({"Resources": resources})),
    ]
}

fn of_topics() -> Vec<Case> {
    let named = topics(|name, _| json!({"Name": name}));
    let partition = |fields: Value| topics(|name, _| json!({"Name": name, "Partitions": [fields]}));
    let fetched = topics(
        |name, id| json!({"Topic": name, "TopicId": id, "Partitions": [{"Partition": 0, "PartitionMaxBytes": 1_000_000}]}),
    );
    let produced = topics(
        |name, id| json!({"Name": name, "TopicId": id, "PartitionData": [{"Index": 1, "Records": {"count": 1}}]}),
    );
    let ids = topics(|_, id| json!({"Name": null, "TopicId": id}));
    let by_id =
        ids.as_array().into_iter().flatten().map(|id| case("Metadata", "by id", json!({"Topics": [id]})));
    let cases = [
        case("Metadata", "mixed", json!({"Topics": named})),
        case("Metadata", "operations", json!({"Topics": named, "IncludeTopicAuthorizedOperations": true})),
        case("DescribeTopicPartitions", "hidden", json!({"Topics": [named[1]]})),
        case("DescribeTopicPartitions", "unknown", json!({"Topics": [named[0]]})),
        case("Fetch", "mixed", json!({"Topics": fetched})),
        case("Fetch", "as a broker", json!({"ReplicaId": 9, "Topics": fetched})),
        case("Fetch", "as a broker", json!({"ReplicaState": {"ReplicaId": 9}, "Topics": fetched})),
        case("Produce", "mixed", json!({"Acks": -1, "TimeoutMs": 10_000, "TopicData": produced})),
        case("ListOffsets", "mixed", json!({"ReplicaId": -1, "Topics": partition(json!({"Timestamp": -1}))})),
        case(
            "DeleteRecords",
            "mixed",
            json!({"TimeoutMs": 10_000, "Topics": partition(json!({"Offset": 0}))}),
        ),
        case(
            "OffsetForLeaderEpoch",
            "mixed",
            json!({"Topics": topics(|name, _| json!({"Topic": name, "Partitions": [{}]}))}),
        ),
        case(
            "DescribeProducers",
            "mixed",
            json!({"Topics": topics(|name, _| json!({"Name": name, "PartitionIndexes": [9]}))}),
        ),
    ];
    by_id.chain(cases).collect()
}

fn of_groups(user: &str) -> Vec<Case> {
    let offsets =
        topics(|name, id| json!({"Name": name, "TopicId": id, "Partitions": [{"CommittedOffset": 1}]}));
    let older = topics(|name, _| json!({"Name": name, "PartitionIndexes": [0]}));
    let newer = topics(|name, id| json!({"Name": name, "TopicId": id, "PartitionIndexes": [0]}));
    let deleted = topics(|name, _| json!({"Name": name, "Partitions": [{"PartitionIndex": 1}]}));
    let join = json!({"GroupId": format!("consumers-{user}"), "MemberId": "m", "RebalanceTimeoutMs": 60_000,
        "SubscribedTopicNames": ["small"], "TopicPartitions": []});
    vec![
        case("FindCoordinator", "mixed", json!({"CoordinatorKeys": ["committed", "other"]})),
        case("OffsetCommit", "mixed", json!({"GroupId": "committed", "Topics": offsets})),
        case("OffsetFetch", "mixed", json!({"GroupId": "committed", "Topics": older})),
        case("OffsetFetch", "mixed", json!({"Groups": [{"GroupId": "committed", "Topics": newer}]})),
        case(
            "SyncGroup",
            "valid",
            json!({"GroupId": "cold", "ProtocolType": "consumer", "ProtocolName": "range"}),
        ),
        case("OffsetFetch", "all", json!({"GroupId": "committed", "Topics": null})),
        case("OffsetFetch", "all", json!({"Groups": [{"GroupId": "committed", "Topics": null}]})),
        case("OffsetDelete", "mixed", json!({"GroupId": "committed", "Topics": deleted})),
        case("DescribeGroups", "mixed", json!({"Groups": ["other", "committed"]})),
        case(
            "DescribeGroups",
            "operations",
            json!({"Groups": ["committed"], "IncludeAuthorizedOperations": true}),
        ),
        case("DeleteGroups", "mixed", json!({"GroupsNames": ["other", "cold"]})),
        case("ConsumerGroupHeartbeat", "a hidden topic", join),
        case(
            "ConsumerGroupDescribe",
            "a hidden topic",
            json!({"GroupIds": ["consumers-admin"], "IncludeAuthorizedOperations": true}),
        ),
    ]
}

/// None of these creates a streams group: the client has no right to, or has left out its timeout.
fn of_streams_groups() -> Vec<Case> {
    use super::streams_groups::{join, reading};
    let joining = |group: &str, topic: &str| {
        super::json_with(join(group, "m", reading(topic)), &json!({"RebalanceTimeoutMs": -1}))
    };
    vec![
        case("StreamsGroupHeartbeat", "a hidden topic", joining("committed", "small")),
        case("StreamsGroupHeartbeat", "a visible topic", joining("committed", "decided")),
        case("StreamsGroupHeartbeat", "another", joining("other", "decided")),
    ]
}

/// None of these creates a share group: `committed` has another type, and the others do not exist.
fn of_share_groups() -> Vec<Case> {
    let join = |group: &str, topic: &str| json!({"GroupId": group, "MemberId": "m", "SubscribedTopicNames": [topic]});
    let altered = topics(|name, _| json!({"TopicName": name, "Partitions": [{}]}));
    let described = topics(|name, _| json!({"TopicName": name, "Partitions": [0]}));
    let describe = |group: &str, topics: Value| json!({"Groups": [{"GroupId": group, "Topics": topics}]});
    vec![
        case("ShareGroupHeartbeat", "a hidden topic", join("committed", "small")),
        case("ShareGroupHeartbeat", "a visible topic", join("committed", "decided")),
        case(
            "ShareGroupHeartbeat",
            "another",
            json!({"GroupId": "other", "MemberId": "m", "MemberEpoch": 1}),
        ),
        case("AlterShareGroupOffsets", "mixed", json!({"GroupId": "committed", "Topics": altered})),
        case("DescribeShareGroupOffsets", "mixed", describe("cold", described)),
        case("DescribeShareGroupOffsets", "all", describe("cold", Value::Null)),
        case("DescribeShareGroupOffsets", "another", describe("other", Value::Null)),
    ]
}

fn of_transactions(user: &str) -> Vec<Case> {
    let id = format!("of-{user}");
    let add = |topics: Value| {
        json!({"V3AndBelowTransactionalId": id, "V3AndBelowProducerId": "$pid", "V3AndBelowProducerEpoch": "$epoch",
            "V3AndBelowTopics": topics})
    };
    let records =
        json!({"producer": "$pid", "epoch": "$epoch", "sequence": 0, "attributes": 0x10, "count": 1});
    let produce = |topic| json_with(produce_request(topic, 1, &records), &json!({"TransactionalId": id}));
    let offsets =
        topics(|name, id| json!({"Name": name, "TopicId": id, "Partitions": [{"CommittedOffset": 1}]}));
    let with = |fields: Value| json_with(initialized(&id), &fields);
    vec![
        case("FindCoordinator", "a transaction", json!({"Key": id, "KeyType": 1})),
        case("FindCoordinator", "transactions", json!({"CoordinatorKeys": [id, "other"], "KeyType": 1})),
        case("InitProducerId", "idempotent", json!({"TransactionalId": null})),
        case("AddPartitionsToTxn", "mixed", add(topics(|name, _| json!({"Name": name, "Partitions": [0]})))),
        case("AddPartitionsToTxn", "one", add(json!([{"Name": "plain", "Partitions": [1]}]))),
        case("Produce", "transactional", produce("plain")),
        case("Produce", "not added", produce("decided")),
        case("AddOffsetsToTxn", "one", with(json!({"GroupId": "committed"}))),
        case("AddOffsetsToTxn", "another", with(json!({"GroupId": "other"}))),
        case("TxnOffsetCommit", "mixed", with(json!({"GroupId": "committed", "Topics": offsets}))),
        case("DescribeTransactions", "mixed", json!({"TransactionalIds": [id, "fixture"]})),
        case("EndTxn", "abort", with(json!({"Committed": false}))),
    ]
}

fn changes(user: &str) -> Vec<Case> {
    let resources = [(2, "plain"), (2, "small"), (2, "nobody-knows"), (4, "1"), (16, "m"), (32, "committed")];
    let resources = resources.map(|(kind, name)| json!({"ResourceType": kind, "ResourceName": name}));
    let created = topics(|name, _| json!({"Name": name, "NumPartitions": 1, "ReplicationFactor": 1}));
    let grown = topics(|name, _| json!({"Name": name, "Count": 9, "Assignments": null}));
    let doomed = format!("doomed-{user}");
    vec![
        case("CreateTopics", "mixed", json!({"Topics": created, "validateOnly": true})),
        case(
            "CreatePartitions",
            "mixed",
            json!({"Topics": grown, "ValidateOnly": true, "TimeoutMs": 10_000}),
        ),
        case(
            "DeleteTopics",
            "by id",
            json!({"Topics": [{"TopicId": format!("${doomed}")}], "TimeoutMs": 10_000}),
        ),
        case("DeleteTopics", "by name", json!({"TopicNames": [doomed], "TimeoutMs": 10_000})),
        case("AlterConfigs", "mixed", json!({"Resources": resources, "ValidateOnly": true})),
        case("IncrementalAlterConfigs", "mixed", json!({"Resources": resources, "ValidateOnly": true})),
        case(
            "IncrementalAlterConfigs",
            "loggers",
            json!({"Resources": [{"ResourceType": 8, "ResourceName": "1"}]}),
        ),
        case("DeleteAcls", "one", json!({"Filters": [filter(&json!({"PrincipalFilter": "User:somebody"}))]})),
        case("UnregisterBroker", "unknown", json!({"BrokerId": 99})),
        case("AddRaftVoter", "another cluster", json!({"ClusterId": "other", "TimeoutMs": 1000})),
        case("RemoveRaftVoter", "another cluster", json!({"ClusterId": "other"})),
        case("AlterUserScramCredentials", "unknown", json!({"Deletions": [{"Name": "a", "Mechanism": 1}]})),
        case("SaslAuthenticate", "again", json!({"AuthBytes": ""})),
        case("ApiVersions", "plain", json!({})),
    ]
}
