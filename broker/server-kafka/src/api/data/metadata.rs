//! Metadata (3): returns brokers, topics and partition leaders, with the addresses of the client's listener.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use chronik_base_protocol::ids::{self, TopicId, Uuid};
use chronik_logic_controller::{BrokerAnswer, BrokerRequest, check_topic_name};
use chronik_logic_data::internal_topics::INTERNAL_TOPICS;
use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::metadata::{MetadataImage, PartitionImage, TopicImage};
use chronik_node_audit::Actor;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::messages::{BrokerId, MetadataRequest, MetadataResponse, TopicName};

use crate::api::access::{Access, Operation, Resource};
use crate::api::quota::Mutations;
use crate::api::{Api, ApiKey, Close, NOT_REQUESTED, Reply, Request, audit, text};
use crate::broker::Broker;

pub const API: Api = Api { key: ApiKey::Metadata, min: 0, max: 13, serve: crate::api::Serve::Call(serve) };

/// How long a response may wait for the creation of topics. After that, the client has to retry.
const AUTO_CREATE_LIMIT: Duration = Duration::from_secs(5);

/// The requested topics, by the rules of the request's version.
enum Wanted {
    All,
    Names(BTreeSet<String>),
    Ids(BTreeSet<TopicId>),
}

/// The parts of the request that affect the response.
#[derive(Clone)]
struct View {
    access: Access,
    listener: Arc<str>,
    version: i16,
    topic_operations: bool,
    /// Whether missing topics are created.
    creates: bool,
}

/// Closes the connection if this broker's metadata is known to be outdated, so that the client asks another broker for leaders.
pub(crate) fn check_metadata_is_current(broker: &Broker) -> Result<(), Close> {
    if broker.controller.as_ref().is_some_and(|controller| controller.is_outdated()) {
        let why = "the metadata of this broker is outdated, so the client must ask another broker";
        return Err(Close(why.to_string()));
    }
    Ok(())
}

/// Responds at once, unless requested topics have to be created automatically. Then it responds after that attempt.
fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<MetadataRequest>()?;
    check_metadata_is_current(&request.broker)?;
    let version = request.head.version;
    let wanted = match wanted(&body, version) {
        Ok(wanted) => wanted,
        Err(code) => {
            request.broker.metrics.error(API.key as i16, code);
            return request.reply(&invalid_request(body, version, code));
        }
    };

    let image = request.broker.metadata.image();
    // Before version 4, clients cannot forbid the creation of topics.
    let client_allows_creation = version < 4 || body.allow_auto_topic_creation;
    let view = View {
        access,
        creates: client_allows_creation && auto_create(&image),
        listener: request.conn.listener.clone(),
        version,
        topic_operations: body.include_topic_authorized_operations,
    };
    let mut response = MetadataResponse::default();
    // Only these versions have the field.
    if (8..=10).contains(&version) && body.include_cluster_authorized_operations {
        response.cluster_authorized_operations = view.access.operations(Resource::Cluster);
    }

    let to_create = topics_to_create(&request, &image, &wanted, &view);
    if to_create.is_empty() {
        fill_cluster(&mut response, &request.broker, &view.listener, &image);
        let no_failed_creations = &[];
        response.topics = topics(&image, &wanted, no_failed_creations, &view);
        return request.reply(&response);
    }

    let broker = request.broker.clone();
    let actor = audit::actor(&request.conn, request.head.client_id.as_deref());
    request.later(async move {
        let failed = create(&broker, actor, to_create).await;
        let image = broker.metadata.image();
        fill_cluster(&mut response, &broker, &view.listener, &image);
        response.topics = topics(&image, &wanted, &failed, &view);
        response
    })
}

