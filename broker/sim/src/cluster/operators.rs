//! Those who look after the cluster. Two operators compete for the disruption lease, to drain, restart, cordon and decommission
//! brokers. They stall beyond the time of their lease, and their requests arrive late. An administrator moves replicas and
//! chooses voters meanwhile, which needs no lease.

use chronik_core::controller::{
    BrokerAnswer, BrokerRequest, ControllerError, LeaseRequest, MaintenanceRequest, Operation, Quorum,
    Reassign, VoterChange, pre_restart, remaining,
};
use chronik_core::ids::BrokerId;
use kafka_protocol::error::ResponseError;

use super::controller::{Asked, Asker, Request};
use super::voters::broker_of;
use super::{Cluster, Event, id, number};
use crate::invariants::Violation;
use crate::shell::{partition_in, replicated};
use crate::stats::{Activity, Fault};
use crate::topics::DATA_TOPIC;

pub const OPERATORS: usize = 2;
const TTL_MS: i64 = 8000;

#[derive(Default)]
pub struct Operators {
    /// What each of them is doing.
    tasks: [Option<Task>; OPERATORS],
    begun: u64,
    /// Whether the administrator may leave the partition with one replica. No disk is lost in such a run.
    pub may_leave_one_replica: bool,
    /// The target before the last reassignment.
    last_target: Vec<BrokerId>,
}

/// An operation under the lease.
#[derive(Clone, Copy)]
struct Task {
    number: u64,
    broker_id: BrokerId,
    operation: Operation,
    /// Whether it is still wanted. Otherwise, it is taken back.
    enable: bool,
    lease: Option<u64>,
}

impl Cluster {
    /// An operator takes its next step.
    pub fn operate(&mut self, operator: usize) -> Result<(), Violation> {
        let stalls = self.has_faults() && self.rng.percent(4);
        let delay_us = if stalls { self.rng.between(8000, 25_000) } else { self.rng.between(300, 2000) };
        self.after(delay_us, Event::Operate(operator));
        let Some(mut task) = self.operators.tasks[operator].take().or_else(|| self.next_task()) else {
            return Ok(());
        };
        let Task { broker_id, operation, enable, .. } = task;
        let asker = Asker::Operation(task.number);
        let is_in_effect = operation.is_requested(self.quorum.newest(), broker_id) == enable;
        if self.rng.percent(3) || enable && !self.has_faults() {
            // The operator dies, and leaves everything as it is.
            return Ok(());
        }
        let request = match task.lease {
            Some(lease) if !is_in_effect => {
                BrokerRequest::Maintain(MaintenanceRequest { lease, broker_id, operation, enable })
            }
            Some(number) if !enable => {
                self.request(asker, Request::Broker(BrokerRequest::ReleaseLease { number }));
                return Ok(());
            }
            lease => {
                if lease.is_some() && (self.finish(task)? || self.rng.percent(10)) {
                    task.enable = false;
                }
                let (cluster_uid, operation_id) = (String::new(), task.number.to_string());
                BrokerRequest::AcquireLease(LeaseRequest { cluster_uid, operation_id, ttl_ms: TTL_MS })
            }
        };
        self.operators.tasks[operator] = Some(task);
        self.request(asker, Request::Broker(request));
        Ok(())
    }

    fn next_task(&mut self) -> Option<Task> {
        let (broker_id, operation, enable) = match self.left_over() {
            Some((broker_id, operation)) if self.rng.percent(50) => (broker_id, operation, false),
            _ if self.has_faults() => {
                let brokers = Vec::from_iter(self.quorum.newest().brokers().keys().copied());
                let operation =
                    if self.rng.percent(30) { Operation::Drain } else { *self.rng.pick(&Operation::ALL)? };
                (*self.rng.pick(&brokers)?, operation, true)
            }
            _ => return None,
        };
        self.operators.begun += 1;
        Some(Task { number: self.operators.begun, broker_id, operation, enable, lease: None })
    }

