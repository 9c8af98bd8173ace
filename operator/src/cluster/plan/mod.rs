//! The planner: a pure function from the facts to the next step, or the reason to wait.
//!
//! Each kind of operation has a file (`roll`, `scale`, `disk`, `voters`), which checks for itself that no other one is
//! in its way. `waiting` and `window` tell why an operation has to wait. Its progress is read from the brokers'
//! metadata and the annotations of the claims, so the operator may be killed after any step. `eviction` decides on the
//! disruption budget, `brokers` describes the brokers for all of them, and `writes` says how a step changes Kubernetes.

mod brokers;
mod disk;
mod eviction;
mod floor;
mod input;
mod roll;
mod scale;
mod voters;
mod waiting;
mod window;
mod writes;

#[cfg(test)]
mod tests;

pub use brokers::describe;
use chronik_client::Move;
pub use eviction::{disruptable, protects_unready, released_pods, why_disks_stay, why_not_stop};
pub use input::{
    BelowFloor, Broker, Claim, ConfigVerdict, Input, Lease, Loss, LostDisk, Space, Spread, Wanted,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
pub use roll::Delete;
pub use waiting::list_partitions;

use crate::broker::admin::Maintenance;
use crate::crd::cluster::{Operation, OperationKind, Step};
pub use crate::restart_cause::Cause;

#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    /// No operation is in progress.
    Nothing,
    Wait(Operation),
    /// Delete a pod, so that it is recreated.
    Delete(Delete),
    /// Any other step, for the broker of the operation.
    Act(Action, Operation),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    AcquireLease,
    Begin(Maintenance),
    Undo(Maintenance),
    /// Mark its data claim, which takes it out of the StatefulSet.
    Retire(Claim),
    Unregister,
    /// Delete the claims of a broker that has left.
    DeleteClaims(Vec<Claim>),
    /// Delete the claims of a lost disk, and the pod that waits for them, given by name and UID.
    ReplaceDisk {
        claims: Vec<Claim>,
        pod: Option<(String, String)>,
        why: String,
    },
    /// Remove the record of the old disk from the data claim, so that the broker starts on the empty one. Its pod is deleted,
    /// since it may have to wait for minutes until its next restart.
    AcceptEmptyDisk {
        claim: Claim,
        pod: Option<(String, String)>,
        why: String,
    },
    RaiseFeatureLevel(u16),
    Rebalance(Vec<Move>),
    /// Begin the moves of the brokers' plan, and record on the data claims of the new brokers how many plans are used up.
    FollowPlan {
        moves: Vec<Move>,
        claims: Vec<Claim>,
        plans_used: u32,
    },
    /// Record on these data claims that their brokers have their share.
    FinishJoining {
        claims: Vec<Claim>,
        obstacles: Vec<String>,
    },
    SetVoter(bool),
}

impl Action {
    /// The reason and the note of the Kubernetes Event that reports this action. `id` is the broker of the operation.
    pub fn describe(&self, id: i32) -> (&'static str, String) {
        let names = |claims: &[Claim]| claims.iter().map(|claim| &*claim.name).collect::<Vec<_>>().join(", ");
        match self {
            Action::AcquireLease => ("LeaseAcquired", "taking the disruption lease".to_string()),
            Action::Begin(Maintenance::Drain) => {
                ("Draining", format!("transferring leadership away from broker {id}"))
            }
            Action::Undo(Maintenance::Drain) => ("DrainEnded", format!("ending the drain of broker {id}")),
            Action::Begin(Maintenance::Decommission) => {
                ("Decommissioning", format!("moving replicas away from broker {id}"))
            }
            Action::Undo(Maintenance::Decommission) => (
                "DecommissionCancelled",
                format!("cancelling the decommission of broker {id}, which is in the spec"),
            ),
            Action::Retire(_) => ("Retired", format!("stopping broker {id}, which has no replicas")),
            Action::Unregister => ("Unregistered", format!("removing broker {id} from the cluster")),
            Action::DeleteClaims(claims) => {
                ("ClaimsDeleted", format!("deleting {}: broker {id} has left", names(claims)))
            }
            Action::ReplaceDisk { claims, why, .. } if claims.is_empty() => {
                ("DiskLost", format!("deleting the pod of broker {id}: {why}"))
            }
            Action::ReplaceDisk { claims, why, .. } => {
                ("DiskLost", format!("deleting {}: {why}", names(claims)))
            }
            Action::AcceptEmptyDisk { why, .. } => {
                ("DiskLost", format!("starting broker {id} without its records: {why}"))
            }
            Action::RaiseFeatureLevel(level) => (
                "FeatureLevelRaised",
                format!("raising the feature level to {level}, which this release needs"),
            ),
            Action::Rebalance(moves) | Action::FollowPlan { moves, .. } => (
                "Rebalancing",
                format!("reassigning replicas or preferred leaders of {} partitions", moves.len()),
            ),
            Action::FinishJoining { obstacles, .. } if !obstacles.is_empty() => (
                "RebalanceEnded",
                format!("no more partitions are moved for the new brokers: {}", obstacles.join(" ")),
            ),
            Action::FinishJoining { .. } => {
                ("Balanced", "the partitions are spread over all brokers".to_string())
            }
            Action::SetVoter(true) => {
                ("VoterAdded", format!("making broker {id} a voter of the metadata quorum"))
            }
            Action::SetVoter(false) => {
                ("VoterRemoved", format!("removing broker {id} from the voters of the metadata quorum"))
            }
        }
    }
}

