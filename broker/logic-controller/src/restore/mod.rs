//! Metadata that comes from the tier: the restore of another cluster's topics, settings, ACLs and links, the undeletion of a
//! topic, and a backup that is newer than a recovered quorum (`newer_backup`). The leaders of such topics continue at the tier's
//! end.
//!
//! The *tier* is the object store that has the records of partitions and the backups of the metadata. In this file, `source` is
//! the metadata in the backup, and `image` is that of the cluster which is being changed. A partition's *state* is its
//! [`TierState`], which says what the tier has of it.

pub(crate) mod newer_backup;

use std::collections::BTreeMap;

use chronik_base_protocol::ids::{BrokerEpoch, BrokerId, LeaderEpoch, ProducerId, TopicId, TopicIdPartition};
use chronik_logic_data::internal_topics::{INTERNAL_TOPICS, TRANSACTIONS_TOPIC};
use chronik_logic_data::link::status::State;
use chronik_logic_data::metadata::config::leader_racks;
use chronik_logic_data::metadata::config::tier::ADOPTED;
use chronik_logic_data::metadata::image::ConfigMap;
use chronik_logic_data::metadata::link::{Link, LinkedTopic};
use chronik_logic_data::metadata::tier::Restore;
use chronik_logic_data::metadata::{ConfigResource, MetadataImage, MetadataRecord, TopicImage};
use chronik_logic_data::tier::TierState;
use kafka_protocol::error::ResponseError;

use super::placement::place;
use super::topics::{NewPartition, check_new_name};
use super::{ControllerError, is_active};
use crate::partitions::isr::reject;
use crate::partitions::tier::next_generation;
use crate::quorum::recovery::{SKIPPED_EPOCHS, SKIPPED_PRODUCER_IDS};
use crate::replicas::{ChosenBy, manual_assignment};
use crate::topics::capacity::Capacity;

/// Records that have to be written together.
pub type Step = Vec<MetadataRecord>;

/// A topic to create.
struct Definition<'a> {
    name: &'a str,
    id: TopicId,
    replicas: usize,
    settings: Option<&'a ConfigMap>,
    link: Option<LinkedTopic>,
    /// The first leader epoch and the state of each partition.
    partitions: Vec<(LeaderEpoch, Option<TierState>)>,
    /// The replicas that a person has chosen, by partition. They apply if all of these brokers can take replicas.
    manual: BTreeMap<i32, &'a [BrokerId]>,
}

impl Definition<'_> {
    /// The step for the topic, then one for each partition.
    fn steps(&self, image: &MetadataImage) -> Result<Vec<Step>, ControllerError> {
        let topic_id = self.id;
        let factor = self.replicas.min(image.uncordoned().count());
        let mut topic = vec![MetadataRecord::Topic { name: self.name.to_string(), topic_id }];
        topic.extend(self.link.clone().map(|linked| linked.record(topic_id)));
        if factor < self.replicas {
            // The topic gets its other replicas when more brokers have joined.
            topic.push(MetadataRecord::WantedReplicas { topic_id, count: u16::try_from(self.replicas).ok() });
        }
        topic.extend(self.settings.into_iter().flatten().map(|(name, value)| MetadataRecord::Config {
            resource: ConfigResource::Topic(self.name.to_string()),
            name: name.clone(),
            value: Some(value.clone()),
        }));

        let factor = i16::try_from(factor).unwrap_or(i16::MAX);
        // The topic's id serves as the random number that selects the first leader.
        let placed = place(
            image,
            0..self.partitions.len(),
            factor,
            &leader_racks(self.settings),
            topic_id.0.as_u128(),
        )?;

        let mut steps = vec![topic];
        let takes_replicas = |id: &BrokerId| is_active(image, *id) && !image.is_cordoned(*id);
        for ((partition, placed), (epoch, state)) in (0..).zip(placed).zip(&self.partitions) {
            let id = TopicIdPartition { topic_id, partition };
            // The replicas that a person has chosen win over the computed placement, if all of their brokers can take replicas.
            let manual = self.manual.get(&partition).filter(|replicas| replicas.iter().all(takes_replicas));
            let replicas = manual.map_or(placed, |replicas| replicas.to_vec());
            // A partition whose replicas are all fenced cannot be created. The later ones are left out too, to leave no gap.
            let Some(new) = NewPartition::new(image, replicas) else { break };

            let mut step = Step::new();
            step.extend(state.as_ref().map(|state| moved(image, id, state)));
            step.push(new.record_in(*epoch, topic_id, partition));
            step.extend(manual.map(|_| manual_assignment(id, ChosenBy::Person)));
            steps.push(step);
        }
        Ok(steps)
    }
}

