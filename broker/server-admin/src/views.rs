//! The responses of `/v1/identity` and `/v1/cluster`.

use std::collections::BTreeMap;

use chronik_cluster_monitoring::version;
use chronik_cluster_peer::message::monitoring::TierReport;
use chronik_logic_data::feature_level::FEATURE_LEVEL;
use chronik_logic_data::health::Condition;
use chronik_logic_data::metadata::config::settings;
use chronik_logic_data::metadata::image::NO_LEADER;
use chronik_logic_data::metadata::{MetadataImage, PartitionImage};
use chronik_server_kafka::broker::Broker;
use chronik_store_disk::directory::mounts;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `GET /v1/identity`: the identity of this broker, its version and its setup.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Identity {
    pub broker_id: i32,
    pub cluster_id: String,
    pub disk_uuid: String,
    pub wal_disk_uuid: String,
    /// The file systems of the data directory and the WAL directory, and which of their directories are mounted.
    pub mounts: String,
    pub version: &'static str,
    /// The commit that the broker was built from; empty if it is not known.
    pub commit: &'static str,
    /// The newest feature level that this version supports.
    pub supported_feature_level: u16,
    pub wal_engine: String,
    pub wal_engine_reason: String,
    pub flush_mode: String,
    /// How many groups are written to the write-ahead log at the same time.
    pub wal_in_flight: usize,
    /// Why this flush mode and this number of groups were chosen.
    pub wal_mode_reason: String,
    /// The current default WAL profile.
    pub wal_profile: String,
    /// The id of the broker's current registration; a new random one for each start.
    pub incarnation: String,
    /// When the process was started.
    pub started_at: String,
    /// The last metadata record applied here.
    pub metadata_offset: u64,
    pub config_hash: String,
    /// Null without a tier.
    pub tier: Option<TierReport>,
}

