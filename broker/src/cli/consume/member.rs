//! A member of a consumer group with the classic protocol, which all of Kafka's clients can share a group with.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use chronik_client::{Client, ClientError, Refusal, RequestVersion, ResponseError};
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, GroupId, HeartbeatRequest, JoinGroupRequest,
    LeaveGroupRequest, OffsetCommitRequest, OffsetFetchRequest, SyncGroupRequest, TopicName,
};
use kafka_protocol::protocol::{Encodable, Request, StrBytes, VersionRange};

use super::cursor::Position;
use super::output::Positions;
use crate::cli::retry::{RETRY_PAUSE, RetryTimer};

/// The default assignor of Java's clients and of librdkafka.
const ASSIGNOR: &str = "range";
const SESSION_TIMEOUT_MS: i32 = 45_000;
const REBALANCE_TIMEOUT_MS: i32 = 60_000;
const JOIN_VERSIONS: VersionRange = VersionRange { min: 5, max: 7 };
/// Of SyncGroup, Heartbeat and LeaveGroup.
const VERSIONS: VersionRange = VersionRange { min: 3, max: 4 };

pub struct Member {
    group: GroupId,
    topics: Vec<StrBytes>,
    /// Empty until the coordinator has assigned one.
    id: StrBytes,
    generation: i32,
    coordinator: Option<i32>,
    /// How long a request is repeated while there is no coordinator.
    retry_limit: Duration,
}

fn refusal(what: String, code: i16) -> ClientError {
    ClientError::Refused(Refusal { what, code, message: None })
}

