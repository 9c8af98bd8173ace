//! Clients may send requests that change the metadata to any broker, but only the active controller can serve them.
//! Other brokers relay such a request unchanged, and return the response once their own metadata contains the change.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chronik_base_protocol::ids::BrokerId;
use chronik_base_protocol::wire::guard;
use chronik_cluster_peer::message::Relayed;
use chronik_cluster_peer::{PeerError, PeerRequest, PeerResponse};
use chronik_cluster_quorum::MetadataStore;
use chronik_logic_data::blob::Blob;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest, ElectLeadersRequest,
};
use kafka_protocol::protocol::{Decodable, StrBytes};

use super::access::standing;
use super::admin::{incremental_alter_configs, listener_tls};
use super::security::acls::has_dormant_acls;
use super::{ApiKey, Close, Frame, Reply, Request, RequestHead, RequestPermit, Serve, find, is_served};
use crate::broker::{Broker, ConnectionInfo};

/// How long the active controller may take. Clients wait for half a minute by default.
const ANSWER_LIMIT: Duration = Duration::from_secs(20);
/// Added to a client's timeout: the controller applies that timeout itself, so its response arrives a little later.
const ANSWER_DELAY: Duration = Duration::from_secs(1);
/// How long to look for an active controller, for example while a new one is elected.
const SEARCH_LIMIT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(50);

/// The timeout in the client's request. Most APIs have none.
fn time_limit(request: &Relayed) -> Option<Duration> {
    fn of<T: Decodable>(request: &Relayed, timeout_ms: fn(T) -> i32) -> Option<i32> {
        T::decode(&mut request.body.0.clone(), request.version).ok().map(timeout_ms)
    }
    let timeout_ms = match ApiKey::try_from(request.api_key).ok()? {
        ApiKey::CreateTopics => of(request, |body: CreateTopicsRequest| body.timeout_ms),
        ApiKey::DeleteTopics => of(request, |body: DeleteTopicsRequest| body.timeout_ms),
        ApiKey::CreatePartitions => of(request, |body: CreatePartitionsRequest| body.timeout_ms),
        ApiKey::ElectLeaders => of(request, |body: ElectLeadersRequest| body.timeout_ms),
        _ => None,
    };
    timeout_ms.map(|ms| Duration::from_millis(u64::try_from(ms).unwrap_or(0)))
}

/// Whether the broker that receives a request must serve it itself, although its API is normally relayed.
pub fn is_local(request: &Request) -> bool {
    match ApiKey::try_from(request.head.api_key) {
        Ok(ApiKey::DeleteAcls) if has_dormant_acls(request) => false,
        // Without an authorizer, this broker refuses every other change of ACLs.
        Ok(ApiKey::CreateAcls | ApiKey::DeleteAcls) => standing(request).is_none(),
        Ok(ApiKey::IncrementalAlterConfigs) => incremental_alter_configs::has_loggers(request),
        _ => false,
    }
}

/// Relays a request to the active controller. If there is none, `serve` runs here and returns the error for that.
pub fn send(request: Request, serve: fn(Request) -> Result<Reply, Close>) -> Result<Reply, Close> {
    let head = &request.head;
    let relayed = Relayed {
        api_key: head.api_key,
        version: head.version,
        correlation_id: head.correlation_id,
        client_id: head.client_id.as_ref().map(|id| id.to_string()),
        client: request.conn.peer,
        listener: request.conn.listener.to_string(),
        user: request.conn.authenticated.get().cloned(),
        standing: standing(&request),
        body: Blob(request.body.clone()),
    };

    let metadata = request.broker.metadata.clone();
    let tls = listener_tls::check(&request);
    let work = tokio::spawn(async move {
        // TLS settings that this broker cannot use are not relayed: `serve` rejects them below.
        if tls.await.is_ok()
            && let Some(frame) = ask_controller(&metadata, relayed).await
        {
            if let Some(metrics) = request.broker.metrics.api(request.head.api_key) {
                metrics.time.observe_since(request.received);
            }
            return Ok(frame);
        }
        response_of(serve(request)?).await
    });
    Ok(Reply::of_task(work))
}

