//! Applies metadata records to a copy of an image, and collects what has changed.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_base_protocol::ids::{BrokerEpoch, BrokerId, DiskUuid, ProducerId, TopicId, TopicIdPartition};

use super::config::{self, MIN_IN_SYNC, TopicConfig};
use super::image::{BrokerRegistration, ConfigMap, MetadataImage, NO_LEADER, PartitionImage, TopicImage};
use super::link::{Copied, Link, LinkedTopic};
use super::record::{ConfigResource, Maintenance, MetadataError, MetadataRecord};
use super::tier::DeletedTopic;
use crate::feature_level::{FEATURE_LEVEL, SAFE_DEFAULTS_LEVEL};
use crate::flow::profile::{self, WalProfile};
use crate::internal_topics::INTERNAL_TOPICS;
use crate::link::status::State;
use crate::security::acl::Acl;
use crate::security::quota::{Entity, Kind, Rate};
use crate::tier::TierState;

/// The differences between two images, for components that must react to them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// New topics in their current state. All their partitions are new.
    pub topics_created: Vec<Arc<TopicImage>>,
    /// Deleted topics in their last state.
    pub topics_deleted: Vec<Arc<TopicImage>>,
    /// New partitions of existing topics.
    pub partitions_created: Vec<TopicIdPartition>,
    /// Partitions whose replicas, ISR, leader or epochs changed.
    pub partitions_changed: Vec<TopicIdPartition>,
    /// Existing topics, in their current state, whose effective configuration has changed, including the definition
    /// of their WAL profile.
    pub topic_configs_changed: Vec<Arc<TopicImage>>,
    /// Resources on which a setting was set or removed.
    pub configs_changed: BTreeSet<ConfigResource>,
    pub wal_profiles_changed: BTreeSet<String>,
    pub brokers_changed: BTreeSet<BrokerId>,
    /// Partitions, also of deleted topics, whose state in the tier has changed.
    pub tiers_changed: BTreeSet<TopicIdPartition>,
    /// The progress of a restore, or its pause of retention and compaction.
    pub restore_changed: bool,
    pub acls_changed: bool,
    pub feature_level_changed: bool,
    pub quotas_changed: bool,
    pub users_changed: bool,
    /// A link, or the state of one of its topics.
    pub links_changed: bool,
}

impl Changes {
    pub fn is_empty(&self) -> bool {
        *self == Changes::default()
    }

    /// Compares two complete images, for when the records in between are not available. Takes time proportional to
    /// their size.
    pub fn between(base: &MetadataImage, next: &MetadataImage) -> Changes {
        let mut changes = Changes::default();
        let ids: BTreeSet<TopicId> = base.topics().chain(next.topics()).map(|topic| topic.id).collect();
        for id in ids {
            changes.compare_topic(base.topic_by_id(id), next.topic_by_id(id));
            if let (Some(before), Some(after)) = (base.topic_by_id(id), next.topic_by_id(id))
                && before.config != after.config
            {
                changes.topic_configs_changed.push(after.clone());
            }
        }
        changes.topic_configs_changed.sort_by(|a, b| a.name.cmp(&b.name));

        let resources = base.configs().chain(next.configs()).map(|(resource, _)| resource);
        let changed = resources.filter(|resource| base.config(resource) != next.config(resource));
        changes.configs_changed = changed.cloned().collect();

        let names = base.wal_profiles().keys().chain(next.wal_profiles().keys());
        let changed = names.filter(|name| base.wal_profile(name) != next.wal_profile(name));
        changes.wal_profiles_changed = changed.map(|name| name.to_string()).collect();

        let brokers = base.brokers().keys().chain(next.brokers().keys());
        changes.brokers_changed =
            brokers.filter(|id| base.broker(**id) != next.broker(**id)).copied().collect();

        let tiered = base.tier.states.keys().chain(next.tier.states.keys());
        changes.tiers_changed =
            tiered.filter(|id| base.tier.states.get(id) != next.tier.states.get(id)).copied().collect();

        changes.restore_changed = base.tier.restore != next.tier.restore;
        changes.feature_level_changed = base.feature_level() != next.feature_level();
        changes.acls_changed = base.acls() != next.acls();
        changes.quotas_changed = base.quotas() != next.quotas();
        changes.users_changed = base.users() != next.users();
        changes.links_changed |= base.links.links != next.links.links;
        changes
    }

