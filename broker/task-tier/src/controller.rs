//! What the active controller does for the tier: it restores, backs up, adopts, and purges deleted topics.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chronik_base_clock::now_ms;
use chronik_base_protocol::ids::TopicId;
use chronik_logic_data::metadata::tier::DeletedTopic;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use chronik_store_tier::{BackupKey, topic_key};
use tokio::time::sleep;

use super::{Failure, Retry, Tier};

const TICK: Duration = Duration::from_millis(200);
/// The maximum number of topics in one entry of the metadata log.
const TOPICS_MAX: usize = 100;

/// Runs until it is aborted.
pub(super) async fn run(tier: Arc<Tier>) {
    tier.restore().await;
    tokio::join!(
        tier.back_up_regularly(),
        tier.purge_deleted_topics(),
        tier.clean_up_adopted(),
        tier.resume_cleanup_when_due()
    );
}

impl Tier {
    pub(super) async fn wait_until_active(&self) {
        sleep(TICK).await;
        while !(self.metadata.leads() && self.may_write()) {
            sleep(TICK).await;
        }
    }

    async fn purge_deleted_topics(&self) {
        let mut retry = Retry::new();
        loop {
            self.wait_until_active().await;
            retry
                .check(self, "delete the objects of a deleted topic", self.delete_expired_topics().await)
                .await;
        }
    }

    /// The records that begin and end grace periods.
    fn age_deleted_topics(&self, image: &MetadataImage) -> Vec<MetadataRecord> {
        let aged = image.tier().deleted_topics.iter().filter_map(|(id, topic)| {
            let (deleted_ms, is_expired) = match topic.deleted_ms {
                None => (now_ms(), false),
                Some(since_ms) if !topic.is_expired && self.is_grace_over(since_ms) => (since_ms, true),
                Some(_) => return None,
            };
            let topic =
                DeletedTopic { deleted_ms: Some(deleted_ms), is_expired, ..DeletedTopic::clone(topic) };
            Some(MetadataRecord::DeletedTopic { topic_id: *id, topic: Some(Box::new(topic)) })
        });
        aged.take(TOPICS_MAX).collect()
    }

    /// Advances the grace periods of deleted topics, and deletes the objects of those whose period is over.
    async fn delete_expired_topics(&self) -> Result<(), Failure> {
        if !self.age_deleted_topics(&self.metadata.image()).is_empty() {
            self.metadata.change(|image| Ok((self.age_deleted_topics(image), ()))).await?;
        }

        let image = self.metadata.image();
        for (topic_id, topic) in image.tier().deleted_topics.iter().filter(|(_, topic)| topic.is_expired) {
            self.wait_for_backups_without(topic, image.offset()).await?;
            self.check_objects_unused().await?;

            let directories: BTreeSet<TopicId> =
                image.tier().states_of(*topic_id).map(|(_, state)| state.directory).collect();
            for (prefix, _) in self.own_prefixes() {
                for directory in &directories {
                    self.store.delete_below(&topic_key(&prefix, *directory)).await?;
                }
            }

            // The topic is forgotten last, so that a deletion that fails is repeated.
            let record = MetadataRecord::DeletedTopic { topic_id: *topic_id, topic: None };
            self.metadata.change(|_| Ok((vec![record.clone()], ()))).await?;
            tracing::info!(
                topic = topic.name,
                "the grace period of a deleted topic is over, and its objects are deleted"
            );
        }
        Ok(())
    }

    /// Waits until no restore can bring back a topic that has expired by this offset of the metadata: the newest backup has that
    /// offset, and the oldest is from after the topic's deletion.
    async fn wait_for_backups_without(&self, topic: &DeletedTopic, offset: u64) -> Result<(), Failure> {
        while self.backed_up.load(Ordering::SeqCst) < offset {
            self.wait_until_active().await;
        }

        let is_later =
            |backup: &BackupKey| backup.offset >= offset || Some(backup.taken_ms) > topic.deleted_ms;
        while !self.own_backups().await?.first().is_some_and(is_later) {
            sleep(self.survey_pause()).await;
            self.wait_until_active().await;
        }
        Ok(())
    }
}
