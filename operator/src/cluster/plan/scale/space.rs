//! Holds a scale-down back while the replicas of the leaving brokers do not fit on the others.
//!
//! Each check makes the active controller collect all sizes and plan. So a refusal is repeated from the status, and
//! checked again only once a minute.

use chronik_logic_data::balance::{BrokerBalance, DISK_LIMIT_PERCENT, Disk};
use chronik_logic_data::units::readable;

use super::{down, takes_replicas};
use crate::broker::admin::Maintenance;
use crate::cluster::plan::{Action, Broker, Decision, Input, Lease};
use crate::crd::cluster::{Operation, Step};

/// A refusal is checked in this many seconds at the beginning of each minute. A blocked cluster is reconciled more
/// often than that.
const CHECK_SECONDS: i64 = 10;
/// The second reason of a refused operation, by which it is recognized.
const ADVICE: &str =
    "this is checked again every minute; to keep the brokers, raise replicas of the pool again";

impl Input<'_> {
    /// Whether the decision depends on [`Input::space`].
    pub fn needs_space_check(&self) -> bool {
        let may_act = !matches!(self.lease, Lease::Taken(_) | Lease::Unknown(_));
        may_act
            && match down(self) {
                Decision::Act(action, _) => action == Action::Begin(Maintenance::Decommission),
                Decision::Wait(operation) => {
                    refusal(&operation).is_some() && self.now.as_second().rem_euclid(60) < CHECK_SECONDS
                }
                Decision::Nothing | Decision::Delete(_) => false,
            }
    }
}

impl Decision {
    /// The wait of a decommission that the brokers have refused, or would refuse.
    pub fn refused(operation: &Operation, why: String) -> Decision {
        let blocked_by = vec![why, ADVICE.to_string()];
        Decision::Wait(Operation { step: Step::Blocked, blocked_by, ..operation.clone() })
    }
}

fn refusal(operation: &Operation) -> Option<&String> {
    match &operation.blocked_by[..] {
        [why, advice] if advice == ADVICE => Some(why),
        _ => None,
    }
}

/// Why the decommission of this broker must not begin. If nothing is known, the brokers decide when it is requested.
pub fn shortage(input: &Input<'_>, broker: &Broker) -> Option<String> {
    match &input.space {
        Some(Ok(space)) => shortage_of_all(input, &space.loads).or_else(|| space.shortage.clone()),
        _ => input.last.filter(|last| last.broker_id == broker.id).and_then(refusal).cloned(),
    }
}

/// The brokers check one decommission at a time, and count on the space of those that leave next.
fn shortage_of_all(input: &Input<'_>, loads: &[BrokerBalance]) -> Option<String> {
    let load_of = |id: i32| loads.iter().find(|load| load.id == id);
    // The replicas of a broker that is down move even if they fill a disk above its limit.
    let leaving = input.brokers.iter().filter(|b| b.leaving && !b.is_fenced()).filter_map(|b| load_of(b.id));
    let (ids, sizes): (Vec<String>, Vec<u64>) =
        leaving.map(|load| (load.id.to_string(), load.now.disk_bytes)).unzip();
    let needed: u64 = sizes.iter().sum();

    let mut free = 0;
    for broker in input.brokers.iter().filter(|b| takes_replicas(b)) {
        let load = load_of(broker.id)?;
        let disk = Disk { capacity_bytes: load.capacity_bytes?, used_bytes: load.now.disk_bytes };
        free += disk.share(DISK_LIMIT_PERCENT).saturating_sub(disk.used_bytes);
    }

    (needed > free).then(|| {
        format!(
            "the leaving brokers ({}) have {} of replicas, but only {} fit on the others within \
             {DISK_LIMIT_PERCENT}% of their disks: add a broker, or lower the retention",
            ids.join(", "),
            readable(needed),
            readable(free)
        )
    })
}
