//! The cluster's metadata at one point in time: immutable, and cheap to copy.
//!
//! The maps are persistent trees, which share all unchanged nodes: a change costs about the same with ten topics as
//! with ten thousand.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_base_protocol::ids::{
    BrokerEpoch, BrokerId, DiskUuid, LeaderEpoch, PartitionEpoch, ProducerId, TopicId, TopicIdPartition, Uuid,
};
use rpds::RedBlackTreeMapSync;

use super::batch::Unfinished;
use super::config::{CORDONED, LocalConfig, TopicConfig};
use super::crashes::Crashes;
use super::delta::MetadataDelta;
use super::early_acks::{AckRule, EarlyAcks};
use super::link::{LinkedTopic, LinksImage};
use super::record::{
    ConfigResource, DiskStart, Impairment, Lease, Listener, LogDir, Maintenance, MetadataError,
    MetadataRecord, Reassignment,
};
use super::removed_topics::RemovedTopics;
use super::replica_counts::ReplicaCounts;
use super::tier::TierImage;
use crate::balance::Usage;
use crate::flow::profile::{self, WalProfile};
use crate::security::acl::Acls;
use crate::security::quota::Quotas;
use crate::security::users::Users;

/// The leader of a partition that has none.
pub const NO_LEADER: BrokerId = BrokerId(-1);

/// The last registration of a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerRegistration {
    pub broker_id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    pub incarnation: Uuid,
    pub disk_uuid: DiskUuid,
    pub wal_disk_uuid: DiskUuid,
    pub listeners: Vec<Listener>,
    pub rack: Option<String>,
    pub fenced: bool,
    /// See [`MetadataRecord::BeginFencing`].
    pub leaving: bool,
    /// `None` if it has registered at an older feature level.
    pub log_dir: Option<LogDir>,
    pub maintenance: Maintenance,
    pub impairment: Option<Impairment>,
}

impl BrokerRegistration {
    /// Whether it may lead partitions, and be in sync.
    pub fn is_active(&self) -> bool {
        !self.fenced && !self.leaving
    }

    /// The machine that it runs on, if it has named one.
    pub fn node(&self) -> Option<&str> {
        self.log_dir.as_ref()?.node.as_deref()
    }

    /// The address advertised on the listener of this name.
    pub fn listener(&self, name: &str) -> Option<&Listener> {
        self.listeners.iter().find(|l| l.name == name)
    }
}

/// How many replicas a topic gets where nothing is set, if there are as many brokers.
pub const DEFAULT_REPLICAS: u16 = 3;

/// `min.insync.replicas` where nothing is set: two, unless a single failure would then stop producers.
pub fn default_min_in_sync(replicas: usize) -> usize {
    if replicas >= 3 { 2 } else { 1 }
}

/// The replicas and the leader of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionImage {
    /// The preferred leader first.
    pub replicas: Vec<BrokerId>,
    pub reassignment: Option<Box<Reassignment>>,
    pub isr: Vec<BrokerId>,
    /// Eligible leader replicas (KIP-966).
    pub elr: Vec<BrokerId>,
    pub early_acks: EarlyAcks,
    pub crashes: Crashes,
    /// [`NO_LEADER`] if no replica can lead.
    pub leader: BrokerId,
    /// While there is no leader: the [last leader](MetadataRecord::LastLeader).
    pub last_leader: Option<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    /// The epoch of the last [unclean election](MetadataRecord::UncleanElection).
    pub unclean_epoch: Option<LeaderEpoch>,
    /// That election has ended the fence of a damaged replica, at an administrator's request. The other replicas then set aside
    /// what the leader lacks, whatever `unclean.leader.election.enable` is.
    pub is_loss_accepted: bool,
    /// See [`MetadataRecord::ManualAssignment`].
    pub is_manual: bool,
}

impl PartitionImage {
    /// Whether at least this many replicas are in sync. If the partition has fewer, all of them are enough: Kafka counts the
    /// same way (`Partition.effectiveMinIsr`).
    pub fn has_min_isr(&self, min: Option<i32>) -> bool {
        self.isr.len() >= self.effective_min_isr(min)
    }

    /// The number of replicas that must be in sync. Replicas that are being added do not count: the partition must stay
    /// available while they catch up.
    fn effective_min_isr(&self, min: Option<i32>) -> usize {
        let replicas = self.original().len();
        let min = min.map_or(default_min_in_sync(replicas), |min| usize::try_from(min).unwrap_or(1));
        let quorum = if self.early_acks.rule == AckRule::Quorum { self.majority() } else { 0 };
        min.max(quorum).min(replicas)
    }