/// The record for a state that comes from another cluster or topic.
pub(super) fn moved(image: &MetadataImage, partition: TopicIdPartition, state: &TierState) -> MetadataRecord {
    let is_for_earlier_time =
        image.tier().restore.as_ref().is_some_and(|restore| !restore.is_complete && restore.at_ms.is_some());
    let copy_until =
        state.readable().filter(|_| is_for_earlier_time).map(|page| page.extent.end).or(state.copy_until);
    let state = TierState {
        generation: next_generation(image),
        mark: None,
        is_marked: false,
        copy_until,
        ..state.without_losses_after_end()
    };
    MetadataRecord::Tier { partition, state: Some(Box::new(state)) }
}

/// How many more brokers have to run before the topics are placed.
pub fn brokers_awaited(image: &MetadataImage) -> usize {
    let running = image.brokers().keys().filter(|id| is_active(image, **id)).count();
    usize::from(image.expected_brokers()).saturating_sub(running)
}

/// The steps that are left to restore a cluster from the `source`'s backup. The new cluster keeps the users and WAL profiles
/// that it was started with.
///
/// # Errors
/// If no broker can take replicas.
pub fn restore_steps(
    image: &MetadataImage,
    source: &MetadataImage,
    now_ms: i64,
) -> Result<Vec<Step>, ControllerError> {
    let mut steps: Vec<Step> =
        cluster_records(image, source).into_iter().map(|record| vec![record]).collect();

    let mut topics: Vec<_> = source.topics().filter(|topic| &*topic.name != TRANSACTIONS_TOPIC).collect();
    // Coordinators remove the progress of groups in topics that do not exist.
    topics.sort_by_key(|topic| topic.is_internal);
    for topic in topics {
        // An interrupted restore continues after the steps that it has written: one for the topic, one for each partition.
        let written = image.topic_by_id(topic.id).map_or(0, |begun| 1 + begun.partitions.len());
        steps.extend(topic_steps(image, source, topic)?.into_iter().skip(written));
    }

    let complete = image.tier().restore.clone().map(|restore| Restore {
        is_complete: true,
        cleanup_paused_ms: restore.cleanup_paused_ms.map(|_| now_ms),
        ..restore
    });
    steps.push(complete.into_iter().map(MetadataRecord::Restore).collect());
    Ok(steps)
}

/// The records for all that the new cluster takes over from the `source` apart from the topics: settings, users, ACLs, quotas,
/// WAL profiles, links, producer ids and deleted topics. What an interrupted restore has written is left out, except for
/// ACLs and quotas, which are written again.
fn cluster_records(image: &MetadataImage, source: &MetadataImage) -> Vec<MetadataRecord> {
    let mut records: Vec<_> =
        source.to_records().into_iter().filter(|record| is_missing(image, record)).collect();

    // Cluster links come back, and the active ones are paused.
    for (name, link) in source.links().links.iter().filter(|(name, _)| image.link(name).is_none()) {
        records.push(Link { state: paused(link.state), ..Link::clone(link) }.record(name));
    }
    // Each link remembers what it has copied, such as ACLs and quotas, so that it removes only its own.
    for name in source.links().links.keys() {
        let missing = source.links().copied_by(name).filter(|item| !image.links().has_copied(name, item));
        records.extend(missing.map(|item| item.clone().record(name)));
    }

    // The settings from the source's configuration file (`local`) become live settings, which are defaults for all brokers in
    // the metadata. A live setting of either cluster wins over them, and so does this broker's own file.
    let resource = ConfigResource::BrokerDefault;
    for (name, value) in source.local().settings.iter() {
        let is_live_in = |image: &MetadataImage| {
            image.config(&resource).is_some_and(|settings| settings.contains_key(name))
        };
        if !is_live_in(image) && !is_live_in(source) && !image.local().settings.contains_key(name) {
            records.push(MetadataRecord::Config {
                resource: resource.clone(),
                name: name.clone(),
                value: Some(value.clone()),
            });
        }
    }

    // The source may have given out more producer ids after its backup, so many are skipped. No broker gets the skipped ids,
    // which is what the id and the epoch -1 stand for.
    let next_producer_id = ProducerId(source.next_producer_id().0.saturating_add(SKIPPED_PRODUCER_IDS));
    if image.next_producer_id() < next_producer_id {
        records.push(MetadataRecord::ProducerIds {
            broker_id: BrokerId(-1),
            broker_epoch: BrokerEpoch(-1),
            next_producer_id,
        });
    }

    // Deleted topics keep their states in the tier, so that they can still be undeleted.
    for topic_id in source.tier().deleted_topics.keys() {
        let missing =
            source.tier().states_of(*topic_id).filter(|(id, _)| !image.tier().states.contains_key(id));
        records.extend(missing.map(|(id, state)| moved(image, *id, state)));
    }
    records
}

