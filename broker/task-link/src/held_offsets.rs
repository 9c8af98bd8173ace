//! Holds the source's offsets back until the records that were written before them are copied.
//!
//! An application reads its input, writes its results, and then commits. If the commit were copied before the results, it would
//! never write them again after a failover. So each round reads the ends of the source's partitions after the offsets. The oldest
//! such *snapshot* is kept until the copy has passed its ends; newer ones would never be reached on a busy source.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::Offset;
use chronik_cluster_peer::message::link::GroupOffset;

use super::source::SourceOffsets;

/// A partition, by the name of its topic.
pub(super) type Partition = (String, i32);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Consumer,
    Share,
}

/// Offsets with their metadata, by group.
type Positions = BTreeMap<(Kind, String), BTreeMap<Partition, (Offset, String)>>;

/// A linked partition, in the current round.
pub(super) struct Copied {
    /// The source's end, which was read after the offsets; `None` if that has failed.
    pub source_end: Option<Offset>,
    pub start: Offset,
    /// The copy has all records below this offset, and the outcome of their transactions.
    pub stable_end: Offset,
    pub is_promoting: bool,
}

pub(super) type Copies = BTreeMap<Partition, Copied>;

struct Snapshot {
    positions: Positions,
    ends: BTreeMap<Partition, Option<Offset>>,
}

/// The offsets that may be committed here.
#[derive(Default)]
pub(super) struct Released {
    pub committed: BTreeMap<String, Vec<GroupOffset>>,
    pub shared: BTreeMap<String, Vec<GroupOffset>>,
    /// The topics for which offsets have waited since an earlier round.
    pub waiting_for: BTreeSet<String>,
    /// Whether the offsets in the topics that are being promoted are the source's current ones.
    pub is_promotion_current: bool,
}

#[derive(Default)]
pub(super) struct HeldOffsets {
    pending: Option<Snapshot>,
    /// The newest positions for which all earlier records are copied.
    safe: Positions,
}

fn has_passed(copy: &Copied, end: Option<Offset>) -> bool {
    end.is_some_and(|end| copy.stable_end >= end)
}

impl Snapshot {
    fn of(offsets: &SourceOffsets, copies: &Copies) -> Snapshot {
        let mut positions = Positions::new();
        for (kind, groups) in [(Kind::Consumer, &offsets.committed), (Kind::Share, &offsets.shared)] {
            for (group, offsets) in groups {
                let entry =
                    |o: &GroupOffset| ((o.topic.clone(), o.partition), (o.offset, o.metadata.clone()));
                positions.insert((kind, group.clone()), offsets.iter().map(entry).collect());
            }
        }
        let ends = copies.iter().map(|(partition, copy)| (partition.clone(), copy.source_end));
        Snapshot { positions, ends: ends.collect() }
    }

    /// Returns the topics whose copies have not passed the ends. An end that was read later takes the place of a missing one, and
    /// of one that the source has lost since.
    fn topics_behind(&mut self, copies: &Copies) -> BTreeSet<String> {
        let mut behind = BTreeSet::new();
        for (partition, end) in &mut self.ends {
            let Some(copy) = copies.get(partition) else { continue };
            *end = end.iter().chain(&copy.source_end).min().copied();
            if !has_passed(copy, *end) {
                behind.insert(partition.0.clone());
            }
        }
        behind
    }
}

