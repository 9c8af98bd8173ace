//! The state of a partition in the tier, as the metadata records it, and the changes that its leader can request. The
//! public path of these types is [`crate::tier`].
//!
//! The *tier* is the object store to which leaders upload their logs, and the *head* describes a partition's records there.
//!
//! A *generation* is the version of the head: the offset of the metadata at which the state was created, or its head was last
//! replaced or dropped. An upload that began in generation 40 is refused if a `Clear` has led to generation 45 meanwhile.
//!
//! *Garbage* is objects that are no longer needed. A *mark* is a snapshot of the state, by which they are deleted later.
//!
//! A *loss* is records that cannot be uploaded. It is an error for consumers until an administrator accepts it.

use std::ops::Range;
use std::sync::Arc;

use chronik_base_protocol::ids::{LeaderEpoch, Offset, TopicId};
use serde::{Deserialize, Serialize};

use super::manifest::Entry;

/// The committed state of a partition in the tier. Its size does not depend on the number of objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TierState {
    /// The topic id in the keys of its objects. It differs from the topic's own id after the topic was undeleted.
    pub directory: TopicId,
    /// The log start offset in the tier. It never decreases.
    pub start: Offset,
    /// DeleteRecords has hidden the records from `start` to here. They are kept and uploaded until the tier has all
    /// that was written before their deletion, and a restore brings them back. It is greater than `start`, and may be
    /// beyond the end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_start: Option<Offset>,
    /// The offset of the metadata at which `head` has last changed.
    pub generation: u64,
    /// `None` while there are no records.
    pub head: Option<Head>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<Mark>,
    /// Whether nothing has changed since the last mark, so that there is no newer garbage.
    pub is_marked: bool,
    /// The objects up to this offset are another cluster's, and have to be copied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy_until: Option<Offset>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied: Option<CopiedObjects>,
    /// The smallest range that covers all offsets that uploads have left out, and whose loss is not accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gap: Option<Range<Offset>>,
    /// The damaged records at which uploads wait, until they are repaired or their loss is accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damaged: Option<Range<Offset>>,
    /// The smallest range that covers all accepted losses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub accepted: Option<Range<Offset>>,
}

/// The objects up to `end` are read from the copies that `cluster` has made of them, whichever cluster has uploaded them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CopiedObjects {
    pub cluster: Arc<str>,
    pub end: Offset,
}

/// The records of a partition in the tier.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Head {
    /// The manifest of the newest object.
    pub page: Entry,
    /// The leader epoch of the last batch.
    pub last_epoch: Option<LeaderEpoch>,
    /// Whether this is a backup of a compacted log, which stays complete on the brokers. Only a restore reads it.
    pub is_backup: bool,
}

/// A snapshot of an earlier state, for garbage collection. Objects that were garbage then are deleted when the grace
/// period is over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mark {
    pub at_ms: i64,
    /// A backup of the metadata from this offset on refers to none of the garbage.
    pub offset: u64,
    pub start: Offset,
    pub generation: u64,
    pub page: Option<Entry>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied: Option<CopiedObjects>,
    /// Not all objects were copied yet. Leaders of earlier versions, which delete adopted objects, keep the originals then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_copying: bool,
}

/// A change that a partition's leader asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TierOp {
    /// Deletes the records below `offset`, which have `position` bytes if that is known.
    ///
    /// Creates the state if there is none: the leader sends this with its log start when the tier is turned on.
    Start { offset: Offset, position: Option<u64> },
    /// For DeleteRecords: hides the records below `offset` from clients, but keeps them for a restore until a later `Start`.
    /// Sets [`TierState::pending_start`]. Creates a state that begins at `log_start` if there is none.
    Hide { offset: Offset, log_start: Offset },
    /// Commits uploaded objects.
    Append { generation: u64, head: Box<Head> },
    /// Discards all objects. The brokers have the records from `start` on.
    Clear { generation: u64, start: Offset },
    /// Reports that the garbage of the mark taken at `swept_ms` is deleted. Takes the next mark if there may be more garbage.
    Mark { swept_ms: Option<i64>, now_ms: i64 },
    /// The objects up to [`TierState::copy_until`] are copied: all, or those that are not missing.
    Copied { objects: CopiedObjects, is_complete: bool },
    /// Uploads leave out these offsets, whose loss is not accepted.
    Gap(Range<Offset>),
    /// Uploads wait at these damaged offsets. From feature level 15 on.
    Damaged(Range<Offset>),
    /// An administrator accepts the [loss](TierState::unaccepted_loss) of these offsets. From feature level 15 on.
    AcceptLoss(Range<Offset>),
    /// Nothing of the partition is left in the store.
    Remove { generation: u64 },
}

