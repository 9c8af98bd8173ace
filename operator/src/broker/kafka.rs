//! Manages topics, settings, replicas and members over the Kafka protocol.
//!
//! A call can fail in two ways that need different reactions: no broker responded (retry soon), or the brokers rejected
//! the request (report their error; a user has to change something). Every call has a time limit.

mod members;
mod replicas;
mod users;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use chronik_client::{
    Client, ClientError, ConfigEntry, ConfigSource, NewTopic, Refusal, Resource, ResponseError,
};
use kube::ResourceExt;
use thiserror::Error;

pub use self::replicas::{Moving, Replicas};
pub use self::users::{Account, principal};
use super::tls::OperatorTls;
use crate::context::Context;
use crate::crd::ChronikCluster;
use crate::crd::cluster::ListenerType;
use crate::metrics::Metrics;

/// The listener of a secured cluster that accepts only the operator.
pub const OPERATOR_LISTENER: &str = "operator";
pub const OPERATOR_PORT: i32 = 9646;
/// Time limit for connecting, including the DNS lookup and the check of the cluster id.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for one read.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for a read that asks every broker.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for one change. Thousands of partitions take a while.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Errors that are temporary, so that the request can be retried.
const TEMPORARY: [ResponseError; 7] = [
    ResponseError::LeaderNotAvailable,
    ResponseError::NotLeaderOrFollower,
    ResponseError::RequestTimedOut,
    ResponseError::BrokerNotAvailable,
    ResponseError::NetworkException,
    ResponseError::CoordinatorLoadInProgress,
    ResponseError::NotController,
];

/// Why a call failed.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum KafkaError {
    /// No broker responded, or none that can handle the request at the moment. It is unknown whether a change was
    /// applied.
    #[error("{0}")]
    Unreachable(String),
    /// The brokers rejected the request, with this error.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl KafkaError {
    /// Whether a topic was not created because one with its name already exists.
    pub fn is_topic_exists(&self) -> bool {
        self.is(ResponseError::TopicAlreadyExists)
    }

    fn is_no_topic(&self) -> bool {
        self.is(ResponseError::UnknownTopicOrPartition) || self.is(ResponseError::UnknownTopicId)
    }

    /// Whether the brokers rejected the request with this error.
    pub fn is(&self, error: ResponseError) -> bool {
        matches!(self, KafkaError::Refused(refusal) if refusal.code == error.code())
    }

    /// The label of `broker_calls_total`.
    fn label(&self) -> &'static str {
        match self {
            KafkaError::Unreachable(_) => "unreachable",
            KafkaError::Refused(_) => "refused",
        }
    }
}

impl From<ClientError> for KafkaError {
    fn from(error: ClientError) -> KafkaError {
        match error {
            ClientError::Refused(refusal) if !TEMPORARY.iter().any(|e| e.code() == refusal.code) => {
                refusal.into()
            }
            // Retrying does not help in either case, so both are reported like a rejection.
            ClientError::Unsupported { .. } => refusal(&error, ResponseError::UnsupportedVersion.code()),
            ClientError::Request { .. } => refusal(&error, ResponseError::InvalidRequest.code()),
            other => KafkaError::Unreachable(with_causes(&other)),
        }
    }
}

fn refusal(error: &ClientError, code: i16) -> KafkaError {
    Refusal { what: error.to_string(), code, message: None }.into()
}

fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}

/// A topic, as the brokers report it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// The topic id as a UUID with hyphens.
    pub id: String,
    /// Whether it is an internal topic of the brokers.
    pub internal: bool,
    pub partitions: i32,
    pub replicas: Replicas,
    /// All settings, with the source of each value.
    pub settings: Vec<ConfigEntry>,
}

impl Topic {
    /// The settings that are set on the topic itself.
    pub fn own_settings(&self) -> BTreeMap<String, String> {
        let own = self.settings.iter().filter(|entry| entry.source == ConfigSource::Topic);
        own.map(|entry| (entry.name.clone(), entry.value.clone().unwrap_or_default())).collect()
    }

    /// The effective value of a setting.
    pub fn setting(&self, name: &str) -> Option<&str> {
        self.settings.iter().find(|entry| entry.name == name)?.value.as_deref()
    }
}

/// The address by which the operator connects to a cluster: the bootstrap Service, with the port of the operator's listener
/// or of the first internal listener.
pub fn bootstrap(cluster: &ChronikCluster, cluster_domain: &str) -> Option<String> {
    let listener = cluster.spec.listeners.iter().find(|l| l.kind == ListenerType::Internal)?;
    let name = cluster.name_any();
    let namespace = cluster.namespace()?;
    let port = if uses_own_listener(cluster) { OPERATOR_PORT } else { listener.port };
    Some(format!("{name}-bootstrap.{namespace}.svc.{cluster_domain}:{port}"))
}

