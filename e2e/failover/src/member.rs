//! Members of consumer groups (KIP-848): they read the partitions that they are assigned, and commit how far they are.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use chronik_client::{ClientError, Connection, Refusal, RequestVersion};
use chronik_workload::random::next;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, FindCoordinatorRequest, GroupId, OffsetCommitRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use super::check::{GroupOffset, Progress, Reading};
use super::reader::{ANSWER, Clients, Reader, TOPIC};
use crate::client::retry::{classify, connect_to_next};

const PAUSE: Duration = Duration::from_millis(50);
const JOIN: i32 = 0;
const LEAVE: i32 = -1;
/// Error codes. After the first two, a member joins again; after these four, a commit has no effect.
const UNKNOWN_MEMBER_ID: i16 = 25;
const FENCED_MEMBER_EPOCH: i16 = 110;
const STALE_MEMBER_EPOCH: i16 = 113;
const ILLEGAL_GENERATION: i16 = 22;

pub struct Member {
    clients: Arc<Clients>,
    group: u16,
    /// Unique for each member that joins.
    id: String,
    random: u64,
    epoch: i32,
    /// When the next heartbeat is due.
    heartbeat: Instant,
    coordinator: Option<Connection>,
    attempts: usize,
    assignment: Vec<TopicPartitions>,
    /// By partition: its reader, and the offset that was committed last.
    readers: BTreeMap<i32, (Reader, i64)>,
    /// What it has seen.
    pub readings: Vec<Reading>,
    pub offsets: Vec<GroupOffset>,
}