/// A [`TierOp`] is refused, because the partition has changed since its leader asked for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StaleOp;

/// The smallest range that covers both.
fn covering(known: &Option<Range<Offset>>, more: &Range<Offset>) -> Range<Offset> {
    let known = known.as_ref().unwrap_or(more);
    known.start.min(more.start)..known.end.max(more.end)
}

impl TierState {
    pub fn empty(directory: TopicId, start: Offset, generation: u64) -> TierState {
        TierState {
            directory,
            start,
            pending_start: None,
            generation,
            head: None,
            mark: None,
            is_marked: true,
            copy_until: None,
            copied: None,
            gap: None,
            damaged: None,
            accepted: None,
        }
    }

    /// The first offset for clients.
    pub fn first_offset(&self) -> Offset {
        self.pending_start.unwrap_or(self.start)
    }

    /// No leader may use an offset below this one again: it is uploaded, or deleted.
    pub fn used_end(&self) -> Offset {
        self.end().max(self.first_offset())
    }

    /// Where the next upload begins.
    pub fn end(&self) -> Offset {
        self.head.as_ref().map_or(self.start, |head| head.page.extent.end)
    }

    /// The size of its batches.
    pub fn bytes(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.page.extent.bytes())
    }

    /// The page of all records that can be read from the tier, so that the brokers need not keep them.
    pub fn readable(&self) -> Option<&Entry> {
        self.head.as_ref().filter(|head| !head.is_backup).map(|head| &head.page)
    }

    /// The smallest range that covers the losses that an administrator has yet to accept.
    pub fn unaccepted_loss(&self) -> Option<Range<Offset>> {
        self.damaged.as_ref().map(|damaged| covering(&self.gap, damaged)).or(self.gap.clone())
    }

    /// Whether the loss of all these offsets is accepted.
    pub fn has_accepted(&self, lost: &Range<Offset>) -> bool {
        self.accepted
            .as_ref()
            .is_some_and(|accepted| accepted.start <= lost.start && lost.end <= accepted.end)
    }

    /// The state without the losses from its end on, for a log that continues there with other records.
    pub fn without_losses_after_end(&self) -> TierState {
        let below_end = |lost: &Option<Range<Offset>>| {
            lost.as_ref().map(|lost| lost.start..lost.end.min(self.end())).filter(|lost| !lost.is_empty())
        };
        TierState {
            gap: below_end(&self.gap),
            accepted: below_end(&self.accepted),
            damaged: None,
            ..self.clone()
        }
    }

    /// The state after `op`; `None` if `op` removes it. `generation` must be greater than all earlier ones.
    ///
    /// # Errors
    /// If `op` is based on another state.
    pub fn after(&self, op: &TierOp, generation: u64) -> Result<Option<TierState>, StaleOp> {
        if !self.is_base_of(op) {
            return Err(StaleOp);
        }

        // The basis for the operations that can leave new garbage, which needs another mark.
        let unmarked = TierState { is_marked: false, ..self.clone() };
        let mut next = match op {
            TierOp::Start { offset, position } => self.starting_at(*offset, *position, generation),
            TierOp::Hide { offset, .. } => {
                TierState { pending_start: self.pending_start.max(Some(*offset)), ..self.clone() }
            }
            TierOp::Append { head, .. } => {
                TierState { generation, head: Some(Head::clone(head)), ..unmarked }
            }
            TierOp::Clear { start, .. } => {
                TierState { start: self.first_offset().max(*start), generation, head: None, ..unmarked }
            }
            TierOp::Mark { now_ms, .. } => {
                // With this operation the leader reports that it has deleted the previous mark's garbage. A new mark is needed
                // only if something has changed since the previous one.
                let mark = (!self.is_marked).then(|| self.mark_at(*now_ms, generation));
                TierState { mark, is_marked: true, ..self.clone() }
            }
            TierOp::Copied { objects, is_complete } => TierState {
                copy_until: if *is_complete { None } else { self.copy_until },
                copied: Some(objects.clone()),
                ..unmarked
            },
            TierOp::Gap(lost) => {
                TierState { gap: Some(covering(&self.gap, lost)), damaged: None, ..self.clone() }
            }
            TierOp::Damaged(offsets) => TierState { damaged: Some(offsets.clone()), ..self.clone() },
            TierOp::AcceptLoss(lost) => TierState {
                accepted: Some(covering(&self.accepted, lost)),
                gap: None,
                damaged: None,
                ..self.clone()
            },
            TierOp::Remove { .. } => return Ok(None),
        };

        // Forget what refers only to records that are gone.
        if next.head.is_none() {
            // Without a head, the partition has no records in the tier. New objects may get the offsets of the copied ones.
            next.copy_until = None;
            next.copied = None;
        }
        next.pending_start.take_if(|offset| *offset <= next.start);
        next.gap.take_if(|gap| gap.end <= next.start);
        next.accepted.take_if(|accepted| accepted.end <= next.start);
        // Damaged records that uploads have passed were repaired, or deleted.
        let end = next.end();
        next.damaged.take_if(|damaged| damaged.start < end);
        Ok(Some(next))
    }

    /// Whether `op` fits this state. A leader may have asked for it before another change was committed.
    fn is_base_of(&self, op: &TierOp) -> bool {
        match op {
            TierOp::Start { .. } | TierOp::Hide { .. } => true,
            TierOp::Gap(lost) | TierOp::Damaged(lost) => !self.has_accepted(lost),
            TierOp::AcceptLoss(lost) => self.unaccepted_loss().as_ref() == Some(lost),
            TierOp::Append { generation, head } => {
                let end = head.page.extent.end;
                *generation == self.generation && end > self.start && end >= self.end()
            }
            TierOp::Clear { generation, .. } => *generation == self.generation,
            TierOp::Mark { swept_ms, .. } => *swept_ms == self.mark.as_ref().map(|mark| mark.at_ms),
            TierOp::Copied { objects, .. } => self.copy_until == Some(objects.end),
            TierOp::Remove { generation } => *generation == self.generation && self.is_unused(),
        }
    }

    /// The state after [`TierOp::Start`].
    fn starting_at(&self, offset: Offset, position: Option<u64>, generation: u64) -> TierState {
        let deletes_nothing = offset < self.start || (offset == self.start && self.head.is_none());
        if deletes_nothing {
            return self.clone();
        }

        // Uploads that were refused may have left objects even if there is no head.
        let mut next = TierState { start: offset, is_marked: false, ..self.clone() };
        if offset >= self.end() {
            next.generation = generation;
            next.head = None;
        } else if let Some((head, position)) = next.head.as_mut().zip(position) {
            head.page.extent.base_position = head.page.extent.base_position.max(position);
        }
        next
    }

    /// A mark of this state, taken at `offset` of the metadata.
    fn mark_at(&self, now_ms: i64, offset: u64) -> Mark {
        Mark {
            at_ms: now_ms,
            offset,
            start: self.start,
            generation: self.generation,
            page: self.head.as_ref().map(|head| head.page.clone()),
            copied: self.copied.clone(),
            is_copying: self.copy_until.is_some(),
        }
    }

    /// Whether it has no records, no garbage and no pending deletion.
    pub fn is_unused(&self) -> bool {
        self.head.is_none() && self.mark.is_none() && self.is_marked && self.pending_start.is_none()
    }
}
