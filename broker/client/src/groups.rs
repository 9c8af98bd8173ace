//! Administration of consumer groups. This client never joins one itself.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_logic_data::last_rebalance::{LAST_REBALANCE_TAG, LastRebalance};
use chronik_logic_data::outdated_offsets::OUTDATED_OFFSETS_TAG;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_group_describe_response::Assignment;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{
    ApiKey, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DeleteGroupsRequest,
    DescribeGroupsRequest, DescribeGroupsResponse, GroupId, ListGroupsRequest, OffsetCommitRequest,
    OffsetCommitResponse, OffsetDeleteRequest, OffsetFetchRequest, OffsetFetchResponse,
};
use kafka_protocol::protocol::StrBytes;

use super::admin::first;
use super::cluster::{Client, Target, topic_name};
use super::error::{ClientError, check};
use super::retry::{first_error, unless_refused};

/// `GROUP_ID_NOT_FOUND`, and `UNSUPPORTED_VERSION` if the new protocol is disabled.
pub(super) const OF_ANOTHER_TYPE: [i16; 2] = [69, 35];
/// The type of a member that uses the classic protocol.
const CLASSIC_MEMBER: i8 = 0;
/// From this version on, DescribeGroups has tagged fields.
const TAGS_FROM: i16 = 5;

/// A group in a list of groups.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedGroup {
    /// Its id.
    pub id: String,
    /// `Stable`, `Empty`, …
    pub state: String,
    /// `consumer` for consumers; empty for a group that only has committed offsets.
    pub protocol_type: String,
    /// The rebalance protocol: `classic`, `consumer` for the new one (KIP-848), `share` or `streams`. Empty if the server does not
    /// return it.
    pub kind: String,
}

/// A group and its members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    /// Its id.
    pub id: String,
    /// `Dead` if the group does not exist.
    pub state: String,
    /// `consumer` for consumers, `share` for a share group, `streams` for a streams group.
    pub protocol_type: String,
    /// The assignor that is used.
    pub protocol: String,
    /// In the coordinator's order.
    pub members: Vec<GroupMember>,
    /// `None` for classic groups.
    pub epochs: Option<GroupEpochs>,
}

/// The epochs of a group of the new protocol (KIP-848).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupEpochs {
    /// Increases with each change of members, subscriptions or topics.
    pub group: i32,
    /// The group epoch of the current target assignment.
    pub assignment: i32,
}

/// A member of a [`Group`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMember {
    /// The member id.
    pub id: String,
    /// The instance id of a static member (KIP-345).
    pub instance_id: Option<String>,
    /// The client id.
    pub client_id: String,
    /// The client's address, as seen by the broker.
    pub host: String,
    /// The assigned partitions.
    pub assigned: Vec<(String, i32)>,
    /// Only for members of groups of the new protocol.
    pub progress: Option<MemberProgress>,
}

/// A member's progress towards its target assignment, in a group of the new protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberProgress {
    /// The group epoch that the member has reached.
    pub epoch: i32,
    /// The partitions of its target assignment.
    pub target: Vec<(String, i32)>,
    /// Whether it uses the classic protocol.
    pub classic: bool,
}

/// The committed offset of a partition.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommittedOffset {
    /// The topic's name.
    pub topic: String,
    /// The partition's index.
    pub partition: i32,
    /// The offset of the next record to read.
    pub offset: i64,
}

