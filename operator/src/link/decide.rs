//! Decides how a link has to change to match its spec. No I/O here.

use std::collections::BTreeSet;

use chronik_logic_data::link::LinkSpec;
use chronik_logic_data::link::status::{LinkStatus, Selection, State, TopicStatus, some_of};
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::crd::ChronikLink;
use crate::crd::link::{ChronikLinkSpec, Promotion};
use crate::crd::topic::TopicDeletionPolicy;
use crate::dependent::{Reason, Verdict};

/// How long the deletion of an object waits for the brokers, if it deletes no records. This outlasts a restart.
const DELETION_WAIT: SignedDuration = SignedDuration::from_mins(5);

/// A request to change the state of the link, or of some of its topics.
#[derive(Debug, PartialEq, Eq)]
pub struct Change {
    pub verb: &'static str,
    pub selection: Selection,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Removal {
    Delete { with_topics: bool },
    Pause,
}

pub fn definition(spec: &ChronikLinkSpec, source: String, source_config: Option<String>) -> LinkSpec {
    let default = LinkSpec::default();
    LinkSpec {
        source,
        source_config,
        topics: spec.topics.clone(),
        exclude_topics: spec.exclude_topics.clone().unwrap_or(default.exclude_topics),
        groups: spec.groups.clone().unwrap_or(default.groups),
        exclude_groups: spec.exclude_groups.clone().unwrap_or(default.exclude_groups),
        settings: spec.settings.clone().unwrap_or(default.settings),
        exclude_settings: spec.exclude_settings.clone().unwrap_or(default.exclude_settings),
        acls: spec.acls.clone().unwrap_or(default.acls),
        quotas: spec.quotas.clone().unwrap_or(default.quotas),
        throttle: spec.throttle_bytes_per_second.map(i64::unsigned_abs),
        replication_factor: spec.replicas.and_then(|replicas| replicas.try_into().ok()),
        skip_deleted: spec.skip_deleted,
    }
}

pub fn is_promoted(link: &LinkStatus) -> bool {
    link.state == State::Promoted
}

/// A new link that is promoted by force would leave empty topics that look complete.
pub fn check_creation(spec: &ChronikLinkSpec, link: Option<&LinkStatus>) -> Result<(), Verdict> {
    if link.is_none() && spec.promotion.as_ref().is_some_and(|promotion| promotion.force) {
        return Err(Verdict::new(
            Reason::Refused,
            "the cluster does not have this link, so there is nothing to promote by force. Remove spec.promotion to create it",
        ));
    }
    Ok(())
}

/// The change that needs no source: a forced promotion, or a pause.
pub fn stop(spec: &ChronikLinkSpec, link: &LinkStatus) -> Option<Change> {
    let forced = spec.promotion.as_ref().filter(|promotion| promotion.force);
    let pause = || (spec.paused && link.state.is_active()).then(|| whole("pause"));
    forced.and_then(|promotion| promote(promotion, link)).or_else(pause)
}

/// The changes for a link that is defined as the spec says.
pub fn changes(object: &ChronikLink, link: &LinkStatus) -> Vec<Change> {
    let spec = &object.spec;
    if spec.paused {
        return if link.state.is_active() { vec![whole("pause")] } else { Vec::new() };
    }

    let promotion = spec.promotion.as_ref();
    let is_whole = promotion.is_some_and(|promotion| promotion.topics.is_none());
    let is_new_spec =
        object.status.as_ref().is_none_or(|status| status.observed_generation != object.metadata.generation);
    let resume = match link.state {
        State::Paused => Some(whole("resume")),
        State::Promoting if !is_whole => Some(whole("resume")),
        _ => some_topics("resume", link, |topic| match topic.state {
            State::Promoting => !promotion.is_some_and(|promotion| selects(promotion, topic)),
            // The new spec may have removed the cause.
            State::Failed => is_new_spec,
            _ => false,
        }),
    };

    // Until the brokers have read the source, the link's list of topics is incomplete.
    let promote = promotion.filter(|_| link.is_current).and_then(|promotion| promote(promotion, link));
    resume.into_iter().chain(promote).collect()
}

pub fn removal(spec: &ChronikLinkSpec, link: &LinkStatus) -> Removal {
    let with_topics = spec.deletion_policy == TopicDeletionPolicy::Delete;
    if with_topics || link.topics.iter().all(|topic| topic.state == State::Promoted) {
        Removal::Delete { with_topics }
    } else {
        Removal::Pause
    }
}

/// For an object that is being deleted, whose link could not be paused or deleted. Returns the warning with which the
/// object goes.
///
/// # Errors
/// Why it waits, and how to end that.
pub fn give_up_removal(object: &ChronikLink, cause: Verdict, now: Timestamp) -> Result<String, Verdict> {
    let why = cause.message.trim_end_matches('.');
    let since = object.metadata.deletion_timestamp.as_ref().map_or(now, |time| time.0);
    let message = match object.spec.deletion_policy {
        TopicDeletionPolicy::Delete => format!(
            "the link cannot be deleted yet: {why}. To delete this object and keep the topics, set deletionPolicy to Retain"
        ),
        TopicDeletionPolicy::Retain if now.duration_since(since) < DELETION_WAIT => format!(
            "the link cannot be stopped yet: {why}. This object goes anyway {} minutes after its deletion",
            DELETION_WAIT.as_mins()
        ),
        TopicDeletionPolicy::Retain => {
            return Ok(format!(
                "the link stays on the brokers as it is, but without its credentials: {why}. Stop it with `chronik link pause`"
            ));
        }
    };
    Err(Verdict::new(cause.reason, message))
}

/// Topics that are listed together are promoted together, so a mistyped name stops all of them.
pub fn check_promotion(spec: &ChronikLinkSpec, link: &LinkStatus) -> Result<(), Verdict> {
    let known: BTreeSet<&String> = link.topics.iter().map(|topic| &topic.name).collect();
    let listed = spec.promotion.iter().flat_map(|promotion| promotion.topics.iter().flatten());
    let unknown = some_of(listed.filter(|name| !known.contains(name)).map(String::as_str));
    if unknown.is_empty() || !link.is_current {
        return Ok(());
    }
    Err(Verdict::new(
        Reason::Refused,
        format!("the link has no topic {unknown}. Correct spec.promotion.topics"),
    ))
}

fn promote(promotion: &Promotion, link: &LinkStatus) -> Option<Change> {
    let is_due = |state: State| state != State::Promoted && (promotion.force || state != State::Promoting);
    let mut change = match promotion.topics {
        None => is_due(link.state).then(|| whole("promote")),
        Some(_) => some_topics("promote", link, |topic| is_due(topic.state) && selects(promotion, topic)),
    }?;
    change.selection.force = promotion.force;
    Some(change)
}

fn selects(promotion: &Promotion, topic: &TopicStatus) -> bool {
    promotion.topics.as_ref().is_none_or(|names| names.contains(&topic.name))
}

fn whole(verb: &'static str) -> Change {
    Change { verb, selection: Selection::default() }
}

fn some_topics(
    verb: &'static str,
    link: &LinkStatus,
    wanted: impl Fn(&TopicStatus) -> bool,
) -> Option<Change> {
    // The dot is the only special character that the name of a topic can have.
    let names: Vec<String> = link
        .topics
        .iter()
        .filter(|topic| wanted(topic))
        .map(|topic| topic.name.replace('.', "\\."))
        .collect();
    (!names.is_empty())
        .then(|| Change { verb, selection: Selection { topics: Some(names.join("|")), force: false } })
}
