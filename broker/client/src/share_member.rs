//! A member of a share group. It has no background task: it sends its heartbeats when it fetches.
//!
//! It has a *session* with each leader of its partitions, in which it acquires and acknowledges records. The requests of a
//! session are numbered by an *epoch*: 0 opens the session, and the others count from 1, also after an overflow.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::messages::{
    ShareAcknowledgeRequest, ShareFetchRequest, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};
use kafka_protocol::protocol::{StrBytes, VersionRange};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::batch::{BatchError, Record, batches};
use super::cluster::{Client, Target, topic_name};
use super::error::{ClientError, check};
use super::groups::group_id;

/// The acquire mode `record_limit` (KIP-1206).
const RECORD_LIMIT: i8 = 1;

const FETCH_BYTES: i32 = 4 << 20;
/// The epoch with which a member leaves its group, or closes a session.
const END: i32 = -1;

/// How a member acknowledges a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The record was processed.
    Accept = 1,
    /// The record is to be delivered again.
    Release = 2,
    /// The record cannot be processed.
    Reject = 3,
}

/// Records of a partition that a member holds.
#[derive(Debug, Clone)]
pub struct Acquired {
    /// The partition's index.
    pub partition: i32,
    /// The offsets, in ascending order, and how often they were delivered.
    pub ranges: Vec<(RangeInclusive<i64>, i16)>,
    batches: Bytes,
    leader: i32,
}

impl Acquired {
    /// The records, in the order of their offsets.
    ///
    /// # Errors
    /// If a batch is damaged.
    pub fn records(&self) -> Result<Vec<Record>, BatchError> {
        let mut records = Vec::new();
        for batch in batches(self.batches.clone()) {
            let batch = batch?;
            if !batch.is_control() {
                let is_acquired =
                    |record: &Record| self.ranges.iter().any(|(offsets, _)| offsets.contains(&record.offset));
                records.extend(batch.records()?.into_iter().filter(is_acquired));
            }
        }
        Ok(records)
    }

    /// What a response of `leader` has acquired in one partition, if anything.
    fn in_response(data: PartitionData, leader: i32) -> Option<Acquired> {
        let ranges: Vec<_> = data
            .acquired_records
            .iter()
            .map(|range| (range.first_offset..=range.last_offset, range.delivery_count))
            .collect();
        if ranges.is_empty() {
            return None;
        }
        Some(Acquired {
            partition: data.partition_index,
            ranges,
            batches: data.records.unwrap_or_default(),
            leader,
        })
    }
}

/// A member that reads one topic. It must always be used with the same [`Client`], since its sessions end with their connections.
#[derive(Debug)]
pub struct ShareMember {
    group: String,
    topic: String,
    id: StrBytes,
    epoch: i32,
    heartbeat_due: Instant,
    topic_id: Uuid,
    /// The assigned partitions, by their leaders.
    partitions: BTreeMap<i32, Vec<i32>>,
    /// The next epoch of each session, by broker.
    sessions: BTreeMap<i32, i32>,
    turn: usize,
}

impl ShareMember {
    /// A new member. It joins the group with its first fetch.
    pub fn new(group: &str, topic: &str) -> ShareMember {
        ShareMember {
            group: group.to_owned(),
            topic: topic.to_owned(),
            id: StrBytes::from_string(Uuid::new_v4().to_string()),
            epoch: 0,
            heartbeat_due: Instant::now(),
            topic_id: Uuid::nil(),
            partitions: BTreeMap::new(),
            sessions: BTreeMap::new(),
            turn: 0,
        }
    }

    /// Whether it has partitions to read. A new member may have to wait for them.
    pub fn is_assigned(&self) -> bool {
        !self.partitions.is_empty()
    }

    /// Sends a heartbeat if one is due. A member that takes long between two fetches calls this meanwhile.
    ///
    /// # Errors
    /// [`ClientError`]. The member can be used again afterwards.
    pub async fn keep_alive(&mut self, client: &mut Client) -> Result<(), ClientError> {
        if Instant::now() >= self.heartbeat_due {
            self.heartbeat(client).await?;
        }
        Ok(())
    }

