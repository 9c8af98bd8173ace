//! Describes requests that change something for the audit log: the requested change of each resource, and its result.
//!
//! Error messages are left out, because they may repeat a secret value.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;

use chronik_base_protocol::config_op::AlterOp;
use chronik_logic_controller::ElectionType;
use chronik_logic_controller::resource_type::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use chronik_logic_data::metadata::config::{ConfigKind, table, wal_profiles};
use chronik_logic_data::security::acl::{CLUSTER_NAME, Operation, PatternFilter, Permission, ResourceType};
use chronik_logic_data::security::users::ScramMechanism;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::*;
use serde_json::{Value, json};

use super::{Change, Changes, Describe, shortened};
use crate::api::ApiKey;

/// The function that describes an API's changes. `None` for APIs that only read, and for the routine requests of
/// producers and consumers.
pub(super) fn of(api: ApiKey) -> Option<Describe> {
    Some(match api {
        ApiKey::CreateTopics => |exchange| exchange.read(create_topics),
        ApiKey::DeleteTopics => |exchange| exchange.read(delete_topics),
        ApiKey::CreatePartitions => |exchange| exchange.read(create_partitions),
        ApiKey::DeleteRecords => |exchange| exchange.read(delete_records),
        ApiKey::AlterConfigs => |exchange| exchange.read(alter_configs),
        ApiKey::IncrementalAlterConfigs => |exchange| exchange.read(incremental_alter_configs),
        ApiKey::CreateAcls => |exchange| exchange.read(create_acls),
        ApiKey::DeleteAcls => |exchange| exchange.read(delete_acls),
        ApiKey::AlterClientQuotas => |exchange| exchange.read(alter_quotas),
        ApiKey::AlterUserScramCredentials => |exchange| exchange.read(alter_users),
        ApiKey::DeleteGroups => |exchange| exchange.read(delete_groups),
        ApiKey::OffsetDelete => |exchange| exchange.read(delete_offsets),
        ApiKey::AlterShareGroupOffsets => |exchange| exchange.read(alter_share_offsets),
        ApiKey::DeleteShareGroupOffsets => |exchange| exchange.read(delete_share_offsets),
        ApiKey::WriteTxnMarkers => |exchange| exchange.read(write_markers),
        ApiKey::ElectLeaders => |exchange| exchange.read(elect_leaders),
        ApiKey::AlterPartitionReassignments => |exchange| exchange.read(reassign),
        ApiKey::UpdateFeatures => |exchange| exchange.read(update_features),
        ApiKey::UnregisterBroker => |exchange| exchange.read(unregister_broker),
        ApiKey::AddRaftVoter => |exchange| exchange.read(add_voter),
        ApiKey::RemoveRaftVoter => |exchange| exchange.read(remove_voter),
        _ => return None,
    })
}

/// Looks up error codes by key, for a response whose order differs from the request's. `whole` is the top-level error code.
fn codes<K: Eq + Hash>(results: impl Iterator<Item = (K, i16)>, whole: i16) -> impl Fn(K) -> i16 {
    let by_key: HashMap<K, i16> = results.collect();
    let otherwise = if whole == 0 { ResponseError::UnknownServerError.code() } else { whole };
    move |key| by_key.get(&key).copied().unwrap_or(otherwise)
}

/// The requested elements, unless they are only validated.
fn applied<T>(elements: &[T], validate_only: bool) -> impl Iterator<Item = &T> {
    elements.iter().filter(move |_| !validate_only)
}

fn ids(brokers: &[BrokerId]) -> Vec<i32> {
    brokers.iter().map(|id| id.0).collect()
}

/// The name of a value of one of the protocol's enumerations.
fn named(value: Option<impl std::fmt::Debug>) -> Option<String> {
    value.map(|value| format!("{value:?}"))
}

/// A value is shown only if its setting is known not to be secret: a password may come with a mistyped name.
fn shown<'a>(resource_type: i8, name: &str, value: Option<&'a str>, code: i16) -> Option<&'a str> {
    let is_public = match resource_type {
        TOPIC => table::topic_setting(name).is_some_and(|known| known.kind != ConfigKind::Password),
        BROKER => {
            table::broker_setting(name).is_some_and(|known| known.kind != ConfigKind::Password)
                || (code == 0 && wal_profiles::parse(name).is_some())
        }
        _ => code == 0,
    };
    value.map(|value| if is_public { value } else { "[hidden]" })
}