/// The name of a group.
pub fn group_name(group: u16) -> String {
    format!("failover-{group}")
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn refused(code: i16) -> ClientError {
    ClientError::Refused(Refusal { what: "a request of a group's member".to_owned(), code, message: None })
}

impl Member {
    pub fn new(clients: &Arc<Clients>, group: u16, seed: u64) -> Member {
        let mut member = Member {
            clients: clients.clone(),
            group,
            id: String::new(),
            random: seed,
            epoch: JOIN,
            heartbeat: Instant::now(),
            coordinator: None,
            attempts: seed as usize % 8,
            assignment: Vec::new(),
            readers: BTreeMap::new(),
            readings: Vec::new(),
            offsets: Vec::new(),
        };
        member.become_another();
        member
    }

    /// Joins next as a new member.
    fn become_another(&mut self) {
        self.id = format!("member-{:016x}", next(&mut self.random));
        self.join_again();
    }

    fn join_again(&mut self) {
        self.epoch = JOIN;
        self.heartbeat = Instant::now();
        self.assign(Vec::new());
    }

    fn assign(&mut self, assignment: Vec<TopicPartitions>) {
        self.assignment = assignment;
        let mine: Vec<i32> = self.assignment.iter().flat_map(|topic| topic.partitions.clone()).collect();
        let gone: Vec<i32> = self.readers.keys().copied().filter(|p| !mine.contains(p)).collect();
        for partition in gone {
            self.readings.extend(self.readers.remove(&partition).map(|(reader, _)| reader.reading));
        }
    }

    /// One round: a heartbeat if it is due, a look at each partition, and a commit.
    ///
    /// # Errors
    /// If an ordinary consumer would not retry.
    pub async fn work(&mut self) -> Result<()> {
        if Instant::now() >= self.heartbeat {
            self.beat().await?;
        }
        self.start_readers().await;
        for (reader, _) in self.readers.values_mut() {
            reader.read(20).await?;
        }
        if self.readers.is_empty() {
            tokio::time::sleep(PAUSE).await;
        }
        self.commit().await?;
        if self.epoch > JOIN && next(&mut self.random).is_multiple_of(400) {
            self.epoch = LEAVE;
            self.assign(Vec::new());
            self.beat().await?;
            self.become_another();
        }
        Ok(())
    }

    /// What it has seen, when it is done.
    pub fn finish(mut self) -> (Vec<Reading>, Vec<GroupOffset>) {
        self.assign(Vec::new());
        (self.readings, self.offsets)
    }

    /// Sends a request to the coordinator. `None` if there was no answer.
    async fn ask<R: RequestVersion>(&mut self, request: &R) -> Result<Option<R::Response>> {
        let answer: Result<R::Response, ClientError> = async {
            if self.coordinator.as_ref().is_none_or(Connection::is_broken) {
                self.attempts += 1;
                self.coordinator = Some(self.find_coordinator().await?);
            }
            match &mut self.coordinator {
                Some(coordinator) => coordinator.call(request).await,
                None => Err(refused(15)),
            }
        }
        .await;
        match answer {
            Ok(response) => Ok(Some(response)),
            Err(error) if classify(&error).retriable => {
                self.coordinator = None;
                tokio::time::sleep(PAUSE).await;
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn find_coordinator(&self) -> Result<Connection, ClientError> {
        let servers: Vec<&str> = self.clients.servers.split(',').collect();
        let mut any = Connection::connect(servers[self.attempts % servers.len()], ANSWER).await?;
        let request =
            FindCoordinatorRequest::default().with_coordinator_keys(vec![text(&group_name(self.group))]);
        let response = any.call(&request).await?;
        match response.coordinators.first() {
            Some(found) if found.error_code == 0 => {
                Connection::connect(&format!("{}:{}", &*found.host, found.port), ANSWER).await
            }
            found => Err(refused(found.map_or(15, |found| found.error_code))),
        }
    }

    /// Whether a request succeeded. If not, the next one goes to the coordinator of that time.
    ///
    /// # Errors
    /// If an ordinary consumer would not retry.
    async fn accept(&mut self, what: &str, code: i16) -> Result<bool> {
        match code {
            0 => return Ok(true),
            UNKNOWN_MEMBER_ID | FENCED_MEMBER_EPOCH => self.join_again(),
            STALE_MEMBER_EPOCH | ILLEGAL_GENERATION => self.heartbeat = Instant::now(),
            code => {
                let error = refused(code);
                ensure!(classify(&error).retriable, "{what} of {}: {error}", self.id);
                self.coordinator = None;
                tokio::time::sleep(PAUSE).await;
            }
        }
        Ok(false)
    }

    /// Sends a full heartbeat, since the answer to the last one may have been lost.
    async fn beat(&mut self) -> Result<()> {
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(&group_name(self.group))))
            .with_member_id(text(&self.id))
            .with_member_epoch(self.epoch)
            .with_rebalance_timeout_ms(10_000)
            .with_subscribed_topic_names(Some(vec![TopicName(text(TOPIC))]))
            .with_topic_partitions(Some(self.assignment.clone()));
        let Some(response) = self.ask(&request).await? else { return Ok(()) };
        if !self.accept("a heartbeat", response.error_code).await? || self.epoch == LEAVE {
            return Ok(());
        }
        self.epoch = response.member_epoch;
        let interval = Duration::from_millis(response.heartbeat_interval_ms.max(0) as u64);
        self.heartbeat = Instant::now() + interval;
        if let Some(assignment) = response.assignment {
            let each = assignment.topic_partitions.into_iter();
            let assignment: Vec<TopicPartitions> = each
                .map(|topic| {
                    TopicPartitions::default().with_topic_id(topic.topic_id).with_partitions(topic.partitions)
                })
                .collect();
            if assignment != self.assignment {
                // The coordinator waits until it knows that partitions have been given up.
                self.heartbeat = Instant::now();
                self.assign(assignment);
            }
        }
        Ok(())
    }

    /// Begins to read new partitions where the group is.
    async fn start_readers(&mut self) {
        let mine = self.assignment.iter().flat_map(|topic| topic.partitions.iter().copied());
        let new: Vec<i32> = mine.filter(|partition| !self.readers.contains_key(partition)).collect();
        if new.is_empty() {
            return;
        }
        let sent_us = self.clients.now_us();
        self.attempts += 1;
        let committed = async {
            let mut client = connect_to_next(&self.clients.servers, self.attempts, ANSWER).await?;
            client.committed(&group_name(self.group)).await
        };
        // Without an answer, it asks again in the next round.
        let Ok(committed) = committed.await else { return };
        let answered_us = self.clients.now_us();
        for partition in new {
            let offset = committed.iter().find(|at| at.partition == partition).map_or(0, |at| at.offset);
            let progress = Progress::Fetched;
            self.offsets.push(GroupOffset {
                group: self.group,
                partition,
                offset,
                progress,
                sent_us,
                answered_us,
            });
            self.readers.insert(partition, (Reader::new(&self.clients, partition, offset), offset));
        }
    }

    async fn commit(&mut self) -> Result<()> {
        let new = self.readers.iter().filter(|(_, (reader, committed))| reader.next() > *committed);
        let new: Vec<(i32, i64)> = new.map(|(partition, (reader, _))| (*partition, reader.next())).collect();
        if new.is_empty() {
            return Ok(());
        }
        let partition = |(partition, offset): &(i32, i64)| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(*partition)
                .with_committed_offset(*offset)
        };
        let topic = OffsetCommitRequestTopic::default()
            .with_name(TopicName(text(TOPIC)))
            .with_partitions(new.iter().map(partition).collect());
        let request = OffsetCommitRequest::default()
            .with_group_id(GroupId(text(&group_name(self.group))))
            .with_member_id(text(&self.id))
            .with_generation_id_or_member_epoch(self.epoch)
            .with_topics(vec![topic]);
        let sent_us = self.clients.now_us();
        let response = self.ask(&request).await?;
        let answered_us = self.clients.now_us();
        let mut refusal = 0;
        for (partition, offset) in new {
            let code = match &response {
                None => None,
                Some(response) => {
                    let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
                    let result = results.find(|result| result.partition_index == partition);
                    Some(result.context("a response without the partition")?.error_code)
                }
            };
            let progress = match code {
                Some(0) => Progress::Committed,
                Some(UNKNOWN_MEMBER_ID | FENCED_MEMBER_EPOCH | STALE_MEMBER_EPOCH | ILLEGAL_GENERATION) => {
                    refusal = code.unwrap_or(0);
                    continue;
                }
                code => {
                    refusal = code.unwrap_or(0);
                    Progress::InDoubt
                }
            };
            if progress == Progress::Committed
                && let Some((_, committed)) = self.readers.get_mut(&partition)
            {
                *committed = offset;
            }
            let group = self.group;
            self.offsets.push(GroupOffset { group, partition, offset, progress, sent_us, answered_us });
        }
        self.accept("a commit", refusal).await?;
        Ok(())
    }
}