    fn compare_topic(&mut self, before: Option<&Arc<TopicImage>>, after: Option<&Arc<TopicImage>>) {
        match (before, after) {
            (None, Some(created)) => self.topics_created.push(created.clone()),
            (Some(deleted), None) => self.topics_deleted.push(deleted.clone()),
            (Some(before), Some(after)) => {
                self.links_changed |= before.link != after.link;
                for (number, partition) in (0..).zip(&after.partitions) {
                    let key = TopicIdPartition { topic_id: after.id, partition: number };
                    match before.partition(number) {
                        None => self.partitions_created.push(key),
                        Some(old) if old != partition => self.partitions_changed.push(key),
                        Some(_) => {}
                    }
                }
            }
            (None, None) => {}
        }
    }
}

/// An image to which records are being applied.
pub struct MetadataDelta<'a> {
    base: &'a MetadataImage,
    next: MetadataImage,
    topics_touched: BTreeSet<TopicId>,
    /// A default or a WAL profile has changed: the effective configuration of every topic must be resolved again.
    resolve_all: bool,
    changes: Changes,
}

fn inconsistent<T>(what: String) -> Result<T, MetadataError> {
    Err(MetadataError::Inconsistent(what))
}

impl<'a> MetadataDelta<'a> {
    pub fn new(base: &'a MetadataImage) -> MetadataDelta<'a> {
        MetadataDelta {
            base,
            next: base.clone(),
            topics_touched: BTreeSet::new(),
            resolve_all: false,
            changes: Changes::default(),
        }
    }

    /// Applies a record. Effective configurations are resolved by [`MetadataDelta::finish`].
    #[expect(clippy::too_many_lines, reason = "a flat match with one arm for each kind of record")]
    pub fn replay(&mut self, record: &MetadataRecord) -> Result<(), MetadataError> {
        use MetadataRecord as R;
        match record {
            // `MetadataImage::after_batch` has already checked these two.
            R::DecidedIn { .. } | R::Part { .. } => {}

            // The cluster.
            R::Cluster { cluster_id } => self.set_cluster_id(cluster_id)?,
            R::FeatureLevel { level } => self.set_feature_level(*level)?,
            R::SafeDefaults { expected_brokers } => self.set_safe_defaults(*expected_brokers),
            R::ProducerIds { next_producer_id, .. } => self.set_next_producer_id(*next_producer_id)?,
            R::DisruptionLease { lease } => self.next.lease = lease.clone().map(Arc::new),
            R::Voters { brokers } => self.next.chosen_voters = brokers.clone().map(Arc::new),

            // Brokers and their disks.
            R::DiskGeneration { disk_uuid, generation } => {
                self.set_disk_generation(*disk_uuid, *generation)?
            }
            R::DiskStart { disk_uuid, start } => {
                Arc::make_mut(&mut self.next.disk_starts).insert(*disk_uuid, *start);
            }
            R::RetireDisk { disk_uuid } => self.retire_disk(*disk_uuid),
            R::RegisterBroker { .. } => self.register_broker(record)?,
            R::UnregisterBroker { broker_id, broker_epoch } => {
                self.unregister_broker(*broker_id, *broker_epoch)?
            }
            R::BeginFencing { broker_id, broker_epoch } => {
                self.edit_broker(*broker_id, *broker_epoch, |broker| broker.leaving = true)?;
            }
            R::FenceBroker { broker_id, broker_epoch } => {
                self.edit_broker(*broker_id, *broker_epoch, |broker| {
                    broker.fenced = true;
                    broker.leaving = false;
                })?;
            }
            R::UnfenceBroker { broker_id, broker_epoch } => {
                self.edit_broker(*broker_id, *broker_epoch, |broker| broker.fenced = false)?;
            }
            R::BrokerRegistrationChange { broker_id, broker_epoch, listeners, rack } => {
                self.edit_broker(*broker_id, *broker_epoch, |broker| {
                    broker.listeners.clone_from(listeners);
                    broker.rack.clone_from(rack);
                })?;
            }
            R::LogDir { broker_id, broker_epoch, dir } => {
                self.edit_broker(*broker_id, *broker_epoch, |broker| broker.log_dir = Some(dir.clone()))?;
            }
            R::Impairment { broker_id, broker_epoch, impairment } => {
                self.edit_broker(*broker_id, *broker_epoch, |broker| broker.impairment = *impairment)?;
            }
            R::Maintenance { broker_id, state } => self.set_maintenance(*broker_id, *state)?,

            // Topics and partitions.
            R::Topic { name, topic_id } => self.add_topic(name, *topic_id)?,
            R::RemoveTopic { topic_id } => self.remove_topic(*topic_id)?,
            R::KafkaPlacement { topic_id } => self.set_kafka_placement(*topic_id)?,
            R::WantedReplicas { topic_id, count } => self.set_wanted_replicas(*topic_id, *count)?,
            R::Partition { .. } => self.add_partition(record)?,
            R::PartitionChange { .. } => self.change_partition(record)?,
            R::UncleanElection { topic_id, partition, leader_epoch, is_loss_accepted } => {
                self.edit_partition(*topic_id, *partition, |p| {
                    p.unclean_epoch = Some(*leader_epoch);
                    p.is_loss_accepted = *is_loss_accepted;
                })?;
            }
            R::LastLeader { topic_id, partition, broker_id } => {
                self.edit_partition(*topic_id, *partition, |p| p.last_leader = Some(*broker_id))?;
            }
            R::ManualAssignment { topic_id, partition, is_manual } => {
                self.edit_partition(*topic_id, *partition, |p| p.is_manual = *is_manual)?;
            }

            // Settings.
            R::Config { resource, name, value } => self.set_config(resource, name, value.as_deref())?,
            R::WalProfile { name, definition } => self.set_wal_profile(name, definition.as_ref()),

            // Security.
            R::Acl { acl, exists } => self.set_acl(acl, *exists),
            R::Quota { entity, kind, rate } => self.set_quota(entity, *kind, *rate),
            R::ScramCredential { user, mechanism, credential } => {
                self.changes.users_changed = true;
                self.next.users.set(user, *mechanism, credential.as_ref())
            }

            // The tier.
            R::Tier { partition, state } => self.set_tier_state(*partition, state.as_deref()),
            R::TierOwner(owner) => self.next.tier.owner = Some(*owner),
            R::DeletedTopic { topic_id, topic } => self.set_deleted_topic(*topic_id, topic.as_deref())?,
            R::Restore(restore) => {
                self.next.tier.restore = Some(restore.clone());
                self.changes.restore_changed = true;
            }
            R::RestoredEnd { partition, end, earlier } => {
                // The list has the partition's end offset in each restore, newest first.
                self.next.tier.restored_ends.insert_mut(*partition, [&[*end], &earlier[..]].concat());
            }

            // Links.
            R::Link { name, link } => self.set_link(name, link.as_deref()),
            R::LinkedTopic { topic_id, state } => self.set_linked_topic(*topic_id, state)?,
            R::Copied { link, item, exists: true } => self.next.links.add_copied(link, item.clone()),
            R::Copied { link, item, exists: false } => self.next.links.forget_copied(link, item),
        }
        Ok(())
    }

    /// Returns the new image, with `offset` as the index of its last record, and what has changed.
    pub fn finish(self, offset: u64) -> (MetadataImage, Changes) {
        let MetadataDelta { base, mut next, topics_touched, resolve_all, mut changes } = self;
        next.offset = offset;

        // Settings are resolved once for all records, since several of them may affect the same topic.
        let resolve: Vec<Arc<TopicImage>> = if resolve_all {
            next.topics.values().cloned().collect()
        } else {
            topics_touched.iter().filter_map(|id| next.topic_by_id(*id).cloned()).collect()
        };
        let mut shared = config::Resolver::new(&next);
        let resolved: Vec<Arc<TopicImage>> = resolve
            .into_iter()
            .filter_map(|topic| {
                let config = shared.topic(&topic.name);
                (config != topic.config).then(|| Arc::new(TopicImage { config, ..TopicImage::clone(&topic) }))
            })
            .collect();

        for topic in resolved {
            if base.topic_by_id(topic.id).is_some() {
                changes.topic_configs_changed.push(topic.clone());
            }
            next.topics.insert_mut(topic.name.clone(), topic);
        }
        changes.topic_configs_changed.sort_by(|a, b| a.name.cmp(&b.name));

        for id in topics_touched {
            changes.compare_topic(base.topic_by_id(id), next.topic_by_id(id));
        }
        count_replicas(base, &mut next, &changes);
        (next, changes)
    }
}

/// Updates the counts of `next`, which are still those of `base`.
fn count_replicas(base: &MetadataImage, next: &mut MetadataImage, changes: &Changes) {
    let mut counts = next.replica_counts.clone();
    for partition in changes.topics_deleted.iter().flat_map(|topic| &topic.partitions) {
        Arc::make_mut(&mut counts).remove(partition);
    }
    for partition in changes.topics_created.iter().flat_map(|topic| &topic.partitions) {
        Arc::make_mut(&mut counts).add(partition.original());
    }

    for id in changes.partitions_created.iter().chain(&changes.partitions_changed) {
        let before = base.partition(*id);
        let Some(after) = next.partition(*id).map(PartitionImage::original) else { continue };
        if before.map(PartitionImage::original) != Some(after) {
            let counts = Arc::make_mut(&mut counts);
            if let Some(before) = before {
                counts.remove(before);
            }
            counts.add(after);
        }
    }
    next.replica_counts = counts;
}

/// Records about the whole cluster.
impl MetadataDelta<'_> {
    fn set_cluster_id(&mut self, cluster_id: &str) -> Result<(), MetadataError> {
        if !self.next.cluster_id.is_empty() && *self.next.cluster_id != *cluster_id {
            return inconsistent(format!(
                "the record has cluster id {cluster_id}, expected {}",
                self.next.cluster_id
            ));
        }
        self.next.cluster_id = Arc::from(cluster_id);
        Ok(())
    }