fn configured(resource_type: i8, name: &str, details: Value, code: i16) -> Change {
    let resource_type = match resource_type {
        TOPIC => "Topic",
        BROKER => "Broker",
        BROKER_LOGGER => "BrokerLogger",
        CLIENT_METRICS => "ClientMetrics",
        GROUP => "Group",
        _ => "Unknown",
    };
    Change::new(resource_type, name, details, code)
}

fn create_topics(request: CreateTopicsRequest, response: CreateTopicsResponse) -> Changes {
    let code_of = codes(response.topics.iter().map(|topic| (&topic.name, topic.error_code)), 0);
    let changes = applied(&request.topics, request.validate_only).map(|topic| {
        let code = code_of(&topic.name);
        let configs: BTreeMap<_, _> = topic
            .configs
            .iter()
            .map(|c| (c.name.as_str(), shown(TOPIC, &c.name, c.value.as_deref(), code)))
            .collect();
        let mut details = json!({
            "partitions": topic.num_partitions,
            "replicas": topic.replication_factor,
            "configs": configs,
        });
        if !topic.assignments.is_empty() {
            details["assignments"] = topic.assignments.iter().map(|a| ids(&a.broker_ids)).collect();
        }
        Change::new("Topic", &topic.name, details, code)
    });
    changes.collect()
}

fn delete_topics(_: DeleteTopicsRequest, response: DeleteTopicsResponse) -> Changes {
    let changes = response.responses.iter().map(|topic| {
        let details =
            if topic.topic_id.is_nil() { Value::Null } else { json!({ "topicId": topic.topic_id }) };
        Change::new("Topic", topic.name.as_ref().map_or("", |name| name.as_str()), details, topic.error_code)
    });
    changes.collect()
}

fn create_partitions(request: CreatePartitionsRequest, response: CreatePartitionsResponse) -> Changes {
    let code_of = codes(response.results.iter().map(|topic| (&topic.name, topic.error_code)), 0);
    applied(&request.topics, request.validate_only)
        .map(|topic| {
            Change::new("Topic", &topic.name, json!({ "partitions": topic.count }), code_of(&topic.name))
        })
        .collect()
}

fn delete_records(request: DeleteRecordsRequest, response: DeleteRecordsResponse) -> Changes {
    let results = response.topics.iter();
    let code_of = codes(
        results.flat_map(|t| {
            t.partitions.iter().map(|p| ((shortened(&t.name), p.partition_index), p.error_code))
        }),
        0,
    );
    let partitions = request.topics.iter().flat_map(|t| t.partitions.iter().map(|p| (&t.name, p)));
    let changes = partitions.map(|(topic, p)| {
        let details = json!({ "partition": p.partition_index, "before": p.offset });
        Change::new("Topic", topic, details, code_of((shortened(topic), p.partition_index)))
    });
    changes.collect()
}

fn alter_configs(request: AlterConfigsRequest, response: AlterConfigsResponse) -> Changes {
    let resources = applied(&request.resources, request.validate_only).zip(&response.responses);
    let changes = resources.map(|(resource, result)| {
        let kind = resource.resource_type;
        let code = result.error_code;
        let configs: BTreeMap<_, _> = resource
            .configs
            .iter()
            .map(|c| (c.name.as_str(), shown(kind, &c.name, c.value.as_deref(), code)))
            .collect();
        configured(kind, &resource.resource_name, json!({ "configs": configs }), code)
    });
    changes.collect()
}

fn incremental_alter_configs(
    request: IncrementalAlterConfigsRequest,
    response: IncrementalAlterConfigsResponse,
) -> Changes {
    let resources = applied(&request.resources, request.validate_only).zip(&response.responses);
    let changes = resources.map(|(resource, result)| {
        let kind = resource.resource_type;
        let code = result.error_code;
        let mut details = json!({});
        for config in &resource.configs {
            let operation =
                named(AlterOp::from_wire(config.config_operation)).unwrap_or_default().to_lowercase();
            details[operation][config.name.as_str()] =
                shown(kind, &config.name, config.value.as_deref(), code).into();
        }
        configured(kind, &resource.resource_name, details, code)
    });
    changes.collect()
}

