//! A client for a whole cluster. It finds brokers and partition leaders, and keeps one connection to each broker it
//! needs.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{ApiKey, MetadataRequest, MetadataResponse, TopicName};
use kafka_protocol::protocol::{StrBytes, VersionRange};
use uuid::Uuid;

use super::connection::{Connection, RequestVersion};
use super::coordinators::Kind;
use super::error::{ClientError, Refusal, check};
use super::first_connection::connect_to_first;
use super::retry::Policy;
use super::transport::{Plaintext, Transport};

/// A broker from a Metadata response, with the address of the listener that the client uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broker {
    /// Its id.
    pub id: i32,
    /// `host:port`.
    pub address: String,
    /// Its rack, if it has one.
    pub rack: Option<String>,
}

/// A partition of a [`Topic`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partition {
    /// Its index.
    pub index: i32,
    /// The leader's broker id; `None` if there is no leader.
    pub leader: Option<i32>,
    /// The leader's epoch.
    pub leader_epoch: i32,
    /// The brokers with a replica, the preferred leader first.
    pub replicas: Vec<i32>,
    /// The in-sync replicas.
    pub isr: Vec<i32>,
}

/// A topic and its partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: Uuid,
    /// Whether it is one of the cluster's internal topics.
    pub internal: bool,
    /// Ordered by index.
    pub partitions: Vec<Partition>,
}

/// The content of a Metadata response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    /// The cluster's id.
    pub id: Option<String>,
    /// The broker that handles administrative requests.
    pub controller: Option<i32>,
    /// By broker id.
    pub brokers: BTreeMap<i32, Broker>,
    /// The requested topics.
    pub topics: Vec<Topic>,
}

/// The broker that a request is for.
#[derive(Debug, Clone, Copy)]
pub(super) enum Target<'a> {
    Any,
    /// The controller, or any broker if the controller is unknown.
    Controller,
    /// This broker and no other.
    Broker(i32),
    /// This broker, or any other one if the cluster does not list it.
    BrokerOrAny(i32),
    /// The leader of a topic's partition.
    Leader(&'a str, i32),
    /// The coordinator of a group.
    Group(&'a str),
    /// The coordinator of a transactional id.
    Transaction(&'a str),
}

impl std::fmt::Display for Target<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Target::Any => write!(f, "the cluster"),
            Target::Controller => write!(f, "the controller"),
            Target::Broker(id) | Target::BrokerOrAny(id) => write!(f, "broker {id}"),
            Target::Leader(topic, partition) => write!(f, "the leader of {topic}-{partition}"),
            Target::Group(id) | Target::Transaction(id) => write!(f, "the coordinator of {id}"),
        }
    }
}

/// Boxed, because it is large and part of every request.
type Connecting<'a> = Pin<Box<dyn Future<Output = Result<&'a mut Connection, ClientError>> + Send + 'a>>;

/// A client for a cluster. It handles one call at a time.
#[derive(Debug)]
pub struct Client {
    bootstrap: Vec<String>,
    timeout: Duration,
    transport: Arc<dyn Transport>,
    connections: HashMap<String, Connection>,
    /// The server for requests that any can answer. Another one might not know yet what this one has reported or changed.
    preferred: String,
    brokers: BTreeMap<i32, Broker>,
    /// The last known addresses of the partition leaders.
    leaders: HashMap<(String, i32), String>,
    /// Whether a connection has failed since `brokers` was read. That broker may have another address now.
    needs_metadata: bool,
    pub(super) policy: Policy,
    pub(super) allows_outdated_offsets: bool,
}

impl Client {
    /// Connects to the first server of `bootstrap` (comma-separated `host:port`) that responds. `timeout` applies to
    /// connecting and to each call.
    ///
    /// # Errors
    /// The [`ClientError`] of the last server, if none responds.
    pub async fn connect(bootstrap: &str, timeout: Duration) -> Result<Self, ClientError> {
        Self::connect_with(bootstrap, timeout, Arc::new(Plaintext)).await
    }

