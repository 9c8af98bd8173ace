//! The topics that were removed on the way to an image, for those who compare it with an earlier image instead of following each
//! change.

use std::sync::Arc;

use chronik_base_protocol::ids::TopicId;
use rpds::ListSync;

/// After this many removals, the list begins anew.
const LENGTH_MAX: usize = 4096;

/// It is not replicated, and not stored in snapshots, so it is ignored when images are compared.
#[derive(Clone, Debug, Default)]
pub(super) struct RemovedTopics {
    /// Shared by all lists that continue each other.
    beginning: Arc<()>,
    /// The newest first, with their names.
    topics: ListSync<(TopicId, Arc<str>)>,
}

impl PartialEq for RemovedTopics {
    fn eq(&self, _: &RemovedTopics) -> bool {
        true
    }
}

impl Eq for RemovedTopics {}

impl RemovedTopics {
    pub fn push(&mut self, id: TopicId, name: Arc<str>) {
        if self.topics.len() == LENGTH_MAX {
            *self = RemovedTopics::default();
        }
        self.topics.push_front_mut((id, name));
    }

    /// `None` unless this list continues the `earlier` one.
    pub fn since(&self, earlier: &RemovedTopics) -> Option<Vec<(TopicId, Arc<str>)>> {
        let count = self.topics.len().checked_sub(earlier.topics.len())?;
        Arc::ptr_eq(&self.beginning, &earlier.beginning)
            .then(|| self.topics.iter().take(count).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::Uuid;

    use super::*;

    #[test]
    fn removals_are_either_complete_or_unknown() {
        let id = |number: usize| TopicId(Uuid::from_u128(number as u128));
        let mut lists = vec![RemovedTopics::default()];
        for number in 0..LENGTH_MAX + 2 {
            let mut next = lists[number].clone();
            next.push(id(number), "t".into());
            lists.push(next);
        }
        let between = |from: usize, to: usize| {
            Some(Vec::from_iter(lists[to].since(&lists[from])?.iter().map(|it| it.0)))
        };
        assert_eq!((between(5, 5), between(5, 7)), (Some(vec![]), Some(vec![id(6), id(5)])));
        assert_eq!(between(1, LENGTH_MAX + 2), None);
        assert_eq!(RemovedTopics::default().since(&lists[0]), None, "as after a snapshot");
    }
}
