//! The recovery point: the time up to which all leaders have uploaded their records. Topics that delay their uploads do not count.

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_core::metadata::{MetadataImage, TopicImage};
use chronik_protocol::ids::{BrokerId, LeaderEpoch, TopicId, TopicIdPartition};
use chronik_storage::clock::now_ms;
use futures::future::join_all;
use tokio::time::timeout;

use super::{Tier, lock};
use crate::peer::message::monitoring::UploadLag;
use crate::peer::{PeerRequest, PeerResponse};

const ANSWER_LIMIT: Duration = Duration::from_secs(2);

pub(super) struct RecoveryPoint {
    ms: i64,
    /// The topics that it says nothing about.
    uncounted: BTreeSet<TopicId>,
}

impl RecoveryPoint {
    /// `None` if one of the topics that did not count does so now.
    pub fn ms_for(&self, image: &MetadataImage) -> Option<i64> {
        image.topics().all(|topic| !counts(topic) || !self.uncounted.contains(&topic.id)).then_some(self.ms)
    }
}

fn counts(topic: &TopicImage) -> bool {
    topic.config.tier.uploads && topic.config.tier.copy_lag.is_none()
}

fn leaders(image: &MetadataImage) -> impl Iterator<Item = (TopicIdPartition, BrokerId, LeaderEpoch)> {
    image.topics().filter(|topic| counts(topic)).flat_map(|topic| {
        let id = |partition| TopicIdPartition { topic_id: topic.id, partition };
        (0..).zip(&topic.partitions).map(move |(number, p)| (id(number), p.leader, p.leader_epoch))
    })
}

impl Tier {
    /// For a backup of the metadata that is taken next. `None` if a leader does not know its lag, or leaders have changed meanwhile.
    pub(super) async fn recovery_point(&self) -> Option<RecoveryPoint> {
        let (before, asked_ms) = (self.metadata.image(), now_ms());
        let ids: BTreeSet<BrokerId> = leaders(&before).map(|(_, leader, _)| leader).collect();
        let lags = join_all(ids.into_iter().map(|id| self.upload_lag_of(&before, id))).await;
        let (lags, after) = (lags.into_iter().collect::<Option<Vec<_>>>()?, self.metadata.image());
        let is_consistent =
            lags.iter().all(|lag| lag.offset <= after.offset()) && leaders(&before).eq(leaders(&after));
        let longest = lags.iter().map(|lag| lag.ms).max().unwrap_or(0);
        let uncounted = after.topics().filter(|topic| !counts(topic)).map(|topic| topic.id).collect();
        is_consistent.then(|| RecoveryPoint { ms: asked_ms.saturating_sub_unsigned(longest), uncounted })
    }

    async fn upload_lag_of(&self, image: &MetadataImage, id: BrokerId) -> Option<UploadLag> {
        let offset = image.offset();
        if id == self.broker_id {
            return self.upload_lag(offset).await;
        }
        image.broker(id)?;
        match self.metadata.peers()?.call_within(ANSWER_LIMIT, id, PeerRequest::UploadLag { offset }).await {
            Ok(PeerResponse::UploadLag(lag)) => lag,
            _ => None,
        }
    }

    /// That of this broker, once it has the metadata up to `offset`. `None` if it is unknown.
    pub async fn upload_lag(&self, offset: u64) -> Option<UploadLag> {
        timeout(ANSWER_LIMIT, self.metadata.reached(offset)).await.ok()?;
        let mut longest = Duration::ZERO;
        for (id, _, epoch) in
            leaders(&self.metadata.image()).filter(|(_, leader, _)| *leader == self.broker_id)
        {
            let led = lock(&self.led)
                .get(&id)
                .cloned()
                .filter(|led| led.epoch == epoch && led.uploads && led.knows_lag())?;
            longest = longest.max(led.lag().0);
        }
        Some(UploadLag {
            ms: longest.as_micros().div_ceil(1000).try_into().ok()?,
            offset: self.metadata.image().offset(),
        })
    }
}
