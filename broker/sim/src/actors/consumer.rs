//! A member of a group of the consumer protocol. It sends heartbeats, follows its assignments with a delay, commits
//! offsets, leaves or crashes. Sometimes it sends an old commit for a partition that it no longer owns. A static
//! member announces when it leaves temporarily.

use std::collections::{BTreeSet, VecDeque};

use chronik_core::group::{self, Caller};
use chronik_core::ids::TopicIdPartition;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, GroupId, OffsetCommitResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;

use super::connection::Connection;
use super::member::{commit, error_of};
use crate::env::{Env, Event};
use crate::invariants::{self, Violation};
use crate::membership::{MemberKey, STATIC_LEAVE_EPOCH, partitions};
use crate::network::{CoordinatorRequest, Response};
use crate::shell::{Answer, CONSUMER_SESSION_MS, Call};
use crate::stats::Activity;
use crate::topics::{DATA_TOPIC, partition_of};

/// The request whose response it waits for.
#[derive(Clone, Copy)]
enum PendingRequest {
    Heartbeat(Beat),
    /// A commit for a partition that it owns.
    Commit(i32),
    /// A commit for a partition that it no longer owns.
    LateCommit,
    Leave,
}

/// A heartbeat that was sent.
#[derive(Clone, Copy)]
struct Beat {
    at_us: u64,
    /// It was a full request, which gets the complete assignment.
    is_full: bool,
    /// It contained the owned partitions.
    has_owned: bool,
}

/// A former ownership of a partition, for late commits.
struct FormerOwnership {
    member_id: StrBytes,
    epoch: i32,
    partition: i32,
}

const FORMER_MAX: usize = 6;
const LEAVE_EPOCH: i32 = -1;
const INSTANCES: [&str; 2] = ["fixed", "other"];

pub(super) struct Consumer {
    number: usize,
    connection: Connection,
    pending_request: Option<PendingRequest>,
    group: StrBytes,
    /// Set for static members. Several processes may use the same id, as after an operator's mistake.
    instance: Option<StrBytes>,
    /// It has left temporarily.
    left_temporarily: bool,
    at: TopicIdPartition,
    /// At least the session timeout, so that the session of a member that misses a revocation expires before its
    /// rebalance timeout.
    rebalance_timeout_ms: i32,
    member_id: StrBytes,
    /// 0 until the member has joined.
    epoch: i32,
    is_subscribed: bool,
    /// The new subscription has not been sent yet.
    subscription_changed: bool,
    in_use: BTreeSet<i32>,
    /// A new assignment that has not been applied yet.
    new_assignment: Option<BTreeSet<i32>>,
    /// When it sent the first heartbeat whose response was lost, since the last full response.
    missed_since_us: Option<u64>,
    /// The time by which it must confirm a revocation.
    revoke_by_us: Option<u64>,
    former: VecDeque<FormerOwnership>,
}

impl Consumer {
    pub fn new(env: &mut Env, number: usize, group: StrBytes, at: TopicIdPartition) -> Consumer {
        let patience_us = env.rng.between(1000, 3000);
        let instance = if env.rng.percent(40) { env.rng.pick(&INSTANCES).copied() } else { None };
        let mut consumer = Consumer {
            number,
            connection: Connection::new(number, patience_us, false),
            pending_request: None,
            group,
            instance: instance.map(StrBytes::from_static_str),
            left_temporarily: false,
            at,
            rebalance_timeout_ms: CONSUMER_SESSION_MS + env.rng.between(0, 3000) as i32,
            member_id: StrBytes::new(),
            epoch: 0,
            is_subscribed: true,
            subscription_changed: false,
            in_use: BTreeSet::new(),
            new_assignment: None,
            missed_since_us: None,
            revoke_by_us: None,
            former: VecDeque::new(),
        };
        consumer.restart(env);
        consumer
    }

    fn key(&self) -> MemberKey {
        (self.group.clone(), self.member_id.clone())
    }

    pub fn act(&mut self, env: &mut Env) {
        let pause_us =
            if env.rng.percent(3) { env.rng.between(2000, 12_000) } else { env.rng.between(50, 900) };
        env.after(pause_us, Event::Act { actor: self.number });
        if env.rng.percent(1) {
            return self.restart(env);
        }
        if self.connection.is_waiting() {
            return;
        }
        if env.rng.percent(50) {
            self.apply_assignment(env);
        }
        let owned: Vec<_> = self.in_use.iter().copied().collect();
        let (pending_request, call) = match self.epoch {
            0 => self.heartbeat(env),
            _ if env.rng.percent(2) => self.leave(env),
            _ => match env.rng.pick(&owned).copied().filter(|_| env.rng.percent(45)) {
                Some(partition) => (PendingRequest::Commit(partition), self.commit(env, None, partition)),
                None if env.rng.percent(25) => match self.former.pop_front() {
                    Some(former) => {
                        (PendingRequest::LateCommit, self.commit(env, Some(&former), former.partition))
                    }
                    None => self.heartbeat(env),
                },
                None => self.heartbeat(env),
            },
        };
        self.pending_request = Some(pending_request);
        self.connection.send(env, CoordinatorRequest::Call(self.at, Box::new(Call::Group(call))));
    }

