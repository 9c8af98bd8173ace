//! The records of the metadata log, as they are replicated and kept in snapshots.
//!
//! A record is a JSON object with one member, named after the kind of record. The cluster's finalized feature level
//! determines which kinds and fields may occur. An unknown record or field is an error and never skipped, since the
//! images of two brokers could diverge otherwise.

use std::collections::BTreeSet;

use chronik_base_protocol::ids::{
    BrokerEpoch, BrokerId, DiskUuid, LeaderEpoch, Offset, PartitionEpoch, ProducerId, TopicId,
    TopicIdPartition, Uuid,
};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::link::{Copied, Link, LinkedTopic};
use super::tier::{DeletedTopic, Restore, TierOwner};
use super::{Crashes, EarlyAcks};
use crate::feature_level::FEATURE_LEVEL;
use crate::flow::profile::WalProfile;
use crate::security::acl::Acl;
use crate::security::quota::{Entity, Kind, Rate};
use crate::security::users::{Credential, ScramMechanism};
use crate::tier::TierState;

/// The protocol of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum SecurityProtocol {
    #[serde(rename = "PLAINTEXT")]
    Plaintext,
    #[serde(rename = "SSL")]
    Ssl,
    #[serde(rename = "SASL_PLAINTEXT")]
    SaslPlaintext,
    #[serde(rename = "SASL_SSL")]
    SaslSsl,
}

/// The advertised address of a broker's listener.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listener {
    /// The listener's name; upper case, unique within the broker.
    pub name: String,
    pub host: String,
    pub port: u16,
    pub security_protocol: SecurityProtocol,
}

/// What a dynamic setting applies to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ConfigResource {
    /// One broker.
    Broker(BrokerId),
    /// All brokers: the cluster-wide default, Kafka's broker resource with the empty name.
    BrokerDefault,
    /// A topic, by name.
    Topic(String),
    /// A consumer group, by id. The group need not exist.
    Group(String),
    /// A subscription to clients' metrics (KIP-714), by name. It exists while it has settings.
    ClientMetrics(String),
}

/// A move of a partition's replicas. Until it is complete, the partition has the replicas of both lists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reassignment {
    pub original: Vec<BrokerId>,
    pub target: Vec<BrokerId>,
    /// If the move has changed the partition's [`MetadataRecord::ManualAssignment`], the earlier value, which
    /// cancelling restores.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub was_manual: Option<bool>,
}

/// A broker's data directory, according to its static configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogDir {
    pub path: String,
    pub cordoned: bool,
    /// The machine that has the disk (`chronik.placement.node`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// Whether a broker is being drained or decommissioned. This persists across its restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Maintenance {
    /// The broker is a leader or in the ISR only where a partition needs it.
    pub draining: bool,
    /// Its replicas and its vote move to other brokers.
    pub decommissioning: bool,
}

/// Why a running broker cannot do all of its work. It gets no new replicas where others can take them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Impairment {
    /// Its disk has no space for records of producers.
    Full,
    /// A write to its disk does not finish.
    Stalled,
    /// It does not receive metadata updates.
    Outdated,
}

impl Impairment {
    /// Whether the broker is drained: it is a leader or in the ISR only where a partition needs it.
    pub fn drains(self) -> bool {
        self != Impairment::Full
    }

    pub fn name(self) -> &'static str {
        match self {
            Impairment::Full => "disk-full",
            Impairment::Stalled => "disk-stalled",
            Impairment::Outdated => "outdated",
        }
    }

    pub fn from_name(name: &str) -> Option<Impairment> {
        [Impairment::Full, Impairment::Stalled, Impairment::Outdated]
            .into_iter()
            .find(|one| one.name() == name)
    }
}

/// One start of a broker on its disk. A later one is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskStart {
    /// The generation of the disk as a member of the metadata quorum.
    pub generation: u32,
    /// The counter that the broker has flushed before it registered.
    pub count: u64,
    /// The process that has raised the counter. It has used the previous value in its handshakes with peers.
    pub process: Uuid,
}

/// The disruption lease: the right to take brokers out of service, which only one operation holds at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lease {
    /// Greater than that of every earlier lease.
    pub number: u64,
    /// Who runs the operation: the UID of a `ChronikCluster`, or empty.
    pub cluster_uid: String,
    pub operation_id: String,
    pub ttl_ms: i64,
    /// The metadata offset of the last renewal, from which `ttl_ms` counts.
    pub renewed_at: u64,
}

