//! Kafka describes a group, a transaction or a partition as often as a request names it. So does Chronik, but only a few times for each
//! request: otherwise a small one could ask for a large state thousands of times.

use std::collections::HashSet;
use std::hash::Hash;

const REPEATS_MAX: usize = 16;

/// What a request has named so far.
pub struct Repeats<K> {
    seen: HashSet<K>,
    count: usize,
}

impl<K: Eq + Hash> Repeats<K> {
    pub fn new() -> Repeats<K> {
        Repeats { seen: HashSet::new(), count: 0 }
    }

    /// Counts a mention.
    pub fn is_answered(&mut self, key: K) -> bool {
        let is_new = self.seen.insert(key);
        self.count += usize::from(!is_new);
        is_new || self.count <= REPEATS_MAX
    }
}

pub fn limit_repeats<T: Clone + Eq + Hash>(items: Vec<T>) -> Vec<T> {
    limit_repeats_by(items, |item| Some(item.clone()))
}

/// Items without a key all stay.
pub fn limit_repeats_by<T, K: Eq + Hash>(mut items: Vec<T>, key: impl Fn(&T) -> Option<K>) -> Vec<T> {
    if items.len() > REPEATS_MAX {
        let mut repeats = Repeats::new();
        items.retain(|item| key(item).is_none_or(|key| repeats.is_answered(key)));
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_item_is_answered_and_only_the_first_repeats_are() {
        assert_eq!(limit_repeats(vec![3, 1, 3]), [3, 1, 3]);
        assert_eq!(limit_repeats([vec![1; 100], vec![2; 2]].concat()), [vec![1; 17], vec![2]].concat());
        assert_eq!(limit_repeats_by(vec![1; 100], |_| None::<u8>).len(), 100);
    }
}