    /// Asks the next of its leaders for at most `max_records`. Asking all of them takes at most `wait`.
    ///
    /// # Errors
    /// [`ClientError`]. The member can be used again afterwards.
    pub async fn fetch(
        &mut self,
        client: &mut Client,
        max_records: i32,
        wait: Duration,
    ) -> Result<Vec<Acquired>, ClientError> {
        let mut retry = client.retry();
        loop {
            self.keep_alive(client).await?;
            // The records of a lost response are released when its connection ends.
            match self.fetch_once(client, max_records, wait).await {
                Err(error) if retry.after(&error).await => {}
                result => return result,
            }
        }
    }

    /// Sends one ShareFetch request to the leader whose turn it is. The result is empty if there are no records, if no
    /// partition is assigned, or after an error code that a later fetch may not get.
    async fn fetch_once(
        &mut self,
        client: &mut Client,
        max_records: i32,
        wait: Duration,
    ) -> Result<Vec<Acquired>, ClientError> {
        let Some(leader) = self.next_leader() else {
            sleep(wait).await;
            return Ok(Vec::new());
        };

        // The session and the time of the next heartbeat are put back only on success. So if the fetch fails, the next one
        // looks up the leaders again, and opens a new session.
        let epoch = self.sessions.remove(&leader).unwrap_or(0);
        let request = self.fetch_request(leader, epoch, max_records, wait);
        let due = std::mem::replace(&mut self.heartbeat_due, Instant::now());

        // Version 2 makes `max_records` a strict limit. Records beyond it would have to be released, which counts against
        // their deliveries.
        let request = request.with_share_acquire_mode(RECORD_LIMIT);
        let response =
            client.broker(leader).await?.call_in(VersionRange { min: 2, max: 2 }, &request).await?;
        let what = || format!("read {} in share group {}", self.topic, self.group);
        if is_retriable(response.error_code) {
            return Ok(Vec::new());
        }
        check(response.error_code, response.error_message.as_deref(), what)?;

        let mut acquired = Vec::new();
        let mut all_succeeded = true;
        for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
            all_succeeded &= data.error_code == 0;
            if !is_retriable(data.error_code) {
                check(data.error_code, data.error_message.as_deref(), what)?;
            }
            acquired.extend(Acquired::in_response(data, leader));
        }