/// One change of the cluster's metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum MetadataRecord {
    /// The first record of every cluster: its id.
    Cluster {
        cluster_id: String,
    },
    /// The finalized feature level.
    FeatureLevel {
        level: u16,
    },
    /// Written when a cluster is founded: where nothing is set, topics get up to three replicas, and two of three must
    /// be in sync. `expected_brokers` is the size that the cluster was meant to have then.
    SafeDefaults {
        expected_brokers: u16,
    },
    /// The first record of a batch: the term of the controller that decided on it. If the batch is written in another term,
    /// others may have changed what it was decided on, and every broker skips it.
    DecidedIn {
        term: u64,
    },
    /// The second record of a batch that is only a part of a decision, with its number, from 0 on. Nothing has an effect before
    /// the last part.
    Part {
        number: usize,
        is_last: bool,
    },
    /// A disk may take part in the metadata quorum, with a generation that no other disk ever gets. A disk that was
    /// restored from a backup gets a greater one.
    DiskGeneration {
        disk_uuid: DiskUuid,
        generation: u32,
    },
    /// The last start on a disk.
    DiskStart {
        disk_uuid: DiskUuid,
        start: DiskStart,
    },
    /// A broker started. It is fenced until [`MetadataRecord::UnfenceBroker`].
    RegisterBroker {
        broker_id: BrokerId,
        /// Greater than that of every earlier registration.
        broker_epoch: BrokerEpoch,
        /// Random per start of the process.
        incarnation: Uuid,
        disk_uuid: DiskUuid,
        wal_disk_uuid: DiskUuid,
        listeners: Vec<Listener>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rack: Option<String>,
    },
    /// The broker is about to be fenced, or to register again, and has so many partitions that this takes several
    /// batches. It joins no ISR any more, and becomes no leader, so that nothing undoes the earlier batches.
    BeginFencing {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
    },
    /// The broker cannot be a leader or in any ISR.
    FenceBroker {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
    },
    /// The broker has recovered its logs and serves.
    UnfenceBroker {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
    },
    /// The broker's address or rack has changed since it registered. The registration remains valid.
    BrokerRegistrationChange {
        broker_id: BrokerId,
        /// The epoch of the registration.
        broker_epoch: BrokerEpoch,
        listeners: Vec<Listener>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rack: Option<String>,
    },
    /// The broker was removed from the cluster.
    UnregisterBroker {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
    },
    /// The data directory of a broker. It completes a registration.
    LogDir {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
        dir: LogDir,
    },
    /// A broker is taken out of service, or returned to it.
    Maintenance {
        broker_id: BrokerId,
        state: Maintenance,
    },
    /// A running broker cannot do all of its work; `None`: it has recovered.
    Impairment {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
        impairment: Option<Impairment>,
    },
    /// The lease was granted or renewed; `None` ends it.
    DisruptionLease {
        lease: Option<Lease>,
    },
    /// The brokers that an administrator wants to vote; with `None`, the cluster chooses them.
    Voters {
        brokers: Option<BTreeSet<BrokerId>>,
    },
    /// A disk that was replaced, or whose broker was removed. It must not be used again.
    RetireDisk {
        disk_uuid: DiskUuid,
    },
    /// A new topic, without partitions yet.
    Topic {
        name: String,
        topic_id: TopicId,
    },
    /// Group and transactional ids belong to the same partitions of this internal topic as in Kafka. Without this
    /// record, ids with a negative hash belong to other partitions: see `partition_of_id` of the coordinators.
    KafkaPlacement {
        topic_id: TopicId,
    },
    /// The topic has too few replicas for lack of brokers, and gets up to `count` as brokers join. `None` ends that.
    WantedReplicas {
        topic_id: TopicId,
        count: Option<u16>,
    },
    /// Removes the topic with its partitions and its configuration.
    RemoveTopic {
        topic_id: TopicId,
    },
    /// A new partition, with the topic's next partition number.
    Partition {
        topic_id: TopicId,
        partition: i32,
        /// The preferred leader first.
        replicas: Vec<BrokerId>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reassignment: Option<Box<Reassignment>>,
        isr: Vec<BrokerId>,
        /// Eligible leader replicas (KIP-966).
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        elr: Vec<BrokerId>,
        #[serde(default, skip_serializing_if = "EarlyAcks::is_none")]
        early_acks: EarlyAcks,
        #[serde(default, skip_serializing_if = "Crashes::is_empty")]
        crashes: Crashes,
        leader: BrokerId,
        leader_epoch: LeaderEpoch,
        partition_epoch: PartitionEpoch,
    },
    /// Changes the given fields; absent ones are unchanged.
    PartitionChange {
        topic_id: TopicId,
        partition: i32,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replicas: Option<Vec<BrokerId>>,
        /// Changes together with `replicas`: if those are given without this, no reassignment is in progress.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        reassignment: Option<Box<Reassignment>>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        isr: Option<Vec<BrokerId>>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        elr: Option<Vec<BrokerId>>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        early_acks: Option<EarlyAcks>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        crashes: Option<Crashes>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        leader: Option<BrokerId>,
        /// The epoch after the change: never smaller than before, and greater when the leader changes
        /// (invariant 5).
        leader_epoch: LeaderEpoch,
        /// The epoch after the change: one more than before.
        partition_epoch: PartitionEpoch,
    },
    /// The leaders from this epoch on may lack records that were committed before it.
    UncleanElection {
        topic_id: TopicId,
        partition: i32,
        leader_epoch: LeaderEpoch,
        /// See [`PartitionImage::is_loss_accepted`](super::PartitionImage::is_loss_accepted).
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_loss_accepted: bool,
    },
    /// The broker that led a partition before it had no leader. Only in snapshots.
    LastLeader {
        topic_id: TopicId,
        partition: i32,
        broker_id: BrokerId,
    },
    /// Whether a person has chosen the partition's replicas, which balancing then leaves alone.
    ManualAssignment {
        topic_id: TopicId,
        partition: i32,
        is_manual: bool,
    },
    /// A dynamic setting; `None` removes it.
    Config {
        resource: ConfigResource,
        name: String,
        value: Option<String>,
    },
    /// A user-defined WAL profile; `None` removes it.
    WalProfile {
        name: String,
        definition: Option<WalProfile>,
    },
    /// Producer ids below `next_producer_id` are allocated.
    ProducerIds {
        broker_id: BrokerId,
        broker_epoch: BrokerEpoch,
        next_producer_id: ProducerId,
    },
    /// Adds an ACL, or removes it.
    Acl {
        acl: Acl,
        exists: bool,
    },
    /// A user's password for one mechanism; `None` removes it.
    ScramCredential {
        user: String,
        mechanism: ScramMechanism,
        credential: Option<Credential>,
    },
    /// One quota of an entity; `None` removes it.
    Quota {
        entity: Entity,
        kind: Kind,
        rate: Option<Rate>,
    },
    /// The state of a partition in the tier; `None` removes it.
    Tier {
        partition: TopicIdPartition,
        state: Option<Box<TierState>>,
    },
    TierOwner(TierOwner),
    /// Changes a deleted topic that has objects in the tier; `None` removes it, with the states of its partitions.
    DeletedTopic {
        topic_id: TopicId,
        topic: Option<Box<DeletedTopic>>,
    },
    /// Written when a cluster is founded by a restore from another, and again when it has all topics.
    Restore(Restore),
    /// A partition was restored with the records below `end`, or undeleted with them while cleanup was paused.
    RestoredEnd {
        partition: TopicIdPartition,
        end: Offset,
        /// The partition's ends in the earlier restores that the source descends from, newest first.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        earlier: Vec<Offset>,
    },
    /// A link; `None` removes it.
    Link {
        name: String,
        link: Option<Box<Link>>,
    },
    /// The state of a topic that a link has created.
    LinkedTopic {
        topic_id: TopicId,
        state: Box<LinkedTopic>,
    },
    /// Notes what a link has added to the cluster, or forgets it.
    Copied {
        link: String,
        item: Copied,
        exists: bool,
    },
}

