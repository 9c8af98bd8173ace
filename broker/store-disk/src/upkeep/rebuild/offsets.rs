//! A set of offsets, kept as ranges.

use std::collections::BTreeMap;
use std::ops::Range;

use chronik_base_protocol::ids::Offset;

/// The ends of the ranges by their starts. No two ranges touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offsets(BTreeMap<Offset, Offset>);

impl Offsets {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn ranges(&self) -> impl Iterator<Item = Range<Offset>> {
        self.0.iter().map(|(start, end)| *start..*end)
    }

    /// Whether it has all of these offsets.
    pub fn contains(&self, offsets: &Range<Offset>) -> bool {
        self.0.range(..=offsets.start).next_back().is_some_and(|(_, end)| offsets.end <= *end)
    }

    pub fn insert(&mut self, offsets: Range<Offset>) {
        if offsets.is_empty() {
            return;
        }
        self.remove(offsets.clone());

        let end = self.0.remove(&offsets.end).unwrap_or(offsets.end);
        let before = self.0.range(..offsets.start).next_back().filter(|(_, end)| **end == offsets.start);
        self.0.insert(before.map_or(offsets.start, |(start, _)| *start), end);
    }

    pub fn remove(&mut self, offsets: Range<Offset>) {
        while !offsets.is_empty()
            && let Some((&start, &end)) = self.0.range(..offsets.end).next_back()
            && end > offsets.start
        {
            self.0.remove(&start);
            for rest in [start..offsets.start, offsets.end..end].into_iter().filter(|rest| !rest.is_empty()) {
                self.0.insert(rest.start, rest.end);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_set(changes in prop::collection::vec((any::<bool>(), 0..30_i64, 0..8_i64), 0..20)) {
            let (mut offsets, mut model) = (Offsets::default(), BTreeSet::new());
            for (inserts, start, count) in changes {
                let range = start..start + count;
                if count > 0 {
                    prop_assert_eq!(offsets.contains(&range), range.clone().all(|offset| model.contains(&offset)));
                }
                if inserts {
                    offsets.insert(range.clone());
                    model.extend(range);
                } else {
                    offsets.remove(range.clone());
                    model.retain(|offset| !range.contains(offset));
                }
                prop_assert!(offsets.ranges().flatten().eq(model.iter().copied()));
            }
        }
    }
}
