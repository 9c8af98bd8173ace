//! Ends the promotion of linked topics: completes or cancels it, and warns of records that the source receives afterwards.

use std::collections::BTreeMap;

use chronik_base_protocol::ids::{LeaderEpoch, Offset, TopicId, TopicIdPartition};
use chronik_logic_data::link::status::State;
use chronik_logic_data::metadata::link::{Link, LinkedTopic};
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};

use super::access::remove_fences;
use super::{Decided, Topic, update, with_state};
use crate::replicas::{NewEpoch, partition_change};

/// The part of the warning about late records by which stored warnings are recognized. It must not change.
const LATE_RECORDS_TEXT: &str = "on the source after the promotion";

/// The partitions that were found to have all records, with their leader epochs and ends then.
pub(super) type Complete = BTreeMap<TopicIdPartition, (LeaderEpoch, Offset)>;

/// Opens topics for clients. Each partition gets a new leader epoch, which ends the copy and separates the two
/// clusters' producers.
pub(super) fn promote(
    image: &MetadataImage,
    name: &str,
    topics: Vec<Topic<'_>>,
    complete: &Complete,
) -> Decided {
    let (mut records, warnings) =
        remove_fences(image, name, &topics.iter().map(|(topic, _)| &*topic.name).collect());
    for (topic, linked) in topics {
        for (number, p) in (0..).zip(&topic.partitions) {
            records.extend(partition_change(topic, number, p, p.clone(), NewEpoch::Always)?);
        }

        let epochs = topic.partitions.iter().map(|p| LeaderEpoch(p.leader_epoch.0.saturating_add(1)));
        let end = |partition: i32| Some(complete.get(&TopicIdPartition { topic_id: topic.id, partition })?.1);
        let source_ends = (0..).map_while(end).collect();
        let mut promoted = LinkedTopic { source_ends, ..linked.promoted(epochs) };
        if linked.has_diverged() {
            promoted = promoted.with_warning(
                "The topic differed from the source at the promotion, so the \
                source may have other records at the same offsets.",
            );
        }
        if let Some(why) = warnings.get(&*topic.name) {
            promoted = promoted.with_warning(why);
        }
        records.push(promoted.record(topic.id));
    }
    Ok(records)
}

/// Completes a promotion. Nothing happens unless the `complete` partitions are exactly the ones that are being promoted.
///
/// # Errors
/// If a partition has no epochs left.
pub fn finish_promotion(image: &MetadataImage, name: &str, complete: &Complete, now_ms: i64) -> Decided {
    let Some(link) = image.link(name) else { return Ok(Vec::new()) };
    let (topics, others): (Vec<_>, Vec<_>) =
        image.topics_of_link(name).partition(|(_, linked)| linked.state == State::Promoting);

    // Under another leader, a partition may have lost records since it was found complete.
    let mut epochs = BTreeMap::new();
    for (topic, _) in &topics {
        for (partition, p) in (0..).zip(&topic.partitions) {
            epochs.insert(TopicIdPartition { topic_id: topic.id, partition }, p.leader_epoch);
        }
    }
    let are_all_complete = epochs.into_iter().eq(complete.iter().map(|(id, (epoch, _))| (*id, *epoch)));

    let is_too_late = topics.iter().any(|(_, linked)| is_expired(linked, now_ms));
    let is_whole = link.state == State::Promoting;
    let leaves_topics_behind = is_whole && others.iter().any(|(topic, _)| topic.active_link().is_some());
    if !are_all_complete || is_too_late || leaves_topics_behind {
        return Ok(Vec::new());
    }

    let mut records = promote(image, name, topics, complete)?;
    records.extend(is_whole.then(|| Link { state: State::Promoted, ..Link::clone(link) }.record(name)));
    Ok(records)
}

/// Cancels the promotion of some topics, or with `None` of all. The promotion of a whole link is always cancelled for
/// all its topics.
pub(super) fn cancel(image: &MetadataImage, name: &str, some: Option<Vec<Topic<'_>>>) -> Vec<MetadataRecord> {
    let whole = image.link(name).filter(|link| link.state == State::Promoting);
    let topics = some.filter(|_| whole.is_none()).unwrap_or_else(|| image.topics_of_link(name).collect());
    let topics = topics.into_iter().filter(|(_, linked)| linked.state == State::Promoting);
    let link = whole.map(|link| Link { state: State::Mirroring, ..Link::clone(link) }.record(name));
    topics.filter_map(|topic| with_state(topic, State::Mirroring, None)).chain(link).collect()
}

fn is_expired(linked: &LinkedTopic, now_ms: i64) -> bool {
    linked.state == State::Promoting && linked.deadline_ms.is_some_and(|deadline_ms| deadline_ms <= now_ms)
}

/// Cancels the promotions whose deadline has passed.
pub fn expire_promotions(image: &MetadataImage, name: &str, now_ms: i64) -> Vec<MetadataRecord> {
    let expired: Vec<_> =
        image.topics_of_link(name).filter(|(_, linked)| is_expired(linked, now_ms)).collect();
    if expired.is_empty() { Vec::new() } else { cancel(image, name, Some(expired)) }
}

/// Whether the source is to be watched for records of this topic. One warning is enough until it is dismissed.
pub fn is_watched(linked: &LinkedTopic) -> bool {
    linked.state == State::Promoted
        && !linked.warning.as_ref().is_some_and(|text| text.contains(LATE_RECORDS_TEXT))
}

/// How far the source of a promoted topic was checked for late records.
pub struct Watched {
    pub topic_id: TopicId,
    /// The source's offsets up to which it was checked, by partition.
    pub ends: Vec<Offset>,
    /// The partition and offset of a record that was not copied.
    pub late: Option<(i32, Offset)>,
}

impl Watched {
    /// The record that stores this result; `None` if nothing changes.
    pub fn record(&self, image: &MetadataImage, link: &str) -> Option<MetadataRecord> {
        let topic = image.topic_by_id(self.topic_id)?;
        let linked = topic.link.as_deref().filter(|linked| linked.link == link && is_watched(linked))?;
        let mut next = LinkedTopic { source_ends: self.ends.clone(), ..linked.clone() };
        if let Some((partition, offset)) = self.late {
            next = next.with_warning(&format!(
                "There are uncopied records {LATE_RECORDS_TEXT}, such as offset {offset} of partition \
                 {partition}. Stop their producer if it still runs, and write them here again."
            ));
        }
        update((topic, linked), next)
    }
}
