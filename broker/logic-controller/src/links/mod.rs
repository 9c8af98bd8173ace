//! Cluster links: their creation, and the states of links and linked topics. `source`, `access` and `groups` make topics,
//! settings, ACLs and quotas follow the source, and `promotion` makes linked topics writable.

mod access;
mod group_notes;
mod groups;
mod promotion;
pub(crate) mod source;

use std::collections::BTreeSet;

use chronik_base_protocol::ids::{LeaderEpoch, Offset, TopicIdPartition};
use chronik_logic_data::link::status::{Selection, State, some_of};
use chronik_logic_data::link::{LinkSpec, check_name, topic_filter};
use chronik_logic_data::metadata::link::{DIVERGED_ADVICE, Link, LinkedTopic};
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord, TopicImage};
use kafka_protocol::error::ResponseError::{InvalidRequest, PolicyViolation, ResourceNotFound};
use serde::{Deserialize, Serialize};

use self::promotion::{Complete, cancel, promote};
pub use self::promotion::{Watched, expire_promotions, finish_promotion, is_watched};
use super::{ControllerError, TopicRef, delete_topics};
use crate::partitions::isr::{locate_in_epoch, reject};
use crate::quorum::producer_ids::move_to_own_range;

/// The number of links is limited, because each has connections to all brokers of its source.
const LINKS_MAX: usize = 100;

type Decided = Result<Vec<MetadataRecord>, ControllerError>;
type Topic<'a> = (&'a TopicImage, &'a LinkedTopic);

/// A change of one link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkChange {
    /// Creates the link, or replaces its definition.
    Put {
        spec: Box<LinkSpec>,
        source_cluster_id: String,
    },
    Pause(Selection),
    /// Resumes copying. Also retries failed topics, cancels a promotion, and dismisses warnings if it has nothing else to do.
    Resume(Selection),
    Promote(Selection),
    Delete {
        with_topics: bool,
    },
    /// A failure, a warning or aborts that the leader of a linked partition reports.
    Report {
        partition: TopicIdPartition,
        leader_epoch: LeaderEpoch,
        report: LinkReport,
    },
    /// A promotion that is cancelled at this time, in milliseconds.
    PromoteUntil(Selection, i64),
    /// Cancels a promotion.
    Cancel(Selection),
    /// Retries failed topics.
    Retry(Selection),
    /// Dismisses warnings.
    Dismiss(Selection),
    /// For each partition, its leader epoch here, and the source's leader epoch in which it is about to be copied.
    /// Ordered by topic.
    SourceEpochs(Vec<(TopicIdPartition, LeaderEpoch, i32)>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkReport {
    Failure(String),
    Warning(String),
    /// The first offsets of transactions that are to be aborted.
    Aborts(BTreeSet<Offset>),
}

/// The records that carry out a change of the link `name`.
///
/// # Errors
/// Why the change is refused, with the next step.
pub fn change_link(image: &MetadataImage, name: &str, change: &LinkChange) -> Decided {
    match change {
        LinkChange::Put { spec, source_cluster_id } => put(image, name, spec, source_cluster_id),
        LinkChange::Delete { with_topics } => {
            find_link(image, name)?;
            delete(image, name, *with_topics)
        }
        LinkChange::Promote(selection) => begin_promotion(image, name, selection, None),
        LinkChange::PromoteUntil(selection, deadline_ms) => {
            begin_promotion(image, name, selection, Some(*deadline_ms))
        }

        LinkChange::Pause(selection)
        | LinkChange::Resume(selection)
        | LinkChange::Cancel(selection)
        | LinkChange::Retry(selection)
        | LinkChange::Dismiss(selection)
            if selection.force =>
        {
            reject(InvalidRequest, "Only a promotion can be forced.")
        }
        LinkChange::Pause(selection) => set_state(image, name, selection, State::Paused, None),
        LinkChange::Resume(selection) => set_state(image, name, selection, State::Mirroring, None),
        LinkChange::Cancel(selection) => {
            find_link(image, name)?;
            Ok(cancel(image, name, Some(selected(image, name, selection)?)))
        }
        LinkChange::Retry(selection) => {
            find_link(image, name)?;
            retry(selected(image, name, selection)?)
        }
        LinkChange::Dismiss(selection) => {
            find_link(image, name)?;
            Ok(matching(image, name, selection)?.into_iter().filter_map(dismiss).collect())
        }

        // These come from the leaders of linked partitions. They identify topics by id, so `name` is not needed. A leader
        // stores the source's leader epoch before it copies in that epoch, to detect a truncation of the source later.
        LinkChange::SourceEpochs(epochs) => {
            let by_topic = epochs.chunk_by(|(one, ..), (next, ..)| one.topic_id == next.topic_id);
            Ok(by_topic.filter_map(|of_topic| raise_source_epochs(image, of_topic)).collect())
        }
        LinkChange::Report { partition, leader_epoch, report } => {
            store_report(image, *partition, *leader_epoch, report)
        }
    }
}

fn find_link<'a>(image: &'a MetadataImage, name: &str) -> Result<&'a Link, ControllerError> {
    match image.link(name) {
        Some(link) => Ok(link),
        None => reject(ResourceNotFound, format!("There is no link {name}.")),
    }
}

