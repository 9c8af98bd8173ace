//! Finds truncations of a source by its leader epochs, also where compaction has left no records to compare.
//!
//! An epoch is stored before anything is copied in it. So unless the source was truncated, that epoch ends there no earlier than the copy.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_controller::{LinkChange, LinkReport};
use chronik_core::feature_level::LINK_DETAILS_LEVEL;
use chronik_core::metadata::link::DIVERGED_ADVICE;
use chronik_protocol::ids::Offset;
use chronik_protocol::record_batch::BatchHeader;
use kafka_protocol::error::ResponseError;

use super::METADATA_UNAVAILABLE;
use super::copier::Copier;
use super::partition::PartitionCopy;
use super::source::{Leader, SourceClient, refusal};

/// The maximum number of partitions in one request to the controller.
const PARTITIONS_MAX: usize = 1000;
const PEEK_WAIT: Duration = Duration::from_millis(100);

impl Copier {
    /// The stored epoch (or -1) if it is older than the source leader's. Nothing may be copied from that leader yet.
    pub fn outdated_epoch(&self, copy: &PartitionCopy, leader: &Leader) -> Option<i32> {
        let (image, id) = (self.metadata.image(), copy.partition.id);
        let linked = image.topic_by_id(id.topic_id)?.active_link()?;
        let stored = linked.source_epochs.get(usize::try_from(id.partition).ok()?).copied().unwrap_or(-1);
        (image.feature_level() >= LINK_DETAILS_LEVEL && stored < leader.epoch).then_some(stored)
    }

    /// Checks the copies whose source has a new leader epoch for truncation, and stores the new epoch.
    pub async fn advance_epochs(&self, source: &mut SourceClient, copies: &[(&PartitionCopy, Leader)]) {
        let mut by_leader: BTreeMap<i32, Vec<(&PartitionCopy, i32, i32)>> = BTreeMap::new();
        for (copy, leader) in copies {
            if let Some(stored) = self.outdated_epoch(copy, leader) {
                copy.interrupt(None);
                by_leader.entry(leader.id).or_default().push((copy, stored, leader.epoch));
            }
        }
        for (leader, copies) in by_leader {
            for copies in copies.chunks(PARTITIONS_MAX) {
                if let Err(why) = self.advance_with(source, leader, copies).await {
                    copies.iter().for_each(|(copy, ..)| copy.interrupt(Some(why.clone())));
                }
            }
        }
    }

    /// Called if the source's leader lacks the stored epoch: either it had no records, or they are lost. Only the copy's last
    /// batch can tell which, so a warning is stored if the source has compacted that batch away.
    async fn warn_unless_comparable(
        &self,
        source: &mut SourceClient,
        leader: i32,
        copy: &PartitionCopy,
        end: Offset,
    ) -> Result<(), String> {
        let partition = copy.partition.id;
        let fetched =
            source.peek(leader, &[(&copy.partition.topic, partition.partition, end - 1)], PEEK_WAIT).await;
        let data = fetched.map_err(|e| source.failed(&e))?.into_values().next().unwrap_or_default();
        let first = match ResponseError::try_from_code(data.error_code) {
            None => BatchHeader::parse(&data.records.unwrap_or_default())
                .map_err(|_| "The source does not send the copy's last batch.")?,
            Some(ResponseError::OffsetOutOfRange) => return Ok(()),
            Some(error) => return Err(refusal(error, "Read").to_string()),
        };
        if first.base_offset < end && (first.record_count > 0 || first.has_producer()) {
            return Ok(());
        }
        let why = "After a change of its leader, the source has compacted away the last records of the copy. If it has had an unclean election, \
                   the copy may have records that it has lost: delete the topic here to copy it anew.";
        let change = LinkChange::Report {
            partition,
            leader_epoch: copy.epoch,
            report: LinkReport::Warning(why.to_owned()),
        };
        self.change(change).await.then_some(()).ok_or_else(|| METADATA_UNAVAILABLE.to_owned())
    }

    /// Advances the epochs of the copies of one source leader. Each comes with its stored epoch and the leader's current one.
    async fn advance_with(
        &self,
        source: &mut SourceClient,
        leader: i32,
        copies: &[(&PartitionCopy, i32, i32)],
    ) -> Result<(), String> {
        let mut queries = Vec::new();
        for (copy, stored, current) in copies.iter().filter(|(_, stored, _)| *stored >= 0) {
            queries.push((&*copy.partition.topic, copy.partition.id.partition, *stored, *current));
        }
        let ends = source.epoch_ends(leader, &queries).await;
        let (mut ends, mut checked) = (ends.map_err(|e| source.failed(&e))?, Vec::new());
        for (copy, stored, current) in copies {
            let (id, Some(log)) = (copy.partition.id, copy.partition.copied_log(copy.epoch)) else {
                continue;
            };
            match ends.remove(&(copy.partition.topic.to_string(), id.partition)) {
                Some(Err(e)) => copy.interrupt(Some(e.to_string())),
                Some(Ok((_, end))) if (0..log.end).contains(&end) => copy.fail(
                    format_args!("the source was truncated, and has no or other records at offset {end}, while the copy ends at {}", log.end),
                    DIVERGED_ADVICE,
                ),
                Some(Ok((epoch, _))) if (0..*stored).contains(&epoch) && log.end > 0 && copy.source_compaction().is_enabled => {
                    match self.warn_unless_comparable(source, leader, copy, log.end).await {
                        Ok(()) => checked.push((id, copy.epoch, *current)),
                        Err(why) => copy.interrupt(Some(why)),
                    }
                }
                _ => checked.push((id, copy.epoch, *current)),
            }
        }
        match checked.is_empty() || self.change(LinkChange::SourceEpochs(checked)).await {
            true => Ok(()),
            false => Err(METADATA_UNAVAILABLE.to_owned()),
        }
    }
}
