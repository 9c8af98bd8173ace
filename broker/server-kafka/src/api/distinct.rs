//! Answers what a request names several times only once. Otherwise a small request could ask for a large state thousands of times.

use std::collections::HashSet;
use std::hash::Hash;

/// Keeps the first of equal items.
pub fn distinct<T: Clone + Eq + Hash>(items: Vec<T>) -> Vec<T> {
    distinct_by(items, |item| Some(item.clone()))
}

/// Keeps the first item with each key, and all that have none.
pub fn distinct_by<T, K: Eq + Hash>(mut items: Vec<T>, key: impl Fn(&T) -> Option<K>) -> Vec<T> {
    if items.len() > 1 {
        let mut seen = HashSet::new();
        items.retain(|item| key(item).is_none_or(|key| seen.insert(key)));
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_of_each_key_stays_in_its_place() {
        assert_eq!(distinct(vec![3, 1, 3, 2, 1]), [3, 1, 2]);
        assert_eq!(distinct_by(vec![3, 0, 3, 0], |number| (*number > 0).then_some(*number)), [3, 0, 0]);
    }
}