    /// Whether this replica has all committed records: it is in the ISR or the ELR.
    pub fn is_candidate(&self, id: BrokerId) -> bool {
        self.isr.contains(&id) || self.elr.contains(&id)
    }

    /// Whether any replica but this one may be elected.
    pub fn has_candidate_besides(&self, id: BrokerId) -> bool {
        self.isr.iter().chain(&self.elr).any(|other| *other != id)
    }

    /// The replicas before the reassignment, if one is in progress.
    pub fn original(&self) -> &[BrokerId] {
        self.reassignment.as_ref().map_or(&self.replicas, |moving| &moving.original)
    }

    /// The replicas after the reassignment, if one is in progress.
    pub fn target(&self) -> &[BrokerId] {
        self.reassignment.as_ref().map_or(&self.replicas, |moving| &moving.target)
    }

    /// The replicas that a reassignment is adding.
    pub fn adding(&self) -> impl Iterator<Item = BrokerId> {
        self.target().iter().copied().filter(|id| !self.original().contains(id))
    }

    /// The replicas without those that a reassignment is still copying. Nothing should wait for those, since that may take hours.
    pub fn established(&self) -> impl Iterator<Item = BrokerId> {
        self.replicas.iter().copied().filter(|id| self.original().contains(id) || self.isr.contains(id))
    }

    /// The replicas that a reassignment is still copying.
    pub fn copying(&self) -> impl Iterator<Item = BrokerId> {
        self.adding().filter(|id| !self.isr.contains(id))
    }

    /// The replicas that a reassignment will remove.
    pub fn removing(&self) -> impl Iterator<Item = BrokerId> {
        self.replicas.iter().copied().filter(|id| !self.target().contains(id))
    }
}

/// A topic with its partitions, indexed by their number, and its effective configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicImage {
    pub name: Arc<str>,
    pub id: TopicId,
    pub partitions: Vec<PartitionImage>,
    pub is_internal: bool,
    /// See [`MetadataRecord::KafkaPlacement`].
    pub kafka_placement: bool,
    /// Set if a link has created the topic.
    pub link: Option<Arc<LinkedTopic>>,
    /// The effective configuration on this broker: the topic's own settings, then the broker's, then the defaults.
    pub config: Arc<TopicConfig>,
}

impl TopicImage {
    pub fn partition(&self, partition: i32) -> Option<&PartitionImage> {
        usize::try_from(partition).ok().and_then(|at| self.partitions.get(at))
    }

    /// How many replicas of a partition must be in sync so that it accepts `acks=all`: `min.insync.replicas`, but never
    /// more than it has, and with `ack: quorum` at least a majority.
    pub fn min_in_sync(&self, partition: &PartitionImage) -> usize {
        partition.effective_min_isr(self.config.min_insync_replicas)
    }

    /// Whether the loss of one broker makes the partition unavailable for `acks=all`, even if all its replicas are in sync.
    pub fn is_at_risk(&self, partition: &PartitionImage) -> bool {
        partition.original().len() <= self.min_in_sync(partition)
    }
}

/// The settings of one resource, by name.
pub type ConfigMap = BTreeMap<String, String>;

/// All metadata after the record at [`MetadataImage::offset`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetadataImage {
    pub(super) offset: u64,
    pub(super) cluster_id: Arc<str>,
    pub(super) feature_level: u16,
    /// See [`MetadataRecord::SafeDefaults`].
    pub(super) expected_brokers: Option<u16>,
    pub(super) wanted_replicas: RedBlackTreeMapSync<TopicId, u16>,
    pub(super) brokers: Arc<BTreeMap<BrokerId, Arc<BrokerRegistration>>>,
    pub(super) retired_disks: Arc<BTreeSet<DiskUuid>>,
    pub(super) disk_generations: Arc<BTreeMap<DiskUuid, u32>>,
    pub(super) disk_starts: Arc<BTreeMap<DiskUuid, DiskStart>>,
    pub(super) topics: RedBlackTreeMapSync<Arc<str>, Arc<TopicImage>>,
    pub(super) topic_names: RedBlackTreeMapSync<TopicId, Arc<str>>,
    pub(super) replica_counts: Arc<ReplicaCounts>,
    pub(super) removed_topics: RemovedTopics,
    pub(super) configs: RedBlackTreeMapSync<ConfigResource, Arc<ConfigMap>>,
    /// Built-in and user-defined profiles.
    pub(super) wal_profiles: Arc<BTreeMap<Arc<str>, Arc<WalProfile>>>,
    pub(super) next_producer_id: ProducerId,
    pub(super) lease: Option<Arc<Lease>>,
    pub(super) acls: Acls,
    pub(super) users: Users,
    pub(super) quotas: Quotas,
    pub(super) tier: TierImage,
    pub(super) links: LinksImage,
    pub(super) chosen_voters: Option<Arc<BTreeSet<BrokerId>>>,
    pub(super) unfinished: Option<Unfinished>,
    /// This broker's static configuration. It is not replicated, but effective settings depend on it.
    pub(super) local: Arc<LocalConfig>,
    /// Not replicated either: see [`MetadataImage::with_usage`].
    pub(super) usage: Arc<Usage>,
}

