//! What logs, reports and tools say about the records that a partition cannot upload.

use std::fmt;
use std::ops::Range;

use chronik_base_protocol::ids::Offset;

use super::TierState;
use crate::metadata::MetadataImage;

/// What has become of a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossKind {
    /// See [`TierState::damaged`].
    Damaged,
    /// See [`TierState::gap`].
    Gap,
    /// See [`TierState::accepted`].
    Accepted,
}

/// Lost records of a partition. It is displayed as sentences that name the way forward, without the last full stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss<'a> {
    pub topic: &'a str,
    pub partition: i32,
    pub offsets: Range<Offset>,
    pub kind: LossKind,
}

impl<'a> Loss<'a> {
    /// The losses that a partition's state records.
    pub fn all_of(topic: &'a str, partition: i32, state: &TierState) -> Vec<Loss<'a>> {
        let recorded = [
            (LossKind::Damaged, &state.damaged),
            (LossKind::Gap, &state.gap),
            (LossKind::Accepted, &state.accepted),
        ];
        let losses = recorded
            .into_iter()
            .filter_map(|(kind, offsets)| Some(Loss { topic, partition, offsets: offsets.clone()?, kind }));
        losses.collect()
    }
}

impl fmt::Display for Loss<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Loss { topic, partition, offsets, kind } = self;
        let offsets = format!("the offsets {} to {}", offsets.start, offsets.end - 1);
        let accept =
            format!("accept the loss with `chronik tier accept-loss {topic} --partition {partition}`");
        let lacks = format!("lacks records within {offsets}, which were lost before their upload");

        write!(f, "{topic}-{partition} ")?;
        match kind {
            LossKind::Damaged => write!(
                f,
                "has damaged records at {offsets}, and no other replica. Consumers and uploads stop there until you \
                 restore the segment, or {accept}"
            ),
            LossKind::Gap => write!(f, "{lacks}. Consumers stop there until you {accept}"),
            LossKind::Accepted => write!(f, "{lacks}. This loss is accepted, and consumers skip them"),
        }
    }
}

/// The losses of all existing topics.
pub fn losses(image: &MetadataImage) -> impl Iterator<Item = Loss<'_>> {
    image.tier().states.iter().flat_map(|(id, state)| {
        let topic = image.topic_by_id(id.topic_id);
        topic.map(|topic| Loss::all_of(&topic.name, id.partition, state)).unwrap_or_default()
    })
}