/// `GET /v1/cluster`: the cluster according to this broker's metadata.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Cluster {
    pub cluster_id: String,
    pub controller_id: Option<i32>,
    pub feature_level: u16,
    pub metadata_offset: u64,
    /// Metadata log entries that are applied but not yet part of the image used for this response.
    pub metadata_lag: u64,
    pub brokers: Vec<ClusterBroker>,
    /// The number of voters whose disks were replaced or restored. No broker has their votes, but they count for the size of
    /// a majority.
    #[serde(default)]
    pub replaced_voters: usize,
    pub topics: usize,
    pub partitions: PartitionCounts,
    /// The first ten topics with partitions at risk, internal ones last.
    #[serde(default)]
    pub topics_at_risk: Vec<String>,
    /// Whether `/v1/tier` has anything to show.
    #[serde(default)]
    pub has_tier: bool,
    /// The ids of the clusters that this one descends from by restores, the nearest first.
    #[serde(default)]
    pub restored_from: Vec<String>,
    /// After a restore to an earlier time: that time, in milliseconds since 1970.
    #[serde(default)]
    pub restored_at_ms: Option<i64>,
    /// Whether topics get several replicas by default: the cluster was founded at feature level 6 or later.
    #[serde(default)]
    pub safe_defaults: bool,
    /// Why this broker rejects all produce requests at the moment, if it does.
    pub produce_refused: Option<String>,
    /// What this broker knows of its own state.
    #[serde(default)]
    pub condition: Condition,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterBroker {
    pub id: i32,
    pub epoch: i64,
    pub fenced: bool,
    pub draining: bool,
    pub cordoned: bool,
    pub decommissioning: bool,
    /// Why the broker is impaired although it runs: `disk-full`, `disk-stalled` or `outdated`.
    #[serde(default)]
    pub impairment: Option<String>,
    /// Whether it votes in the metadata quorum, with its current disk.
    #[serde(default)]
    pub voter: bool,
    /// The partitions with a replica on it, including replicas that are being added or removed.
    #[serde(default)]
    pub replicas: usize,
    pub rack: Option<String>,
    /// Its machine (`chronik.placement.node`).
    pub node: Option<String>,
    pub disk_uuid: String,
    /// `NAME://host:port` of each advertised listener.
    pub listeners: Vec<String>,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PartitionCounts {
    pub total: usize,
    /// Partitions with fewer in-sync replicas than replicas, not counting replicas that are being added.
    pub under_replicated: usize,
    /// Partitions with too few in-sync replicas for `min.insync.replicas`: acks=all is refused.
    pub under_min_isr: usize,
    /// Partitions without a leader, or with a fenced one.
    pub offline: usize,
    /// Partitions with a reassignment in progress.
    pub reassigning: usize,
    /// Partitions in which the loss of one broker would stop `acks=all`: they have one replica, or no more than `min.insync.replicas`.
    #[serde(default)]
    pub at_risk: usize,
    /// Partitions that this broker does not serve because records were lost. Its log names them.
    pub fenced: i64,
}

impl Identity {
    pub fn of(broker: &Broker) -> Identity {
        let image = broker.metadata.image();
        let identity = &broker.identity;
        let wal = identity.wal_mode.load();
        Identity {
            broker_id: broker.config.broker_id.0,
            cluster_id: image.cluster_id().to_string(),
            disk_uuid: identity.disk_uuid.to_string(),
            wal_disk_uuid: identity.wal_disk_uuid.to_string(),
            mounts: mounts::describe(&[&broker.config.data_dir, &broker.config.wal_dir]),
            version: version::VERSION,
            commit: version::commit(),
            supported_feature_level: FEATURE_LEVEL,
            wal_engine: identity.wal_engine.clone(),
            wal_engine_reason: identity.wal_engine_reason.clone(),
            flush_mode: wal.mode.flush.to_string(),
            wal_in_flight: wal.mode.in_flight,
            wal_mode_reason: wal.reason.clone(),
            wal_profile: settings::WAL_PROFILE.get(&image).to_string(),
            incarnation: image
                .broker(broker.config.broker_id)
                .map(|b| b.incarnation.to_string())
                .unwrap_or_default(),
            started_at: format!("{:.0}", jiff::Timestamp::try_from(identity.started_at).unwrap_or_default()),
            metadata_offset: image.offset(),
            config_hash: broker.config.hash(),
            tier: broker.tier_report(),
        }
    }
}

impl Cluster {
    pub fn of(broker: &Broker) -> Cluster {
        let image = broker.metadata.image();
        let brokers = describe_brokers(broker, &image);
        let at_risk = image.topics().filter(|topic| topic.partitions.iter().any(|p| topic.is_at_risk(p)));
        let mut at_risk: Vec<_> = at_risk.collect();
        at_risk.sort_by_key(|topic| topic.is_internal);

        Cluster {
            cluster_id: image.cluster_id().to_string(),
            controller_id: broker.metadata.leader().map(|id| id.0),
            feature_level: image.feature_level(),
            metadata_offset: image.offset(),
            metadata_lag: broker.metadata.applied_offset().saturating_sub(image.offset()),
            brokers,
            topics: image.topic_count(),
            partitions: PartitionCounts {
                fenced: broker.logs.partitions_fenced() as i64,
                ..PartitionCounts::of(&image)
            },
            topics_at_risk: at_risk.iter().take(10).map(|topic| topic.name.to_string()).collect(),
            has_tier: image.tier().owner.is_some(),
            restored_from: image
                .tier()
                .restore
                .iter()
                .flat_map(|restore| restore.ancestors())
                .cloned()
                .collect(),
            restored_at_ms: image.tier().restore.as_ref().and_then(|restore| restore.at_ms),
            safe_defaults: image.has_safe_defaults(),
            replaced_voters: broker.metadata.known_quorum().replaced.len(),
            produce_refused: broker.logs.refuses_produce(),
            condition: broker.condition(),
        }
    }
}

/// All registered brokers, as `broker` sees them.
fn describe_brokers(broker: &Broker, image: &MetadataImage) -> Vec<ClusterBroker> {
    let mut replicas = BTreeMap::new();
    for id in image.topics().flat_map(|topic| &topic.partitions).flat_map(|p| &p.replicas) {
        *replicas.entry(*id).or_insert(0) += 1;
    }

    let own = broker.condition().impairment;
    let brokers = image.brokers().values().map(|other| ClusterBroker {
        impairment: own
            .filter(|_| other.broker_id == broker.config.broker_id)
            .or(other.impairment)
            .map(|impairment| impairment.name().to_string()),
        id: other.broker_id.0,
        epoch: other.broker_epoch.0,
        fenced: other.fenced,
        draining: other.maintenance.draining,
        cordoned: image.is_cordoned(other.broker_id),
        decommissioning: other.maintenance.decommissioning,
        voter: broker.metadata.votes(other.disk_uuid),
        replicas: replicas.get(&other.broker_id).copied().unwrap_or(0),
        rack: other.rack.clone(),
        node: other.node().map(str::to_string),
        disk_uuid: other.disk_uuid.to_string(),
        listeners: other.listeners.iter().map(|l| format!("{}://{}:{}", l.name, l.host, l.port)).collect(),
    });
    brokers.collect()
}

/// Whether a partition has no leader, or one that is fenced.
pub(super) fn is_offline(image: &MetadataImage, p: &PartitionImage) -> bool {
    p.leader == NO_LEADER || image.broker(p.leader).is_none_or(|leader| leader.fenced)
}

impl PartitionCounts {
    pub fn of(image: &MetadataImage) -> PartitionCounts {
        let mut counts = PartitionCounts::default();
        for topic in image.topics() {
            counts.total += topic.partitions.len();
            for p in &topic.partitions {
                counts.under_replicated += usize::from(p.isr.len() < p.original().len());
                counts.reassigning += usize::from(p.reassignment.is_some());
                counts.under_min_isr += usize::from(p.isr.len() < topic.min_in_sync(p));
                counts.at_risk += usize::from(topic.is_at_risk(p));
                counts.offline += usize::from(is_offline(image, p));
            }
        }
        counts
    }
}