fn uses_own_listener(cluster: &ChronikCluster) -> bool {
    cluster.status.iter().flat_map(|status| &status.security).any(|security| security.uses_operator_listener)
}

/// A connection to a cluster.
pub struct Kafka {
    client: Client,
    metrics: Arc<Metrics>,
}

impl Kafka {
    /// Connects to the bootstrap Service of a cluster.
    pub async fn of(ctx: &Context, cluster: &ChronikCluster) -> Result<Kafka, KafkaError> {
        let address = bootstrap(cluster, &ctx.options.cluster_domain);
        let address = address
            .ok_or_else(|| KafkaError::Unreachable("the cluster has no internal listener".to_string()))?;
        let id = cluster.status.as_ref().and_then(|status| status.cluster_id.as_deref());
        let tls = if uses_own_listener(cluster) {
            Some(Arc::new(OperatorTls::of(ctx, cluster).await.map_err(KafkaError::Unreachable)?))
        } else {
            None
        };
        Kafka::connect(&ctx.metrics, &address, id, tls).await
    }

    /// Connects to `address` (`host:port`). With `cluster_id`, brokers of another cluster count as unreachable.
    pub async fn connect(
        metrics: &Arc<Metrics>,
        address: &str,
        cluster_id: Option<&str>,
        tls: Option<Arc<OperatorTls>>,
    ) -> Result<Kafka, KafkaError> {
        let work = async {
            let mut client = match tls {
                Some(tls) => Client::connect_with(address, CHANGE_TIMEOUT, tls).await?,
                None => Client::connect(address, CHANGE_TIMEOUT).await?,
            };
            let found = client.cluster(Some(&[])).await?.id;
            Ok((client, found))
        };
        let (client, found) = call(metrics, "connect", CONNECT_TIMEOUT, work).await?;

        match (cluster_id, found) {
            (Some(wanted), Some(found)) if wanted != found => Err(KafkaError::Unreachable(format!(
                "{address} belongs to the cluster with the id {found}, not {wanted}"
            ))),
            _ => Ok(Kafka { client, metrics: metrics.clone() }),
        }
    }

    /// Finds a topic by name, with all changes that the controller has made so far.
    pub async fn find(&mut self, name: &str) -> Result<Option<Topic>, KafkaError> {
        let client = &mut self.client;
        let work = async {
            let found = async { Ok((client.placed(Some(&[name])).await?, client.topic(name).await?)) };
            match found.await {
                Err(ClientError::Refused(refusal))
                    if refusal.code == ResponseError::UnknownTopicOrPartition.code() =>
                {
                    Ok(None)
                }
                other => other.map(Some),
            }
        };
        let Some((placed, topic)) = call(&self.metrics, "metadata", READ_TIMEOUT, work).await? else {
            return Ok(None);
        };

        let settings = match self.settings(&Resource::Topic(name.to_string())).await {
            // The topic was deleted between the two requests.
            Err(error) if error.is_no_topic() => return Ok(None),
            other => other?,
        };
        Ok(Some(Topic {
            id: topic.id.to_string(),
            internal: topic.internal,
            partitions: number(placed.len()),
            replicas: self.replicas(name, &placed).await,
            settings,
        }))
    }

    /// Creates a topic and returns it. Without `replicas`, it gets the brokers' default.
    pub async fn create(
        &mut self,
        name: &str,
        partitions: i32,
        replicas: Option<i32>,
        settings: BTreeMap<String, String>,
    ) -> Result<Topic, KafkaError> {
        let topic = NewTopic {
            name: name.to_string(),
            partitions: Some(partitions),
            replication_factor: replicas.map(|count| i16::try_from(count).unwrap_or(i16::MAX)),
            configs: settings.into_iter().collect(),
        };
        call(&self.metrics, "create_topics", CHANGE_TIMEOUT, self.client.create_topic(&topic)).await?;
        let found = self.find(name).await?;
        found.ok_or_else(|| KafkaError::Unreachable(format!("the new topic {name} is not visible yet")))
    }

    /// Grows a topic to `count` partitions.
    pub async fn grow(&mut self, name: &str, count: i32) -> Result<(), KafkaError> {
        let work = self.client.create_partitions(name, count);
        call(&self.metrics, "create_partitions", CHANGE_TIMEOUT, work).await
    }

    /// Deletes the topic with this id. Returns `false` if there is none.
    pub async fn delete(&mut self, id: &str) -> Result<bool, KafkaError> {
        let Ok(id) = id.parse() else { return Ok(false) };
        match call(&self.metrics, "delete_topics", CHANGE_TIMEOUT, self.client.delete_topic_by_id(id)).await {
            Err(error) if error.is_no_topic() => Ok(false),
            other => other.map(|()| true),
        }
    }