    fn set_feature_level(&mut self, level: u16) -> Result<(), MetadataError> {
        if level > FEATURE_LEVEL {
            return Err(MetadataError::FeatureLevelTooHigh { level });
        }
        self.next.feature_level = level;
        self.changes.feature_level_changed = true;
        self.resolve_all = true;
        Ok(())
    }

    fn set_safe_defaults(&mut self, expected_brokers: u16) {
        self.next.expected_brokers = Some(expected_brokers);
        self.resolve_all = true;
    }

    fn set_next_producer_id(&mut self, id: ProducerId) -> Result<(), MetadataError> {
        if id < self.next.next_producer_id {
            return inconsistent(format!(
                "the next producer id {id} is below the current one, {}",
                self.next.next_producer_id
            ));
        }
        self.next.next_producer_id = id;
        Ok(())
    }
}

/// Records about brokers and their disks.
impl MetadataDelta<'_> {
    fn set_disk_generation(&mut self, disk_uuid: DiskUuid, generation: u32) -> Result<(), MetadataError> {
        let known = &self.next.disk_generations;
        if known.get(&disk_uuid) > Some(&generation) || known.values().any(|given| *given == generation) {
            return inconsistent(format!(
                "generation {generation} of disk {disk_uuid} is stale or already in use"
            ));
        }
        Arc::make_mut(&mut self.next.disk_generations).insert(disk_uuid, generation);
        Ok(())
    }

    fn retire_disk(&mut self, disk_uuid: DiskUuid) {
        Arc::make_mut(&mut self.next.retired_disks).insert(disk_uuid);
        Arc::make_mut(&mut self.next.disk_starts).remove(&disk_uuid);
    }

    /// Applies a `RegisterBroker` record, which replaces any earlier registration of the broker.
    fn register_broker(&mut self, record: &MetadataRecord) -> Result<(), MetadataError> {
        let MetadataRecord::RegisterBroker {
            broker_id,
            broker_epoch,
            incarnation,
            disk_uuid,
            wal_disk_uuid,
            listeners,
            rack,
        } = record
        else {
            unreachable!("called only for RegisterBroker records")
        };

        // Each registration has a higher epoch, by which requests of earlier incarnations are rejected.
        if let Some(before) = self.next.brokers.get(broker_id)
            && before.broker_epoch >= *broker_epoch
        {
            return inconsistent(format!(
                "broker {broker_id} registers with epoch {broker_epoch}, but already has epoch {}",
                before.broker_epoch
            ));
        }

        // The broker begins fenced. Only its state of maintenance outlasts a restart.
        let registration = BrokerRegistration {
            broker_id: *broker_id,
            broker_epoch: *broker_epoch,
            incarnation: *incarnation,
            disk_uuid: *disk_uuid,
            wal_disk_uuid: *wal_disk_uuid,
            listeners: listeners.clone(),
            rack: rack.clone(),
            fenced: true,
            leaving: false,
            log_dir: None,
            impairment: None,
            maintenance: self.next.maintenance(*broker_id),
        };
        Arc::make_mut(&mut self.next.brokers).insert(*broker_id, Arc::new(registration));
        self.changes.brokers_changed.insert(*broker_id);
        Ok(())
    }

    fn unregister_broker(&mut self, id: BrokerId, epoch: BrokerEpoch) -> Result<(), MetadataError> {
        self.edit_broker(id, epoch, |_| {})?;
        Arc::make_mut(&mut self.next.brokers).remove(&id);
        Ok(())
    }

    fn set_maintenance(&mut self, id: BrokerId, state: Maintenance) -> Result<(), MetadataError> {
        let epoch = self.next.broker(id).map(|broker| broker.broker_epoch);
        self.edit_broker(id, epoch.unwrap_or_default(), |broker| broker.maintenance = state)
    }

    fn edit_broker(
        &mut self,
        id: BrokerId,
        epoch: BrokerEpoch,
        edit: impl FnOnce(&mut BrokerRegistration),
    ) -> Result<(), MetadataError> {
        match Arc::make_mut(&mut self.next.brokers).get_mut(&id) {
            Some(broker) if broker.broker_epoch == epoch => {
                edit(Arc::make_mut(broker));
                self.changes.brokers_changed.insert(id);
                Ok(())
            }
            _ => inconsistent(format!("broker {id} with epoch {epoch} is not registered")),
        }
    }
}