    /// Like [`Client::connect`], with a transport such as TLS for all connections.
    ///
    /// # Errors
    /// The [`ClientError`] of the last server, if none responds.
    pub async fn connect_with(
        bootstrap: &str,
        timeout: Duration,
        transport: Arc<dyn Transport>,
    ) -> Result<Self, ClientError> {
        let servers = bootstrap.split(',').map(|server| server.trim().to_owned());
        let mut client = Self {
            bootstrap: servers.filter(|server| !server.is_empty()).collect(),
            timeout,
            transport,
            connections: HashMap::new(),
            preferred: String::new(),
            brokers: BTreeMap::new(),
            leaders: HashMap::new(),
            needs_metadata: false,
            policy: Policy::default(),
            allows_outdated_offsets: false,
        };
        client.any_connection().await?;
        Ok(client)
    }

    /// Another client for the same cluster, for calls that run beside those of this one. It has this one's retry limit and its own
    /// `timeout`, and connects when it is first used.
    pub fn fork(&self, timeout: Duration) -> Client {
        Client {
            bootstrap: self.bootstrap.clone(),
            timeout,
            transport: self.transport.clone(),
            connections: HashMap::new(),
            preferred: String::new(),
            brokers: self.brokers.clone(),
            leaders: HashMap::new(),
            needs_metadata: self.needs_metadata,
            policy: self.policy,
            allows_outdated_offsets: self.allows_outdated_offsets,
        }
    }

    /// Returns the cluster's metadata with the given topics, or all topics for `None`. Missing topics are not
    /// created.
    ///
    /// # Errors
    /// [`ClientError`], also if one of the topics does not exist.
    pub async fn cluster(&mut self, topics: Option<&[&str]>) -> Result<Cluster, ClientError> {
        let request = metadata_request(topics);
        let response = self.call(Target::Any, &request, |response| response.error_code).await?;
        self.remember(response)
    }

