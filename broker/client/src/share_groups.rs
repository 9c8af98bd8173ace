//! Administration of share groups (KIP-932).

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, DeleteShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
};

use super::admin::first;
use super::cluster::{Client, Target, topic_name};
use super::error::{ClientError, check};
use super::groups::{CommittedOffset, Group, GroupEpochs, GroupMember, OF_ANOTHER_TYPE, group_id};

/// How far a share group is in a partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareOffset {
    /// All records before this offset are done.
    pub start: CommittedOffset,
    /// How many records from `start` on are not done; `None` if the partition's leader has not answered.
    pub lag: Option<i64>,
}

impl Client {
    /// Describes a share group; `None` if the group is not one.
    pub(super) async fn describe_share_group(&mut self, id: &str) -> Result<Option<Group>, ClientError> {
        let request = ShareGroupDescribeRequest::default().with_group_ids(vec![group_id(id)]);
        let code = |r: &ShareGroupDescribeResponse| r.groups.first().map_or(0, |group| group.error_code);
        let what = || format!("describe group {id}");
        let group = first(self.call(Target::Group(id), &request, code).await?.groups, what)?;
        if OF_ANOTHER_TYPE.contains(&group.error_code) {
            return Ok(None);
        }
        check(group.error_code, group.error_message.as_deref(), what)?;

        let members = group.members.into_iter().map(|member| {
            let topics = member.assignment.topic_partitions.iter();
            let mut assigned: Vec<_> = topics
                .flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_name.to_string(), *index)))
                .collect();
            assigned.sort();
            GroupMember {
                id: member.member_id.to_string(),
                instance_id: None,
                client_id: member.client_id.to_string(),
                host: member.client_host.trim_start_matches('/').to_owned(),
                assigned,
                progress: None,
            }
        });
        Ok(Some(Group {
            epochs: Some(GroupEpochs { group: group.group_epoch, assignment: group.assignment_epoch }),
            members: members.collect(),
            id: group.group_id.to_string(),
            state: group.group_state.to_string(),
            protocol_type: "share".to_owned(),
            protocol: group.assignor_name.to_string(),
        }))
    }

    /// The offsets of a share group in the partitions that it has read, ordered by topic and partition.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn share_offsets(&mut self, id: &str) -> Result<Vec<ShareOffset>, ClientError> {
        let mut retry = self.coordinator_retry();
        let mut offsets = loop {
            match self.share_partitions(id).await {
                Err(error) if retry.after(&error).await => {}
                result => break result?,
            }
        };
        offsets.retain(|offset| offset.start.offset >= 0);
        Ok(offsets)
    }

    /// Like [`Client::share_offsets`], but without retries, and with the offset -1 for the partitions that are assigned and have no
    /// start offset yet.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn share_partitions(&mut self, id: &str) -> Result<Vec<ShareOffset>, ClientError> {
        let group =
            DescribeShareGroupOffsetsRequestGroup::default().with_group_id(group_id(id)).with_topics(None);
        let request = DescribeShareGroupOffsetsRequest::default()
            .with_groups(vec![group])
            .with_unknown_tagged_fields(self.offset_tags());

        let coordinator = self.connection(Target::Group(id)).await?;
        let (mut offsets, code) = offsets_in(coordinator.call(&request).await?);
        check(code, None, || format!("fetch the offsets of group {id}"))?;

        offsets.sort();
        Ok(offsets)
    }

    /// Sets the start offsets of a share group without members. Creates the group if there is none.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request, e.g. `NON_EMPTY_GROUP`.
    pub async fn set_share_offsets(
        &mut self,
        id: &str,
        offsets: &[CommittedOffset],
    ) -> Result<(), ClientError> {
        // Sorted, so that the partitions of each topic are adjacent.
        let mut offsets: Vec<&CommittedOffset> = offsets.iter().collect();
        offsets.sort();
        let topics = offsets.chunk_by(|a, b| a.topic == b.topic).map(|of_topic| {
            let partition = |at: &&CommittedOffset| {
                AlterShareGroupOffsetsRequestPartition::default()
                    .with_partition_index(at.partition)
                    .with_start_offset(at.offset)
            };
            let topic =
                AlterShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name(&of_topic[0].topic));
            topic.with_partitions(of_topic.iter().map(partition).collect())
        });
        let request = AlterShareGroupOffsetsRequest::default()
            .with_group_id(group_id(id))
            .with_topics(topics.collect());

        let response =
            self.call(Target::Group(id), &request, |r: &AlterShareGroupOffsetsResponse| r.error_code).await?;
        check(response.error_code, response.error_message.as_deref(), || {
            format!("set the offsets of group {id}")
        })?;

        for topic in &response.responses {
            for p in &topic.partitions {
                check(p.error_code, None, || {
                    format!("set the offset of {}-{} for group {id}", *topic.topic_name, p.partition_index)
                })?;
            }
        }
        Ok(())
    }

    /// Deletes the offsets that a share group without members has in a topic.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request, e.g. `NON_EMPTY_GROUP`.
    pub async fn delete_share_offsets(&mut self, id: &str, topic: &str) -> Result<(), ClientError> {
        let requested = DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name(topic));
        let request = DeleteShareGroupOffsetsRequest::default()
            .with_group_id(group_id(id))
            .with_topics(vec![requested]);
        let (response, was_repeated) = self.change(Target::Group(id), &request, |r| r.error_code).await?;

        let what = || format!("delete the offsets of group {id} in topic {topic}");
        check(response.error_code, response.error_message.as_deref(), what)?;
        let result = first(response.responses, what)?;
        if was_repeated && result.error_code == ResponseError::UnknownTopicOrPartition.code() {
            return Ok(());
        }
        Ok(check(result.error_code, result.error_message.as_deref(), what)?)
    }
}

/// The offsets, and the first error code. Version 0, the only one of Kafka 4.1, has no lags.
fn offsets_in(response: DescribeShareGroupOffsetsResponse) -> (Vec<ShareOffset>, i16) {
    let (mut offsets, mut codes) = (Vec::new(), Vec::new());
    for group in response.groups {
        codes.push(group.error_code);
        for topic in group.topics {
            for p in topic.partitions {
                let (topic, partition) = (topic.topic_name.to_string(), p.partition_index);
                let start = CommittedOffset { topic, partition, offset: p.start_offset };
                offsets.push(ShareOffset { start, lag: (p.lag >= 0).then_some(p.lag) });
                codes.push(p.error_code);
            }
        }
    }
    (offsets, codes.into_iter().find(|code| *code != 0).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::describe_share_group_offsets_response::{
        DescribeShareGroupOffsetsResponseGroup as Group,
        DescribeShareGroupOffsetsResponsePartition as Partition,
        DescribeShareGroupOffsetsResponseTopic as Topic,
    };

    use super::*;

    #[test]
    fn version_0_has_start_offsets_and_errors() {
        let partitions = [0, 15].map(|code| Partition::default().with_start_offset(7).with_error_code(code));
        let topic = Topic::default().with_topic_name(topic_name("t")).with_partitions(partitions.into());
        let groups = vec![Group::default().with_topics(vec![topic])];
        let (offsets, code) = offsets_in(DescribeShareGroupOffsetsResponse::default().with_groups(groups));
        let start = CommittedOffset { topic: "t".into(), partition: 0, offset: 7 };
        assert_eq!((&offsets[0], code), (&ShareOffset { start, lag: None }, 15));
    }
}