/// Begins to promote the selected topics. A forced promotion waits for no records, so it is complete at once.
fn begin_promotion(
    image: &MetadataImage,
    name: &str,
    selection: &Selection,
    deadline_ms: Option<i64>,
) -> Decided {
    let link = find_link(image, name)?;
    if link.state != State::Promoted && image.topics_of_link(name).next().is_none() {
        let why = format!("The link {name} has no topics to promote. See `chronik link status {name}`.");
        return reject(PolicyViolation, why);
    }
    if !selection.force {
        return set_state(image, name, selection, State::Promoting, deadline_ms);
    }

    let mut records = promote(image, name, selected(image, name, selection)?, &Complete::new())?;
    if selection.topics.is_none() {
        records.push(Link { state: State::Promoted, ..link.clone() }.record(name));
    }
    Ok(records)
}

/// Stores what the leader of a linked partition reports, unless the topic has been promoted meanwhile.
fn store_report(
    image: &MetadataImage,
    partition: TopicIdPartition,
    leader_epoch: LeaderEpoch,
    report: &LinkReport,
) -> Decided {
    let (topic, ..) = locate_in_epoch(image, partition, leader_epoch)?;
    let Some(linked) = topic.active_link() else { return Ok(Vec::new()) };

    let next = match report {
        LinkReport::Failure(why) => return Ok(fail(image, (topic, linked), why)),
        LinkReport::Warning(why) => linked.clone().with_warning(why),
        LinkReport::Aborts(starts) => {
            let mut next = linked.clone();
            next.aborts.extend(starts.iter().map(|start| (partition.partition, *start)));
            next
        }
    };
    Ok(update((topic, linked), next).into_iter().collect())
}

/// The record that gives a topic this state, unless it has it.
fn update((topic, linked): Topic<'_>, next: LinkedTopic) -> Option<MetadataRecord> {
    (next != *linked).then(|| next.record(topic.id))
}

fn raise_source_epochs(
    image: &MetadataImage,
    of_topic: &[(TopicIdPartition, LeaderEpoch, i32)],
) -> Option<MetadataRecord> {
    let topic = image.topic_by_id(of_topic.first()?.0.topic_id)?;
    let mut next = topic.active_link()?.clone();
    next.source_epochs.resize(topic.partitions.len(), -1);
    for (id, _, epoch) in of_topic.iter().filter(|(id, own, _)| locate_in_epoch(image, *id, *own).is_ok()) {
        let stored = next.source_epochs.get_mut(usize::try_from(id.partition).ok()?)?;
        *stored = (*stored).max(*epoch);
    }
    update((topic, topic.active_link()?), next)
}