/// The requested topics that do not exist, and that the client may create. They are charged to its quota.
fn topics_to_create(request: &Request, image: &MetadataImage, wanted: &Wanted, view: &View) -> Vec<String> {
    let may_create = |name: &str| {
        view.access.allows(Operation::Describe, Resource::Topic(name))
            && view.access.allows_creation(name)
            && is_within_quota(request, image, name)
    };
    match wanted {
        Wanted::Names(names) if view.creates => {
            names.iter().filter(|name| image.topic(name).is_none() && may_create(name)).cloned().collect()
        }
        _ => Vec::new(),
    }
}

/// Asks the controller to create topics. Returns those that are not known to exist afterwards, with their error codes.
async fn create(broker: &Broker, actor: Actor, names: Vec<String>) -> Vec<(String, i16)> {
    let metadata = broker.metadata.clone();
    let log = broker.audit.clone();
    let requested = names.clone();
    // The creation continues even if the request is cancelled.
    let creation = tokio::spawn(async move {
        let answer = metadata.request(BrokerRequest::CreateMissingTopics { names: requested.clone() }).await;
        audit::created_automatically(&log, (&actor, API.key), &requested, &answer);
        answer
    });

    match tokio::time::timeout(AUTO_CREATE_LIMIT, creation).await {
        Ok(Ok(Ok(BrokerAnswer::NotCreated(topics)))) => {
            topics.into_iter().map(|(name, why)| (name, why.code.code())).collect()
        }
        // The creation may still succeed: the client has to retry.
        _ => names.into_iter().map(|name| (name, ResponseError::LeaderNotAvailable.code())).collect(),
    }
}

/// Returns INVALID_REQUEST, like Kafka, for topics that this version cannot request.
fn wanted(body: &MetadataRequest, version: i16) -> Result<Wanted, i16> {
    let Some(topics) = &body.topics else { return Ok(Wanted::All) };
    if version == 0 && topics.is_empty() {
        return Ok(Wanted::All);
    }

    let with_id = |id: Uuid| !id.is_nil();
    if version < 12 && topics.iter().any(|t| t.name.is_none() || with_id(t.topic_id)) {
        return Err(ResponseError::InvalidRequest.code());
    }
    if topics.iter().any(|t| with_id(t.topic_id)) {
        return Ok(Wanted::Ids(
            topics.iter().map(|t| t.topic_id).filter(|id| with_id(*id)).map(TopicId).collect(),
        ));
    }
    match topics.iter().map(|t| t.name.as_ref().map(|n| n.to_string())).collect() {
        Some(names) => Ok(Wanted::Names(names)),
        None => Err(ResponseError::InvalidRequest.code()),
    }
}

/// The response to a request that is invalid as a whole. Each topic has the error, and from version 13 on the response, too.
fn invalid_request(body: MetadataRequest, version: i16, code: i16) -> MetadataResponse {
    let topics = body.topics.unwrap_or_default().into_iter().map(|topic| {
        MetadataResponseTopic::default()
            .with_name(Some(topic.name.unwrap_or_default()))
            .with_topic_id(topic.topic_id)
            .with_error_code(code)
    });
    MetadataResponse::default()
        .with_controller_id(BrokerId(-1))
        .with_error_code(if version >= 13 { code } else { 0 })
        .with_topics(topics.collect())
}

/// Charges the creation of a topic to the client's quota. Above the quota, the topic is reported as unknown, and the
/// client retries.
fn is_within_quota(request: &Request, image: &MetadataImage, name: &str) -> bool {
    let partitions = settings::NUM_PARTITIONS.get(image).unsigned_abs() as usize;
    check_topic_name(name).is_err() || Mutations::of(request, API.min).admit(partitions).is_ok()
}

fn auto_create(image: &MetadataImage) -> bool {
    settings::AUTO_CREATE_TOPICS_ENABLE.get(image)
}

