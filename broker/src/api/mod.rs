//! The handlers of Kafka's APIs, one module per API.
//!
//! [`TABLE`] lists all of them: an API that is not in it is neither served nor advertised to clients. A
//! handler decodes the body, reads the metadata image without a lock, and returns a [`Reply`].

mod access;
mod acls;
mod add_offsets_to_txn;
mod add_partitions_to_txn;
mod alter_client_quotas;
mod alter_configs;
mod alter_partition_reassignments;
mod alter_replica_log_dirs;
mod alter_user_scram_credentials;
mod api_versions;
mod audit;
mod broker_logger;
mod by_topic;
#[cfg(test)]
mod cluster_tests;
mod consumer_group_describe;
mod consumer_group_heartbeat;
#[cfg(test)]
mod consumer_groups_tests;
mod context;
mod create_partitions;
mod create_topics;
mod delete_groups;
mod delete_records;
mod delete_topics;
mod describe_client_quotas;
mod describe_cluster;
mod describe_configs;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_quorum;
mod describe_topic_partitions;
mod describe_transactions;
mod describe_user_scram_credentials;
mod elect_leaders;
mod end_txn;
pub mod fetch;
mod find_coordinator;
#[cfg(test)]
mod groups_tests;
mod heartbeat;
mod incremental_alter_configs;
mod init_producer_id;
mod join_group;
mod leader_hint;
mod leave_group;
mod list_config_resources;
mod list_groups;
mod list_offsets;
mod list_partition_reassignments;
mod list_transactions;
mod listener_tls;
mod metadata;
mod newest;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod offset_for_leader_epoch;
mod produce;
pub mod quota;
mod raft_voters;
pub mod relay;
mod request;
mod sasl;
mod sync_group;
mod telemetry;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod transactions_tests;
mod txn_offset_commit;
mod unregister_broker;
mod update_features;
mod write_txn_markers;

use chronik_core::ids::{TopicId, Uuid};
use chronik_core::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ApiKey, TopicName};
use kafka_protocol::protocol::StrBytes;

use crate::partition::BoxFuture;
pub use access::Access;
pub use context::{Broker, Identity};
pub use newest::Unchanged;
pub use request::{
    Close, ConnectionInfo, Frame, FrameError, Reply, Request, RequestHead, RequestPermit, Responder,
};

/// One API: the supported versions, and the handler.
pub struct Api {
    pub key: ApiKey,
    pub min: i16,
    pub max: i16,
    pub serve: Serve,
}

/// How an API is served.
pub enum Serve {
    Call(fn(Request) -> Result<Reply, Close>),
    /// Awaited before the connection's next request is read. Requests are therefore processed in the order of
    /// their arrival, and while a handler waits for room, so does the client.
    InOrder(fn(Request) -> BoxFuture<'static, Result<Reply, Close>>),
    /// Handled by the active controller, because it changes the metadata. Other brokers send it on ([`relay`]).
    Controller(fn(Request) -> Result<Reply, Close>),
}

/// All APIs that this broker serves.
pub static TABLE: &[Api] = &[
    produce::API,
    fetch::API,
    list_offsets::API,
    offset_for_leader_epoch::API,
    metadata::API,
    api_versions::API,
    create_topics::API,
    delete_topics::API,
    delete_records::API,
    init_producer_id::API,
    describe_configs::API,
    alter_configs::API,
    describe_log_dirs::API,
    create_partitions::API,
    incremental_alter_configs::API,
    describe_cluster::API,
    offset_commit::API,
    offset_fetch::API,
    find_coordinator::API,
    join_group::API,
    heartbeat::API,
    leave_group::API,
    sync_group::API,
    describe_groups::API,
    list_groups::API,
    delete_groups::API,
    offset_delete::API,
    consumer_group_heartbeat::API,
    consumer_group_describe::API,
    add_partitions_to_txn::API,
    add_offsets_to_txn::API,
    end_txn::API,
    describe_transactions::API,
    list_transactions::API,
    txn_offset_commit::API,
    write_txn_markers::API,
    describe_producers::API,
    list_config_resources::API,
    describe_topic_partitions::API,
    acls::DESCRIBE,
    acls::CREATE,
    acls::DELETE,
    alter_replica_log_dirs::API,
    elect_leaders::API,
    alter_partition_reassignments::API,
    list_partition_reassignments::API,
    describe_client_quotas::API,
    alter_client_quotas::API,
    describe_user_scram_credentials::API,
    describe_quorum::API,
    update_features::API,
    unregister_broker::API,
    raft_voters::ADD,
    raft_voters::REMOVE,
    telemetry::GET,
    telemetry::PUSH,
    sasl::HANDSHAKE,
    sasl::AUTHENTICATE,
    alter_user_scram_credentials::API,
];

/// The table entry of an API key.
pub fn find(api_key: i16) -> Option<&'static Api> {
    TABLE.iter().find(|api| api.key as i16 == api_key)
}

