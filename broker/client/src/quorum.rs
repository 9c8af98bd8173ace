//! The members of a cluster: all brokers, also those that do not serve (KIP-1073), the metadata quorum (KIP-595, KIP-853), and
//! the features that they agree on (KIP-584).

use chronik_logic_data::health::FeatureLevels;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_quorum_request::{PartitionData as RequestedPartition, TopicData};
use kafka_protocol::messages::describe_quorum_response::{Node, ReplicaState};
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{
    AddRaftVoterRequest, ApiKey, ApiVersionsRequest, DescribeClusterRequest, DescribeQuorumRequest,
    DescribeQuorumResponse, RemoveRaftVoterRequest, UnregisterBrokerRequest, UpdateFeaturesRequest,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::admin::first;
use super::cluster::{Broker, Client, Target, address, topic_name};
use super::error::{ClientError, check};
use super::retry::first_error;

/// The first version of DescribeCluster that can return fenced brokers.
const FENCED_FROM: i16 = 2;

/// The brokers of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// The cluster's id.
    pub cluster_id: String,
    /// The broker that handles administrative requests.
    pub controller: Option<i32>,
    /// Each broker, and whether it is fenced: registered, but not serving. Older servers do not list those.
    pub brokers: Vec<(Broker, bool)>,
}

/// The metadata quorum, as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Quorum {
    /// The active controller.
    pub leader: i32,
    /// How many entries of the metadata log are committed.
    pub committed: i64,
    /// Voters, then observers.
    pub replicas: Vec<QuorumReplica>,
}

impl Quorum {
    /// The replica on the disk that a node runs on. After a replacement, the node's previous disk is listed too, until it
    /// has lost its vote. That one lacks the newest entries.
    pub fn replica_of(&self, id: i32) -> Option<&QuorumReplica> {
        let replicas = self.replicas.iter().filter(|replica| replica.id == id);
        replicas.min_by_key(|replica| (replica.lag.unwrap_or(i64::MAX), replica.votes))
    }

    /// The voters whose nodes still run on their disks.
    pub fn present_voters(&self) -> impl Iterator<Item = &QuorumReplica> {
        self.replicas.iter().filter(|replica| replica.votes && self.replica_of(replica.id) == Some(*replica))
    }
}

/// A replica of the metadata log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuorumReplica {
    /// The node's id: that of a broker, or of a dedicated controller.
    pub id: i32,
    /// The id of its disk.
    pub directory: Uuid,
    /// Whether it votes.
    pub votes: bool,
    /// How many entries of the leader's log it does not have yet; `None` if the leader does not know.
    pub lag: Option<i64>,
    /// `host:port`, if the server tells it.
    pub address: Option<String>,
}