/// Fills in the brokers that the client can reach, the controller and the cluster's id.
fn fill_cluster(response: &mut MetadataResponse, broker: &Broker, listener: &str, image: &MetadataImage) {
    let alive = image.brokers().values().filter(|registered| !registered.fenced);
    let reachable = alive.filter_map(|registered| {
        let address = registered.listener(listener)?;
        let described = MetadataResponseBroker::default()
            .with_node_id(BrokerId(registered.broker_id.0))
            .with_host(text(address.host.as_str()))
            .with_port(i32::from(address.port))
            .with_rack(registered.rack.as_deref().map(text));
        Some(described)
    });
    response.brokers = reachable.collect();
    response.cluster_id = Some(text(image.cluster_id()));

    // A controller is named only if the client finds its address in the response.
    let controller = broker.metadata.leader().map_or(-1, |id| id.0);
    let is_listed = response.brokers.iter().any(|listed| listed.node_id.0 == controller);
    response.controller_id = BrokerId(if is_listed { controller } else { -1 });
}

/// `failed` has the topics that could not be created, with their error codes.
fn topics(
    image: &MetadataImage,
    wanted: &Wanted,
    failed: &[(String, i16)],
    view: &View,
) -> Vec<MetadataResponseTopic> {
    match wanted {
        Wanted::All => {
            let visible = image
                .topics()
                .filter(|known| view.access.allows(Operation::Describe, Resource::Topic(&known.name)));
            visible.map(|known| topic(image, known, view)).collect()
        }
        Wanted::Names(names) => names.iter().map(|name| by_name(image, name, failed, view)).collect(),
        Wanted::Ids(ids) => ids.iter().map(|id| by_id(image, *id, view)).collect(),
    }
}

fn by_name(
    image: &MetadataImage,
    name: &str,
    failed: &[(String, i16)],
    view: &View,
) -> MetadataResponseTopic {
    if let Err(e) = view.access.check(Operation::Describe, Resource::Topic(name)) {
        return MetadataResponseTopic::default()
            .with_error_code(e.code())
            .with_name(Some(TopicName(text(name))));
    }
    match image.topic(name) {
        Some(known) => topic(image, known, view),
        None => missing(name, failed, view),
    }
}

/// A client that may not describe the topic does not learn its name.
fn by_id(image: &MetadataImage, id: TopicId, view: &View) -> MetadataResponseTopic {
    let rejected = |e: ResponseError| {
        MetadataResponseTopic::default().with_error_code(e.code()).with_topic_id(id.0).with_name(None)
    };
    let Some(known) = image.topic_by_id(id) else { return rejected(ResponseError::UnknownTopicId) };
    match view.access.check(Operation::Describe, Resource::Topic(&known.name)) {
        Ok(()) => topic(image, known, view),
        Err(e) => rejected(e),
    }
}

/// The result for a topic that does not exist, with the reason why it was not created.
fn missing(name: &str, failed: &[(String, i16)], view: &View) -> MetadataResponseTopic {
    let denied = view.creates.then(|| view.access.require_creation(name)).and_then(Result::err);
    let rejected =
        failed.iter().find(|(n, _)| n == name).map(|(_, code)| *code).or(denied.map(|e| e.code.code()));
    let code = rejected.unwrap_or_else(|| match check_topic_name(name) {
        Ok(()) => ResponseError::UnknownTopicOrPartition.code(),
        Err(e) => e.code.code(),
    });
    MetadataResponseTopic::default()
        .with_error_code(code)
        .with_name(Some(TopicName(text(name))))
        .with_is_internal(INTERNAL_TOPICS.contains(&name))
        .with_topic_authorized_operations(operations(name, view))
}

fn operations(topic: &str, view: &View) -> i32 {
    if view.topic_operations { view.access.operations(Resource::Topic(topic)) } else { NOT_REQUESTED }
}

fn topic(image: &MetadataImage, topic: &TopicImage, view: &View) -> MetadataResponseTopic {
    let partitions = (0i32..).zip(&topic.partitions).map(|(index, p)| partition(image, index, p, view));
    MetadataResponseTopic::default()
        .with_name(Some(TopicName(text(&*topic.name))))
        .with_topic_id(topic.id.0)
        .with_is_internal(topic.is_internal)
        .with_partitions(partitions.collect())
        .with_topic_authorized_operations(operations(&topic.name, view))
}