/// Waits for a handler's response. Every API of the controller has one.
async fn response_of(reply: Reply) -> Result<Frame, Close> {
    match reply {
        Reply::Now(frame) => Ok(frame),
        Reply::Later(response) => response.await,
        Reply::None => Err(Close("the request handler returned no response".to_string())),
    }
}

/// The controller's response; `None` if there is none.
async fn ask_controller(metadata: &MetadataStore, relayed: Relayed) -> Option<Frame> {
    let peers = metadata.peers()?;
    let started = Instant::now();
    let limit = time_limit(&relayed);
    let search_limit = limit.map_or(SEARCH_LIMIT, |limit| limit.min(SEARCH_LIMIT));
    let answer_limit =
        limit.map_or(ANSWER_LIMIT, |limit| limit.saturating_add(ANSWER_DELAY).min(ANSWER_LIMIT));

    // Ends if this broker becomes the controller, and can serve the request itself.
    while !metadata.leads() {
        if let Some(controller) = metadata.leader() {
            let request = PeerRequest::Relay(Box::new(relayed.clone()));
            let answered = tokio::select! {
                answered = peers.call_within(answer_limit, controller, request) => answered,
                () = metadata.deposed(controller) => return None,
            };
            match answered {
                Ok(PeerResponse::Relayed { response, offset }) => {
                    // The client's next request to this broker should see the change.
                    let _ = tokio::time::timeout(SEARCH_LIMIT, metadata.reached(offset)).await;
                    return Some(Frame { pieces: vec![response.0] });
                }
                // The request may have had its effect: it must not be repeated.
                Err(PeerError::TimedOut { .. } | PeerError::Closed { .. }) => return None,
                Ok(_) | Err(_) => {}
            }
        }

        if started.elapsed() >= search_limit {
            break;
        }
        tokio::time::sleep(RETRY).await;
    }
    None
}