/// Creates a link, or replaces its definition.
fn put(image: &MetadataImage, name: &str, spec: &LinkSpec, source_cluster_id: &str) -> Decided {
    check_name(name).and_then(|()| spec.check()).or_else(|why| reject(InvalidRequest, why))?;
    if source_cluster_id == image.cluster_id() {
        let why = "The source has the id of this cluster. A link needs another cluster: check the source's bootstrap servers.";
        return reject(PolicyViolation, why);
    }

    let state = match image.link(name) {
        Some(old) if old.state == State::Promoted => {
            return reject(
                PolicyViolation,
                format!("The link {name} is promoted. Delete it, or create another one."),
            );
        }
        Some(old) if old.source_cluster_id != source_cluster_id => {
            let old = &old.source_cluster_id;
            let why = format!(
                "The link copies from cluster {old}, but the source is {source_cluster_id}. Create another link."
            );
            return reject(PolicyViolation, why);
        }
        Some(old) if old.spec == *spec => return Ok(Vec::new()),
        Some(old) => old.state,
        None if image.links().links.size() >= LINKS_MAX => {
            return reject(PolicyViolation, format!("A cluster can have at most {LINKS_MAX} links."));
        }
        None => State::Mirroring,
    };

    let link = Link { spec: spec.clone(), source_cluster_id: source_cluster_id.to_owned(), state };
    Ok(move_to_own_range(image).into_iter().chain([link.record(name)]).collect())
}

/// The selected topics that are not promoted.
fn selected<'a>(
    image: &'a MetadataImage,
    name: &'a str,
    selection: &Selection,
) -> Result<Vec<Topic<'a>>, ControllerError> {
    Ok(matching(image, name, selection)?
        .into_iter()
        .filter(|(_, linked)| linked.state != State::Promoted)
        .collect())
}

fn matching<'a>(
    image: &'a MetadataImage,
    name: &'a str,
    selection: &Selection,
) -> Result<Vec<Topic<'a>>, ControllerError> {
    let mut topics: Vec<Topic<'_>> = image.topics_of_link(name).collect();
    if let Some(expression) = &selection.topics {
        let filter = topic_filter(expression).or_else(|why| reject(InvalidRequest, why))?;
        topics.retain(|(topic, _)| filter.is_match(&topic.name));
        if topics.is_empty() {
            return reject(
                ResourceNotFound,
                format!("The link {name} has no topic that matches {expression:.100}."),
            );
        }
    }
    Ok(topics)
}

/// Pauses, resumes (`State::Mirroring`) or begins to promote the selected topics. A promotion ends the copying of a topic
/// and makes it writable; a forced one does not come here. Resuming also retries failed topics and cancels promotions. If
/// the selection has no list of topics, the link itself gets the state, too. Only a promotion can have a `deadline_ms`.
fn set_state(
    image: &MetadataImage,
    name: &str,
    selection: &Selection,
    state: State,
    deadline_ms: Option<i64>,
) -> Decided {
    let link = find_link(image, name)?;
    if link.state == State::Promoted {
        // A request for a promotion may be repeated.
        if state == State::Promoting {
            return Ok(Vec::new());
        }
        return reject(PolicyViolation, format!("The link {name} is promoted, and copies nothing any more."));
    }

    let topics = selected(image, name, selection)?;
    let failed = topics.iter().filter(|(_, linked)| linked.state == State::Failed);
    let failed = some_of(failed.map(|(topic, _)| &*topic.name));
    if state == State::Promoting && !failed.is_empty() {
        let why = format!(
            "The copy of {failed} has failed. Follow the advice of `chronik link status {name}`, or promote by force."
        );
        return reject(PolicyViolation, why);
    }

    // Resuming dismisses warnings only if it has nothing else to do: whoever resumes one topic may not have seen the
    // warnings of the others.
    let dismisses = topics.iter().all(|(_, linked)| linked.state == State::Mirroring);
    let changed = topics.into_iter().filter_map(|(topic, linked)| match (linked.state, state) {
        (State::Mirroring, State::Mirroring) if dismisses => dismiss((topic, linked)),
        // A pause must not hide a failure, and a copy that has diverged from its source stays failed.
        (State::Failed, _) if state == State::Paused || linked.has_diverged() => None,
        _ => with_state((topic, linked), state, deadline_ms),
    });
    let mut records: Vec<_> = changed.collect();

    if selection.topics.is_none() && link.state != state {
        records.push(Link { state, ..link.clone() }.record(name));
    }
    Ok(records)
}

