//! Finds the copied offsets that the source no longer has. Their groups would skip records after a promotion.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use chronik_cluster_coordinators::coordinator;
use chronik_cluster_peer::message::link::{ControllerReport, GroupOffset, LinkRequest, LinkResponse};
use chronik_logic_coordinators::group::{Answer, Call, GroupPartitions};
use chronik_logic_coordinators::share::ShareKey;
use chronik_logic_coordinators::share::state::Shard;
use chronik_logic_data::internal_topics::{OFFSETS_TOPIC, SHARE_STATE_TOPIC};
use chronik_logic_data::link::Filters;
use chronik_logic_data::metadata::MetadataImage;

use super::LinkService;
use super::held_offsets::{Kind, Partition};
use super::source::{SourceClient, SourceOffsets, Topology};

const LIST_LIMIT: Duration = Duration::from_secs(5);

/// The offsets that the coordinators here have from a link.
#[derive(Default)]
pub(super) struct CopiedGroups {
    pub partitions: GroupPartitions,
    /// Whether all coordinators have answered.
    is_complete: bool,
}

impl CopiedGroups {
    /// Whether it is certain that the group has no copied offset in the partition.
    pub fn lacks(&self, group: &str, (topic, index): &Partition) -> bool {
        let listed = self.partitions.get(group).and_then(|topics| topics.get(topic));
        self.is_complete && listed.is_none_or(|indexes| !indexes.contains(index))
    }
}

/// Whether the link copies this partition now. A topic that was deleted on the source stays here, with its offsets.
fn is_copied(image: &MetadataImage, topology: &Topology, topic: &str, partition: i32) -> bool {
    let Some(linked) = image.topic(topic).and_then(|topic| topic.active_link()) else { return false };
    linked.state.is_active() && topology.leader(topic, linked.source_id, partition).is_ok()
}

/// The topics of `copied` in which the source has answered that a share group has no offsets.
pub(super) fn missing_share_offsets(
    copied: GroupPartitions,
    source: &SourceOffsets,
) -> BTreeMap<String, Vec<GroupOffset>> {
    let missing = copied.into_iter().filter_map(|(group, topics)| {
        let listed: BTreeSet<&String> = source.shared.get(&group)?.iter().map(|start| &start.topic).collect();
        let gone = topics.into_keys().filter(|topic| !listed.contains(topic));
        let deletion = |topic| GroupOffset { topic, partition: 0, offset: -1, metadata: String::new() };
        Some((group, gone.map(deletion).collect()))
    });
    missing.collect()
}

impl LinkService {
    /// Fills [`SourceOffsets::deleted`] with the `copied` offsets of groups that the source no longer has.
    ///
    /// # Errors
    /// If the source cannot be read. `offsets.deleted` may then have entries that are not fully checked.
    pub(super) async fn find_deleted_offsets(
        &self,
        copied: &GroupPartitions,
        filters: &Filters,
        source: &mut SourceClient,
        topology: &Topology,
        offsets: &mut SourceOffsets,
    ) -> Result<()> {
        let image = self.metadata.image();
        // An offset that is missing in the source's listing, `offsets.committed`, may only be hidden by missing rights. So
        // `confirm_deleted` asks for it by name, and adds it to `offsets.deleted` if it is really gone.
        for (group, topics) in copied.iter().filter(|(group, _)| filters.has_group(group)) {
            let listed = offsets.committed.get(group).into_iter().flatten();
            let listed: BTreeSet<_> =
                listed.map(|offset| (offset.topic.as_str(), offset.partition)).collect();
            let mut topics = topics.clone();
            topics.retain(|topic, partitions| {
                partitions.retain(|index| {
                    !listed.contains(&(topic, *index)) && is_copied(&image, topology, topic, *index)
                });
                !partitions.is_empty()
            });
            if !topics.is_empty() {
                source.confirm_deleted(topology, group, topics, offsets).await?;
            }
        }

        let deleted = offsets.deleted.values().chain(offsets.deleted_shared.values());
        let topics: BTreeSet<&str> = deleted.flatten().map(|offset| offset.topic.as_str()).collect();
        if !topics.is_empty() {
            // The source may have deleted a topic since `topology` was read. The offsets of such a topic stay here.
            let topology = source.topology(Some(topics.into_iter().collect())).await?;
            for of_group in offsets.deleted.values_mut().chain(offsets.deleted_shared.values_mut()) {
                of_group.retain(|offset| is_copied(&image, &topology, &offset.topic, offset.partition));
            }
        }
        Ok(())
    }

    /// The offsets that the coordinators on this broker have from this link; `None` if one cannot answer.
    pub(super) async fn list_copied(&self, link: String) -> Option<GroupPartitions> {
        let listed =
            coordinator::gather(self.groups.call_all(&Call::ListCopied(link)), |answer| match answer {
                Answer::ListCopied(groups) => Some(groups.into_iter().collect()),
                _ => None,
            });
        listed.await.ok().map(|groups| groups.into_iter().collect())
    }

    /// The partitions in which groups of this kind have their offsets from this link.
    pub(super) async fn copied_groups(
        &self,
        kind: Kind,
        link: &str,
        report: &mut ControllerReport,
    ) -> CopiedGroups {
        let (request, name, topic) = match kind {
            Kind::Consumer => (LinkRequest::ListCopied(link.to_owned()), "consumer", OFFSETS_TOPIC),
            Kind::Share => (LinkRequest::ListCopiedShares(link.to_owned()), "share", SHARE_STATE_TOPIC),
        };
        let image = self.metadata.image();
        let has_leaders = image
            .topic(topic)
            .is_none_or(|topic| topic.partitions.iter().all(|p| image.broker(p.leader).is_some()));
        let mut all = CopiedGroups { partitions: GroupPartitions::new(), is_complete: has_leaders };

        for (broker, answer) in self.ask_all(request, LIST_LIMIT).await {
            if let Some(LinkResponse::Listed(Some(copied))) = answer {
                all.partitions.extend(copied);
            } else {
                all.is_complete = false;
                report.problems.push(format!(
                    "The {name} groups on broker {broker} cannot be read. The link tries again."
                ));
            }
        }
        all
    }

    /// The share groups of [`Self::copied_groups`] that this broker coordinates; `None` while some are being loaded.
    pub(super) async fn list_copied_shares(&self, link: &str) -> Option<GroupPartitions> {
        let image = self.metadata.image();
        let mut groups = GroupPartitions::new();
        for ShareKey { group, partition } in
            self.share_states.coordinator.inspect_all(Shard::copied).await?.concat()
        {
            if let Some(topic) = image.topic_by_id(partition.topic_id)
                && topic.active_link().is_some_and(|linked| linked.link == link)
            {
                let topics = groups.entry(group).or_default();
                topics.entry(topic.name.to_string()).or_default().push(partition.partition);
            }
        }
        Some(groups)
    }
}
