//! Stores the progress of a source's share groups here.

use chronik_base_protocol::ids::TopicIdPartition;
use chronik_cluster_coordinators::coordinator;
use chronik_cluster_peer::message::link::{GroupOffset, GroupOffsets};
use chronik_logic_coordinators::group::{Answer, Call, ShareChange};
use chronik_logic_coordinators::share::state::StateRequest;
use chronik_logic_data::metadata::MetadataImage;
use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::GroupId;

use super::LinkService;

impl LinkService {
    /// Stores copied start offsets as the coordinator of these groups. Returns an error code for each batch.
    pub(super) async fn store_share_offsets(&self, groups: Vec<GroupOffsets>) -> Vec<i16> {
        let results =
            join_all(groups.into_iter().map(|batch| self.store_share_batch(batch)).collect::<Vec<_>>()).await;
        results.into_iter().map(|result| result.err().map_or(0, |error| error.code())).collect()
    }

    /// The group may have members, which read other topics. In each partition, they either load the copied state, or their own
    /// state is not replaced.
    async fn store_share_batch(&self, batch: GroupOffsets) -> Result<(), ResponseError> {
        self.ensure_share_group(&batch.group).await?;
        self.share_states.coordinator.ensure_topic().await?;

        let starts = by_topic_id(&self.metadata.image(), batch.offsets)?;
        self.share_states.call(StateRequest::Copy { group: batch.group, starts }).await.map(drop)
    }

    /// Creates the share group unless it exists.
    async fn ensure_share_group(&self, group: &str) -> Result<(), ResponseError> {
        let id = GroupId(group.to_owned().into());
        let create = Call::EmptyShareGroup { id, change: ShareChange::AlterOffsets };
        let created = coordinator::answer(self.groups.call(group, create), |answer| match answer {
            Answer::EmptyShareGroup(result) => Some(result),
            _ => None,
        });

        match created.await?.map_err(|refusal| refusal.code) {
            Ok(()) | Err(ResponseError::NonEmptyGroup) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// The error for an unknown topic asks for a retry, since this broker may not have heard of it yet.
fn by_topic_id(
    image: &MetadataImage,
    offsets: Vec<GroupOffset>,
) -> Result<Vec<(TopicIdPartition, i64)>, ResponseError> {
    let mut starts = Vec::new();
    for GroupOffset { topic, partition, offset, .. } in offsets {
        let topic_id = image.topic(&topic).ok_or(ResponseError::CoordinatorNotAvailable)?.id;
        starts.push((TopicIdPartition { topic_id, partition }, offset));
    }
    Ok(starts)
}
