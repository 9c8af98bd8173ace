//! A producer of the load generator, with its connection and its unanswered requests.

use std::collections::{HashMap, VecDeque};
use std::rc::Rc;

use chronik_client::Producer as Identity;

use super::engine::Load;
use super::plan::Plan;
use super::wire::Wire;

/// A request without a response yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pending {
    pub(super) correlation: i32,
    pub(super) request: u32,
    /// The number of accumulated requests in it, from `request` on.
    pub(super) count: u32,
    /// Index into the plan's targets.
    pub(super) target: u32,
    pub(super) sequence: i32,
    /// The time from which its latency is measured, in nanoseconds since the start of the run.
    pub(super) since_ns: u64,
}

/// One producer and its connection.
pub(super) struct Producer {
    pub(super) number: u32,
    /// `None` while it is not connected.
    pub(super) wire: Option<Wire>,
    pub(super) watching_writes: bool,
    pub(super) address: Rc<str>,
    /// The targets led by its broker, and the index of the next one.
    pub(super) targets: Rc<[u32]>,
    pub(super) next_target: usize,
    pub(super) identity: Option<Identity>,
    /// The next sequence number for each of `targets`; empty if the producer is not idempotent.
    pub(super) sequences: Vec<i32>,
    pub(super) pending: VecDeque<Pending>,
    pub(super) requests: u32,
    pub(super) correlation: i32,
    /// With a fixed rate: the number of requests that are due since the start.
    pub(super) due: u64,
    pub(super) retry_at_ns: u64,
}

/// Creates the producers and assigns them to the leaders in turn. Each begins with another partition of its leader.
pub(super) fn create_all(plan: &Plan, load: &Load) -> Vec<Producer> {
    let leaders = targets_by_leader(plan);
    let producer = |number: u32| {
        let turn = (load.producers_before + number) as usize;
        let (address, targets) = &leaders[turn % leaders.len()];
        let identity = plan.identities.get(number as usize).copied();
        Producer {
            number,
            wire: None,
            watching_writes: false,
            address: address.clone(),
            targets: targets.clone(),
            next_target: turn / leaders.len() % targets.len(),
            identity,
            sequences: if identity.is_some() { vec![0; targets.len()] } else { Vec::new() },
            pending: VecDeque::with_capacity(load.in_flight as usize),
            requests: 0,
            correlation: 0,
            due: 0,
            retry_at_ns: 0,
        }
    };
    (0..load.producers).map(producer).collect()
}

/// The address of each leader, with the positions of its partitions in `plan.targets`.
fn targets_by_leader(plan: &Plan) -> Vec<(Rc<str>, Rc<[u32]>)> {
    let mut leaders: Vec<(Rc<str>, Vec<u32>)> = Vec::new();
    let mut known: HashMap<&str, usize> = HashMap::new();
    for (target, at) in plan.targets.iter().zip(0u32..) {
        let leader = *known.entry(&target.address).or_insert_with(|| {
            leaders.push((target.address.as_str().into(), Vec::new()));
            leaders.len() - 1
        });
        leaders[leader].1.push(at);
    }
    leaders.into_iter().map(|(address, targets)| (address, targets.into())).collect()
}

impl Producer {
    /// Whether the producer has unanswered requests or unsent bytes.
    pub(super) fn is_busy(&self) -> bool {
        !self.pending.is_empty() || self.wire.as_ref().is_some_and(Wire::is_blocked)
    }

    /// Whether the next request can be sent now.
    pub(super) fn may_send(&self, load: &Load, open_loop: bool) -> bool {
        let Some(wire) = &self.wire else { return false };
        !wire.is_blocked()
            && self.pending.len() < load.in_flight as usize
            && (!open_loop || u64::from(self.requests) < self.due)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use chronik_client::Acks;

    use super::super::plan::Target;
    use super::*;

    #[test]
    fn producers_are_spread_over_leaders_and_partitions() {
        let target =
            |index: i32, address: &str| Target { index, address: address.to_owned(), start_offset: 0 };
        let plan = Plan {
            version: 13,
            topic: "t".to_owned(),
            topic_id: uuid::Uuid::nil(),
            targets: vec![target(0, "a:1"), target(1, "b:1"), target(2, "a:1"), target(3, "a:1")],
            identities: Vec::new(),
            created: true,
        };
        let load = Load {
            producers: 6,
            in_flight: 1,
            record_bytes: 100,
            records_per_batch: 1,
            acks: Acks::Leader,
            warmup: Duration::ZERO,
            duration: Duration::from_secs(1),
            rate: None,
            accumulate: 1,
            seed: 1,
            keep_ledger: false,
            producers_before: 0,
        };
        let producers = create_all(&plan, &load);
        let first = |p: &Producer| (p.address.to_string(), p.targets[p.next_target]);
        let first: Vec<_> = producers.iter().map(first).collect();
        let at = |address: &str, target| (address.to_owned(), target);
        assert_eq!(
            first,
            [at("a:1", 0), at("b:1", 1), at("a:1", 2), at("b:1", 1), at("a:1", 3), at("b:1", 1)]
        );

        // The same with a thread for each producer.
        for (producers_before, expected) in (0..).zip(first) {
            let alone = &create_all(&plan, &Load { producers: 1, producers_before, ..load.clone() })[0];
            assert_eq!(at(&alone.address, alone.targets[alone.next_target]), expected);
        }
    }
}
