//! The handlers of Kafka's APIs, one module per API.
//!
//! [`TABLE`] lists all of them: an API that is not in it is neither served nor advertised to clients. A
//! handler decodes the body, reads the metadata image without a lock, and returns a [`Reply`].

mod access;
mod admin;
mod api_versions;
mod audit;
mod by_topic;
mod data;
mod groups;
mod leader_hint;
pub(crate) mod quota;
pub(crate) mod relay;
mod repeats;
mod request;
pub mod response_size;
mod security;
mod service;
mod share;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod transactions;

pub use access::Access;
use chronik_base_protocol::ids::{TopicId, Uuid};
use chronik_base_protocol::wire::guard::{self, GuardError};
use chronik_logic_data::metadata::MetadataImage;
pub use data::fetch;
use kafka_protocol::error::ResponseError;
pub use kafka_protocol::messages::ApiKey;
use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::StrBytes;
pub use request::{Close, Frame, FrameError, Reply, Request, RequestHead, RequestPermit, Responder};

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
    /// Awaited before the connection's next request is read. Requests are therefore processed in the order of their
    /// arrival, and while the handler waits for space in a queue, so does the client.
    Produce,
    /// Handled by the active controller, because it changes the metadata. Other brokers relay the request ([`relay`]).
    Controller(fn(Request) -> Result<Reply, Close>),
}

/// All APIs that this broker serves.
pub static TABLE: &[Api] = &[
    data::produce::API,
    data::fetch::API,
    data::list_offsets::API,
    data::offset_for_leader_epoch::API,
    data::metadata::API,
    api_versions::API,
    admin::create_topics::API,
    admin::delete_topics::API,
    data::delete_records::API,
    transactions::init_producer_id::API,
    admin::describe_configs::API,
    admin::alter_configs::API,
    admin::describe_log_dirs::API,
    admin::create_partitions::API,
    admin::incremental_alter_configs::API,
    admin::describe_cluster::API,
    groups::offset_commit::API,
    groups::offset_fetch::API,
    groups::find_coordinator::API,
    groups::join_group::API,
    groups::heartbeat::API,
    groups::leave_group::API,
    groups::sync_group::API,
    groups::describe_groups::API,
    groups::list_groups::API,
    groups::delete_groups::API,
    groups::offset_delete::API,
    groups::consumer_group_heartbeat::API,
    groups::consumer_group_describe::API,
    transactions::add_partitions_to_txn::API,
    transactions::add_offsets_to_txn::API,
    transactions::end_txn::API,
    transactions::describe_transactions::API,
    transactions::list_transactions::API,
    transactions::txn_offset_commit::API,
    transactions::write_txn_markers::API,
    transactions::describe_producers::API,
    admin::list_config_resources::API,
    admin::describe_topic_partitions::API,
    security::acls::DESCRIBE,
    security::acls::CREATE,
    security::acls::DELETE,
    admin::alter_replica_log_dirs::API,
    admin::elect_leaders::API,
    admin::alter_partition_reassignments::API,
    admin::list_partition_reassignments::API,
    security::describe_client_quotas::API,
    security::alter_client_quotas::API,
    security::describe_user_scram_credentials::API,
    admin::describe_quorum::API,
    admin::update_features::API,
    admin::unregister_broker::API,
    admin::raft_voters::ADD,
    admin::raft_voters::REMOVE,
    admin::telemetry::GET,
    admin::telemetry::PUSH,
    security::sasl::HANDSHAKE,
    security::sasl::AUTHENTICATE,
    security::alter_user_scram_credentials::API,
    share::share_group_heartbeat::API,
    share::share_group_describe::API,
    share::share_fetch::API,
    share::share_acknowledge::API,
    share::describe_offsets::API,
    share::alter_offsets::API,
    share::delete_offsets::API,
    groups::streams_group_heartbeat::API,
    groups::streams_group_describe::API,
];

/// The table entry of an API key.
pub fn find(api_key: i16) -> Option<&'static Api> {
    TABLE.iter().find(|api| api.key as i16 == api_key)
}

/// An API's name in Kafka's documentation; empty for an unknown key.
pub fn name(api_key: i16) -> &'static str {
    guard::request(api_key).map_or("", |message| message.name)
}

/// The served APIs with their names, for the metrics.
pub fn names() -> impl Iterator<Item = (i16, &'static str)> {
    TABLE.iter().map(|api| (api.key as i16, name(api.key as i16)))
}

/// Whether this version of the API is served. To be checked before the body is validated and decoded.
/// ApiVersions requests of other versions also get a response (KIP-511), but their body is not read.
pub fn is_served(api_key: i16, version: i16) -> bool {
    find(api_key).is_some_and(|api| (api.min..=api.max).contains(&version))
}

/// Checks a body with the guard, and returns the memory that its handler needs to decode and answer it. Allocates nothing.
pub fn check_body(head: &RequestHead, body: &[u8], memory_bytes: usize) -> Result<usize, GuardError> {
    let limits = guard::Limits::for_memory(memory_bytes);
    let cost = if head.api_key == ApiKey::Produce as i16 {
        guard::parse_produce(head.version, body, &limits, &mut |_| {})?.cost
    } else {
        guard::check_body(head.api_key, head.version, body, &limits)?
    };
    Ok(limits.handled_bytes(head.api_key, cost))
}

/// Passes a request to its handler.
pub async fn dispatch(request: Request) -> Result<Reply, Close> {
    let RequestHead { api_key, version, .. } = request.head;
    let broker = &request.broker;
    let Some(api) = find(api_key).filter(|api| (api.min..=api.max).contains(&version)) else {
        broker.metrics.unserved_requests.inc();
        if api_key == ApiKey::ApiVersions as i16 {
            return api_versions::unsupported(&request);
        }
        return Err(Close(format!("API key {api_key} is not served in version {version}")));
    };

    if let Some(metrics) = broker.metrics.api(api_key) {
        metrics.requests.inc();
    }

    // Taken before the handler runs, which consumes the request.
    let audited = audit::Pending::of(&request, api.key);
    if audited.is_some() {
        // No error code says this, and clients send the request again on a new connection.
        broker.audit.check_room().map_err(|full| Close(full.to_string()))?;
    }
    let reply = match api.serve {
        Serve::Controller(serve) if broker.metadata.leads() || relay::is_local(&request) => serve(request),
        Serve::Controller(serve) => relay::send(request, serve),
        Serve::Call(serve) => serve(request),
        Serve::Produce => data::produce::serve(request).await,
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
fn fenced_error_for_version(known_from: i16, version: i16, error: ResponseError) -> ResponseError {
    match error {
        ResponseError::ProducerFenced if version < known_from => ResponseError::InvalidProducerEpoch,
        error => error,
    }
}