/// The served APIs with their names, for the metrics.
pub fn names() -> impl Iterator<Item = (i16, &'static str)> {
    TABLE.iter().map(|api| (api.key as i16, name(api.key)))
}

/// The name of an API in Kafka's documentation.
pub fn name(key: ApiKey) -> &'static str {
    match key {
        ApiKey::Produce => "Produce",
        ApiKey::Fetch => "Fetch",
        ApiKey::ListOffsets => "ListOffsets",
        ApiKey::OffsetForLeaderEpoch => "OffsetForLeaderEpoch",
        ApiKey::Metadata => "Metadata",
        ApiKey::ApiVersions => "ApiVersions",
        ApiKey::CreateTopics => "CreateTopics",
        ApiKey::DeleteTopics => "DeleteTopics",
        ApiKey::DeleteRecords => "DeleteRecords",
        ApiKey::InitProducerId => "InitProducerId",
        ApiKey::DescribeConfigs => "DescribeConfigs",
        ApiKey::AlterConfigs => "AlterConfigs",
        ApiKey::DescribeLogDirs => "DescribeLogDirs",
        ApiKey::CreatePartitions => "CreatePartitions",
        ApiKey::IncrementalAlterConfigs => "IncrementalAlterConfigs",
        ApiKey::DescribeCluster => "DescribeCluster",
        ApiKey::OffsetCommit => "OffsetCommit",
        ApiKey::OffsetFetch => "OffsetFetch",
        ApiKey::FindCoordinator => "FindCoordinator",
        ApiKey::JoinGroup => "JoinGroup",
        ApiKey::Heartbeat => "Heartbeat",
        ApiKey::LeaveGroup => "LeaveGroup",
        ApiKey::SyncGroup => "SyncGroup",
        ApiKey::DescribeGroups => "DescribeGroups",
        ApiKey::ListGroups => "ListGroups",
        ApiKey::DeleteGroups => "DeleteGroups",
        ApiKey::OffsetDelete => "OffsetDelete",
        ApiKey::ConsumerGroupHeartbeat => "ConsumerGroupHeartbeat",
        ApiKey::ConsumerGroupDescribe => "ConsumerGroupDescribe",
        ApiKey::AddPartitionsToTxn => "AddPartitionsToTxn",
        ApiKey::AddOffsetsToTxn => "AddOffsetsToTxn",
        ApiKey::EndTxn => "EndTxn",
        ApiKey::DescribeTransactions => "DescribeTransactions",
        ApiKey::ListTransactions => "ListTransactions",
        ApiKey::TxnOffsetCommit => "TxnOffsetCommit",
        ApiKey::WriteTxnMarkers => "WriteTxnMarkers",
        ApiKey::DescribeProducers => "DescribeProducers",
        ApiKey::ListConfigResources => "ListConfigResources",
        ApiKey::DescribeTopicPartitions => "DescribeTopicPartitions",
        ApiKey::DescribeAcls => "DescribeAcls",
        ApiKey::CreateAcls => "CreateAcls",
        ApiKey::DeleteAcls => "DeleteAcls",
        ApiKey::AlterReplicaLogDirs => "AlterReplicaLogDirs",
        ApiKey::ElectLeaders => "ElectLeaders",
        ApiKey::AlterPartitionReassignments => "AlterPartitionReassignments",
        ApiKey::ListPartitionReassignments => "ListPartitionReassignments",
        ApiKey::AlterClientQuotas => "AlterClientQuotas",
        ApiKey::DescribeClientQuotas => "DescribeClientQuotas",
        ApiKey::DescribeUserScramCredentials => "DescribeUserScramCredentials",
        ApiKey::DescribeQuorum => "DescribeQuorum",
        ApiKey::UpdateFeatures => "UpdateFeatures",
        ApiKey::UnregisterBroker => "UnregisterBroker",
        ApiKey::GetTelemetrySubscriptions => "GetTelemetrySubscriptions",
        ApiKey::PushTelemetry => "PushTelemetry",
        ApiKey::AddRaftVoter => "AddRaftVoter",
        ApiKey::RemoveRaftVoter => "RemoveRaftVoter",
        ApiKey::SaslHandshake => "SaslHandshake",
        ApiKey::SaslAuthenticate => "SaslAuthenticate",
        ApiKey::AlterUserScramCredentials => "AlterUserScramCredentials",
        _ => "Other",
    }
}