impl Client {
    /// All groups of the cluster, ordered by id.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn groups(&mut self) -> Result<Vec<ListedGroup>, ClientError> {
        let request = ListGroupsRequest::default();
        let mut groups = Vec::new();
        for (id, response) in self.call_every_coordinator(&request, |r| r.error_code).await? {
            check(response.error_code, None, || format!("list the groups of broker {id}"))?;
            groups.extend(response.groups.into_iter().map(|group| ListedGroup {
                id: group.group_id.to_string(),
                state: group.group_state.to_string(),
                protocol_type: group.protocol_type.to_string(),
                kind: group.group_type.to_lowercase(),
            }));
        }
        groups.sort();
        // A group may have moved from one broker to the next.
        groups.dedup_by(|next, one| next.id == one.id);
        Ok(groups)
    }

    /// Describes a group of any type. A group that does not exist has the state `Dead`.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn describe_group(&mut self, id: &str) -> Result<Group, ClientError> {
        // Each type of group has a request of its own. The classic one comes last, since it answers for any id.
        if self.offered(ApiKey::ConsumerGroupDescribe).await?.is_some_and(|offered| offered.max >= 1)
            && let Some(group) = self.describe_consumer_group(id).await?
        {
            return Ok(group);
        }
        if self.offered(ApiKey::ShareGroupDescribe).await?.is_some_and(|offered| offered.max >= 1)
            && let Some(group) = self.describe_share_group(id).await?
        {
            return Ok(group);
        }
        if let Some(group) = self.describe_streams_group(id).await? {
            return Ok(group);
        }
        self.describe_classic_group(id).await
    }

    /// Why a group of any type has last rebalanced. `None` if it has not since its coordinator changed, and with Kafka.
    ///
    /// # Errors
    /// [`ClientError`] if the coordinator cannot be reached.
    pub async fn last_rebalance(&mut self, id: &str) -> Result<Option<LastRebalance>, ClientError> {
        if self.offered(ApiKey::DescribeGroups).await?.is_none_or(|offered| offered.max < TAGS_FROM) {
            return Ok(None);
        }
        let request = DescribeGroupsRequest::default()
            .with_groups(vec![group_id(id)])
            .with_unknown_tagged_field(LAST_REBALANCE_TAG, Bytes::new());
        let code = |r: &DescribeGroupsResponse| r.groups.first().map_or(0, |group| group.error_code);
        let response = self.call(Target::Group(id), &request, code).await?;

        let field =
            response.groups.first().and_then(|group| group.unknown_tagged_fields.get(&LAST_REBALANCE_TAG));
        Ok(field.and_then(|field| LastRebalance::decode(field)))
    }

    async fn describe_classic_group(&mut self, id: &str) -> Result<Group, ClientError> {
        let request = DescribeGroupsRequest::default().with_groups(vec![group_id(id)]);
        let code = |r: &DescribeGroupsResponse| r.groups.first().map_or(0, |group| group.error_code);
        let response = self.call(Target::Group(id), &request, code).await?;
        let what = || format!("describe group {id}");
        let group = first(response.groups, what)?;
        check(group.error_code, None, what)?;

        let members = group.members.into_iter().map(|member| GroupMember {
            id: member.member_id.to_string(),
            instance_id: member.group_instance_id.map(|id| id.to_string()),
            client_id: member.client_id.to_string(),
            host: member.client_host.trim_start_matches('/').to_owned(),
            // Assignments of other protocols than consumers' are opaque.
            assigned: assigned(&member.member_assignment).unwrap_or_default(),
            progress: None,
        });
        Ok(Group {
            epochs: None,
            members: members.collect(),
            id: group.group_id.to_string(),
            state: group.group_state.to_string(),
            protocol_type: group.protocol_type.to_string(),
            protocol: group.protocol_data.to_string(),
        })
    }

    /// Describes a group of the new protocol; `None` if it is not one.
    async fn describe_consumer_group(&mut self, id: &str) -> Result<Option<Group>, ClientError> {
        let request = ConsumerGroupDescribeRequest::default().with_group_ids(vec![group_id(id)]);
        let code = |r: &ConsumerGroupDescribeResponse| r.groups.first().map_or(0, |group| group.error_code);
        let response = self.call(Target::Group(id), &request, code).await?;

        let what = || format!("describe group {id}");
        let group = first(response.groups, what)?;
        if OF_ANOTHER_TYPE.contains(&group.error_code) {
            return Ok(None);
        }
        check(group.error_code, group.error_message.as_deref(), what)?;

        let members = group.members.into_iter().map(|member| GroupMember {
            id: member.member_id.to_string(),
            instance_id: member.instance_id.map(|id| id.to_string()),
            client_id: member.client_id.to_string(),
            host: member.client_host.trim_start_matches('/').to_owned(),
            assigned: partitions_of(member.assignment),
            progress: Some(MemberProgress {
                epoch: member.member_epoch,
                target: partitions_of(member.target_assignment),
                classic: member.member_type == CLASSIC_MEMBER,
            }),
        });
        Ok(Some(Group {
            epochs: Some(GroupEpochs { group: group.group_epoch, assignment: group.assignment_epoch }),
            members: members.collect(),
            id: group.group_id.to_string(),
            state: group.group_state.to_string(),
            protocol_type: "consumer".to_owned(),
            protocol: group.assignor_name.to_string(),
        }))
    }

    /// From now on, [`Client::committed`] and [`Client::share_offsets`] also get an answer from a coordinator that cannot confirm
    /// that it still leads. This is for showing offsets during an outage: they may be outdated.
    pub fn allow_outdated_offsets(&mut self) {
        self.allows_outdated_offsets = true;
    }

    /// The tagged fields of a request for offsets.
    pub(super) fn offset_tags(&self) -> BTreeMap<i32, Bytes> {
        self.allows_outdated_offsets.then_some((OUTDATED_OFFSETS_TAG, Bytes::new())).into_iter().collect()
    }

    /// The offsets that a group has committed, ordered by topic and partition.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn committed(&mut self, id: &str) -> Result<Vec<CommittedOffset>, ClientError> {
        let group = OffsetFetchRequestGroup::default().with_group_id(group_id(id)).with_topics(None);
        let request = OffsetFetchRequest::default()
            .with_groups(vec![group])
            .with_unknown_tagged_fields(self.offset_tags());
        let code = |r: &OffsetFetchResponse| r.groups.first().map_or(0, |group| group.error_code);
        let response = self.call(Target::Group(id), &request, code).await?;
        let what = || format!("fetch the offsets of group {id}");
        let group = first(response.groups, what)?;
        check(group.error_code, None, what)?;

        let mut offsets = Vec::new();
        for topic in group.topics {
            for partition in topic.partitions {
                check(partition.error_code, None, what)?;
                if partition.committed_offset >= 0 {
                    offsets.push(CommittedOffset {
                        topic: topic.name.to_string(),
                        partition: partition.partition_index,
                        offset: partition.committed_offset,
                    });
                }
            }
        }
        offsets.sort();
        Ok(offsets)
    }

    /// Commits offsets for a group without members.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request, e.g. `UNKNOWN_MEMBER_ID` if the
    /// group has members.
    pub async fn commit(&mut self, id: &str, offsets: &[CommittedOffset]) -> Result<(), ClientError> {
        let mut topics: Vec<OffsetCommitRequestTopic> = Vec::new();
        for at in offsets {
            let partition = OffsetCommitRequestPartition::default()
                .with_partition_index(at.partition)
                .with_committed_offset(at.offset)
                .with_committed_metadata(Some(StrBytes::new()));
            match topics.iter_mut().find(|topic| *topic.name == *at.topic) {
                Some(topic) => topic.partitions.push(partition),
                None => topics.push(
                    OffsetCommitRequestTopic::default()
                        .with_name(topic_name(&at.topic))
                        .with_partitions(vec![partition]),
                ),
            }
        }

        // The generation -1 marks a commit from outside of the group.
        let request = OffsetCommitRequest::default()
            .with_group_id(group_id(id))
            .with_generation_id_or_member_epoch(-1)
            .with_topics(topics);
        let code = |response: &OffsetCommitResponse| {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            first_error(partitions.map(|partition| partition.error_code))
        };
        let response = self.call(Target::Group(id), &request, code).await?;

        for topic in &response.topics {
            for partition in &topic.partitions {
                check(partition.error_code, None, || {
                    format!(
                        "commit the offset of {}-{} for group {id}",
                        *topic.name, partition.partition_index
                    )
                })?;
            }
        }
        Ok(())
    }

    /// Deletes a group's offsets in partitions of a topic that none of its members subscribes to.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request, e.g. `GROUP_SUBSCRIBED_TO_TOPIC`.
    pub async fn delete_offsets(
        &mut self,
        id: &str,
        topic: &str,
        partitions: &[i32],
    ) -> Result<(), ClientError> {
        let partition = |index: &i32| OffsetDeleteRequestPartition::default().with_partition_index(*index);
        let requested = OffsetDeleteRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(partitions.iter().map(partition).collect());
        let request = OffsetDeleteRequest::default().with_group_id(group_id(id)).with_topics(vec![requested]);
        let (response, was_repeated) = self.change(Target::Group(id), &request, |r| r.error_code).await?;

        // A group without members may end with its last offset.
        if was_repeated && response.error_code == ResponseError::GroupIdNotFound.code() {
            return Ok(());
        }
        let of_partitions = response.topics.iter().flat_map(|topic| &topic.partitions).map(|p| p.error_code);
        let code = first_error([response.error_code].into_iter().chain(of_partitions));
        Ok(check(code, None, || format!("delete the offsets of group {id} in topic {topic}"))?)
    }

    /// Deletes a group without members, and its offsets.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request, e.g. `NON_EMPTY_GROUP`.
    pub async fn delete_group(&mut self, id: &str) -> Result<(), ClientError> {
        let request = DeleteGroupsRequest::default().with_groups_names(vec![group_id(id)]);
        let code = |r: &<DeleteGroupsRequest as kafka_protocol::protocol::Request>::Response| {
            r.results.first().map_or(0, |result| result.error_code)
        };
        let existed = self.has_retries()
            && unless_refused(self.describe_group(id).await)?.is_some_and(|group| group.state != "Dead");
        let (response, was_repeated) = self.change(Target::Group(id), &request, code).await?;
        let what = || format!("delete group {id}");
        let result = first(response.results, what)?;
        if existed && was_repeated && result.error_code == ResponseError::GroupIdNotFound.code() {
            return Ok(());
        }
        Ok(check(result.error_code, None, what)?)
    }
}