impl MetadataImage {
    /// The image before the first record, as the broker with this static configuration sees it.
    pub fn empty(local: Arc<LocalConfig>) -> MetadataImage {
        let built_in = profile::built_in().into_iter();
        MetadataImage {
            offset: 0,
            cluster_id: Arc::from(""),
            feature_level: 0,
            expected_brokers: None,
            wanted_replicas: RedBlackTreeMapSync::new_sync(),
            brokers: Arc::default(),
            retired_disks: Arc::default(),
            disk_generations: Arc::default(),
            disk_starts: Arc::default(),
            topics: RedBlackTreeMapSync::new_sync(),
            topic_names: RedBlackTreeMapSync::new_sync(),
            replica_counts: Arc::default(),
            removed_topics: RemovedTopics::default(),
            configs: RedBlackTreeMapSync::new_sync(),
            wal_profiles: Arc::new(built_in.map(|(n, (p, _))| (Arc::from(n), Arc::new(p))).collect()),
            next_producer_id: ProducerId(0),
            lease: None,
            acls: Acls::default(),
            users: Users::default(),
            quotas: Quotas::default(),
            tier: TierImage::default(),
            links: LinksImage::default(),
            chosen_voters: None,
            unfinished: None,
            local,
            usage: Arc::default(),
        }
    }

    /// Index of the last record applied; 0 before the first.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// Whether the cluster was founded with [`MetadataRecord::SafeDefaults`].
    pub fn has_safe_defaults(&self) -> bool {
        self.expected_brokers.is_some()
    }

    /// The size that the cluster was meant to have when it was founded; 1 if that is unknown.
    pub fn expected_brokers(&self) -> u16 {
        self.expected_brokers.unwrap_or(1)
    }

    /// See [`MetadataRecord::WantedReplicas`].
    pub fn wanted_replicas(&self) -> &RedBlackTreeMapSync<TopicId, u16> {
        &self.wanted_replicas
    }

    /// The brokers that may get replicas, whether they run or not.
    pub fn uncordoned(&self) -> impl Iterator<Item = &BrokerRegistration> {
        self.brokers.values().filter(|b| !self.is_cordoned(b.broker_id)).map(|b| &**b)
    }

    /// The finalized feature level; 0 before the cluster is bootstrapped.
    pub fn feature_level(&self) -> u16 {
        self.feature_level
    }

    /// All registered brokers, fenced ones too, by id.
    pub fn brokers(&self) -> &BTreeMap<BrokerId, Arc<BrokerRegistration>> {
        &self.brokers
    }

    pub fn broker(&self, id: BrokerId) -> Option<&Arc<BrokerRegistration>> {
        self.brokers.get(&id)
    }

    pub fn maintenance(&self, id: BrokerId) -> Maintenance {
        self.broker(id).map(|broker| broker.maintenance).unwrap_or_default()
    }

    /// Whether a broker is being drained: for an administrator, or because of an [`Impairment`].
    pub fn is_draining(&self, id: BrokerId) -> bool {
        self.broker(id)
            .is_some_and(|b| b.maintenance.draining || b.impairment.is_some_and(Impairment::drains))
    }

    /// The brokers that are being drained.
    pub fn draining(&self) -> BTreeSet<BrokerId> {
        self.brokers.keys().copied().filter(|id| self.is_draining(*id)).collect()
    }