/// Whether this version of the API is served. To be checked before the body is validated and decoded.
/// ApiVersions requests of other versions also get a response (KIP-511), but their body is not read.
pub fn is_served(api_key: i16, version: i16) -> bool {
    find(api_key).is_some_and(|api| (api.min..=api.max).contains(&version))
}

/// Passes a request to its handler.
pub async fn dispatch(request: Request) -> Result<Reply, Close> {
    let RequestHead { api_key, version, .. } = request.head;
    let broker = request.broker.clone();
    if !is_served(api_key, version) {
        broker.metrics.unserved_requests.inc();
        if api_key == ApiKey::ApiVersions as i16 {
            return api_versions::unsupported(&request);
        }
        return Err(Close(format!("API key {api_key} is not served in version {version}")));
    }
    let Some(api) = find(api_key) else {
        return Err(Close(format!("API key {api_key} is not served")));
    };
    if let Some(metrics) = broker.metrics.api(api_key) {
        metrics.requests.inc();
    }
    let audited = audit::Pending::of(&request, api.key);
    let reply = match api.serve {
        Serve::Controller(serve) if broker.metadata.leads() || relay::is_local(&request) => serve(request),
        Serve::Controller(serve) => relay::send(request, serve),
        Serve::Call(serve) => serve(request),
        Serve::InOrder(serve) => serve(request).await,
    };
    match audited {
        Some(pending) => reply.map(|reply| pending.watch(reply)),
        None => reply,
    }
}

/// The authorized operations if the client did not request them.
const NOT_REQUESTED: i32 = i32::MIN;

fn text(s: impl Into<String>) -> StrBytes {
    StrBytes::from_string(s.into())
}

/// The name of the topic with this id; empty if there is none.
fn name_of(image: &MetadataImage, topic_id: Uuid) -> TopicName {
    let topic = image.topic_by_id(TopicId(topic_id));
    TopicName(topic.map(|topic| text(&*topic.name)).unwrap_or_default())
}

/// Kafka's isolation levels, `read_uncommitted` (0) and `read_committed` (1).
const READ_COMMITTED: i8 = 1;
const ISOLATION_LEVELS: std::ops::RangeInclusive<i8> = 0..=READ_COMMITTED;

/// Replaces PRODUCER_FENCED by INVALID_PRODUCER_EPOCH for versions of a transactional API below `known_from`,
/// which do not know it.
fn fenced_before(known_from: i16, version: i16, error: ResponseError) -> ResponseError {
    match error {
        ResponseError::ProducerFenced if version < known_from => ResponseError::InvalidProducerEpoch,
        error => error,
    }
}
