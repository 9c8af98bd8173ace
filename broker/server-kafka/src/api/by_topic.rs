//! Groups the partitions of a request by topic, without duplicates. For many APIs, Kafka keeps the requested
//! partitions in a map: of a partition that is listed twice the last entry counts, and a topic without
//! partitions is not in the response.

use std::collections::HashMap;
use std::hash::Hash;

/// Groups partitions by topic, in the order of their first occurrence, each with its last value.
pub fn group_by_topic<T: Clone + Eq + Hash, V>(
    entries: impl IntoIterator<Item = (T, i32, V)>,
) -> Vec<(T, Vec<(i32, V)>)> {
    let mut all: Vec<(T, Vec<(i32, V)>)> = Vec::new();
    let mut topics: HashMap<T, usize> = HashMap::new();
    let mut places: HashMap<(usize, i32), usize> = HashMap::new();
    for (topic, partition, value) in entries {
        let index = *topics.entry(topic).or_insert_with_key(|topic| {
            all.push((topic.clone(), Vec::new()));
            all.len() - 1
        });
        let Some((_, partitions)) = all.get_mut(index) else { continue };
        match places.get(&(index, partition)).and_then(|place| partitions.get_mut(*place)) {
            Some(earlier) => *earlier = (partition, value),
            None => {
                places.insert((index, partition), partitions.len());
                partitions.push((partition, value));
            }
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_value_takes_the_place_of_the_first() {
        let entries = [("b", 1, 'p'), ("a", 1, 'q'), ("b", 0, 'r'), ("b", 1, 's'), ("a", 1, 't')];
        assert_eq!(group_by_topic(entries), [("b", vec![(1, 's'), (0, 'r')]), ("a", vec![(1, 't')])]);
        assert!(group_by_topic(Vec::<(&str, i32, ())>::new()).is_empty());
    }
}