fn partition(
    image: &MetadataImage,
    index: i32,
    p: &PartitionImage,
    view: &View,
) -> MetadataResponsePartition {
    let is_reachable = |id: ids::BrokerId| {
        image.broker(id).is_some_and(|b| !b.fenced && b.listener(&view.listener).is_some())
    };
    // Clients of version 0 cannot handle replicas that are not in the list of brokers.
    let visible = |replicas: &[ids::BrokerId]| {
        let shown = replicas.iter().filter(|id| view.version > 0 || is_reachable(**id));
        shown.map(|id| BrokerId(id.0)).collect()
    };
    let offline: Vec<_> =
        p.replicas.iter().filter(|id| !is_reachable(**id)).map(|id| BrokerId(id.0)).collect();

    let has_leader = is_reachable(p.leader);
    let error = if has_leader {
        (view.version == 0 && !offline.is_empty()).then_some(ResponseError::ReplicaNotAvailable)
    } else if view.version >= 6 && image.broker(p.leader).is_some_and(|b| !b.fenced) {
        // The leader is alive, but lacks the client's listener. Older clients do not know this error.
        Some(ResponseError::ListenerNotFound)
    } else {
        Some(ResponseError::LeaderNotAvailable)
    };

    let leader = if has_leader { p.leader.0 } else { -1 };
    MetadataResponsePartition::default()
        .with_error_code(error.map_or(0, |e| e.code()))
        .with_partition_index(index)
        .with_leader_id(BrokerId(leader))
        .with_leader_epoch(p.leader_epoch.0)
        .with_replica_nodes(visible(&p.replicas))
        .with_isr_nodes(visible(&p.isr))
        .with_offline_replicas(offline)
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::metadata_request::MetadataRequestTopic;

    use super::*;
    use crate::api::testing::{CLUSTER_OPERATIONS, Fixture, TOPIC_OPERATIONS};

    fn named(name: &str) -> MetadataRequestTopic {
        MetadataRequestTopic::default().with_name(Some(TopicName(text(name))))
    }

    fn ask(topics: Option<Vec<MetadataRequestTopic>>) -> MetadataRequest {
        MetadataRequest::default().with_topics(topics).with_allow_auto_topic_creation(true)
    }

    /// A request that does not create topics, if its version can express that.
    fn without_creation(topics: Option<Vec<MetadataRequestTopic>>, version: i16) -> MetadataRequest {
        ask(topics).with_allow_auto_topic_creation(version < 4)
    }

    #[tokio::test]
    async fn all_topics_by_the_rule_of_each_version() {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 2).await;
        for version in 0..=13 {
            let all = if version == 0 { Some(vec![]) } else { None };
            let response: MetadataResponse = fixture.call(version, &without_creation(all, version)).await;
            assert_eq!(response.topics.len(), 1, "version {version}");
            let topic = &response.topics[0];
            assert_eq!((topic.error_code, topic.partitions.len()), (0, 2));
            assert_eq!(topic.topic_id.is_nil(), version < 10);
            let p = &topic.partitions[1];
            assert_eq!((p.error_code, p.partition_index, p.leader_id.0), (0, 1, 1));
            assert_eq!((p.replica_nodes.len(), p.isr_nodes.len(), p.offline_replicas.len()), (1, 1, 0));
            assert_eq!((response.brokers.len(), response.brokers[0].port), (1, 9092));
            if version >= 1 {
                assert_eq!(response.controller_id.0, 1);
                let none: MetadataResponse =
                    fixture.call(version, &without_creation(Some(vec![]), version)).await;
                assert_eq!(none.topics.len(), 0);
            }
            if version >= 2 {
                assert_eq!(response.cluster_id.as_deref(), Some("test-cluster"));
            }
        }
    }

    #[tokio::test]
    async fn a_topic_is_created_only_when_client_and_broker_allow_it() {
        let fixture = Fixture::new().await;
        let request = |allow: bool| ask(Some(vec![named("new")])).with_allow_auto_topic_creation(allow);
        let code = |r: &MetadataResponse| r.topics[0].error_code;
        assert_eq!(
            code(&fixture.call(4, &request(false)).await),
            ResponseError::UnknownTopicOrPartition.code()
        );
        let shut = Fixture::with(&[("auto.create.topics.enable", "false")]).await;
        assert_eq!(code(&shut.call(4, &request(true)).await), ResponseError::UnknownTopicOrPartition.code());
        let response: MetadataResponse = fixture.call(4, &request(true)).await;
        assert_eq!((code(&response), response.topics[0].partitions.len()), (0, 1));
        assert!(fixture.broker.metadata.image().topic("new").is_some());
        // Versions below 4 cannot disable the creation.
        let old: MetadataResponse = fixture.call(1, &ask(Some(vec![named("older")]))).await;
        assert_eq!(code(&old), 0);
    }

    #[tokio::test]
    async fn bad_names_are_invalid_topics_whether_created_or_not() {
        let fixture = Fixture::new().await;
        for allow in [false, true] {
            for name in ["", ".", "a b", "ü", "slash/"] {
                let request = ask(Some(vec![named(name)])).with_allow_auto_topic_creation(allow);
                let response: MetadataResponse = fixture.call(9, &request).await;
                assert_eq!(
                    response.topics[0].error_code,
                    ResponseError::InvalidTopicException.code(),
                    "{name:?}"
                );
            }
        }
    }

    #[tokio::test]
    async fn topics_by_id() {
        let fixture = Fixture::new().await;
        let id = fixture.create_topic("a", 1).await;
        let by_id = |id: Uuid| MetadataRequestTopic::default().with_topic_id(id).with_name(None);
        let unknown = Uuid::from_u128(77);
        let response: MetadataResponse =
            fixture.call(12, &ask(Some(vec![by_id(id.0), by_id(unknown)]))).await;
        let mut got: Vec<_> =
            response.topics.iter().map(|t| (t.name.as_ref().map(|n| n.to_string()), t.error_code)).collect();
        got.sort();
        assert_eq!(got, [(None, 100), (Some("a".to_string()), 0)]);
        // Responses have ids since version 10, requests since version 12.
        let early = ask(Some(vec![named("a").with_topic_id(id.0)]));
        let response: MetadataResponse = fixture.call(10, &early).await;
        assert_eq!(response.topics[0].error_code, ResponseError::InvalidRequest.code());
    }

    #[tokio::test]
    async fn operations_only_on_request() {
        let fixture = Fixture::new().await;
        fixture.create_topic("a", 1).await;
        let request = ask(None)
            .with_include_topic_authorized_operations(true)
            .with_include_cluster_authorized_operations(true);
        let response: MetadataResponse = fixture.call(8, &request).await;
        assert_eq!(response.cluster_authorized_operations, CLUSTER_OPERATIONS);
        assert_eq!(response.topics[0].topic_authorized_operations, TOPIC_OPERATIONS);
        let response: MetadataResponse = fixture.call(8, &ask(None)).await;
        assert_eq!(response.cluster_authorized_operations, i32::MIN);
        assert_eq!(response.topics[0].topic_authorized_operations, i32::MIN);
    }

    #[tokio::test]
    async fn leaders_without_the_listener_are_unavailable() {
        let fixture = Fixture::new().await.on_listener("OTHER");
        fixture.create_topic("a", 1).await;
        for (version, error) in [(5, ResponseError::LeaderNotAvailable), (6, ResponseError::ListenerNotFound)]
        {
            let response: MetadataResponse = fixture.call(version, &ask(None)).await;
            let p = &response.topics[0].partitions[0];
            assert_eq!((p.error_code, p.leader_id.0, p.offline_replicas.len()), (error.code(), -1, 1));
            assert_eq!((response.brokers.len(), response.controller_id.0), (0, -1));
        }
    }
}