    /// All settings of a resource.
    pub async fn settings(&mut self, of: &Resource) -> Result<Vec<ConfigEntry>, KafkaError> {
        call(&self.metrics, "describe_configs", READ_TIMEOUT, self.client.describe_configs(of)).await
    }

    /// Sets (`Some`) or removes (`None`) settings of a resource, all or none.
    pub async fn alter(
        &mut self,
        of: &Resource,
        changes: &[(String, Option<String>)],
    ) -> Result<(), KafkaError> {
        call(&self.metrics, "alter_configs", CHANGE_TIMEOUT, self.client.alter_configs(of, changes)).await
    }
}

fn number(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

/// Runs a call with a time limit and counts its result.
async fn call<T>(
    metrics: &Metrics,
    name: &'static str,
    limit: Duration,
    work: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, KafkaError> {
    let result = match tokio::time::timeout(limit, work).await {
        Ok(result) => result.map_err(KafkaError::from),
        Err(_) => {
            Err(KafkaError::Unreachable(format!("no response from the brokers within {} s", limit.as_secs())))
        }
    };
    metrics.broker_call(name, result.as_ref().map_or_else(KafkaError::label, |_| "ok"));
    result
}

#[cfg(test)]
mod tests {
    use kube::Resource;
    use tokio::net::TcpListener;

    use super::*;
    use crate::crd::ChronikClusterSpec;
    use crate::crd::cluster::Listener;
    use crate::topic::tests::settled;

    fn refused(code: i16) -> ClientError {
        Refusal { what: "create topic orders".into(), code, message: Some("because".into()) }.into()
    }

    #[test]
    fn temporary_errors_count_as_unreachable() {
        let error = KafkaError::from(refused(40));
        assert_eq!(error.to_string(), "create topic orders: INVALID_CONFIG (because)");
        assert!(KafkaError::from(refused(36)).is_topic_exists() && !error.is_topic_exists());
        for code in TEMPORARY.map(|e| e.code()) {
            assert_eq!(KafkaError::from(refused(code)).label(), "unreachable", "{code}");
        }
        let old = ClientError::Unsupported { address: "b:1".into(), api: "CreateTopics".into() };
        assert_eq!(KafkaError::from(old).label(), "refused");
    }

    #[tokio::test]
    async fn a_refused_connection_is_reported_as_unreachable() {
        let free = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let metrics = Arc::new(Metrics::default());
        let Err(error) = Kafka::connect(&metrics, &free.to_string(), None, None).await else {
            panic!("connected to a closed port")
        };
        assert!(matches!(&error, KafkaError::Unreachable(why) if why.contains("refused")), "{error}");
        let counted = "broker_calls_total{call=\"connect\",result=\"unreachable\"} 1";
        assert!(metrics.encode().unwrap().contains(counted));
    }

    #[tokio::test]
    async fn a_call_times_out() {
        let work = std::future::pending::<Result<(), ClientError>>();
        let result = call(&Metrics::default(), "metadata", Duration::from_millis(20), work).await;
        assert!(matches!(result, Err(KafkaError::Unreachable(_))), "{result:?}");
    }

    #[test]
    fn the_bootstrap_address_has_the_port_of_the_first_internal_listener() {
        let spec = ChronikClusterSpec { listeners: Listener::defaults(), ..Default::default() };
        let mut cluster = ChronikCluster::new("demo", spec);
        cluster.meta_mut().namespace = Some("shop".into());
        cluster.spec.listeners[0].port = 9094;
        let outside = Listener {
            name: "outside".into(),
            port: 9095,
            kind: ListenerType::Nodeport,
            ..cluster.spec.listeners[0].clone()
        };
        cluster.spec.listeners.insert(0, outside);
        assert_eq!(
            bootstrap(&cluster, "cluster.local").unwrap(),
            "demo-bootstrap.shop.svc.cluster.local:9094"
        );
        cluster.spec.listeners.truncate(1);
        assert_eq!(bootstrap(&cluster, "cluster.local"), None);
    }

    #[test]
    fn own_settings_exclude_defaults() {
        let entry = |name: &str, source| ConfigEntry {
            name: name.into(),
            value: Some("x".into()),
            source,
            read_only: false,
        };
        let settings = vec![entry("a", ConfigSource::Topic), entry("b", ConfigSource::Default)];
        let topic = Topic { id: "t".into(), internal: false, partitions: 1, replicas: settled(1), settings };
        assert_eq!(topic.own_settings().into_keys().collect::<Vec<_>>(), ["a"]);
        assert_eq!((topic.setting("b"), topic.setting("c")), (Some("x"), None));
    }
}
