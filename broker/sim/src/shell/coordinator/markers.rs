//! Writes the markers of decided transactions to their partitions, with retries, and then notifies the coordinator
//! (`broker/server/src/txn/markers.rs`).

use std::collections::BTreeMap;

use chronik_core::group;
use chronik_core::ids::{LeaderEpoch, Offset, TopicIdPartition};
use chronik_core::log::{EndMarker, PartitionLog};
use chronik_core::txn::{self, Markers};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::TopicName;

use super::peers::PeerRequest;
use super::{Answer, Broker, Call, Coordinators, Requester};
use crate::env::{Env, Event, Halt};
use crate::history::BatchInfo;
use crate::stats::Activity;
use crate::topics::{Kind, partition_of};

/// A decided transaction whose markers are being written.
struct Decision {
    /// The coordinator's partition, and the epoch in which this broker leads it.
    coordinator: TopicIdPartition,
    epoch: LeaderEpoch,
    due: Markers,
    /// Partitions without their marker.
    remaining: Vec<(TopicName, i32)>,
    in_flight: usize,
    /// An event for the next marker is scheduled.
    is_scheduled: bool,
}

#[derive(Default)]
pub(super) struct Writer {
    decisions: BTreeMap<u64, Decision>,
    last_number: u64,
    /// Markers that are not committed yet: partition, offset, and who waits for them.
    appended: Vec<(TopicIdPartition, Offset, Requester)>,
}

impl Writer {
    /// Removes the markers of a partition that are not committed. Returns who waits for them.
    pub fn lost(&mut self, tp: TopicIdPartition) -> Vec<Requester> {
        self.appended.extract_if(.., |(at, ..)| *at == tp).map(|(.., requester)| requester).collect()
    }
}

impl Broker {
    /// A decision is durable: start writing its markers.
    pub(super) fn begin_markers(
        &mut self,
        env: &mut Env,
        coordinator: TopicIdPartition,
        due: Markers,
    ) -> Result<(), Halt> {
        let slot = self.coordinators.slots.get(&coordinator).filter(|slot| slot.machine.has_decided(&due));
        let Some(epoch) = slot.map(|slot| slot.epoch) else { return Ok(()) };
        env.stats.activity(if due.commit {
            Activity::TransactionCommitted
        } else {
            Activity::TransactionAborted
        });
        let writer = &mut self.coordinators.markers;
        writer.last_number += 1;
        let (number, remaining) = (writer.last_number, due.partitions.clone());
        let decision =
            Decision { coordinator, epoch, due: due.clone(), remaining, in_flight: 0, is_scheduled: false };
        writer.decisions.insert(number, decision);
        self.schedule_marker(env, number, 600);
        match self.settings.bugs.complete_before_markers {
            true => self.markers_written(env, coordinator, &due),
            false => Ok(()),
        }
    }

    fn schedule_marker(&mut self, env: &mut Env, number: u64, within_us: u64) {
        let Some(decision) = self.coordinators.markers.decisions.get_mut(&number) else { return };
        if !std::mem::replace(&mut decision.is_scheduled, true) {
            let delay_us = env.rng.between(1, within_us);
            env.after(delay_us, Event::Marker { incarnation: self.incarnation, decision: number });
        }
    }

    fn markers_written(
        &mut self,
        env: &mut Env,
        coordinator: TopicIdPartition,
        due: &Markers,
    ) -> Result<(), Halt> {
        let Markers { transactional_id, producer, .. } = due.clone();
        let call = Call::Txn(txn::Call::MarkersWritten { transactional_id, producer });
        self.call(env, coordinator, call, Requester::Nobody, BatchInfo::default())
    }

    /// Writes one of the markers of a decision.
    pub fn write_marker(&mut self, env: &mut Env, number: u64) -> Result<(), Halt> {
        if self.stopping || self.has_failed() {
            return Ok(());
        }
        let Coordinators { slots, markers, .. } = &mut self.coordinators;
        let Some(decision) = markers.decisions.get_mut(&number) else { return Ok(()) };
        if slots.get(&decision.coordinator).is_none_or(|slot| slot.epoch != decision.epoch) {
            // A later leader has loaded the decision, and writes the markers.
            markers.decisions.remove(&number);
            return Ok(());
        }
        decision.is_scheduled = false;
        if decision.remaining.is_empty() {
            return Ok(());
        }
        let place = decision.remaining.swap_remove(env.rng.index(decision.remaining.len()));
        decision.in_flight += 1;
        let more = !decision.remaining.is_empty();
        let marker = EndMarker {
            producer_id: decision.due.producer.id,
            producer_epoch: decision.due.producer.epoch,
            coordinator_epoch: decision.epoch.0,
            commit: decision.due.commit,
        };
        let own_epoch = decision.due.own_epoch;
        if more {
            self.schedule_marker(env, number, 600);
        }
        let tp = partition_of(&place.0, place.1);
        env.note("marker", &[number, tp.partition as u64, u64::from(marker.commit)]);
        let requester = Requester::Marker { decision: number, place };
        self.ask_leader(env, tp, PeerRequest::End { marker, own_epoch }, requester)
    }

