//! Groups of the consumer protocol (KIP-848) with one member each, which commits offsets and is replaced now and
//! then. After each crash the member must still be in its epoch or a later one, and commits of former members must be
//! rejected.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Result;
use chronik_faultfs::seed::Seed;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::{ConsumerGroupHeartbeatRequest, GroupId};

use crate::coordinators::{Committer, retry};
use crate::journal::{Problem, Verdict};
use crate::kafka::{Connection, error, name, text};
use crate::load::Signals;
use crate::transactors::TOPIC;
use crate::workers::{Progress, Worker, Workers};

const CONSUMERS: usize = 2;
/// An offset that no member reaches.
const UNREACHABLE_OFFSET: i64 = 1 << 40;
const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;

#[derive(Debug)]
pub struct Consumer {
    random: Seed,
    /// The number in its member id; the next member gets the next one.
    incarnation: u64,
    member_id: String,
    /// `None` while it joins or leaves, also when the response to that was lost.
    epoch: Option<i32>,
    assignment: Vec<TopicPartitions>,
    /// Member id and epoch with which it last left the group.
    previous: Option<(String, i32)>,
    /// Rejected commits of the former member.
    pub rejected_commits: u64,
    progress: Progress,
}

/// All of them.
pub type Consumers = Workers<Consumer>;

pub fn consumers(seed: u64) -> Consumers {
    Workers::of((0..CONSUMERS).map(|number| Consumer {
        random: Seed::new(seed).fork(0x848 + number as u64),
        incarnation: 0,
        member_id: "consumer-0".into(),
        epoch: None,
        assignment: Vec::new(),
        previous: None,
        rejected_commits: 0,
        progress: Progress::new(format!("crash-consumers-{number}")),
    }))
}

impl Worker for Consumer {
    fn run(&mut self, address: &str, signals: &Signals) -> Result<()> {
        let mut broker = Connection::open(address)?;
        broker.find_coordinator(&self.progress.group, 0)?;
        while !signals.stop.load(Ordering::SeqCst) && self.progress.violations.is_empty() {
            let known = self.epoch;
            let done = match known {
                None => self.heartbeat(&mut broker, JOIN_EPOCH)?,
                Some(epoch) if self.random.one_in(25) => self.leave(&mut broker, epoch)?,
                Some(epoch) if self.random.one_in(8) => self.heartbeat(&mut broker, epoch)?,
                Some(_) if self.random.one_in(8) => self.commit_as_previous(&mut broker)?,
                Some(epoch) => Ok(self.progress.commit(&mut broker, &self.member_id, epoch)?),
            };
            self.progress.violations.extend(done.err());
            std::thread::sleep(Duration::from_millis(self.random.between(0, 8)));
        }
        Ok(())
    }

    fn progress(&mut self) -> &mut Progress {
        &mut self.progress
    }

    fn verify(&mut self, broker: &mut Connection, verdict: &mut Verdict) -> Result<()> {
        if let Some(epoch) = self.epoch
            && let Err(what) = self.heartbeat(broker, epoch)?
        {
            verdict.add(Problem::Lost(1, what));
            self.epoch = None;
        }
        if let Err(what) = self.commit_as_previous(broker)? {
            verdict.add(Problem::Wrong(what));
        }
        Ok(())
    }
}

impl Consumer {
    /// Leaves the group, so that the same member or another one joins next.
    fn leave(&mut self, broker: &mut Connection, epoch: i32) -> Result<Result<(), String>> {
        let previous = (self.member_id.clone(), epoch);
        self.epoch = None;
        let left = self.heartbeat(broker, LEAVE_EPOCH)?;
        if left.is_ok() {
            self.previous = Some(previous);
            self.incarnation += self.random.between(0, 1);
            self.member_id = format!("consumer-{}", self.incarnation);
        }
        Ok(left)
    }

    /// Sends a full heartbeat and applies the response. `epoch` is [`JOIN_EPOCH`], [`LEAVE_EPOCH`] or the current
    /// one.
    fn heartbeat(&mut self, broker: &mut Connection, epoch: i32) -> Result<Result<(), String>> {
        if epoch <= JOIN_EPOCH {
            self.assignment.clear();
        }
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(&self.progress.group)))
            .with_member_id(text(&self.member_id))
            .with_member_epoch(epoch)
            .with_rebalance_timeout_ms(30_000)
            .with_subscribed_topic_names(Some(vec![name(TOPIC)]))
            .with_topic_partitions(Some(self.assignment.clone()));
        let mut last = None;
        let code = retry(|| {
            let response = broker.call(&request, 1)?;
            let code = response.error_code;
            last = Some(response);
            Ok(code)
        })?;
        let Some(response) = last.filter(|response| code == 0 && response.member_epoch >= epoch) else {
            let (group, member_id) = (&self.progress.group, &self.member_id);
            return Ok(Err(format!("{group}: heartbeat of {member_id} in epoch {epoch}: error {code}")));
        };
        if epoch == LEAVE_EPOCH {
            return Ok(Ok(()));
        }
        self.epoch = Some(response.member_epoch);
        if let Some(assignment) = response.assignment {
            let assignment = assignment.topic_partitions.into_iter();
            self.assignment = assignment
                .map(|topic| {
                    TopicPartitions::default().with_topic_id(topic.topic_id).with_partitions(topic.partitions)
                })
                .collect();
        }
        let is_assigned = self.assignment.iter().any(|topic| topic.partitions.contains(&0));
        let (group, Self { member_id, assignment, .. }) = (&self.progress.group, &*self);
        Ok(is_assigned
            .then_some(())
            .ok_or_else(|| format!("{group}: {member_id} is the only member, but has only {assignment:?}")))
    }

    /// Commits an offset as the former member, which must be rejected.
    fn commit_as_previous(&mut self, broker: &mut Connection) -> Result<Result<(), String>> {
        let Some((member_id, epoch)) = &self.previous else { return Ok(Ok(())) };
        let who = Committer { group: &self.progress.group, member_id, epoch: *epoch };
        let code = broker.commit(who, TOPIC, UNREACHABLE_OFFSET)?;
        if ![error::UNKNOWN_MEMBER_ID, error::STALE_MEMBER_EPOCH].contains(&code) {
            let group = &self.progress.group;
            let what =
                format!("{group}: {member_id} has left in epoch {epoch}, but its commit gets error {code}");
            return Ok(Err(what));
        }
        self.rejected_commits += 1;
        Ok(Ok(()))
    }
}