/// An ACL, or an ACL filter, in which null matches everything.
fn acl(
    [resource_type, pattern, operation, permission]: [i8; 4],
    texts: [Option<&str>; 3],
    code: i16,
) -> Change {
    let [name, principal, host] = texts;
    let details = json!({
        "resourceType": named(ResourceType::from_wire(resource_type)),
        "patternType": match PatternFilter::from_wire(pattern) {
            Some(PatternFilter::Only(pattern)) => named(Some(pattern)),
            other => named(other),
        },
        "name": name,
        "principal": principal,
        "host": host,
        "operation": named(Operation::from_wire(operation)),
        "permission": named(Permission::from_wire(permission)),
    });
    Change::new("Acl", name.unwrap_or_default(), details, code)
}

fn create_acls(request: CreateAclsRequest, response: CreateAclsResponse) -> Changes {
    let changes = request.creations.iter().zip(&response.results).map(|(a, result)| {
        let texts = [&a.resource_name, &a.principal, &a.host].map(|text| Some(text.as_str()));
        acl(
            [a.resource_type, a.resource_pattern_type, a.operation, a.permission_type],
            texts,
            result.error_code,
        )
    });
    changes.collect()
}

/// The ACLs that were deleted, and the filters that have failed.
fn delete_acls(request: DeleteAclsRequest, response: DeleteAclsResponse) -> Changes {
    let mut changes = Changes::default();
    for (f, result) in request.filters.iter().zip(&response.filter_results) {
        if result.error_code != 0 {
            let texts = [&f.resource_name_filter, &f.principal_filter, &f.host_filter].map(Option::as_deref);
            let kinds = [f.resource_type_filter, f.pattern_type_filter, f.operation, f.permission_type];
            changes.push(acl(kinds, texts, result.error_code));
        }
        changes.extend(result.matching_acls.iter().map(|a| {
            let texts = [&a.resource_name, &a.principal, &a.host].map(|text| Some(text.as_str()));
            acl([a.resource_type, a.pattern_type, a.operation, a.permission_type], texts, a.error_code)
        }));
    }
    changes
}

fn alter_quotas(request: AlterClientQuotasRequest, response: AlterClientQuotasResponse) -> Changes {
    fn entity<'a>(parts: impl Iterator<Item = (&'a str, Option<&'a str>)>) -> String {
        let mut parts: Vec<_> =
            parts.map(|(kind, name)| format!("{kind}={}", name.unwrap_or("<default>"))).collect();
        parts.sort();
        parts.join(",")
    }

    let results = response.entries.iter().map(|entry| {
        (
            entity(entry.entity.iter().map(|e| (e.entity_type.as_str(), e.entity_name.as_deref()))),
            entry.error_code,
        )
    });
    let code_of = codes(results, 0);
    let changes = applied(&request.entries, request.validate_only).map(|entry| {
        let name = entity(entry.entity.iter().map(|e| (e.entity_type.as_str(), e.entity_name.as_deref())));
        let quotas: BTreeMap<_, _> =
            entry.ops.iter().map(|op| (op.key.as_str(), (!op.remove).then_some(op.value))).collect();
        Change::new("Quota", &name, json!({ "quotas": quotas }), code_of(name.clone()))
    });
    changes.collect()
}

fn alter_users(
    request: AlterUserScramCredentialsRequest,
    response: AlterUserScramCredentialsResponse,
) -> Changes {
    let code_of = codes(response.results.iter().map(|result| (&result.user, result.error_code)), 0);
    let deleted = request.deletions.iter().map(|old| (&old.name, "delete", old.mechanism));
    let set = request.upsertions.iter().map(|new| (&new.name, "set", new.mechanism));
    let changes = deleted.chain(set).map(|(user, operation, mechanism)| {
        let mechanism = ScramMechanism::of_code(mechanism).map(ScramMechanism::name);
        Change::new("User", user, json!({ operation: mechanism }), code_of(user))
    });
    changes.collect()
}

fn delete_groups(_: DeleteGroupsRequest, response: DeleteGroupsResponse) -> Changes {
    response
        .results
        .iter()
        .map(|group| Change::new("Group", &group.group_id, Value::Null, group.error_code))
        .collect()
}

fn delete_offsets(request: OffsetDeleteRequest, response: OffsetDeleteResponse) -> Changes {
    let change = |details, code| Change::new("Group", &request.group_id, details, code);
    if response.error_code != 0 {
        return Changes::one(change(Value::Null, response.error_code));
    }
    let partitions = response.topics.iter().flat_map(|t| t.partitions.iter().map(|p| (t.name.as_str(), p)));
    partitions
        .map(|(topic, p)| {
            change(json!({ "topic": shortened(topic), "partition": p.partition_index }), p.error_code)
        })
        .collect()
}