impl Member {
    pub fn new<'a>(group: &str, topics: impl Iterator<Item = &'a str>, retry_limit: Duration) -> Member {
        // A rebalance may wait for a dead member for longer than the client waits for a response.
        let retry_limit = retry_limit.max(Duration::from_millis(REBALANCE_TIMEOUT_MS.unsigned_abs().into()));
        let group = GroupId(group.to_owned().into());
        let topics = topics.map(|name| name.to_owned().into()).collect();
        Member { group, topics, id: StrBytes::new(), generation: -1, coordinator: None, retry_limit }
    }

    /// Takes part in the next rebalance, and returns the partitions that it has got, in order.
    pub async fn join(&mut self, client: &mut Client) -> Result<Vec<(String, i32)>> {
        while !self.try_join(client).await? {}

        // The client already decodes assignments, without trusting the member that has made them.
        let members = client.describe_group(&self.group).await?.members;
        let own =
            members.into_iter().filter(|member| member.id == *self.id).flat_map(|member| member.assigned);
        let subscribed = own.filter(|(topic, _)| self.topics.iter().any(|name| **name == **topic));
        let sorted: BTreeSet<(String, i32)> = subscribed.collect();
        Ok(sorted.into_iter().collect())
    }

    /// Joins and synchronizes once. Returns false if the member has to try again.
    async fn try_join(&mut self, client: &mut Client) -> Result<bool> {
        let subscription = ConsumerProtocolSubscription::default().with_topics(self.topics.clone());
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(ASSIGNOR.into())
            .with_metadata(encode(&subscription)?);
        let request = JoinGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_session_timeout_ms(SESSION_TIMEOUT_MS)
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_MS)
            .with_protocol_type("consumer".into())
            .with_protocols(vec![protocol]);

        let joined = self.call(client, JOIN_VERSIONS, &request, |response| response.error_code).await?;
        if joined.error_code == ResponseError::MemberIdRequired.code() {
            self.id = joined.member_id;
            return Ok(false);
        }
        if !self.is_current("join", joined.error_code)? {
            return Ok(false);
        }
        self.id = joined.member_id;
        self.generation = joined.generation_id;

        // Only the leader is told of the members.
        let request = SyncGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_generation_id(self.generation)
            .with_assignments(assign(client, &joined.members).await?);
        let synced = self.call(client, VERSIONS, &request, |response| response.error_code).await?;
        self.is_current("join", synced.error_code)
    }

    /// Whether the member has all partitions that are meant for it. A group with KIP-848 members hands them over one by one,
    /// when their owners have released them.
    pub async fn is_settled(&self, client: &mut Client) -> Result<bool> {
        let group = client.describe_group(&self.group).await?;
        let Some(epochs) = group.epochs else { return Ok(true) };
        let own = group.members.iter().find(|member| member.id == *self.id);
        let has_target = own.is_some_and(|own| {
            let is_reached = |target: &[(String, i32)]| target.iter().all(|at| own.assigned.contains(at));
            own.progress.as_ref().is_some_and(|progress| is_reached(&progress.target))
        });
        Ok(has_target && epochs.assignment == epochs.group)
    }

    /// Returns false if the member has to join again.
    pub async fn heartbeat(&mut self, client: &mut Client) -> Result<bool> {
        let request = HeartbeatRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_generation_id(self.generation);
        let response = self.call(client, VERSIONS, &request, |response| response.error_code).await?;
        self.is_current("stay in", response.error_code)
    }

    /// Returns false if the partitions may belong to other members by now.
    pub async fn commit(&mut self, client: &mut Client, positions: &Positions) -> Result<bool> {
        let partition = |((_, index), position): &(&(String, i32), &Position)| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(*index)
                .with_committed_offset(position.next)
                .with_committed_leader_epoch(position.leader_epoch.unwrap_or(-1))
        };
        let positions: Vec<_> = positions.iter().collect();
        let topics = positions.chunk_by(|(a, _), (b, _)| a.0 == b.0).map(|of_topic| {
            let ((topic, _), _) = of_topic[0];
            OffsetCommitRequestTopic::default()
                .with_name(TopicName(topic.clone().into()))
                .with_partitions(of_topic.iter().map(partition).collect())
        });
        let request = OffsetCommitRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_generation_id_or_member_epoch(self.generation)
            .with_topics(topics.collect());

        let first_error = |response: &<OffsetCommitRequest as Request>::Response| {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            // The offsets of a topic that has been deleted are not needed.
            let mut codes = partitions.map(|partition| partition.error_code);
            codes.find(|code| ![0, ResponseError::UnknownTopicOrPartition.code()].contains(code)).unwrap_or(0)
        };
        let response = self.call(client, OffsetCommitRequest::SUPPORTED, &request, first_error).await?;
        self.is_current("commit the offsets of", first_error(&response))
    }

    /// The position of each partition that has a committed offset.
    pub async fn committed(
        &mut self,
        client: &mut Client,
        partitions: &[(String, i32)],
    ) -> Result<Positions> {
        let topics = partitions.chunk_by(|a, b| a.0 == b.0).map(|of_topic| {
            OffsetFetchRequestTopics::default()
                .with_name(TopicName(of_topic[0].0.clone().into()))
                .with_partition_indexes(of_topic.iter().map(|(_, index)| *index).collect())
        });
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(self.group.clone())
            .with_topics(Some(topics.collect()));
        let request = OffsetFetchRequest::default().with_groups(vec![group]);
        let code = |response: &<OffsetFetchRequest as Request>::Response| {
            response.groups.first().map_or(0, |group| group.error_code)
        };
        let response = self.call(client, OffsetFetchRequest::SUPPORTED, &request, code).await?;

        let check = |code: i16| match code {
            0 => Ok(()),
            _ => Err(refusal(format!("fetch the offsets of group {}", *self.group), code)),
        };
        check(code(&response))?;

        let mut positions = Positions::new();
        for topic in response.groups.iter().flat_map(|group| &group.topics) {
            for found in &topic.partitions {
                check(found.error_code)?;
                if found.committed_offset >= 0 {
                    let leader_epoch = Some(found.committed_leader_epoch).filter(|epoch| *epoch >= 0);
                    let position = Position { next: found.committed_offset, leader_epoch };
                    positions.insert((topic.name.to_string(), found.partition_index), position);
                }
            }
        }
        Ok(positions)
    }

    /// Without this, the member's partitions would get no other member until its session expires.
    pub async fn leave(mut self, client: &mut Client) -> Result<()> {
        if !self.id.is_empty() {
            let member = MemberIdentity::default().with_member_id(self.id.clone());
            let request =
                LeaveGroupRequest::default().with_group_id(self.group.clone()).with_members(vec![member]);
            self.call(client, VERSIONS, &request, |response| response.error_code).await?;
        }
        Ok(())
    }

    /// Whether the member's generation is still that of the group, by the error code of a response.
    fn is_current(&mut self, action: &str, code: i16) -> Result<bool> {
        match ResponseError::try_from_code(code) {
            None => Ok(true),
            Some(ResponseError::RebalanceInProgress | ResponseError::IllegalGeneration) => Ok(false),
            Some(ResponseError::UnknownMemberId) => {
                self.id = StrBytes::new();
                Ok(false)
            }
            Some(_) => Err(refusal(format!("{action} group {}", *self.group), code).into()),
        }
    }

    /// Sends a request to the coordinator, and follows it to another broker.
    async fn call<R: Request>(
        &mut self,
        client: &mut Client,
        versions: VersionRange,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ClientError> {
        let mut timer = RetryTimer::start(self.retry_limit, RETRY_PAUSE);
        loop {
            let what = format!("reach the coordinator of group {}", *self.group);
            let error = match self.call_once(client, versions, request).await {
                Ok(response) => match refusal(what, code(&response)) {
                    error if error.is_transient() => error,
                    _ => return Ok(response),
                },
                Err(error) => error,
            };

            if !error.is_transient() {
                return Err(error);
            }
            self.coordinator = None;
            timer.pause_after(error).await?;
        }
    }

    async fn call_once<R: Request>(
        &mut self,
        client: &mut Client,
        versions: VersionRange,
        request: &R,
    ) -> Result<R::Response, ClientError> {
        let id = match self.coordinator {
            Some(id) => id,
            None => *self.coordinator.insert(client.group_coordinator(&self.group).await?.0),
        };
        match client.listed_broker(id).await? {
            Some(connection) => connection.call_in(versions, request).await,
            None => Err(refusal(format!("reach broker {id}"), ResponseError::CoordinatorNotAvailable.code())),
        }
    }
}