/// The step that restores a topic of the `source`, then one for each of its partitions.
fn topic_steps(
    image: &MetadataImage,
    source: &MetadataImage,
    topic: &TopicImage,
) -> Result<Vec<Step>, ControllerError> {
    let id_of = |partition| TopicIdPartition { topic_id: topic.id, partition };
    let state_of = |partition| source.tier().states.get(&id_of(partition)).map(|state| &**state);

    let mut partitions = Vec::new();
    let mut manual = BTreeMap::new();
    for (number, p) in (0..).zip(&topic.partitions) {
        // Records that DeleteRecords has only hidden so far come back. An application may have deleted them after processing
        // them, and the backup may lack the output that it wrote to other topics.
        let state = state_of(number).map(|state| TierState { pending_start: None, ..state.clone() });
        // The source may have used more leader epochs after its backup, and clients ignore a leader with a lower one.
        partitions.push((LeaderEpoch(p.leader_epoch.0.saturating_add(SKIPPED_EPOCHS)), state));
        if p.is_manual {
            manual.insert(number, p.target());
        }
    }

    // The source may itself have been restored onto too few brokers.
    let wanted_replicas = source.wanted_replicas().get(&topic.id).copied().unwrap_or(0);
    let definition = Definition {
        name: &topic.name,
        id: topic.id,
        replicas: topic.partitions.first().map_or(1, |p| p.target().len()).max(wanted_replicas.into()),
        settings: source.config(&ConfigResource::Topic(topic.name.to_string())),
        link: topic
            .link
            .as_deref()
            .map(|linked| LinkedTopic { state: paused(linked.state), ..linked.clone() }),
        partitions,
        manual,
    };
    let mut steps = definition.steps(image)?;
    if topic.kafka_placement {
        // Group ids must map to the same partitions of this internal topic as they did in the source.
        steps[0].push(MetadataRecord::KafkaPlacement { topic_id: topic.id });
    }

    // Each partition's step records where its restored records end. Coordinators lower the offsets of groups to these ends.
    // `earlier` has the ends from previous restores, if the source was itself restored.
    for (number, step) in (0..).zip(&mut steps[1..]) {
        if let Some(end) = state_of(number).map(TierState::end).filter(|end| *end > 0) {
            let partition = id_of(number);
            let earlier = source.tier().restored_ends(partition).to_vec();
            step.push(MetadataRecord::RestoredEnd { partition, end, earlier });
        }
    }
    Ok(steps)
}

/// The record that ends the [pause of retention and compaction](Restore::cleanup_paused_ms), if there is one.
pub fn resume_cleanup(image: &MetadataImage) -> Vec<MetadataRecord> {
    let paused = image.tier().restore.iter().filter(|restore| restore.cleanup_paused_ms.is_some());
    paused
        .map(|restore| MetadataRecord::Restore(Restore { cleanup_paused_ms: None, ..restore.clone() }))
        .collect()
}

/// A restore may be a drill, which must not put load on the sources of links.
fn paused(state: State) -> State {
    if state.is_active() { State::Paused } else { state }
}

/// Whether this is a record that is taken over as it is, and the new cluster still lacks it.
fn is_missing(image: &MetadataImage, record: &MetadataRecord) -> bool {
    match record {
        MetadataRecord::Config { resource: ConfigResource::Topic(_), .. } => false,
        // The new cluster may be a drill.
        MetadataRecord::Config { name, .. } if name == ADOPTED => false,
        // A value that is there already comes from a broker's file, which the source's live setting had overruled.
        MetadataRecord::Config { resource, name, value } => {
            image.config(resource).and_then(|settings| settings.get(name)) != value.as_ref()
        }
        MetadataRecord::WalProfile { name, .. } => {
            let built_in = chronik_logic_data::flow::profile::built_in()
                .remove(name.as_str())
                .map(|(profile, _)| profile);
            image.wal_profile(name).map(|profile| &**profile) == built_in.as_ref()
        }
        MetadataRecord::ScramCredential { user, mechanism, .. } => {
            image.users().get(user, *mechanism).is_none()
        }
        MetadataRecord::DeletedTopic { topic_id, .. } => !image.tier().deleted_topics.contains_key(topic_id),
        MetadataRecord::Acl { .. } | MetadataRecord::Quota { .. } => true,
        _ => false,
    }
}