    /// Something that has to be taken back in the end. A decommission stays if the other brokers can hold the replicas.
    pub fn left_over(&self) -> Option<(BrokerId, Operation)> {
        let image = self.quorum.newest();
        let staying = image.brokers().values().filter(|broker| !broker.maintenance.decommissioning).count();
        let has_room = partition_in(image, replicated())?.1.target().len() <= staying;
        image.brokers().iter().find_map(|(id, broker)| match broker.maintenance {
            state if state.draining => Some((*id, Operation::Drain)),
            state if state.decommissioning => (!has_room).then_some((*id, Operation::Decommission)),
            _ => image.is_cordoned(*id).then_some((*id, Operation::Cordon)),
        })
    }

    /// Returns whether an operation is complete. A drained broker is restarted then.
    fn finish(&mut self, Task { broker_id, operation, .. }: Task) -> Result<bool, Violation> {
        let image = self.quorum.newest();
        let voters: Vec<BrokerId> = self.quorum.voters.iter().map(|voter| id(broker_of(*voter))).collect();
        let caught_up = voters.iter().copied().filter(|id| self.nodes[number(*id)].is_up).collect();
        let quorum = Quorum { voters, caught_up };
        let left = remaining(image, &quorum, broker_id, operation);
        if left.pending.count > 0 || !left.reasons.is_empty() {
            return Ok(false);
        }
        match operation {
            Operation::Drain => {
                let effects = pre_restart(image, &quorum, broker_id).filter(|effects| effects.is_safe());
                let Some(effects) = effects else { return Ok(false) };
                if effects.unavoidable.count == 0 {
                    self.check_restart(broker_id)?;
                }
                self.stats.activity(Activity::BrokerDrained);
                self.stop(number(broker_id));
            }
            Operation::Decommission => self.stats.activity(Activity::BrokerDecommissioned),
            Operation::Cordon => {}
        }
        Ok(true)
    }

    /// The controller has answered a request of the operation with this number.
    pub fn operation_answered(&mut self, number: u64, answer: Result<BrokerAnswer, ControllerError>) {
        let mut tasks = self.operators.tasks.iter_mut().flatten();
        let Some(task) = tasks.find(|task| task.number == number) else { return };
        match answer.map_err(|e| e.code) {
            Ok(BrokerAnswer::Lease(lease)) => task.lease = Some(lease.number),
            Err(ResponseError::OperationNotAttempted) if task.lease.is_some() => {
                task.lease = None;
                self.stats.activity(Activity::StaleLeaseRefused);
            }
            Err(ResponseError::PolicyViolation) => task.enable = false,
            _ => {}
        }
    }

    /// The administrator asks for a change, often before the last one is complete.
    pub fn administer(&mut self) {
        let longest_us = if self.rng.percent(45) { 2000 } else { 18_000 };
        let delay_us = self.rng.between(100, longest_us);
        self.after(delay_us, Event::Administer);
        let broker = self.rng.index(self.nodes.len());
        let request = if self.rng.percent(8) {
            let (disk_uuid, votes) = (self.disk_of(broker), !self.votes(broker));
            Request::ChangeVoter(VoterChange { broker_id: id(broker), disk_uuid, votes })
        } else {
            let target = self.next_target();
            Request::Reassign(Reassign { topic: DATA_TOPIC.to_string(), partition: 0, target })
        };
        self.request(Asker::Administrator, request);
    }

    /// Where the partition should go; `None` cancels.
    fn next_target(&mut self) -> Option<Vec<BrokerId>> {
        let image = self.quorum.newest();
        let (_, partition) = partition_in(image, replicated())?;
        let last = std::mem::replace(&mut self.operators.last_target, partition.target().to_vec());
        let fewest = if self.operators.may_leave_one_replica { 1 } else { 2 };
        let target = match self.rng.below(10) {
            0..2 if partition.reassignment.is_some() => return None,
            0..4 => last,
            _ => {
                let mut brokers = Vec::from_iter(image.brokers().keys().copied());
                brokers.sort_by_cached_key(|_| self.rng.next());
                brokers.truncate(*self.rng.pick(&[fewest, fewest, 2, 3, 3, 3])?);
                brokers
            }
        };
        (target.len() >= fewest).then_some(target)
    }

    fn request(&mut self, asker: Asker, request: Request) {
        let mut delay_us = self.rng.between(20, 400);
        if self.has_faults() && self.rng.percent(8) {
            self.stats.fault(Fault::OperatorRequestLate);
            delay_us *= 80;
        }
        self.after(delay_us, Event::Requested(Asked { asker, request }));
    }
}
