//! Says where the groups of a link's source are not copied, or will behave differently here.

use std::collections::BTreeSet;

use chronik_cluster_peer::message::link::GroupOffset;
use chronik_logic_data::link::status::{State, some_of};
use chronik_logic_data::metadata::link::Copied;
use chronik_logic_data::metadata::{ConfigResource, MetadataImage};

use super::source::SourceOffsets;

const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";

/// The groups of which the link has copied settings.
pub(super) fn with_copied_settings(image: &MetadataImage, link: &str) -> BTreeSet<String> {
    let groups = image.links().copied_by(link).filter_map(|item| match item {
        Copied::GroupSetting { group, .. } => Some(group.clone()),
        _ => None,
    });
    groups.collect()
}

/// The advice for groups whose settings the source refuses.
pub(super) fn unread_settings<'a>(groups: impl Iterator<Item = &'a String>) -> Option<String> {
    let groups = some_of(groups.map(String::as_str));
    (!groups.is_empty()).then(|| {
        format!(
            "The settings of {groups} cannot be read. Check that the link's user has DescribeConfigs on these groups."
        )
    })
}

/// What the workers of share groups should expect after a promotion.
pub(super) fn progress_notes(image: &MetadataImage, offsets: &SourceOffsets) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(groups) = share_groups_with(offsets, |_, start| start.offset < 0) {
        notes.push(format!(
            "The source has no start offset of {groups} in some partitions. There, they begin with the first record of the copy."
        ));
    }

    let lacks_dead_letters = |group: &str, start: &GroupOffset| {
        !stays_read_only(image, &start.topic)
            && dead_letter_topic(image, group).is_some_and(|topic| stays_read_only(image, topic))
    };
    if let Some(groups) = share_groups_with(offsets, lacks_dead_letters) {
        notes.push(format!(
            "The dead-letter topic of {groups} is a read-only copy. Promote it together with the topics that they read."
        ));
    }
    notes
}

/// Names the share groups that have a start offset for which the condition holds.
fn share_groups_with(offsets: &SourceOffsets, holds: impl Fn(&str, &GroupOffset) -> bool) -> Option<String> {
    let found =
        offsets.shared.iter().filter(|(group, starts)| starts.iter().any(|start| holds(group, start)));
    let names = some_of(found.map(|(group, _)| group.as_str()));
    (!names.is_empty()).then_some(names)
}

fn dead_letter_topic<'a>(image: &'a MetadataImage, group: &str) -> Option<&'a str> {
    let settings = image.config(&ConfigResource::Group(group.to_owned()))?;
    settings.get(DEAD_LETTER_TOPIC).map(String::as_str)
}

/// Whether a topic is a copy that is not being promoted.
fn stays_read_only(image: &MetadataImage, topic: &str) -> bool {
    let link = image.topic(topic).and_then(|topic| topic.active_link());
    link.is_some_and(|link| link.state != State::Promoting)
}