impl Client {
    /// The brokers of the cluster, with those that are fenced.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn members(&mut self) -> Result<Members, ClientError> {
        let offered = self.offered(ApiKey::DescribeCluster).await?;
        let with_fenced = offered.is_some_and(|versions| versions.max >= FENCED_FROM);
        let request = DescribeClusterRequest::default().with_include_fenced_brokers(with_fenced);
        let response = self.call(Target::Any, &request, |r| r.error_code).await?;
        check(response.error_code, response.error_message.as_deref(), || "describe the cluster".to_owned())?;
        let brokers = response.brokers.into_iter().map(|broker| {
            let address = address(&broker.host, broker.port);
            let rack = broker.rack.map(|rack| rack.to_string());
            (Broker { id: broker.broker_id.0, address, rack }, broker.is_fenced)
        });
        Ok(Members {
            cluster_id: response.cluster_id.to_string(),
            controller: Some(response.controller_id.0).filter(|id| *id >= 0),
            brokers: brokers.collect(),
        })
    }

    /// The metadata quorum.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request, e.g. because no controller is active.
    pub async fn quorum(&mut self) -> Result<Quorum, ClientError> {
        let log = TopicData::default()
            .with_topic_name(topic_name("__cluster_metadata"))
            .with_partitions(vec![RequestedPartition::default()]);
        let request = DescribeQuorumRequest::default().with_topics(vec![log]);
        let code = |r: &DescribeQuorumResponse| {
            let partitions = r.topics.iter().flat_map(|topic| &topic.partitions);
            first_error([r.error_code].into_iter().chain(partitions.map(|partition| partition.error_code)))
        };
        let response = self.call(Target::Any, &request, code).await?;

        let what = || "describe the metadata quorum".to_owned();
        check(response.error_code, response.error_message.as_deref(), what)?;
        let partition = first(first(response.topics, what)?.partitions, what)?;
        check(partition.error_code, partition.error_message.as_deref(), what)?;

        // A replica's lag is measured from the end of the leader's log.
        let leader = partition.leader_id;
        let all = || partition.current_voters.iter().chain(&partition.observers);
        let end = all().find(|replica| replica.replica_id == leader).map(|replica| replica.log_end_offset);
        let replica = |replica: &ReplicaState, votes| QuorumReplica {
            id: replica.replica_id.0,
            directory: replica.replica_directory_id,
            votes,
            lag: end.filter(|_| replica.log_end_offset >= 0).map(|end| (end - replica.log_end_offset).max(0)),
            address: response.nodes.iter().find(|node| node.node_id == replica.replica_id).and_then(listener),
        };

        let voters = partition.current_voters.iter().map(|voter| replica(voter, true));
        let observers = partition.observers.iter().map(|observer| replica(observer, false));
        let replicas = voters.chain(observers).collect();
        Ok(Quorum { leader: leader.0, committed: partition.high_watermark, replicas })
    }

    /// The level that the cluster has for a feature, and the newest one that the responding broker supports.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn feature_levels(&mut self, feature: &str) -> Result<FeatureLevels, ClientError> {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(StrBytes::from_static_str("chronik"))
            .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")));
        let response = self.call(Target::Any, &request, |r| r.error_code).await?;
        check(response.error_code, None, || "list the features".to_owned())?;
        let current = response.finalized_features.iter().find(|known| &*known.name == feature);
        let supported = response.supported_features.iter().find(|known| &*known.name == feature);
        Ok(FeatureLevels {
            current: current.map_or(0, |known| known.max_version_level.unsigned_abs()),
            supported: supported.map_or(0, |known| known.max_version.unsigned_abs()),
        })
    }

    /// Makes a member of the quorum a voter, or an observer.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request, e.g. `DUPLICATE_VOTER`.
    pub async fn set_voter(&mut self, member: &QuorumReplica, votes: bool) -> Result<(), ClientError> {
        let id = member.id;
        let directory = member.directory;

        let (verb, code, message, was_repeated) = if votes {
            let request = AddRaftVoterRequest::default()
                .with_cluster_id(None)
                .with_timeout_ms(i32::try_from(self.timeout().as_millis()).unwrap_or(i32::MAX));
            let request = request.with_voter_id(id).with_voter_directory_id(directory);
            let (response, was_repeated) =
                self.change(Target::Controller, &request, |r| r.error_code).await?;
            ("add", response.error_code, response.error_message, was_repeated)
        } else {
            let request = RemoveRaftVoterRequest::default().with_cluster_id(None);
            let request = request.with_voter_id(id).with_voter_directory_id(directory);
            let (response, was_repeated) =
                self.change(Target::Controller, &request, |r| r.error_code).await?;
            ("remove", response.error_code, response.error_message, was_repeated)
        };

        // A repeated request is refused if its own first attempt has made the change.
        let done = if votes { ResponseError::DuplicateVoter } else { ResponseError::VoterNotFound };
        if was_repeated && code == done.code() {
            return Ok(());
        }
        Ok(check(code, message.as_deref(), || format!("{verb} voter {id}"))?)
    }

    /// Removes a broker that has stopped from the cluster.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn unregister_broker(&mut self, id: i32) -> Result<(), ClientError> {
        let request = UnregisterBrokerRequest::default().with_broker_id(id.into());
        let (response, was_repeated) = self.change(Target::Controller, &request, |r| r.error_code).await?;
        if was_repeated && response.error_code == ResponseError::BrokerIdNotRegistered.code() {
            return Ok(());
        }
        Ok(check(response.error_code, response.error_message.as_deref(), || {
            format!("unregister broker {id}")
        })?)
    }

    /// Raises the level of a feature, or only checks that this is possible.
    ///
    /// # Errors
    /// [`ClientError`], `INVALID_UPDATE_VERSION` if a broker does not support the level.
    pub async fn upgrade_feature(
        &mut self,
        name: &str,
        level: i16,
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let update = FeatureUpdateKey::default()
            .with_feature(StrBytes::from_string(name.to_owned()))
            .with_max_version_level(level);
        let request = UpdateFeaturesRequest::default().with_feature_updates(vec![update]);
        let request = request.with_validate_only(validate_only);
        let response = self.call(Target::Controller, &request, |r| r.error_code).await?;
        Ok(check(response.error_code, response.error_message.as_deref(), || {
            format!("raise {name} to {level}")
        })?)
    }
}

fn listener(node: &Node) -> Option<String> {
    node.listeners.first().map(|listener| address(&listener.host, i32::from(listener.port)))
}