impl Decision {
    pub fn operation(&self) -> Option<&Operation> {
        match self {
            Decision::Nothing => None,
            Decision::Wait(operation) | Decision::Act(_, operation) => Some(operation),
            Decision::Delete(delete) => Some(&delete.operation),
        }
    }

    /// Whether the decision changes something.
    pub fn is_step(&self) -> bool {
        matches!(self, Decision::Delete(_) | Decision::Act(..))
    }

    /// Repairs and forced restarts must work without a quorum, so they need no lease.
    pub fn needs_lease(&self) -> bool {
        match self {
            Decision::Nothing | Decision::Wait(_) => false,
            Decision::Delete(delete) => !delete.forced && delete.cause != Cause::Broken,
            Decision::Act(action, _) => !matches!(
                action,
                Action::AcquireLease | Action::FinishJoining { .. } | Action::RaiseFeatureLevel(_)
            ),
        }
    }

    /// An operation that cannot begin releases the lease: an administrator may need it to remove the cause.
    pub fn keeps_lease(&self) -> bool {
        self.operation().is_some_and(Operation::has_begun)
    }
}

/// The result of planning.
pub struct Plan {
    /// The next step of the most urgent operation, or else the most important reason to wait.
    pub decision: Decision,
    /// The other operations that wait. They are for the status: one wait must not hide another that needs a person.
    pub other_waits: Vec<Operation>,
}

pub fn plan(input: &Input<'_>) -> Plan {
    // An operation that waits must not hold up another one, which may be what it is waiting for.
    let rank = |decision: &Decision| match decision {
        // Repairs and forced restarts come first: they have to work without a quorum.
        Decision::Delete(delete) if !decision.needs_lease() && !delete.operation.is_scaling() => 0,
        Decision::Delete(_) | Decision::Act(..) => 1,
        Decision::Wait(operation) if operation.kind == OperationKind::ReplaceDisk => 2,
        Decision::Wait(operation) if operation.has_begun() && operation.kind != OperationKind::ScaleUp => 3,
        Decision::Wait(operation) if !operation.is_scheduled() => 4,
        Decision::Wait(_) => 5,
        Decision::Nothing => 6,
    };
    let mut candidates = candidates(input);
    candidates.sort_by_key(rank);

    let mut candidates = candidates.into_iter();
    let decision = with_lease(input, candidates.next().unwrap_or(Decision::Nothing));
    let other_waits =
        candidates.filter(|other| !other.is_step()).filter_map(|other| other.operation().cloned()).collect();
    Plan { decision, other_waits }
}

/// What each kind of operation would do. Of those with the same rank, the first one is chosen.
fn candidates(input: &Input<'_>) -> Vec<Decision> {
    let roll = roll::decide(input);
    let mut up = scale::up(input);
    if let (Decision::Wait(up), Decision::Wait(roll)) = (&mut up, &roll) {
        // New brokers may be waiting for the blocked restart.
        up.blocked_by.push(format!(
            "the restart of broker {} waits: {}",
            roll.broker_id,
            roll.blocked_by.join("; ")
        ));
    }

    let mut candidates = vec![scale::evict_joining(input), roll::undrain(input, &roll)];
    let is_roll_blocked = roll.operation().is_some_and(Operation::is_blocked);
    candidates.extend(disk::decide(input));
    candidates.extend([scale::down(input), roll, voters::decide(input), up, floor::decide(input)]);
    if !is_roll_blocked {
        candidates.push(roll::blocked(input));
    }
    candidates
}

/// Taking the lease is a step of its own, so that the next one is decided on facts that were read under it.
fn with_lease(input: &Input<'_>, decision: Decision) -> Decision {
    let Some(next) = decision.operation().filter(|_| decision.needs_lease()) else { return decision };
    let why = match &input.lease {
        Lease::NotNeeded | Lease::Ours(_) => return decision,
        Lease::Free => return input.act(next.kind, next.broker_id, Step::Lease, Action::AcquireLease),
        Lease::Taken(holder) => format!("the operation {holder:?} holds the disruption lease"),
        Lease::Unknown(why) => format!("cannot read the disruption lease: {why}"),
    };
    input.wait(next.kind, next.broker_id, Step::Lease, vec![why])
}

impl Input<'_> {
    /// The state of an operation. Its start time is that of the reconciliation that first reported it.
    fn operation(&self, kind: OperationKind, broker: i32, step: Step, blocked_by: Vec<String>) -> Operation {
        let same = self.last.filter(|last| last.broker_id == broker && last.kind == kind);
        Operation {
            kind,
            broker_id: broker,
            step,
            started_at: same.and_then(|last| last.started_at.clone()).or(Some(Time(self.now))),
            blocked_by,
        }
    }

    fn wait(&self, kind: OperationKind, broker: i32, step: Step, blocked_by: Vec<String>) -> Decision {
        Decision::Wait(self.operation(kind, broker, step, blocked_by))
    }

    fn act(&self, kind: OperationKind, broker: i32, step: Step, action: Action) -> Decision {
        let (_, what) = action.describe(broker);
        Decision::Act(action, self.operation(kind, broker, step, vec![what]))
    }
}