/// Why a metadata record could not be read or applied.
#[derive(Debug, Clone, Error, PartialEq, Eq)]
pub enum MetadataError {
    #[error(
        "unknown metadata record {name:?}: it was written by a newer version (this one supports feature level {FEATURE_LEVEL})"
    )]
    UnknownRecord { name: String },
    #[error(
        "the cluster has feature level {level}, but this version supports only up to {FEATURE_LEVEL}: run a newer version"
    )]
    FeatureLevelTooHigh { level: u16 },
    #[error("cannot read metadata record: {0}")]
    Malformed(String),
    #[error("metadata record contradicts the current state: {0}")]
    Inconsistent(String),
}

impl MetadataRecord {
    /// The names of all kinds of records, as encoded.
    pub const NAMES: [&'static str; 42] = [
        "Cluster",
        "FeatureLevel",
        "SafeDefaults",
        "DecidedIn",
        "Part",
        "DiskGeneration",
        "DiskStart",
        "RegisterBroker",
        "BeginFencing",
        "FenceBroker",
        "UnfenceBroker",
        "BrokerRegistrationChange",
        "UnregisterBroker",
        "LogDir",
        "Maintenance",
        "Impairment",
        "DisruptionLease",
        "Voters",
        "RetireDisk",
        "Topic",
        "KafkaPlacement",
        "WantedReplicas",
        "RemoveTopic",
        "Partition",
        "PartitionChange",
        "UncleanElection",
        "LastLeader",
        "ManualAssignment",
        "Config",
        "WalProfile",
        "ProducerIds",
        "Acl",
        "ScramCredential",
        "Quota",
        "Tier",
        "TierOwner",
        "DeletedTopic",
        "Restore",
        "RestoredEnd",
        "Link",
        "LinkedTopic",
        "Copied",
    ];

    /// The record as one line of JSON.
    pub fn encode(&self) -> Result<String, MetadataError> {
        serde_json::to_string(self).map_err(|e| MetadataError::Malformed(e.to_string()))
    }

    /// Decodes a record. Unknown kinds and damaged records give different errors.
    pub fn decode(json: &str) -> Result<MetadataRecord, MetadataError> {
        serde_json::from_str(json).map_err(|e| {
            let kind = serde_json::from_str::<serde_json::Map<String, serde_json::Value>>(json)
                .ok()
                .and_then(|object| object.keys().next().cloned());
            match kind {
                Some(name) if !Self::NAMES.contains(&name.as_str()) => MetadataError::UnknownRecord { name },
                _ => MetadataError::Malformed(e.to_string()),
            }
        })
    }
}