    /// The metadata of those of the topics that exist, and that this client may describe.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn existing_topics(&mut self, names: &[&str]) -> Result<Vec<Topic>, ClientError> {
        let request = metadata_request(Some(names));
        let mut response = self.call(Target::Any, &request, |response| response.error_code).await?;
        let hidden = [ResponseError::UnknownTopicOrPartition, ResponseError::TopicAuthorizationFailed];
        response.topics.retain(|topic| hidden.iter().all(|error| error.code() != topic.error_code));
        Ok(self.remember(response)?.topics)
    }

    /// Like [`Client::cluster`], without retries.
    pub(super) async fn refresh(&mut self, topics: Option<&[&str]>) -> Result<Cluster, ClientError> {
        let request = metadata_request(topics);
        let response = self.any_connection().await?.call(&request).await?;
        self.remember(response)
    }

    fn remember(&mut self, response: MetadataResponse) -> Result<Cluster, ClientError> {
        let cluster = read(response)?;
        self.brokers.clone_from(&cluster.brokers);
        self.needs_metadata = false;
        for topic in &cluster.topics {
            for partition in &topic.partitions {
                let key = (topic.name.clone(), partition.index);
                match partition.leader.and_then(|leader| self.brokers.get(&leader)) {
                    Some(broker) => self.leaders.insert(key, broker.address.clone()),
                    None => self.leaders.remove(&key),
                };
            }
        }
        Ok(cluster)
    }

    /// Returns the metadata of one topic.
    ///
    /// # Errors
    /// [`ClientError`], `UNKNOWN_TOPIC_OR_PARTITION` if the topic does not exist.
    pub async fn topic(&mut self, name: &str) -> Result<Topic, ClientError> {
        let cluster = self.cluster(Some(&[name])).await?;
        cluster.topics.into_iter().find(|topic| topic.name == name).ok_or_else(|| ClientError::Malformed {
            address: self.bootstrap.join(","),
            what: format!("the Metadata response does not contain the requested topic {name}"),
        })
    }

    pub(super) fn transport(&self) -> Arc<dyn Transport> {
        self.transport.clone()
    }

    /// The timeout of each call.
    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The versions of an API that the server supports.
    ///
    /// # Errors
    /// [`ClientError`] if no server can be reached.
    pub async fn offered(&mut self, api: ApiKey) -> Result<Option<VersionRange>, ClientError> {
        Ok(self.reach(Target::Any).await?.offered(api))
    }

    /// Finds the target and connects to it, without retries.
    pub(super) fn connection<'a>(&'a mut self, target: Target<'a>) -> Connecting<'a> {
        Box::pin(async move {
            match target {
                Target::Any => self.any_connection().await,
                Target::Controller => self.controller().await,
                Target::Broker(id) => self.listed_broker(id).await?.ok_or_else(|| not_running(id)),
                Target::BrokerOrAny(id) => self.broker(id).await,
                Target::Leader(topic, partition) => self.leader(topic, partition).await,
                Target::Group(id) => self.coordinator(Kind::Group, id).await,
                Target::Transaction(id) => self.coordinator(Kind::Transaction, id).await,
            }
        })
    }

    async fn controller(&mut self) -> Result<&mut Connection, ClientError> {
        let cluster = self.refresh(Some(&[])).await?;
        let controller = cluster.controller.and_then(|id| cluster.brokers.get(&id));
        match controller {
            Some(broker) => {
                self.preferred.clone_from(&broker.address);
                self.connection_to(&broker.address).await
            }
            None => self.any_connection().await,
        }
    }

    /// Sends a request to any broker, at most once.
    ///
    /// # Errors
    /// [`ClientError`]. Error codes in the response are left to the caller.
    pub async fn call_any<R: RequestVersion>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        self.reach(Target::Any).await?.call(request).await
    }

    /// The connection to a broker. If there is no such broker, a connection to any other one, which will return an
    /// error.
    pub(super) async fn broker(&mut self, id: i32) -> Result<&mut Connection, ClientError> {
        match self.address_of(id).await? {
            Some(address) => self.connection_to(&address).await,
            None => self.any_connection().await,
        }
    }

    /// The connection to a broker, if the cluster lists it.
    ///
    /// # Errors
    /// [`ClientError`] if it cannot be reached.
    pub async fn listed_broker(&mut self, id: i32) -> Result<Option<&mut Connection>, ClientError> {
        let Some(address) = self.address_of(id).await? else { return Ok(None) };
        self.connection_to(&address).await.map(Some)
    }

    async fn address_of(&mut self, id: i32) -> Result<Option<String>, ClientError> {
        if self.needs_metadata || !self.brokers.contains_key(&id) {
            self.refresh(Some(&[])).await?;
        }
        Ok(self.brokers.get(&id).map(|broker| broker.address.clone()))
    }

    /// The connection to the leader of a partition.
    async fn leader(&mut self, topic: &str, partition: i32) -> Result<&mut Connection, ClientError> {
        let key = (topic.to_owned(), partition);
        if !self.leaders.contains_key(&key) {
            let known = self.refresh(Some(&[topic])).await?.topics;
            if !known.iter().flat_map(|topic| &topic.partitions).any(|known| known.index == partition) {
                return Err(ClientError::NoPartition { topic: key.0, partition });
            }
        }
        match self.leaders.get(&key).cloned() {
            Some(address) => self.connection_to(&address).await,
            None => Err(ClientError::NoLeader { topic: key.0, partition }),
        }
    }

    /// Forgets the leader of a partition, after a response that indicates a change.
    pub(super) fn forget_leader(&mut self, topic: &str, partition: i32) {
        self.leaders.remove(&(topic.to_owned(), partition));
    }

    pub(super) async fn any_connection(&mut self) -> Result<&mut Connection, ClientError> {
        let live = self.connections.iter().filter(|(_, c)| !c.is_broken()).map(|(address, _)| address);
        if let Some(address) = live.max_by_key(|address| **address == self.preferred).cloned() {
            self.preferred.clone_from(&address);
            return self.connection_to(&address).await;
        }

        let connection = connect_to_first(&self.addresses_to_try(), self.timeout, &*self.transport).await?;
        let address = connection.address().to_owned();
        self.connections.insert(address.clone(), connection);
        self.preferred.clone_from(&address);
        self.connection_to(&address).await
    }

    /// The bootstrap servers and the known brokers, in the order in which to connect to them.
    fn addresses_to_try(&self) -> Vec<String> {
        let mut known: Vec<String> = self.bootstrap.clone();
        known.extend(self.brokers.values().map(|broker| broker.address.clone()));

        if self.has_retries() {
            // The servers take turns, since one that has lost contact with the others accepts connections and then closes them.
            let mut seen = HashSet::new();
            known.retain(|address| seen.insert(address.clone()));
            let last = known.iter().position(|address| *address == self.preferred);
            known.rotate_left(last.map_or(0, |at| at + 1));
        }
        known
    }

    async fn connection_to(&mut self, address: &str) -> Result<&mut Connection, ClientError> {
        if let Some(connection) = self.connections.get_mut(address)
            && connection.has_ended().await
        {
            self.connections.remove(address);
        }
        match self.connections.entry(address.to_owned()) {
            std::collections::hash_map::Entry::Occupied(entry) => Ok(entry.into_mut()),
            std::collections::hash_map::Entry::Vacant(entry) => {
                let connection = Connection::connect_with(address, self.timeout, &*self.transport).await;
                if connection.is_err() {
                    // A broker that is down cannot respond that it no longer leads.
                    self.leaders.retain(|_, leader| leader != address);
                    self.needs_metadata = true;
                }
                Ok(entry.insert(connection?))
            }
        }
    }
}