    /// Applies the new assignment: stops using revoked partitions, and starts with new ones.
    fn apply_assignment(&mut self, env: &mut Env) {
        let Some(new_assignment) = self.new_assignment.take() else { return };
        self.remember_ownership(self.in_use.difference(&new_assignment).copied().collect());
        self.in_use = new_assignment;
        invariants::partitions_kept(env, &self.key(), &self.in_use);
    }

    fn remember_ownership(&mut self, partitions: Vec<i32>) {
        for partition in partitions {
            let former = FormerOwnership { member_id: self.member_id.clone(), epoch: self.epoch, partition };
            self.former.push_back(former);
        }
        self.former.drain(..self.former.len().saturating_sub(FORMER_MAX));
    }

    fn heartbeat(&mut self, env: &mut Env) -> (PendingRequest, group::Call) {
        let joins = self.epoch == 0;
        if !joins && env.rng.percent(3) {
            self.is_subscribed = !self.is_subscribed;
            self.subscription_changed = true;
        }
        let is_full_request = joins || self.missed_since_us.is_some();
        // Partitions that are assigned but not in use yet would otherwise seem to be free.
        let has_owned = self.new_assignment.is_none() && (is_full_request || env.rng.percent(70));
        let mut request = self.request(self.epoch);
        if is_full_request {
            request.rebalance_timeout_ms = self.rebalance_timeout_ms;
        }
        if is_full_request || self.subscription_changed {
            let topics = self.is_subscribed.then(|| TopicName(StrBytes::from_static_str(DATA_TOPIC)));
            request.subscribed_topic_names = Some(topics.into_iter().collect());
        }
        if has_owned {
            let owned = TopicPartitions::default()
                .with_topic_id(partition_of(DATA_TOPIC, 0).topic_id.0)
                .with_partitions(self.in_use.iter().copied().collect());
            request.topic_partitions = Some(if self.in_use.is_empty() { Vec::new() } else { vec![owned] });
        }
        let heartbeat_info = Beat { at_us: env.now_us, is_full: is_full_request && has_owned, has_owned };
        (PendingRequest::Heartbeat(heartbeat_info), as_call(request))
    }