        // Records are acknowledged in the session that has acquired them, so it is kept even if other partitions have failed.
        if all_succeeded || !acquired.is_empty() {
            self.sessions.insert(leader, epoch.checked_add(1).unwrap_or(1));
            self.heartbeat_due = due;
        }
        Ok(acquired)
    }

    /// The leader whose turn it is. `None` if no partition is assigned.
    fn next_leader(&mut self) -> Option<i32> {
        self.turn += 1;
        self.partitions.keys().nth(self.turn % self.partitions.len().max(1)).copied()
    }

    /// Asks `leader` for its assigned partitions. Each leader gets an equal part of `wait`.
    fn fetch_request(&self, leader: i32, epoch: i32, max_records: i32, wait: Duration) -> ShareFetchRequest {
        let partitions = self.partitions[&leader]
            .iter()
            .map(|index| FetchPartition::default().with_partition_index(*index));
        let topic = FetchTopic::default().with_topic_id(self.topic_id).with_partitions(partitions.collect());
        let wait_ms = i32::try_from(wait.as_millis() / self.partitions.len() as u128).unwrap_or(i32::MAX);

        ShareFetchRequest::default()
            .with_group_id(Some(group_id(&self.group)))
            .with_member_id(Some(self.id.clone()))
            .with_share_session_epoch(epoch)
            .with_max_wait_ms(wait_ms)
            .with_min_bytes(1)
            .with_max_bytes(FETCH_BYTES)
            .with_max_records(max_records)
            .with_batch_size(max_records)
            .with_topics(vec![topic])
    }

    /// Acknowledges all offsets of `acquired`, and waits until that is stored.
    ///
    /// # Errors
    /// [`ClientError`], e.g. `INVALID_RECORD_STATE` if the locks have expired. The records may be delivered again then.
    pub async fn acknowledge(
        &mut self,
        client: &mut Client,
        acquired: &Acquired,
        verdict: impl Fn(i64) -> Verdict,
    ) -> Result<(), ClientError> {
        let batches = acquired.ranges.iter().map(|(offsets, _)| {
            let types = offsets.clone().map(|offset| verdict(offset) as i8).collect();
            AcknowledgementBatch::default()
                .with_first_offset(*offsets.start())
                .with_last_offset(*offsets.end())
                .with_acknowledge_types(types)
        });
        let partition = AcknowledgePartition::default()
            .with_partition_index(acquired.partition)
            .with_acknowledgement_batches(batches.collect());
        let topic = AcknowledgeTopic::default().with_topic_id(self.topic_id).with_partitions(vec![partition]);

        // As in a fetch, the session is put back only on success.
        let epoch = self.sessions.remove(&acquired.leader).unwrap_or(0);
        let response = client
            .broker(acquired.leader)
            .await?
            .call(&self.acknowledgement(epoch).with_topics(vec![topic]))
            .await?;
        let what = || format!("acknowledge records of {}-{}", self.topic, acquired.partition);
        check(response.error_code, response.error_message.as_deref(), what)?;
        self.sessions.insert(acquired.leader, epoch.checked_add(1).unwrap_or(1));

        for result in response.responses.iter().flat_map(|topic| &topic.partitions) {
            check(result.error_code, result.error_message.as_deref(), what)?;
        }
        Ok(())
    }

    /// Releases the records that it holds, and leaves the group.
    ///
    /// # Errors
    /// [`ClientError`]. The group removes the member after its session timeout then.
    pub async fn leave(self, client: &mut Client) -> Result<(), ClientError> {
        for leader in self.sessions.keys() {
            // If this fails, the session has ended with its connection.
            let _ = client.call_once(Target::Broker(*leader), &self.acknowledgement(END)).await;
        }
        self.call_coordinator(client, END).await.map(drop)
    }

    fn acknowledgement(&self, epoch: i32) -> ShareAcknowledgeRequest {
        let request = ShareAcknowledgeRequest::default().with_group_id(Some(group_id(&self.group)));
        request.with_member_id(Some(self.id.clone())).with_share_session_epoch(epoch)
    }

    /// Sends a heartbeat, and takes over the assignment in its response.
    async fn heartbeat(&mut self, client: &mut Client) -> Result<(), ClientError> {
        let mut response = self.call_coordinator(client, self.epoch).await?;
        let error = ResponseError::try_from_code(response.error_code);
        if matches!(error, Some(ResponseError::UnknownMemberId | ResponseError::FencedMemberEpoch)) {
            // The group has removed this member. With epoch 0, it joins again.
            response = self.call_coordinator(client, 0).await?;
        }
        check(response.error_code, response.error_message.as_deref(), || {
            format!("join share group {}", self.group)
        })?;
        self.epoch = response.member_epoch;

        let assigned_topics =
            response.assignment.into_iter().flat_map(|assignment| assignment.topic_partitions);
        let assigned: Vec<i32> = assigned_topics.flat_map(|topic| topic.partitions).collect();
        let topic = client.topic(&self.topic).await?;
        let mut by_leader = BTreeMap::<i32, Vec<i32>>::new();
        for partition in topic.partitions.iter().filter(|partition| assigned.contains(&partition.index)) {
            if let Some(leader) = partition.leader {
                by_leader.entry(leader).or_default().push(partition.index);
            }
        }

        // A new session is the simplest way to forget partitions.
        self.sessions.retain(|leader, _| by_leader.get(leader) == self.partitions.get(leader));

        // While there are no partitions, or some have no leader, each fetch begins with another heartbeat.
        let all_have_leaders = by_leader.values().map(Vec::len).sum::<usize>() == assigned.len();
        if !assigned.is_empty() && all_have_leaders {
            self.heartbeat_due =
                Instant::now() + Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into());
        }
        self.topic_id = topic.id;
        self.partitions = by_leader;
        Ok(())
    }

    /// Sends a heartbeat. It always has the subscription, so that each response has the assignment.
    async fn call_coordinator(
        &self,
        client: &mut Client,
        epoch: i32,
    ) -> Result<ShareGroupHeartbeatResponse, ClientError> {
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(group_id(&self.group))
            .with_member_id(self.id.clone())
            .with_member_epoch(epoch)
            .with_subscribed_topic_names(Some(vec![topic_name(&self.topic)]));
        client.call(Target::Group(&self.group), &request, |response| response.error_code).await
    }
}

fn is_retriable(code: i16) -> bool {
    ResponseError::try_from_code(code).is_some_and(|error| error.is_retriable())
}
