//! For each topic, the time up to which its records are in the tier.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::TopicId;
use serde::{Deserialize, Serialize};

use crate::metadata::{MetadataImage, TopicImage};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecoveryPoints {
    /// When the leaders were asked. A topic that is in neither list below had no records then.
    asked_ms: i64,
    /// The recovery point of each topic that counts; `None` if it is unknown.
    counted_ms: BTreeMap<TopicId, Option<i64>>,
    uncounted: BTreeSet<TopicId>,
    /// A topic whose point is older than this is behind.
    age_max_ms: u64,
}

impl RecoveryPoints {
    /// Computes the points from the upload lags of the topics that count. Where a lag is unknown, the `earlier` point stays.
    pub fn new(
        image: &MetadataImage,
        asked_ms: i64,
        lags_ms: &BTreeMap<TopicId, Option<u64>>,
        age_max_ms: u64,
        earlier: Option<&RecoveryPoints>,
    ) -> RecoveryPoints {
        let point = |id: TopicId, lag_ms: Option<u64>| {
            lag_ms.map(|ms| asked_ms.saturating_sub_unsigned(ms)).or_else(|| earlier?.ms_of(id))
        };
        RecoveryPoints {
            asked_ms,
            counted_ms: lags_ms.iter().map(|(id, lag_ms)| (*id, point(*id, *lag_ms))).collect(),
            uncounted: image.topics().map(|topic| topic.id).filter(|id| !lags_ms.contains_key(id)).collect(),
            age_max_ms,
        }
    }

    fn ms_of(&self, id: TopicId) -> Option<i64> {
        self.counted_ms.get(&id).copied().unwrap_or((!self.uncounted.contains(&id)).then_some(self.asked_ms))
    }

    /// The topics that count, with their points. The image may be a later one.
    pub fn of_topics<'a>(
        &self,
        image: &'a MetadataImage,
    ) -> impl Iterator<Item = (&'a TopicImage, Option<i64>)> {
        let counted = image.topics().filter(|topic| {
            topic.config.tier.has_recovery_point() || self.counted_ms.contains_key(&topic.id)
        });
        counted.map(|topic| (&**topic, self.ms_of(topic.id)))
    }

    /// The cluster's recovery point: the oldest of its topics', or `None` if one is unknown.
    pub fn oldest_ms(&self, image: &MetadataImage) -> Option<i64> {
        self.of_topics(image).try_fold(self.asked_ms, |oldest, (_, ms)| Some(ms?.min(oldest)))
    }

    /// The names of the topics whose points are too old, or unknown.
    pub fn topics_behind<'a>(&self, image: &'a MetadataImage) -> Vec<&'a str> {
        let limit_ms = Some(self.asked_ms.saturating_sub_unsigned(self.age_max_ms));
        let mut behind: Vec<_> = self.of_topics(image).filter(|(_, ms)| *ms < limit_ms).collect();
        // Internal topics come last: the positions of groups are only behind because they wait for other topics.
        behind.sort_by_key(|(topic, _)| topic.is_internal);
        behind.into_iter().map(|(topic, _)| &*topic.name).collect()
    }
}