    fn request(&self, epoch: i32) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(GroupId(self.group.clone()))
            .with_member_id(self.member_id.clone())
            .with_instance_id(self.instance.clone())
            .with_member_epoch(epoch)
            .with_rebalance_timeout_ms(-1)
            .with_topic_partitions(None)
    }

    fn leave(&mut self, env: &mut Env) -> (PendingRequest, group::Call) {
        let returns = self.instance.is_some() && env.rng.percent(70);
        let request = self.request(if returns { STATIC_LEAVE_EPOCH } else { LEAVE_EPOCH });
        self.left_temporarily = returns;
        self.drop_partitions(env);
        (PendingRequest::Leave, as_call(request))
    }

    fn commit(&self, env: &mut Env, former: Option<&FormerOwnership>, partition: i32) -> group::Call {
        env.history.commits += 1;
        let now = (&self.member_id, self.epoch);
        let (member_id, epoch) = former.map_or(now, |former| (&former.member_id, former.epoch));
        commit(&self.group, member_id, epoch, (partition, env.history.commits))
    }

    pub fn on_timeout(&mut self, env: &mut Env, number: u64) {
        if !self.connection.timed_out(env, number) {
            return;
        }
        match self.pending_request.take() {
            Some(PendingRequest::Heartbeat(heartbeat_info)) => {
                _ = self.missed_since_us.get_or_insert(heartbeat_info.at_us)
            }
            // The process ends, whether or not the request was received.
            Some(PendingRequest::Leave) => self.restart(env),
            _ => {}
        }
        if env.rng.percent(5) {
            self.restart(env);
        }
    }

    pub fn on_response(&mut self, env: &mut Env, number: u64, response: Response) -> Result<(), Violation> {
        if !self.connection.accept_response(number) {
            return Ok(());
        }
        let pending_request = self.pending_request.take();
        // An unavailable coordinator has not changed anything.
        let Ok(Answer::Group(answer)) = response else { return Ok(()) };
        match (pending_request, answer) {
            (
                Some(PendingRequest::Heartbeat(heartbeat_info)),
                group::Answer::ConsumerGroupHeartbeat(response),
            ) => self.on_heartbeat_response(env, heartbeat_info, &response),
            (Some(PendingRequest::Commit(partition)), group::Answer::OffsetCommit(response)) => {
                self.on_commit_response(env, partition, &response)
            }
            (Some(PendingRequest::LateCommit), group::Answer::OffsetCommit(response)) => {
                if error_of(&response).is_some() {
                    env.stats.activity(Activity::StaleEpochRejected);
                }
                Ok(())
            }
            (Some(PendingRequest::Leave), _) => {
                env.stats.activity(Activity::MemberLeft);
                self.restart(env);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn on_heartbeat_response(
        &mut self,
        env: &mut Env,
        heartbeat_info: Beat,
        response: &ConsumerGroupHeartbeatResponse,
    ) -> Result<(), Violation> {
        if response.error_code != 0 {
            env.note("fenced", &[self.number as u64, response.error_code as u64]);
            env.stats.activity(match ResponseError::try_from_code(response.error_code) {
                Some(ResponseError::UnreleasedInstanceId) => Activity::InstanceUnreleased,
                Some(ResponseError::FencedInstanceId) => Activity::InstanceFenced,
                _ => Activity::MemberFenced,
            });
            self.drop_partitions(env);
            return Ok(());
        }
        self.epoch = response.member_epoch;
        self.subscription_changed = false;
        let has_some = response.assignment.as_ref().is_some_and(|assigned| !partitions(assigned).is_empty());
        if std::mem::take(&mut self.left_temporarily) && has_some {
            env.stats.activity(Activity::StaticMemberReturned);
        }
        if heartbeat_info.has_owned && self.revoke_by_us.take().is_some() {
            env.stats.activity(Activity::RevocationAcknowledged);
        }
        // A response that was lost may have been the first with this assignment.
        let said_us = self.missed_since_us.unwrap_or(heartbeat_info.at_us);
        if heartbeat_info.is_full && self.missed_since_us.take().is_some() {
            env.stats.activity(Activity::FullAssignmentReceived);
        }
        if let Some(assigned) = response.assignment.as_ref().map(partitions) {
            // Partitions that it has not started to use must be confirmed as revoked, too.
            let mut had = self.in_use.iter().chain(self.new_assignment.iter().flatten());
            if had.any(|partition| !assigned.contains(partition)) {
                let by_us = said_us + self.rebalance_timeout_ms as u64;
                self.revoke_by_us = Some(self.revoke_by_us.map_or(by_us, |earlier| earlier.min(by_us)));
            }
            self.new_assignment = Some(assigned).filter(|new_assignment| *new_assignment != self.in_use);
        }
        let session_us = heartbeat_info.at_us + CONSUMER_SESSION_MS as u64;
        let missed_us = self.missed_since_us.map(|since_us| since_us + self.rebalance_timeout_ms as u64);
        let until_us = [self.revoke_by_us, missed_us].into_iter().flatten().fold(session_us, u64::min);
        env.note("told", &[self.number as u64, self.epoch as u64, until_us]);
        let has: BTreeSet<_> =
            self.in_use.iter().chain(self.new_assignment.iter().flatten()).copied().collect();
        invariants::assignment_received(env, &self.key(), self.epoch, has, until_us)
    }

    fn on_commit_response(
        &mut self,
        env: &mut Env,
        partition: i32,
        response: &OffsetCommitResponse,
    ) -> Result<(), Violation> {
        let Some(code) = error_of(response) else {
            env.stats.activity(Activity::OffsetsCommitted);
            return Ok(());
        };
        invariants::commit_refused(env, &self.key(), partition, code)?;
        if code == ResponseError::UnknownMemberId.code() {
            env.stats.activity(Activity::MemberFenced);
            self.drop_partitions(env);
        }
        Ok(())
    }

    /// Drops all partitions. The member must rejoin.
    fn drop_partitions(&mut self, env: &mut Env) {
        self.new_assignment = None;
        self.remember_ownership(self.in_use.iter().copied().collect());
        self.in_use.clear();
        self.epoch = 0;
        self.subscription_changed = false;
        self.missed_since_us = None;
        self.revoke_by_us = None;
        invariants::partitions_kept(env, &self.key(), &BTreeSet::new());
    }

    /// The process is replaced by a new one with its own member id.
    fn restart(&mut self, env: &mut Env) {
        self.connection.abandon(env);
        self.pending_request = None;
        self.drop_partitions(env);
        self.is_subscribed = true;
        self.member_id = StrBytes::from_string(format!("m{:016x}", env.rng.next()));
    }
}

fn as_call(request: ConsumerGroupHeartbeatRequest) -> group::Call {
    let caller =
        Caller { client_id: "sim".to_string(), client_host: "/127.0.0.1".to_string(), subject: None };
    group::Call::ConsumerGroupHeartbeat(request, 1, caller)
}