/// Brings a deleted topic back, with the records that it has in the tier. It gets `new_id`, because brokers and coordinators have
/// removed all that belongs to the old one.
///
/// # Errors
/// If its grace period is over, or the name cannot be used.
pub fn undelete_topic(
    image: &MetadataImage,
    old_id: TopicId,
    name: &str,
    new_id: TopicId,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let Some(topic) = image.tier().deleted_topics.get(&old_id).filter(|topic| !topic.is_expired) else {
        let why =
            "The topic is not in the tier any more: its grace period is over, or it was already undeleted.";
        return reject(ResponseError::UnknownTopicId, why);
    };
    if INTERNAL_TOPICS.contains(&name) {
        return reject(ResponseError::InvalidTopicException, format!("{name} is an internal topic."));
    }
    check_new_name(image, image, name)?;

    let state_of = |partition| {
        let state = image.tier().states.get(&TopicIdPartition { topic_id: old_id, partition });
        state.map(|state| TierState::clone(state))
    };
    let numbers = (0..).take(topic.partitions);
    // This epoch is greater than those of all partitions of the deleted topic.
    let leader_epoch = LeaderEpoch(topic.leader_epoch);
    let definition = Definition {
        name,
        id: new_id,
        replicas: topic.replicas,
        settings: Some(&topic.settings),
        // A topic that a cluster link had copied comes back promoted: it is writable, and follows its source no more.
        link: topic.link.as_ref().map(|linked| linked.promoted(numbers.clone().map(|_| leader_epoch))),
        partitions: numbers.map(|number| (leader_epoch, state_of(number))).collect(),
        manual: BTreeMap::new(),
    };
    let mut records = definition.steps(image)?.concat();

    if image.tier().cleanup_paused_ms().is_some() {
        // Retention and compaction are paused for restored records. `RestoredEnd` makes the undeleted ones count as such.
        for (old, state) in image.tier().states_of(old_id).filter(|(_, state)| state.end() > 0) {
            let partition = TopicIdPartition { topic_id: new_id, partition: old.partition };
            records.push(MetadataRecord::RestoredEnd { partition, end: state.end(), earlier: Vec::new() });
        }
    }

    // If the cluster has room for the partitions, the topic leaves the list of deleted topics. That also removes the states
    // under its old id.
    Capacity::of(image).with(&records)?;
    records.push(MetadataRecord::DeletedTopic { topic_id: old_id, topic: None });
    Ok(records)
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::metadata::config::MIN_IN_SYNC;
    use chronik_logic_data::tier::Backup;

    use super::*;
    use crate::testing::{apply, brokers, partition, replicated, with_setting};

    fn restored(new: &MetadataImage, source: &MetadataImage) -> MetadataImage {
        let backup = Backup::of(source, 0, None).image().unwrap();
        apply(new, &restore_steps(new, &backup, 0).unwrap().concat())
    }

    #[test]
    fn a_live_setting_replaces_the_one_that_the_second_broker_has_taken_from_a_file() {
        let with = |value| with_setting(&brokers(2), ConfigResource::BrokerDefault, MIN_IN_SYNC, value);
        let image = restored(&with("1"), &with("2"));
        assert_eq!(image.config(&ConfigResource::BrokerDefault).unwrap()[MIN_IN_SYNC], "2");
    }

    #[test]
    fn an_assignment_by_hand_is_restored_if_its_brokers_are_there() {
        let source = replicated(&brokers(3), "t", &[3, 1], 1);
        let same = restored(&brokers(3), &source);
        assert_eq!(
            (&partition(&same).replicas, partition(&same).is_manual),
            (&partition(&source).replicas, true)
        );
        let smaller = restored(&brokers(2), &source);
        assert_eq!((partition(&smaller).replicas.len(), partition(&smaller).is_manual), (2, false));
    }

    #[test]
    fn the_replication_factor_survives_a_restore_onto_too_few_brokers() {
        let small = restored(&brokers(1), &replicated(&brokers(3), "t", &[1, 2, 3], 2));
        assert_eq!(partition(&small).replicas.len(), 1);
        assert_eq!(partition(&restored(&brokers(3), &small)).replicas.len(), 3);
    }
}