/// Records about topics and partitions.
impl MetadataDelta<'_> {
    fn add_topic(&mut self, name: &str, id: TopicId) -> Result<(), MetadataError> {
        if self.next.topic(name).is_some() || self.next.topic_by_id(id).is_some() {
            return inconsistent(format!("topic {name} ({id}) already exists"));
        }
        let name: Arc<str> = Arc::from(name);
        let topic = TopicImage {
            name: name.clone(),
            id,
            partitions: Vec::new(),
            is_internal: INTERNAL_TOPICS.contains(&&*name),
            kafka_placement: false,
            link: None,
            config: Arc::new(TopicConfig::unresolved()),
        };
        self.next.topic_names.insert_mut(id, name.clone());
        self.next.topics.insert_mut(name, Arc::new(topic));
        self.topics_touched.insert(id);
        Ok(())
    }

    fn remove_topic(&mut self, id: TopicId) -> Result<(), MetadataError> {
        let Some(name) = self.next.topic_names.get(&id).cloned() else {
            return inconsistent(format!("there is no topic {id}"));
        };
        let settings = self.next.configs.get(&ConfigResource::Topic(name.to_string()));
        let partitions = self.next.topics.get(&name).map_or(&[][..], |topic| &topic.partitions);
        let link = self.next.topics.get(&name).and_then(|topic| topic.link.clone());
        if let Some(linked) = link.as_ref().filter(|linked| linked.state == State::Promoted) {
            self.next.links.add_copied(&linked.link, Copied::Topic(name.to_string()));
        }

        self.next.tier.topic_removed(id, || DeletedTopic {
            name: name.to_string(),
            partitions: partitions.len(),
            replicas: partitions.first().map_or(1, |p| p.target().len()),
            leader_epoch: partitions.iter().map(|p| p.leader_epoch.0).max().unwrap_or(0).saturating_add(1),
            settings: settings.map(|settings| ConfigMap::clone(settings)).unwrap_or_default(),
            link,
            deleted_ms: None,
            is_expired: false,
        });

        self.next.removed_topics.push(id, name.clone());
        self.next.topic_names.remove_mut(&id);
        self.next.topics.remove_mut(&name);
        self.next.wanted_replicas.remove_mut(&id);
        self.next.configs.remove_mut(&ConfigResource::Topic(name.to_string()));
        self.topics_touched.insert(id);
        Ok(())
    }

    fn set_kafka_placement(&mut self, id: TopicId) -> Result<(), MetadataError> {
        self.edit_topic(id, |topic| {
            topic.kafka_placement = true;
            Ok(())
        })
    }

    fn set_wanted_replicas(&mut self, id: TopicId, count: Option<u16>) -> Result<(), MetadataError> {
        if self.next.topic_by_id(id).is_none() {
            return inconsistent(format!("there is no topic {id}"));
        }
        match count {
            Some(count) => self.next.wanted_replicas.insert_mut(id, count),
            None => _ = self.next.wanted_replicas.remove_mut(&id),
        }
        Ok(())
    }

    /// Applies a `Partition` record: appends a partition to its topic.
    fn add_partition(&mut self, record: &MetadataRecord) -> Result<(), MetadataError> {
        let MetadataRecord::Partition {
            topic_id,
            partition,
            replicas,
            reassignment,
            isr,
            elr,
            early_acks,
            crashes,
            leader,
            leader_epoch,
            partition_epoch,
        } = record
        else {
            unreachable!("called only for Partition records")
        };

        let added = PartitionImage {
            replicas: replicas.clone(),
            reassignment: reassignment.clone(),
            isr: isr.clone(),
            elr: elr.clone(),
            early_acks: early_acks.clone(),
            crashes: crashes.clone(),
            leader: *leader,
            last_leader: None,
            leader_epoch: *leader_epoch,
            partition_epoch: *partition_epoch,
            unclean_epoch: None,
            is_loss_accepted: false,
            is_manual: false,
        };

        // A partition's number is its index, so partitions must be added in order.
        self.edit_topic(*topic_id, |topic| {
            if usize::try_from(*partition) != Ok(topic.partitions.len()) {
                return inconsistent(format!(
                    "partition {partition} is not the next partition of {}",
                    topic.name
                ));
            }
            topic.partitions.push(added);
            Ok(())
        })
    }

    /// Applies a `PartitionChange` record, if its epochs follow those of the partition.
    fn change_partition(&mut self, record: &MetadataRecord) -> Result<(), MetadataError> {
        let MetadataRecord::PartitionChange {
            topic_id,
            partition,
            replicas,
            reassignment,
            isr,
            elr,
            early_acks,
            crashes,
            leader,
            leader_epoch,
            partition_epoch,
        } = record
        else {
            unreachable!("called only for PartitionChange records")
        };

        // A partition that loses its leader remembers it as `last_leader`, but only from this feature level on: the
        // replay of older records must give the image that their snapshots have.
        let keeps_last_leader = self.next.feature_level >= SAFE_DEFAULTS_LEVEL;
        self.edit_topic(*topic_id, |topic| {
            let name = topic.name.clone();
            let p = partition_of(topic, *partition)?;

            // Each change has the next partition epoch, and another leader needs a higher leader epoch
            // (invariant 5 in ARCHITECTURE.md).
            let is_stale = *leader_epoch < p.leader_epoch
                || Some(partition_epoch.0) != p.partition_epoch.0.checked_add(1);
            let new_leader = leader.filter(|leader| *leader != p.leader);
            if is_stale || (new_leader.is_some() && *leader_epoch == p.leader_epoch) {
                return inconsistent(format!(
                    "{name}-{partition}: a change with leader epoch {leader_epoch} and partition epoch \
                     {partition_epoch} cannot follow {} and {}",
                    p.leader_epoch, p.partition_epoch
                ));
            }

            // The record has only what changes. A reassignment is always recorded together with the replicas.
            if let Some(replicas) = replicas {
                p.replicas.clone_from(replicas);
                p.reassignment.clone_from(reassignment);
            }
            if let Some(isr) = isr {
                p.isr.clone_from(isr);
            }
            if let Some(elr) = elr {
                p.elr.clone_from(elr);
            }
            if let Some(early_acks) = early_acks {
                p.early_acks.clone_from(early_acks);
            }
            if let Some(crashes) = crashes {
                p.crashes.clone_from(crashes);
            }
            if let Some(leader) = new_leader {
                p.last_leader = (keeps_last_leader && leader == NO_LEADER).then_some(p.leader);
                p.leader = leader;
            }
            p.leader_epoch = *leader_epoch;
            p.partition_epoch = *partition_epoch;
            Ok(())
        })
    }

    fn edit_topic(
        &mut self,
        id: TopicId,
        edit: impl FnOnce(&mut TopicImage) -> Result<(), MetadataError>,
    ) -> Result<(), MetadataError> {
        let name = self.next.topic_names.get(&id);
        let Some(topic) = name.and_then(|name| self.next.topics.get_mut(name)) else {
            return inconsistent(format!("there is no topic {id}"));
        };
        // The topic is copied on the first edit only, so adding a thousand partitions copies it once.
        self.topics_touched.insert(id);
        edit(Arc::make_mut(topic))
    }

    fn edit_partition(
        &mut self,
        topic_id: TopicId,
        partition: i32,
        edit: impl FnOnce(&mut PartitionImage),
    ) -> Result<(), MetadataError> {
        self.edit_topic(topic_id, |topic| {
            edit(partition_of(topic, partition)?);
            Ok(())
        })
    }
}