/// The leader's work. The other members may read other topics.
async fn assign(
    client: &mut Client,
    members: &[JoinGroupResponseMember],
) -> Result<Vec<SyncGroupRequestAssignment>> {
    let mut readers: BTreeMap<String, Vec<&StrBytes>> = BTreeMap::new();
    for member in members {
        let topics = subscribed_topics(member.metadata.clone())
            .with_context(|| format!("member {} has an invalid subscription", member.member_id))?;
        for topic in topics {
            readers.entry(topic).or_default().push(&member.member_id);
        }
    }

    // A member without partitions gets an assignment, too.
    let mut assigned: BTreeMap<&StrBytes, Vec<TopicPartition>> =
        members.iter().map(|member| (&member.member_id, Vec::new())).collect();
    for (topic, mut readers) in readers {
        let partitions = match client.topic(&topic).await {
            Ok(topic) => topic.partitions.len(),
            // It does not exist, or is hidden from this user.
            Err(ClientError::Refused(_)) => continue,
            Err(error) => return Err(error.into()),
        };
        readers.sort();
        for (reader, range) in readers.iter().zip(ranges(partitions, readers.len())) {
            let of_topic =
                TopicPartition::default().with_topic(TopicName(topic.clone().into())).with_partitions(range);
            assigned.entry(reader).or_default().push(of_topic);
        }
    }

    let assignment = |(member, partitions): (&StrBytes, Vec<TopicPartition>)| {
        let encoded = encode(&ConsumerProtocolAssignment::default().with_assigned_partitions(partitions))?;
        Ok(SyncGroupRequestAssignment::default().with_member_id(member.clone()).with_assignment(encoded))
    };
    assigned.into_iter().map(assignment).collect()
}

/// Consecutive partitions for each reader. The first readers get those that are left over.
fn ranges(partitions: usize, readers: usize) -> Vec<Vec<i32>> {
    let start = |reader: usize| (reader * (partitions / readers) + reader.min(partitions % readers)) as i32;
    (0..readers).map(|reader| (start(reader)..start(reader + 1)).collect()).collect()
}

/// Encodes a subscription or an assignment in version 0, which every client reads.
fn encode(message: &impl Encodable) -> Result<Bytes> {
    let mut bytes = BytesMut::new();
    bytes.put_i16(0);
    message.encode(&mut bytes, 0)?;
    Ok(bytes.freeze())
}

/// The topics with which every version of a subscription begins. The codec would trust another client's lengths.
fn subscribed_topics(mut subscription: Bytes) -> Option<Vec<String>> {
    let _version = subscription.try_get_i16().ok()?;
    let mut topics = Vec::new();
    for _ in 0..subscription.try_get_i32().ok()? {
        let length = usize::try_from(subscription.try_get_i16().ok()?).ok()?;
        topics.push(str::from_utf8(subscription.get(..length)?).ok()?.to_owned());
        subscription.advance(length);
    }
    Some(topics)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_has_one_reader() {
        assert_eq!(ranges(5, 3), [vec![0, 1], vec![2, 3], vec![4]]);
        assert_eq!(ranges(1, 2), [vec![0], vec![]]);
    }

    #[test]
    fn a_subscription_that_is_cut_short_is_refused() {
        let encoded =
            encode(&ConsumerProtocolSubscription::default().with_topics(vec!["a".into(), "bc".into()]))
                .unwrap();
        assert_eq!(subscribed_topics(encoded.clone()).unwrap(), ["a", "bc"]);
        for length in 0..13 {
            assert_eq!(subscribed_topics(encoded.slice(..length)), None, "{length}");
        }
    }
}