    /// Appends a marker to a partition of this broker (`broker/server/src/txn/end_marker.rs`).
    pub(super) fn append_marker(
        &mut self,
        env: &mut Env,
        tp: TopicIdPartition,
        (marker, own_epoch): (EndMarker, bool),
        requester: Requester,
    ) -> Result<(), Halt> {
        let partition = self.partitions.get(&tp);
        if partition.is_some_and(|partition| partition.topic.is_replicated) && !self.can_commit(tp) {
            // Each attempt would leave another marker.
            return self.reject(env, requester, ResponseError::NotEnoughReplicas);
        }
        let is_next = |log: &PartitionLog| log.has_ongoing(marker.producer_id, marker.producer_epoch);
        if own_epoch && partition.is_some_and(|partition| is_next(&partition.replica.log)) {
            return self.reject(env, requester, ResponseError::InvalidProducerEpoch);
        }
        if partition.is_some_and(|partition| partition.topic.kind == Kind::Groups) {
            let call = Call::Group(group::Call::Marker(marker));
            return self.call(env, tp, call, requester, BatchInfo::default());
        }
        let info = BatchInfo { marker: Some(marker), ..BatchInfo::default() };
        match self.append_own(env, tp, info, |time_ms| marker.batch(time_ms))? {
            Ok(offset) => {
                self.coordinators.markers.appended.push((tp, offset, requester));
                self.pump(env)?;
                self.release(env)
            }
            Err(e) => self.reject(env, requester, e.response_error()),
        }
    }

    /// Handles markers that are committed now.
    pub(super) fn markers_committed(&mut self, env: &mut Env) -> Result<(), Halt> {
        let partitions = &self.partitions;
        let is_committed = |(tp, offset, _): &mut (TopicIdPartition, Offset, Requester)| {
            partitions.get(tp).is_some_and(|partition| *offset < partition.replica.log.high_watermark())
        };
        let committed: Vec<_> = self.coordinators.markers.appended.extract_if(.., is_committed).collect();
        committed.into_iter().try_for_each(|(.., requester)| {
            if let Requester::Broker { .. } = requester {
                env.stats.activity(Activity::MarkerWrittenElsewhere);
            }
            self.send_answer(env, requester, Answer::Group(group::Answer::Marker))
        })
    }

    /// A marker is committed, or no longer needed.
    pub(super) fn marker_done(&mut self, env: &mut Env, number: u64) -> Result<(), Halt> {
        let decisions = &mut self.coordinators.markers.decisions;
        let Some(decision) = decisions.get_mut(&number) else { return Ok(()) };
        decision.in_flight -= 1;
        if decision.in_flight > 0 || !decision.remaining.is_empty() {
            return Ok(());
        }
        let Some(Decision { coordinator, due, .. }) = decisions.remove(&number) else { return Ok(()) };
        self.markers_written(env, coordinator, &due)
    }

    pub(super) fn marker_rejected(
        &mut self,
        env: &mut Env,
        number: u64,
        place: (TopicName, i32),
        error: ResponseError,
    ) -> Result<(), Halt> {
        match error {
            ResponseError::InvalidProducerEpoch | ResponseError::TransactionCoordinatorFenced => {
                self.marker_done(env, number)
            }
            ResponseError::NotCoordinator | ResponseError::NotLeaderOrFollower
                if self.settings.bugs.marker_given_up =>
            {
                self.marker_done(env, number)
            }
            _ => self.retry_marker(env, number, place),
        }
    }

    fn retry_marker(&mut self, env: &mut Env, number: u64, place: (TopicName, i32)) -> Result<(), Halt> {
        env.stats.activity(Activity::MarkerRetried);
        let Some(decision) = self.coordinators.markers.decisions.get_mut(&number) else { return Ok(()) };
        decision.in_flight -= 1;
        decision.remaining.push(place);
        self.schedule_marker(env, number, 3000);
        Ok(())
    }
}