fn partitions_of(assignment: Assignment) -> Vec<(String, i32)> {
    let mut all = Vec::new();
    for topic in assignment.topic_partitions {
        all.extend(topic.partitions.into_iter().map(|partition| (topic.topic_name.to_string(), partition)));
    }
    all.sort();
    all
}

pub(super) fn group_id(id: &str) -> GroupId {
    GroupId(StrBytes::from_string(id.to_owned()))
}

/// Decodes a consumer's assignment (`ConsumerProtocolAssignment`). The codec is not used, because it trusts the
/// lengths, which come from another client. `None` if the data is something else.
fn assigned(bytes: &[u8]) -> Option<Vec<(String, i32)>> {
    let mut rest = bytes;
    let version = i16::from_be_bytes(take(&mut rest)?);
    if version < 0 {
        return None;
    }
    let mut assigned = Vec::new();
    for _ in 0..i32::from_be_bytes(take(&mut rest)?) {
        let length = usize::try_from(i16::from_be_bytes(take(&mut rest)?)).ok()?;
        let (name, after) = rest.split_at_checked(length)?;
        let name = std::str::from_utf8(name).ok()?;
        rest = after;
        for _ in 0..i32::from_be_bytes(take(&mut rest)?) {
            assigned.push((name.to_owned(), i32::from_be_bytes(take(&mut rest)?)));
        }
    }
    assigned.sort();
    Some(assigned)
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, after) = rest.split_first_chunk::<N>()?;
    *rest = after;
    Some(*taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_assignments_are_rejected() {
        let mut bytes = vec![0, 1, 0, 0, 0, 1, 0, 1, b't', 0, 0, 0, 2, 0, 0, 0, 3, 0, 0, 0, 0];
        bytes.extend([0xff; 4]);
        assert_eq!(assigned(&bytes), Some(vec![("t".to_owned(), 0), ("t".to_owned(), 3)]));
        for cut in 0..21 {
            assert_eq!(assigned(&bytes[..cut]), None, "cut at {cut}");
        }
        assert_eq!(assigned(&[0, 1, 0x7f, 0xff, 0xff, 0xff]), None);
        assert_eq!(assigned(b"not at all an assignment"), None);
    }
}
