//! Finds truncations of a source by its leader epochs, also where compaction has left no records to compare.
//!
//! An epoch is stored before anything is copied in it. So unless the source was truncated, that epoch ends there no
//! earlier than the copy.
//!
//! To *interrupt* the copy of a partition is to stop fetching it until it is opened again, with a problem to show or with
//! `None`.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::BatchHeader;
use chronik_logic_controller::{LinkChange, LinkReport};
use chronik_logic_data::metadata::link::DIVERGED_ADVICE;
use kafka_protocol::error::ResponseError;

use super::METADATA_UNAVAILABLE;
use super::copier::Copier;
use super::partition::PartitionCopy;
use super::source::{EpochQuery, Leader, SourceClient, refusal};

/// The maximum number of partitions in one request to the controller.
const PARTITIONS_MAX: usize = 1000;
const PEEK_WAIT: Duration = Duration::from_millis(100);

/// A copy whose leader on the source has a newer epoch than the stored one.
struct Outdated<'a> {
    copy: &'a PartitionCopy,
    /// -1 if none is stored yet.
    stored_epoch: i32,
    current_epoch: i32,
}

impl Copier {
    /// The stored epoch (or -1) if it is older than the source leader's. Nothing may be copied from that leader yet.
    pub fn outdated_epoch(&self, copy: &PartitionCopy, leader: &Leader) -> Option<i32> {
        let image = self.metadata.image();
        let id = copy.partition.id;
        let linked = image.topic_by_id(id.topic_id)?.active_link()?;
        let stored = linked.source_epochs.get(usize::try_from(id.partition).ok()?).copied().unwrap_or(-1);
        (stored < leader.epoch).then_some(stored)
    }

    /// Checks the copies whose source has a new leader epoch for truncation, and stores the new epoch.
    pub async fn advance_epochs(&self, source: &mut SourceClient, copies: &[(&PartitionCopy, Leader)]) {
        let mut by_leader: BTreeMap<i32, Vec<Outdated<'_>>> = BTreeMap::new();
        for (copy, leader) in copies {
            if let Some(stored_epoch) = self.outdated_epoch(copy, leader) {
                copy.interrupt(None);
                by_leader.entry(leader.id).or_default().push(Outdated {
                    copy,
                    stored_epoch,
                    current_epoch: leader.epoch,
                });
            }
        }

        for (leader, copies) in by_leader {
            for copies in copies.chunks(PARTITIONS_MAX) {
                if let Err(why) = self.advance_with(source, leader, copies).await {
                    for outdated in copies {
                        outdated.copy.interrupt(Some(why.clone()));
                    }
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

        // A batch that compaction has left can be compared with the copy's when that is opened.
        if first.base_offset < end && (first.record_count > 0 || first.has_producer()) {
            return Ok(());
        }

        let why = "After a change of its leader, the source has compacted away the last records of the \
                   copy. If it has had an unclean election, the copy may have records that it has lost: \
                   delete the topic here to copy it anew.";
        let change = LinkChange::Report {
            partition,
            leader_epoch: copy.epoch,
            report: LinkReport::Warning(why.to_owned()),
        };
        self.store(change).await
    }

    /// Checks the copies of one source leader for truncation, and stores that leader's epoch for those that pass. The
    /// others keep the stored epoch: a truncated one fails, and one that cannot be checked is interrupted.
    ///
    /// # Errors
    /// The problem to show for all `copies`, if the source cannot be asked or the epochs cannot be stored.
    async fn advance_with(
        &self,
        source: &mut SourceClient,
        leader: i32,
        copies: &[Outdated<'_>],
    ) -> Result<(), String> {
        // The source is asked where the stored epoch ends, for each copy that has one.
        let mut queries = Vec::new();
        for &Outdated { copy, stored_epoch, current_epoch } in copies {
            if stored_epoch >= 0 {
                let partition = copy.partition.id.partition;
                queries.push(EpochQuery {
                    topic: &copy.partition.topic,
                    partition,
                    epoch: stored_epoch,
                    current_epoch,
                });
            }
        }
        let mut ends = source.epoch_ends(leader, &queries).await.map_err(|e| source.failed(&e))?;

        let mut checked = Vec::new();
        for &Outdated { copy, stored_epoch, current_epoch } in copies {
            let id = copy.partition.id;
            // There is no log if this broker has stopped copying the partition in its own leader epoch, `copy.epoch`.
            let Some(log) = copy.partition.linked().copied_log(copy.epoch) else { continue };

            // There is no answer if no epoch was stored, or if the source is too old for the request.
            let verdict = match ends.remove(&(copy.partition.topic.to_string(), id.partition)) {
                None => Ok(()),
                Some(Err(e)) => Err(e.to_string()),
                // The stored epoch ends before the copy does. A negative end is unknown, and proves nothing.
                Some(Ok((_, end))) if (0..log.end).contains(&end) => {
                    let why = format!(
                        "the source was truncated, and has no or other records at offset {end}, while the \
                         copy ends at {}",
                        log.end
                    );
                    copy.fail(why, DIVERGED_ADVICE);
                    continue;
                }
                Some(Ok((epoch, _))) => {
                    // The source answers with an earlier epoch if it lacks the requested one, whose records may then be
                    // lost. Comparing the copy's last batch shows that, unless compaction has removed the batch.
                    let lacks_stored_epoch = (0..stored_epoch).contains(&epoch);
                    if lacks_stored_epoch && log.end > 0 && copy.source_compaction().is_enabled {
                        self.warn_unless_comparable(source, leader, copy, log.end).await
                    } else {
                        Ok(())
                    }
                }
            };

            match verdict {
                Ok(()) => checked.push((id, copy.epoch, current_epoch)),
                Err(why) => copy.interrupt(Some(why)),
            }
        }

        if checked.is_empty() {
            return Ok(());
        }
        self.store(LinkChange::SourceEpochs(checked)).await
    }

    /// Like [`Copier::change`], with the problem to show if the change is not accepted.
    async fn store(&self, change: LinkChange) -> Result<(), String> {
        if self.change(change).await { Ok(()) } else { Err(METADATA_UNAVAILABLE.to_owned()) }
    }
}