fn not_running(broker: i32) -> ClientError {
    ClientError::Refused(Refusal {
        what: format!("reach broker {broker}"),
        code: ResponseError::BrokerNotAvailable.code(),
        message: Some("it is not running".to_owned()),
    })
}

fn metadata_request(topics: Option<&[&str]>) -> MetadataRequest {
    let named = |name: &&str| MetadataRequestTopic::default().with_name(Some(topic_name(name)));
    MetadataRequest::default()
        .with_topics(topics.map(|topics| topics.iter().map(named).collect()))
        .with_allow_auto_topic_creation(false)
}

/// Converts a topic name to the codec's type.
pub(super) fn topic_name(name: &str) -> TopicName {
    TopicName(StrBytes::from_string(name.to_owned()))
}

/// `host:port`. An IPv6 address needs brackets if a port follows.
pub fn address(host: &str, port: i32) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn read(response: MetadataResponse) -> Result<Cluster, ClientError> {
    check(response.error_code, None, || "get the cluster's metadata".to_owned())?;
    let brokers = response.brokers.into_iter().map(|broker| {
        let id = broker.node_id.0;
        let address = address(&broker.host, broker.port);
        (id, Broker { id, address, rack: broker.rack.map(|rack| rack.to_string()) })
    });
    Ok(Cluster {
        id: response.cluster_id.map(|id| id.to_string()),
        controller: Some(response.controller_id.0).filter(|id| *id >= 0),
        brokers: brokers.collect(),
        topics: response.topics.into_iter().map(topic).collect::<Result<_, _>>()?,
    })
}

fn topic(topic: MetadataResponseTopic) -> Result<Topic, ClientError> {
    let name = topic.name.map(|name| name.to_string()).unwrap_or_default();
    check(topic.error_code, None, || format!("find topic {name}"))?;
    let ids = |nodes: Vec<kafka_protocol::messages::BrokerId>| nodes.into_iter().map(|id| id.0).collect();
    let mut partitions: Vec<Partition> = topic
        .partitions
        .into_iter()
        .map(|partition| Partition {
            index: partition.partition_index,
            leader: Some(partition.leader_id.0).filter(|id| *id >= 0),
            leader_epoch: partition.leader_epoch,
            replicas: ids(partition.replica_nodes),
            isr: ids(partition.isr_nodes),
        })
        .collect();
    partitions.sort_by_key(|partition| partition.index);
    Ok(Topic { name, id: topic.topic_id, internal: topic.is_internal, partitions })
}