impl HeldOffsets {
    /// Takes the `offsets` that a round has read, and returns those to commit. `is_new` says whether a group certainly has no copied
    /// offset in a partition. It then gets the log start, since without an offset it might begin at the end.
    pub fn release(
        &mut self,
        offsets: &SourceOffsets,
        copies: &Copies,
        is_new: impl Fn(Kind, &str, &Partition) -> bool,
    ) -> Released {
        let mut current = Snapshot::of(offsets, copies);
        let mut released = Released::default();
        let mut passed = Positions::new();
        let is_current = current.topics_behind(copies).is_empty();
        if let Some(mut pending) = self.pending.take().filter(|_| !is_current) {
            released.waiting_for = pending.topics_behind(copies);
            if released.waiting_for.is_empty() {
                passed = pending.positions;
            } else {
                self.pending = Some(pending);
            }
        }

        // A promotion moves the applications of its topics, and does not depend on topics that stay behind.
        let mut promoting = copies.values().filter(|copy| copy.is_promoting);
        released.is_promotion_current = promoting.all(|copy| has_passed(copy, copy.source_end));

        let mut before = std::mem::take(&mut self.safe);
        for (key @ (kind, group), positions) in &current.positions {
            let mut known = before.remove(key).unwrap_or_default();
            known.extend(passed.remove(key).unwrap_or_default());
            let groups = if *kind == Kind::Share { &mut released.shared } else { &mut released.committed };

            for (partition, newest) in positions {
                let Some(copy) = copies.get(partition) else { continue };
                let safe = if is_current || (copy.is_promoting && released.is_promotion_current) {
                    Some(newest.clone())
                } else {
                    known.remove(partition).or_else(|| is_new(*kind, group, partition).then(Default::default))
                };
                let Some((offset, metadata)) = safe else { continue };

                // An offset below the log start would be reset, by default to the end. A rewind on the source applies at once.
                let offset = offset.max(copy.start);
                let (offset, metadata) = if offset < newest.0 { (offset, metadata) } else { newest.clone() };
                self.safe
                    .entry(key.clone())
                    .or_default()
                    .insert(partition.clone(), (offset, metadata.clone()));
                let (topic, partition) = partition.clone();
                groups.entry(group.clone()).or_default().push(GroupOffset {
                    topic,
                    partition,
                    offset,
                    metadata,
                });
            }
        }

        if !is_current && !current.positions.is_empty() {
            self.pending.get_or_insert(current);
        }
        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A round in which the group has this offset in `in`, which is copied and begins at 5, and `out` is copied this far.
    struct Round {
        offset: Offset,
        copied: Offset,
        end: Option<Offset>,
        is_new: bool,
        promotes_input: bool,
    }

    const ROUND: Round = Round { offset: 0, copied: 0, end: None, is_new: false, promotes_input: false };

    /// The offset that is committed, and whether `out` is named.
    fn run(held: &mut HeldOffsets, round: Round) -> (Option<Offset>, bool) {
        let offset =
            GroupOffset { topic: "in".into(), partition: 0, offset: round.offset, metadata: String::new() };
        let offsets =
            SourceOffsets { committed: [("g".to_string(), vec![offset])].into(), ..Default::default() };
        let input =
            Copied { source_end: Some(100), start: 5, stable_end: 100, is_promoting: round.promotes_input };
        let output =
            Copied { source_end: round.end, start: 0, stable_end: round.copied, is_promoting: false };
        let copies = [(("in".to_string(), 0), input), (("out".to_string(), 0), output)].into();
        let released = held.release(&offsets, &copies, |_, _, _| round.is_new);
        (released.committed.get("g").map(|offsets| offsets[0].offset), released.waiting_for.contains("out"))
    }

    #[test]
    fn an_offset_is_copied_after_the_results_that_were_written_before_it() {
        let held = &mut HeldOffsets::default();
        assert_eq!(
            run(held, Round { offset: 20, copied: 2, end: Some(20), is_new: true, ..ROUND }),
            (Some(5), false)
        );
        assert_eq!(run(held, Round { offset: 40, copied: 19, end: Some(40), ..ROUND }), (Some(5), true));
        // The copy never catches up, but it passes the oldest snapshot.
        assert_eq!(run(held, Round { offset: 60, copied: 45, end: Some(60), ..ROUND }), (Some(20), false));
        assert_eq!(run(held, Round { offset: 10, copied: 45, end: Some(70), ..ROUND }), (Some(10), true));
        assert_eq!(run(held, Round { offset: 70, copied: 70, end: Some(70), ..ROUND }), (Some(70), false));
    }

    #[test]
    fn a_new_controller_keeps_copied_offsets_and_fills_in_unknown_ends() {
        let held = &mut HeldOffsets::default();
        assert_eq!(run(held, Round { offset: 20, copied: 20, end: None, ..ROUND }), (None, false));
        assert_eq!(run(held, Round { offset: 30, copied: 20, end: Some(30), ..ROUND }), (None, true));
        assert_eq!(run(held, Round { offset: 40, copied: 30, end: Some(40), ..ROUND }), (Some(20), false));
    }

    #[test]
    fn a_topic_whose_end_is_unknown_holds_offsets_back() {
        let held = &mut HeldOffsets::default();
        assert_eq!(run(held, Round { offset: 20, copied: 20, end: Some(20), ..ROUND }), (Some(20), false));
        assert_eq!(run(held, Round { offset: 30, copied: 20, ..ROUND }), (Some(20), false));
        assert_eq!(run(held, Round { offset: 40, copied: 20, ..ROUND }), (Some(20), true));
    }

    #[test]
    fn a_promotion_waits_only_for_its_own_topics() {
        let round = Round { offset: 20, end: Some(20), promotes_input: true, ..ROUND };
        assert_eq!(run(&mut HeldOffsets::default(), round).0, Some(20));
    }
}