fn partition_of(topic: &mut TopicImage, partition: i32) -> Result<&mut PartitionImage, MetadataError> {
    let at = usize::try_from(partition).ok();
    match at.and_then(|at| topic.partitions.get_mut(at)) {
        Some(found) => Ok(found),
        None => inconsistent(format!("{} has no partition {partition}", topic.name)),
    }
}

/// Records about settings.
impl MetadataDelta<'_> {
    /// Sets a setting of a resource, or removes it if `value` is `None`.
    fn set_config(
        &mut self,
        resource: &ConfigResource,
        name: &str,
        value: Option<&str>,
    ) -> Result<(), MetadataError> {
        match resource {
            ConfigResource::Topic(topic) => {
                let Some(topic) = self.next.topic(topic) else {
                    return inconsistent(format!("cannot set {name}: topic {topic} does not exist"));
                };
                self.topics_touched.insert(topic.id);
            }
            ConfigResource::Broker(_) | ConfigResource::BrokerDefault => self.resolve_all = true,
            ConfigResource::Group(_) | ConfigResource::ClientMetrics(_) => {}
        }

        let mut settings = self.next.configs.get(resource).map(|c| ConfigMap::clone(c)).unwrap_or_default();
        match value {
            Some(value) => settings.insert(name.to_string(), value.to_string()),
            None => settings.remove(name),
        };
        if settings.is_empty() {
            self.next.configs.remove_mut(resource);
        } else {
            self.next.configs.insert_mut(resource.clone(), Arc::new(settings));
        }
        self.changes.configs_changed.insert(resource.clone());

        // With another minimum, an ISR may be large enough, and then its partition has no eligible leader replicas (ELR).
        // They must be cleared with the same record, before any election can use them.
        match resource {
            ConfigResource::Topic(topic) if name == MIN_IN_SYNC => {
                self.clear_elr_where_min_isr_is_met(&[Arc::from(&**topic)])
            }
            // There is no arm for `Broker(_)`, because `min_in_sync` ignores what is set for a single broker.
            ConfigResource::BrokerDefault if name == MIN_IN_SYNC => {
                let all: Vec<Arc<str>> = self.next.topics.keys().cloned().collect();
                self.clear_elr_where_min_isr_is_met(&all)
            }
            _ => Ok(()),
        }
    }

    /// `min.insync.replicas` of these topics has changed. Where enough replicas are in sync from now on, records are
    /// committed without the others, which must not stay eligible to lead for a moment longer (KIP-966).
    fn clear_elr_where_min_isr_is_met(&mut self, topics: &[Arc<str>]) -> Result<(), MetadataError> {
        for name in topics {
            let Some(topic) = self.next.topic(name) else { continue };
            let min =
                config::min_in_sync(&self.next, self.next.config(&ConfigResource::Topic(name.to_string())));
            let is_released = |p: &PartitionImage| !p.elr.is_empty() && p.has_min_isr(min);
            if topic.partitions.iter().any(is_released) {
                self.edit_topic(topic.id, |topic| {
                    for partition in topic.partitions.iter_mut().filter(|p| is_released(p)) {
                        partition.elr.clear();
                    }
                    Ok(())
                })?;
            }
        }
        Ok(())
    }

    fn set_wal_profile(&mut self, name: &str, definition: Option<&WalProfile>) {
        let profiles = Arc::make_mut(&mut self.next.wal_profiles);
        let built_in = || profile::built_in().remove(name).map(|(p, _)| p);
        // Removing the override of a built-in profile restores the built-in definition.
        match definition.cloned().or_else(built_in) {
            Some(p) => profiles.insert(Arc::from(name), Arc::new(p)),
            None => profiles.remove(name),
        };
        self.changes.wal_profiles_changed.insert(name.to_owned());
        self.resolve_all = true;
    }
}