    /// Whether a broker gets no new replicas (KIP-1066). It has only one directory, so any value of the setting means that one.
    pub fn is_cordoned(&self, id: BrokerId) -> bool {
        let dynamic = self.config(&ConfigResource::Broker(id)).and_then(|settings| settings.get(CORDONED));
        let dir = self.broker(id).and_then(|broker| broker.log_dir.as_ref());
        self.maintenance(id).decommissioning
            || dynamic.map_or(dir.is_some_and(|dir| dir.cordoned), |dirs| !dirs.is_empty())
    }

    /// The disruption lease, if an operation holds it.
    pub fn lease(&self) -> Option<&Lease> {
        self.lease.as_deref()
    }

    pub fn acls(&self) -> &Acls {
        &self.acls
    }

    pub fn quotas(&self) -> &Quotas {
        &self.quotas
    }

    pub fn tier(&self) -> &TierImage {
        &self.tier
    }

    pub fn users(&self) -> &Users {
        &self.users
    }

    /// See [`MetadataRecord::Voters`].
    pub fn chosen_voters(&self) -> Option<&BTreeSet<BrokerId>> {
        self.chosen_voters.as_deref()
    }

    pub fn is_retired(&self, disk: DiskUuid) -> bool {
        self.retired_disks.contains(&disk)
    }

    /// The generation of each disk that has joined the metadata quorum. The disk that founded the cluster is not listed:
    /// its generation is 0.
    pub fn disk_generations(&self) -> &BTreeMap<DiskUuid, u32> {
        &self.disk_generations
    }

    /// The last start on each disk that has registered one.
    pub fn disk_starts(&self) -> &BTreeMap<DiskUuid, DiskStart> {
        &self.disk_starts
    }

    /// Whether a disk was restored from a backup since it had this generation.
    pub fn is_former_generation(&self, disk: DiskUuid, generation: u32) -> bool {
        self.disk_generations.get(&disk).is_some_and(|now| *now > generation)
    }

    pub fn topic(&self, name: &str) -> Option<&Arc<TopicImage>> {
        self.topics.get(name)
    }

    pub fn topic_by_id(&self, id: TopicId) -> Option<&Arc<TopicImage>> {
        self.topic_names.get(&id).and_then(|name| self.topics.get(name))
    }

    pub fn partition(&self, id: TopicIdPartition) -> Option<&PartitionImage> {
        self.topic_by_id(id.topic_id)?.partition(id.partition)
    }

    /// All topics in the order of their names.
    pub fn topics(&self) -> impl Iterator<Item = &Arc<TopicImage>> {
        self.topics.values()
    }

    /// The topics from this name on (inclusive), sorted by name, for paginated responses.
    pub fn topics_from<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Arc<TopicImage>> {
        self.topics
            .range::<str, _>((std::ops::Bound::Included(name), std::ops::Bound::Unbounded))
            .map(|(_, t)| t)
    }

    pub fn topic_count(&self) -> usize {
        self.topics.size()
    }

    pub fn replica_counts(&self) -> &ReplicaCounts {
        &self.replica_counts
    }

    /// The ids and names of the topics that were removed since an `earlier` image. `None` if that is not known, as after a
    /// snapshot: any topic may be gone then.
    pub fn topics_removed_since(&self, earlier: &MetadataImage) -> Option<Vec<(TopicId, Arc<str>)>> {
        self.removed_topics.since(&earlier.removed_topics)
    }

    /// The settings of the resource itself, without defaults.
    pub fn config(&self, resource: &ConfigResource) -> Option<&ConfigMap> {
        self.configs.get(resource).map(|c| &**c)
    }

    /// The settings of all resources.
    pub fn configs(&self) -> impl Iterator<Item = (&ConfigResource, &ConfigMap)> {
        self.configs.iter().map(|(resource, config)| (resource, &**config))
    }

    /// The settings of all subscriptions to clients' metrics, by name.
    pub fn subscriptions(&self) -> impl Iterator<Item = (&str, &ConfigMap)> {
        let first = ConfigResource::ClientMetrics(String::new());
        self.configs.range(first..).filter_map(|(resource, config)| match resource {
            ConfigResource::ClientMetrics(name) => Some((name.as_str(), &**config)),
            _ => None,
        })
    }

    /// A built-in or user-defined WAL profile.
    pub fn wal_profile(&self, name: &str) -> Option<&Arc<WalProfile>> {
        self.wal_profiles.get(name)
    }