fn with_state(topic: Topic<'_>, state: State, deadline_ms: Option<i64>) -> Option<MetadataRecord> {
    update(topic, LinkedTopic { state, failure: None, deadline_ms, ..topic.1.clone() })
}

fn dismiss(topic: Topic<'_>) -> Option<MetadataRecord> {
    update(topic, LinkedTopic { warning: None, ..topic.1.clone() })
}

fn retry(topics: Vec<Topic<'_>>) -> Decided {
    let failed = topics.into_iter().filter(|(_, linked)| linked.state == State::Failed);
    let (diverged, others): (Vec<Topic<'_>>, Vec<Topic<'_>>) =
        failed.partition(|(_, linked)| linked.has_diverged());
    if others.is_empty() && !diverged.is_empty() {
        let names = some_of(diverged.iter().map(|(topic, _)| &*topic.name));
        return reject(
            PolicyViolation,
            format!("The copy of {names} differs from the source. {DIVERGED_ADVICE}"),
        );
    }
    Ok(others.into_iter().filter_map(|topic| with_state(topic, State::Mirroring, None)).collect())
}

/// Stops the copy of a topic. Topics that are promoted together stay together, so this cancels its promotion for all of them.
pub(super) fn fail(image: &MetadataImage, (topic, linked): Topic<'_>, why: &str) -> Vec<MetadataRecord> {
    let failed = LinkedTopic {
        state: State::Failed,
        failure: Some(why.to_owned()),
        deadline_ms: None,
        ..linked.clone()
    };
    if linked.has_diverged() || !linked.state.is_active() && !failed.has_diverged() {
        return Vec::new();
    }
    let mut records =
        if linked.state == State::Promoting { cancel(image, &linked.link, None) } else { Vec::new() };
    records.push(failed.record(topic.id));
    records
}

fn delete(image: &MetadataImage, name: &str, with_topics: bool) -> Decided {
    let topics = selected(image, name, &Selection::default())?;
    if !with_topics && !topics.is_empty() {
        let names = some_of(topics.iter().map(|(topic, _)| &*topic.name));
        return reject(
            PolicyViolation,
            format!("The link has read-only topics: {names}. Promote them first, or add --delete-topics."),
        );
    }

    let ids: Vec<TopicRef> = topics.iter().map(|(topic, _)| TopicRef::Id(topic.id)).collect();
    let (mut records, results) = delete_topics(image, &ids);
    for deleted in results {
        let topic = deleted.name.unwrap_or_default();
        deleted.result.or_else(|e| reject(PolicyViolation, format!("Topic {topic}: {e}")))?;
    }

    // Promoted topics are detached, so that a later link of this name does not take them for its own.
    for (topic, linked) in image.topics_of_link(name).filter(|(topic, _)| topic.active_link().is_none()) {
        records.push(
            LinkedTopic { link: String::new(), source_ends: Vec::new(), warning: None, ..linked.clone() }
                .record(topic.id),
        );
    }
    records.push(MetadataRecord::Link { name: name.to_owned(), link: None });
    Ok(records)
}

#[cfg(test)]
mod tests;
