//! APIs with only a few cases each. Cases of an API that only one server supports are skipped, so that a new API is
//! compared as soon as it is advertised.

use serde_json::{Value, json};

use super::{Case, case, sample};

pub fn cases() -> Vec<Case> {
    [security(), replicas(), features(), consumers()].into_iter().flatten().collect()
}

fn security() -> Vec<Case> {
    let set = |mechanism: i8, iterations: i32| {
        json!({"Name": "new", "Mechanism": mechanism, "Iterations": iterations,
            "Salt": "01", "SaltedPassword": "02"})
    };
    let anything = json!({"ResourceTypeFilter": 1, "ResourceNameFilter": null, "PatternTypeFilter": 1,
        "PrincipalFilter": null, "HostFilter": null, "Operation": 1, "PermissionType": 1});
    vec![
        sample("SaslHandshake", json!({"Mechanism": "PLAIN"})),
        sample("SaslAuthenticate", json!({"AuthBytes": "0061006162"})),
        sample("AlterUserScramCredentials", json!({"Deletions": [{"Name": "nobody", "Mechanism": 1}]})),
        case("AlterUserScramCredentials", "too few iterations", json!({"Upsertions": [set(1, 4095)]})),
        case("AlterUserScramCredentials", "too many iterations", json!({"Upsertions": [set(2, 16_385)]})),
        case("AlterUserScramCredentials", "twice", json!({"Upsertions": [set(1, 4096), set(2, 4096)]})),
        sample("DescribeUserScramCredentials", json!({"Users": [{"Name": "somebody"}]})),
        case("SaslAuthenticate", "without SASL", json!({"AuthBytes": ""})),
        case(
            "AlterUserScramCredentials",
            "an unknown user",
            json!({"Deletions": [{"Name": "a", "Mechanism": 1}]}),
        ),
        case("DescribeUserScramCredentials", "all", json!({"Users": null})),
        case("DescribeUserScramCredentials", "twice", json!({"Users": [{"Name": "a"}, {"Name": "a"}]})),
        sample("DescribeAcls", anything.clone()),
        sample("DeleteAcls", json!({"Filters": [anything]})),
        sample(
            "CreateAcls",
            json!({"Creations": [{"ResourceType": 2, "ResourceName": "plain", "ResourcePatternType": 3,
                "Principal": "User:somebody", "Host": "*", "Operation": 3, "PermissionType": 3}]}),
        ),
    ]
}

fn replicas() -> Vec<Case> {
    let elect = |topics: Value| json!({"TopicPartitions": topics, "TimeoutMs": 10_000});
    let some = json!([{"Topic": "plain", "Partitions": [0]}]);
    let reassign = |replicas: Value| {
        json!({"TimeoutMs": 10_000, "Topics": [{"Name": "plain", "Partitions": [
            {"PartitionIndex": 0, "Replicas": replicas},
        ]}]})
    };
    vec![
        sample("ElectLeaders", elect(some.clone())),
        case("ElectLeaders", "all", elect(Value::Null)),
        case(
            "ElectLeaders",
            "unclean",
            json!({"ElectionType": 1, "TopicPartitions": some, "TimeoutMs": 10_000}),
        ),
        sample("AlterPartitionReassignments", reassign(json!([1]))),
        case("AlterPartitionReassignments", "cancelled", reassign(Value::Null)),
        case("AlterPartitionReassignments", "to an unknown broker", reassign(json!([99]))),
        sample(
            "ListPartitionReassignments",
            json!({"TimeoutMs": 10_000, "Topics": [{"Name": "plain", "PartitionIndexes": [0]}]}),
        ),
        case("ListPartitionReassignments", "all", json!({"TimeoutMs": 10_000, "Topics": null})),
        sample(
            "AlterReplicaLogDirs",
            json!({"Dirs": [{"Path": "/nowhere", "Topics": [{"Name": "plain", "Partitions": [0]}]}]}),
        ),
    ]
}

fn features() -> Vec<Case> {
    let update = |feature: &str, level: i16, kind: i8| {
        let update = json!({"Feature": feature, "MaxVersionLevel": level, "UpgradeType": kind});
        json!({"timeoutMs": 10_000, "ValidateOnly": true, "FeatureUpdates": [update]})
    };
    let push = |digit: &str, subscription: i32, last: bool| json!({"ClientInstanceId": digit.repeat(32), "SubscriptionId": subscription, "Terminating": last, "Metrics": ""});
    vec![
        sample(
            "DescribeQuorum",
            json!({"Topics": [{"TopicName": "__cluster_metadata", "Partitions": [{"PartitionIndex": 0}]}]}),
        ),
        sample(
            "UpdateFeatures",
            json!({"timeoutMs": 10_000, "FeatureUpdates": [
                {"Feature": "nobody.knows", "MaxVersionLevel": 1, "AllowDowngrade": false},
            ]}),
        ),
        sample("UpdateFeatures", update("nobody.knows", 1, 1)),
        case("UpdateFeatures", "the current level", update("transaction.version", 2, 1)),
        case("UpdateFeatures", "Kafka's version", update("metadata.version", 30, 1)),
        case("UpdateFeatures", "eligible leaders", update("eligible.leader.replicas.version", 1, 1)),
        case("UpdateFeatures", "above the highest level", update("transaction.version", 9, 1)),
        case("UpdateFeatures", "a downgrade marked as an upgrade", update("transaction.version", 1, 1)),
        case("UpdateFeatures", "an upgrade marked as a downgrade", update("transaction.version", 9, 2)),
        case("UnregisterBroker", "an unknown broker", json!({"BrokerId": 99})),
        case(
            "AddRaftVoter",
            "another cluster",
            json!({"ClusterId": "other", "TimeoutMs": 1000, "VoterId": 9}),
        ),
        case("RemoveRaftVoter", "another cluster", json!({"ClusterId": "other", "VoterId": 9})),
        sample("GetTelemetrySubscriptions", json!({"ClientInstanceId": "0".repeat(32)})),
        // With this id, the answer does not depend on what the server remembers of the client.
        sample("PushTelemetry", push("0", 5, false)),
        case("PushTelemetry", "an unknown subscription", push("6", 5, false)),
        case("PushTelemetry", "too early", push("6", 5, false)),
        case("PushTelemetry", "the last one", push("6", 5, true)),
        case("PushTelemetry", "after the last one", push("6", 5, false)),
    ]
}

fn consumers() -> Vec<Case> {
    vec![
        case(
            "ConsumerGroupHeartbeat",
            "an unknown member",
            json!({"GroupId": "consumers", "MemberId": "nobody", "MemberEpoch": 3}),
        ),
        case(
            "ConsumerGroupHeartbeat",
            "no group",
            json!({"GroupId": "", "MemberId": "nobody", "MemberEpoch": 0}),
        ),
        case(
            "ConsumerGroupHeartbeat",
            "no topics",
            json!({"GroupId": "consumers", "MemberId": "m", "MemberEpoch": 0}),
        ),
        case(
            "ConsumerGroupHeartbeat",
            "an unknown assignor",
            json!({"GroupId": "consumers", "MemberId": "m", "MemberEpoch": 0, "RebalanceTimeoutMs": 5_000,
                "SubscribedTopicNames": ["plain"], "TopicPartitions": [], "ServerAssignor": "nonsense"}),
        ),
        sample(
            "ConsumerGroupDescribe",
            json!({"GroupIds": ["committed"], "IncludeAuthorizedOperations": true}),
        ),
        case("ConsumerGroupDescribe", "unknown", json!({"GroupIds": ["nobody-knows", ""]})),
    ]
}