fn alter_share_offsets(
    request: AlterShareGroupOffsetsRequest,
    response: AlterShareGroupOffsetsResponse,
) -> Changes {
    let results = response
        .responses
        .iter()
        .flat_map(|t| t.partitions.iter().map(|p| ((&t.topic_name, p.partition_index), p.error_code)));
    let code_of = codes(results, response.error_code);
    let partitions = request.topics.iter().flat_map(|t| t.partitions.iter().map(|p| (&t.topic_name, p)));
    let changes = partitions.map(|(topic, p)| {
        let details =
            json!({ "topic": shortened(topic), "partition": p.partition_index, "offset": p.start_offset });
        Change::new("Group", &request.group_id, details, code_of((topic, p.partition_index)))
    });
    changes.collect()
}

fn delete_share_offsets(
    request: DeleteShareGroupOffsetsRequest,
    response: DeleteShareGroupOffsetsResponse,
) -> Changes {
    let code_of =
        codes(response.responses.iter().map(|t| (&t.topic_name, t.error_code)), response.error_code);
    let topics = request.topics.iter().map(|topic| &topic.topic_name);
    topics
        .map(|topic| {
            Change::new("Group", &request.group_id, json!({ "topic": shortened(topic) }), code_of(topic))
        })
        .collect()
}

fn write_markers(request: WriteTxnMarkersRequest, response: WriteTxnMarkersResponse) -> Changes {
    let commits: HashMap<_, _> =
        request.markers.iter().map(|marker| (marker.producer_id.0, marker.transaction_result)).collect();
    let mut changes = Changes::default();
    for marker in &response.markers {
        let producer = marker.producer_id.0;
        for (topic, p) in marker.topics.iter().flat_map(|t| t.partitions.iter().map(|p| (&t.name, p))) {
            let commit = commits.get(&producer);
            let details = json!({ "partition": p.partition_index, "producerId": producer, "commit": commit });
            changes.push(Change::new("Topic", topic, details, p.error_code));
        }
    }
    changes
}

fn elect_leaders(request: ElectLeadersRequest, response: ElectLeadersResponse) -> Changes {
    let election = named(ElectionType::from_wire(request.election_type));
    if response.error_code != 0 && request.topic_partitions.is_none() {
        let details = json!({ "election": election });
        return Changes::one(Change::new("Cluster", CLUSTER_NAME, details, response.error_code));
    }

    let topics = response.replica_election_results.iter();
    let changes = topics.flat_map(|t| t.partition_result.iter().map(|p| (&t.topic, p))).map(|(topic, p)| {
        Change::new(
            "Topic",
            topic,
            json!({ "partition": p.partition_id, "election": election }),
            p.error_code,
        )
    });
    changes.collect()
}

fn reassign(
    request: AlterPartitionReassignmentsRequest,
    response: AlterPartitionReassignmentsResponse,
) -> Changes {
    let results = response.responses.iter();
    let results = results
        .flat_map(|t| t.partitions.iter().map(|p| ((shortened(&t.name), p.partition_index), p.error_code)));
    let code_of = codes(results, response.error_code);
    let partitions = request.topics.iter().flat_map(|t| t.partitions.iter().map(|p| (&t.name, p)));
    let changes = partitions.map(|(topic, p)| {
        let details = json!({ "partition": p.partition_index, "replicas": p.replicas.as_deref().map(ids) });
        Change::new("Topic", topic, details, code_of((shortened(topic), p.partition_index)))
    });
    changes.collect()
}

fn update_features(request: UpdateFeaturesRequest, response: UpdateFeaturesResponse) -> Changes {
    applied(&request.feature_updates, request.validate_only)
        .map(|to| {
            Change::new("Feature", &to.feature, json!({ "level": to.max_version_level }), response.error_code)
        })
        .collect()
}

fn of_broker(id: i32, code: i16) -> Changes {
    Changes::one(Change::new("Broker", &id.to_string(), Value::Null, code))
}

fn unregister_broker(request: UnregisterBrokerRequest, response: UnregisterBrokerResponse) -> Changes {
    of_broker(request.broker_id.0, response.error_code)
}

fn add_voter(request: AddRaftVoterRequest, response: AddRaftVoterResponse) -> Changes {
    of_broker(request.voter_id, response.error_code)
}

fn remove_voter(request: RemoveRaftVoterRequest, response: RemoveRaftVoterResponse) -> Changes {
    of_broker(request.voter_id, response.error_code)
}