    /// All WAL profiles by name.
    pub fn wal_profiles(&self) -> &BTreeMap<Arc<str>, Arc<WalProfile>> {
        &self.wal_profiles
    }

    /// The first producer id that is not in an allocated block.
    pub fn next_producer_id(&self) -> ProducerId {
        self.next_producer_id
    }

    /// The static configuration of the broker that holds this image.
    pub fn local(&self) -> &Arc<LocalConfig> {
        &self.local
    }

    /// This image with the sizes and rates that the brokers have reported, for the decisions of the active controller.
    pub fn with_usage(&self, usage: Arc<Usage>) -> MetadataImage {
        MetadataImage { usage, ..self.clone() }
    }

    /// Empty, unless it was set by [`MetadataImage::with_usage`].
    pub fn usage(&self) -> &Usage {
        &self.usage
    }

    /// Records that recreate this image from [`MetadataImage::empty`] (invariant 13 in ARCHITECTURE.md).
    pub fn to_records(&self) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        if !self.cluster_id.is_empty() {
            records.push(MetadataRecord::Cluster { cluster_id: self.cluster_id.to_string() });
        }
        if self.feature_level > 0 {
            records.push(MetadataRecord::FeatureLevel { level: self.feature_level });
        }
        records.extend(
            self.expected_brokers.map(|expected_brokers| MetadataRecord::SafeDefaults { expected_brokers }),
        );

        self.push_disk_records(&mut records);
        self.push_broker_records(&mut records);
        if self.lease.is_some() {
            records.push(MetadataRecord::DisruptionLease { lease: self.lease().cloned() });
        }
        self.push_security_records(&mut records);
        if self.chosen_voters.is_some() {
            records.push(MetadataRecord::Voters { brokers: self.chosen_voters().cloned() });
        }

        self.push_wal_profile_records(&mut records);
        self.push_topic_records(&mut records);
        // Before the partitions: `min.insync.replicas` determines who is eligible to lead them.
        self.push_config_records(&mut records);
        self.push_partition_records(&mut records);
        records.extend(self.tier.to_records());
        records.extend(self.links.to_records());

        // Replay uses only `next_producer_id`, so broker and epoch are placeholders.
        if self.next_producer_id > ProducerId(0) {
            records.push(MetadataRecord::ProducerIds {
                broker_id: BrokerId(-1),
                broker_epoch: BrokerEpoch(-1),
                next_producer_id: self.next_producer_id,
            });
        }