/// Why this broker has not served a relayed request.
#[derive(Debug, thiserror::Error)]
pub enum RelayError {
    #[error("API key {api_key} version {version} cannot be relayed to the active controller")]
    NotRelayable { api_key: i16, version: i16 },
    #[error("this broker is not the active controller")]
    NotController,
    #[error(transparent)]
    Malformed(#[from] guard::GuardError),
    #[error(transparent)]
    Handler(#[from] Close),
}

/// Serves the request of a client that is connected to the broker `via`.
///
/// # Errors
/// When this broker is not the active controller, or the request is invalid.
pub async fn answer(
    broker: Arc<Broker>,
    via: BrokerId,
    relayed: Relayed,
) -> Result<PeerResponse, RelayError> {
    let Relayed { api_key, version, .. } = relayed;
    let serve = match find(api_key).map(|api| &api.serve) {
        Some(Serve::Controller(serve)) if is_served(api_key, version) => serve,
        _ => return Err(RelayError::NotRelayable { api_key, version }),
    };
    if !broker.metadata.leads() {
        return Err(RelayError::NotController);
    }
    guard::check_body(api_key, version, &relayed.body.0, &guard::Limits::default())?;

    let metadata = broker.metadata.clone();
    let frame = response_of(serve(request_of(broker, via, relayed))?).await?;
    let response = Blob(Bytes::from(frame.pieces.concat()));
    // The other broker waits for this offset before it responds.
    Ok(PeerResponse::Relayed { response, offset: metadata.applied_offset() })
}

/// Rebuilds the client's request. Its user is the one that the broker `via` has authenticated.
fn request_of(broker: Arc<Broker>, via: BrokerId, relayed: Relayed) -> Request {
    let conn = ConnectionInfo {
        via: Some(via),
        standing_via: relayed.standing,
        authenticated: relayed.user.map(Into::into).unwrap_or_default(),
        ..ConnectionInfo::new(relayed.client, relayed.listener.into())
    };
    let head = RequestHead {
        api_key: relayed.api_key,
        version: relayed.version,
        correlation_id: relayed.correlation_id,
        client_id: relayed.client_id.map(StrBytes::from_string),
    };
    Request {
        broker,
        conn: Arc::new(conn),
        head,
        body: relayed.body.0,
        permit: RequestPermit::none(),
        received: Instant::now(),
    }
}

#[cfg(test)]
mod tests {
    use chronik_cluster_quorum::testing::{Node, cluster};
    use chronik_node_config::Config;
    use kafka_protocol::messages::alter_configs_request::AlterConfigsResource;
    use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
    use kafka_protocol::messages::create_topics_request::CreatableTopic;
    use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
    use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource as Incremental;
    use kafka_protocol::messages::{
        AlterConfigsRequest, CreateTopicsResponse, IncrementalAlterConfigsRequest, TopicName,
        UnregisterBrokerRequest,
    };

    use super::*;
    use crate::api::testing::Fixture;
    use crate::api::text;

    /// Clients then ask again by themselves.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn without_a_controller_clients_are_told_so_in_time() {
        const NOT_CONTROLLER: i16 = 41;
        let [mut controller, node] = cluster::<2>().await;
        let config = Config::of(&[("broker.id", "2")]).unwrap();
        let broker = Fixture::on(config, node.store().clone(), None);
        controller.stop().await;
        let (name, timeout_ms) = (TopicName(text("t")), 100);
        let topic = CreatableTopic::default().with_name(name.clone()).with_num_partitions(1);
        let create = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(timeout_ms);
        let topic = DeleteTopicState::default().with_name(Some(name.clone()));
        let delete = DeleteTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(timeout_ms);
        let topic = CreatePartitionsTopic::default().with_name(name).with_count(2);
        let grow = CreatePartitionsRequest::default().with_topics(vec![topic]).with_timeout_ms(timeout_ms);
        let elect = ElectLeadersRequest::default().with_topic_partitions(None).with_timeout_ms(timeout_ms);
        let all_brokers = AlterConfigsResource::default().with_resource_type(4);
        let alter = AlterConfigsRequest::default().with_resources(vec![all_brokers]);
        let all_brokers = Incremental::default().with_resource_type(4);
        let change = IncrementalAlterConfigsRequest::default().with_resources(vec![all_brokers]);
        let unregister = UnregisterBrokerRequest::default().with_broker_id(1.into());
        let (create, delete, grow, elect, alter, change, unregister) = tokio::join!(
            broker.call(7, &create),
            broker.call(6, &delete),
            broker.call(3, &grow),
            broker.call(2, &elect),
            broker.call(2, &alter),
            broker.call(1, &change),
            broker.call(0, &unregister),
        );
        let codes = [
            create.topics[0].error_code,
            delete.responses[0].error_code,
            grow.results[0].error_code,
            elect.error_code,
            alter.responses[0].error_code,
            change.responses[0].error_code,
            unregister.error_code,
        ];
        assert_eq!(codes, [NOT_CONTROLLER; 7]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn any_broker_takes_requests_for_the_controller() {
        let nodes = cluster::<2>().await;
        let broker = |node: &Node, id: &str| {
            let config = Config::of(&[("broker.id", id)]).unwrap();
            let fixture = Fixture::on(config, node.store().clone(), None);
            node.peers().services().register(chronik_cluster_peer::Part::Broker, &fixture.broker);
            fixture
        };
        let (controller, other) = (broker(&nodes[0], "1"), broker(&nodes[1], "2"));
        assert!(controller.broker.metadata.leads() && !other.broker.metadata.leads());
        let refused = other.broker.metadata.change(|_| Ok((Vec::new(), ()))).await.unwrap_err();
        assert_eq!(refused.code, kafka_protocol::error::ResponseError::NotController);
        let topic = CreatableTopic::default()
            .with_name(TopicName(text("t")))
            .with_num_partitions(2)
            .with_replication_factor(1);
        let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(10_000);
        for code in [0, 36] {
            let response: CreateTopicsResponse = other.call(7, &request).await;
            assert_eq!(response.topics[0].error_code, code, "{response:?}");
            // The client finds at once what it has created.
            assert!(other.broker.metadata.image().topic("t").is_some());
        }
        // Settings of a broker are altered at that broker.
        other.alter_config(4, "2", "log.cleaner.backoff.ms", Some("1000")).await;
        let image = other.broker.metadata.image();
        let changed = image.config(&chronik_logic_data::metadata::ConfigResource::Broker(BrokerId(2)));
        assert_eq!(changed.map(|settings| settings.len()), Some(1));
    }
}