/// Records about ACLs and quotas.
impl MetadataDelta<'_> {
    fn set_acl(&mut self, acl: &Acl, exists: bool) {
        if exists {
            self.next.acls.insert(acl);
        } else {
            self.next.acls.remove(acl);
        }
        self.next.track_removal(|| Copied::Acl(acl.clone()), exists);
        self.changes.acls_changed = true;
    }

    fn set_quota(&mut self, entity: &Entity, kind: Kind, rate: Option<Rate>) {
        self.next.quotas.set(entity, kind, rate);
        self.next.track_removal(|| Copied::Quota(entity.clone(), kind), rate.is_some());
        self.changes.quotas_changed = true;
    }
}

/// Records about the tier.
impl MetadataDelta<'_> {
    fn set_tier_state(&mut self, partition: TopicIdPartition, state: Option<&TierState>) {
        match state {
            Some(state) => self.next.tier.states.insert_mut(partition, Arc::new(state.clone())),
            None => _ = self.next.tier.states.remove_mut(&partition),
        }
        self.changes.tiers_changed.insert(partition);
    }

    fn set_deleted_topic(
        &mut self,
        topic_id: TopicId,
        topic: Option<&DeletedTopic>,
    ) -> Result<(), MetadataError> {
        if self.next.topic_by_id(topic_id).is_some() {
            return inconsistent(format!("topic {topic_id} is recorded as deleted, but still exists"));
        }
        match topic {
            Some(topic) => self.next.tier.deleted_topics.insert_mut(topic_id, Arc::new(topic.clone())),
            None => {
                self.changes.tiers_changed.extend(self.next.tier.states_of(topic_id).map(|(id, _)| *id));
                self.next.tier.forget_topic(topic_id);
            }
        }
        Ok(())
    }
}

/// Records about links.
impl MetadataDelta<'_> {
    fn set_link(&mut self, name: &str, link: Option<&Link>) {
        self.next.links.set(name, link);
        self.changes.links_changed = true;
        self.resolve_all = true;
    }

    fn set_linked_topic(&mut self, id: TopicId, state: &LinkedTopic) -> Result<(), MetadataError> {
        self.edit_topic(id, |topic| {
            topic.link = Some(Arc::new(state.clone()));
            Ok(())
        })
    }
}