        // Last come the parts of a decision that still waits for its final batch. They begin with a `DecidedIn` record, and
        // have no effect yet.
        records.extend(self.unfinished.iter().flat_map(Unfinished::records).cloned());
        records
    }

    fn push_disk_records(&self, records: &mut Vec<MetadataRecord>) {
        let retired = self.retired_disks.iter();
        records.extend(retired.map(|&disk_uuid| MetadataRecord::RetireDisk { disk_uuid }));
        let generations = self.disk_generations.iter();
        records.extend(
            generations
                .map(|(&disk_uuid, &generation)| MetadataRecord::DiskGeneration { disk_uuid, generation }),
        );
        let starts = self.disk_starts.iter();
        records.extend(starts.map(|(&disk_uuid, &start)| MetadataRecord::DiskStart { disk_uuid, start }));
    }

    fn push_broker_records(&self, records: &mut Vec<MetadataRecord>) {
        for b in self.brokers.values() {
            records.push(MetadataRecord::RegisterBroker {
                broker_id: b.broker_id,
                broker_epoch: b.broker_epoch,
                incarnation: b.incarnation,
                disk_uuid: b.disk_uuid,
                wal_disk_uuid: b.wal_disk_uuid,
                listeners: b.listeners.clone(),
                rack: b.rack.clone(),
            });

            // A registration leaves the broker fenced, and without any of the rest.
            let BrokerRegistration { broker_id, broker_epoch, .. } = **b;
            if !b.fenced {
                records.push(MetadataRecord::UnfenceBroker { broker_id, broker_epoch });
            }
            if b.leaving {
                records.push(MetadataRecord::BeginFencing { broker_id, broker_epoch });
            }
            if let Some(dir) = b.log_dir.clone() {
                records.push(MetadataRecord::LogDir { broker_id, broker_epoch, dir });
            }
            if b.impairment.is_some() {
                records.push(MetadataRecord::Impairment {
                    broker_id,
                    broker_epoch,
                    impairment: b.impairment,
                });
            }
            if b.maintenance != Maintenance::default() {
                records.push(MetadataRecord::Maintenance { broker_id, state: b.maintenance });
            }
        }
    }

    fn push_security_records(&self, records: &mut Vec<MetadataRecord>) {
        records.extend(self.acls.iter().map(|acl| MetadataRecord::Acl { acl: acl.clone(), exists: true }));
        for (entity, rates) in self.quotas.iter() {
            records.extend(rates.iter().map(|(kind, rate)| MetadataRecord::Quota {
                entity: entity.clone(),
                kind: *kind,
                rate: Some(*rate),
            }));
        }
        records.extend(self.users.iter().map(|(user, mechanism, credential)| {
            MetadataRecord::ScramCredential {
                user: user.to_owned(),
                mechanism,
                credential: Some(credential.clone()),
            }
        }));
    }

    fn push_wal_profile_records(&self, records: &mut Vec<MetadataRecord>) {
        let built_in = profile::built_in();
        for (name, definition) in self.wal_profiles.iter() {
            if built_in.get(&**name).map(|(p, _)| p) != Some(&**definition) {
                let definition = Some(WalProfile::clone(definition));
                records.push(MetadataRecord::WalProfile { name: name.to_string(), definition });
            }
        }
    }

    fn push_topic_records(&self, records: &mut Vec<MetadataRecord>) {
        for topic in self.topics.values() {
            records.push(MetadataRecord::Topic { name: topic.name.to_string(), topic_id: topic.id });
            if topic.kafka_placement {
                records.push(MetadataRecord::KafkaPlacement { topic_id: topic.id });
            }
            records.extend(topic.link.as_deref().map(|linked| linked.clone().record(topic.id)));
            if let Some(count) = self.wanted_replicas.get(&topic.id) {
                records.push(MetadataRecord::WantedReplicas { topic_id: topic.id, count: Some(*count) });
            }
        }
    }

    fn push_config_records(&self, records: &mut Vec<MetadataRecord>) {
        for (resource, settings) in self.configs.iter() {
            for (name, value) in settings.iter() {
                records.push(MetadataRecord::Config {
                    resource: resource.clone(),
                    name: name.clone(),
                    value: Some(value.clone()),
                });
            }
        }
    }

    fn push_partition_records(&self, records: &mut Vec<MetadataRecord>) {
        for topic in self.topics.values() {
            for (number, p) in topic.partitions.iter().enumerate() {
                let topic_id = topic.id;
                let partition = i32::try_from(number).unwrap_or(i32::MAX);
                records.push(MetadataRecord::Partition {
                    topic_id,
                    partition,
                    replicas: p.replicas.clone(),
                    reassignment: p.reassignment.clone(),
                    isr: p.isr.clone(),
                    elr: p.elr.clone(),
                    early_acks: p.early_acks.clone(),
                    crashes: p.crashes.clone(),
                    leader: p.leader,
                    leader_epoch: p.leader_epoch,
                    partition_epoch: p.partition_epoch,
                });
                if let Some(broker_id) = p.last_leader {
                    records.push(MetadataRecord::LastLeader { topic_id, partition, broker_id });
                }
                if p.is_manual {
                    records.push(MetadataRecord::ManualAssignment { topic_id, partition, is_manual: true });
                }
                if let Some(leader_epoch) = p.unclean_epoch {
                    let is_loss_accepted = p.is_loss_accepted;
                    records.push(MetadataRecord::UncleanElection {
                        topic_id,
                        partition,
                        leader_epoch,
                        is_loss_accepted,
                    });
                }
            }
        }
    }

    /// The image that results from applying `records` to an empty one. `offset` is the index of the last record.
    pub fn from_records<'a>(
        local: Arc<LocalConfig>,
        offset: u64,
        records: impl IntoIterator<Item = &'a MetadataRecord>,
    ) -> Result<MetadataImage, MetadataError> {
        let base = MetadataImage::empty(local);
        let mut delta = MetadataDelta::new(&base);
        let mut records = records.into_iter().peekable();
        while let Some(record) = records.next_if(|r| !matches!(r, MetadataRecord::DecidedIn { .. })) {
            delta.replay(record)?;
        }
        let unfinished = Unfinished::from_records(records.cloned().collect());
        Ok(MetadataImage { unfinished, ..delta.finish(offset).0 })
    }
}
