//! Which faults a run injects, in which order and for how long. The seed decides.

use std::time::Duration;

use chronik_workload::random::next;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Kind {
    KillLeader,
    KillController,
    Pause,
    CutLink,
    CutOneWay,
    Isolate,
    Restart,
    Grow,
    Shrink,
    Drain,
    ReplaceDisk,
    Reassign,
    CancelReassignment,
}

impl Kind {
    pub const ALL: [Kind; 13] = [
        Kind::KillLeader,
        Kind::KillController,
        Kind::Pause,
        Kind::CutLink,
        Kind::CutOneWay,
        Kind::Isolate,
        Kind::Restart,
        Kind::Grow,
        Kind::Shrink,
        Kind::Drain,
        Kind::ReplaceDisk,
        Kind::Reassign,
        Kind::CancelReassignment,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Kind::KillLeader => "leader killed",
            Kind::KillController => "controller killed",
            Kind::Pause => "broker paused (SIGSTOP)",
            Kind::CutLink => "link cut",
            Kind::CutOneWay => "link cut one way",
            Kind::Isolate => "leader cut off from other brokers",
            Kind::Restart => "clean restart",
            Kind::Grow => "broker added",
            Kind::Shrink => "broker decommissioned",
            Kind::Drain => "broker drained",
            Kind::ReplaceDisk => "disk replaced",
            Kind::Reassign => "replicas moved",
            Kind::CancelReassignment => "move of replicas cancelled",
        }
    }

    /// Whether it is something that an administrator does.
    pub fn is_operation(self) -> bool {
        matches!(
            self,
            Kind::Grow
                | Kind::Shrink
                | Kind::Drain
                | Kind::ReplaceDisk
                | Kind::Reassign
                | Kind::CancelReassignment
        )
    }

    /// Whether it may begin while `first` lasts.
    fn may_follow(self, first: Kind) -> bool {
        match self {
            // `disk-loss-safe` would wait for the end of the fault.
            Kind::ReplaceDisk => false,
            _ if self.is_operation() => !first.is_operation(),
            _ => !(self.is_of_network() && first.is_of_network()),
        }
    }

    /// Faults of the network can overlap only with faults of processes, so that each can be mended alone.
    fn is_of_network(self) -> bool {
        matches!(self, Kind::CutLink | Kind::CutOneWay | Kind::Isolate)
    }
}

/// A fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    /// Selects brokers.
    pub pick: u64,
    /// Until the next fault begins, or the first one is mended.
    pub lasts: Duration,
}

/// Faults that begin one after the other and end in the same order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Strike {
    pub faults: Vec<Fault>,
    /// How long the brokers get afterwards.
    pub rest: Duration,
}

/// An endless sequence of faults. Each kind comes once before any comes again.
pub struct Plan {
    random: u64,
    kinds: Vec<Kind>,
    bag: Vec<Kind>,
    /// How often the bag was filled.
    rounds: u64,
}

impl Plan {
    pub fn new(seed: u64, kinds: &[Kind]) -> Plan {
        Plan { random: seed, kinds: kinds.to_vec(), bag: Vec::new(), rounds: 0 }
    }

    fn below(&mut self, bound: u64) -> u64 {
        next(&mut self.random) % bound
    }

    fn millis(&mut self, range: std::ops::Range<u64>) -> Duration {
        Duration::from_millis(range.start + self.below(range.end - range.start))
    }

    fn fault(&mut self, kind: Kind, is_alone: bool) -> Fault {
        let lasts = match kind {
            // The time until others take over is measured, so they get it.
            Kind::KillLeader | Kind::KillController if is_alone => self.millis(4_000..6_000),
            Kind::Restart => self.millis(0..2_000),
            // The next fault should come while the cluster is still busy with it.
            _ if kind.is_operation() => self.millis(0..1_000),
            _ if is_alone => self.millis(1_000..9_000),
            _ => self.millis(100..5_000),
        };
        Fault { kind, pick: next(&mut self.random), lasts }
    }
}

impl Iterator for Plan {
    type Item = Strike;

    fn next(&mut self) -> Option<Strike> {
        if self.bag.is_empty() {
            self.rounds += 1;
            self.bag = self.kinds.clone();
            for at in (1..self.bag.len()).rev() {
                let other = self.below(at as u64 + 1) as usize;
                self.bag.swap(at, other);
            }
        }
        let kind = self.bag.pop()?;
        let mut kinds = vec![kind];
        // A short run ends after the first round, so that one repeats nothing.
        let is_first_round = self.rounds == 1;
        let mut seconds = if is_first_round { self.bag.clone() } else { self.kinds.clone() };
        seconds.retain(|second| second.may_follow(kind));
        let thirds_with_overlap = if kind.is_operation() { 2 } else { 1 };
        if self.below(3) < thirds_with_overlap && !seconds.is_empty() {
            kinds.push(seconds[self.below(seconds.len() as u64) as usize]);
        }
        if is_first_round {
            self.bag.retain(|kind| !kinds.contains(kind));
        }
        let is_alone = kinds.len() == 1;
        let faults = kinds.into_iter().map(|kind| self.fault(kind, is_alone)).collect();
        Some(Strike { faults, rest: self.millis(0..2_000) })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_seed_decides() {
        let plan = |seed| Plan::new(seed, &Kind::ALL).take(50).collect::<Vec<_>>();
        assert_eq!(plan(4711), plan(4711));
        assert_ne!(plan(4711), plan(4712));
    }

    #[test]
    fn every_kind_comes_once_before_any_comes_again() {
        for seed in 0..100 {
            let first: BTreeSet<Kind> = Plan::new(seed, &Kind::ALL)
                .flat_map(|strike| strike.faults)
                .take(Kind::ALL.len())
                .map(|fault| fault.kind)
                .collect();
            assert_eq!(first.len(), Kind::ALL.len(), "seed {seed}");
        }
    }

    #[test]
    fn some_faults_overlap_but_never_two_of_the_network_or_two_operations() {
        let strikes: Vec<Strike> = Plan::new(1, &Kind::ALL).take(1_000).collect();
        let overlapping: Vec<_> = strikes.iter().filter(|strike| strike.faults.len() == 2).collect();
        assert!((300..700).contains(&overlapping.len()), "{}", overlapping.len());
        assert!(!overlapping.iter().any(|s| s.faults.iter().all(|fault| fault.kind.is_of_network())));
        assert!(!overlapping.iter().any(|s| s.faults.iter().all(|fault| fault.kind.is_operation())));
        for kind in Kind::ALL {
            assert!(overlapping.iter().any(|strike| strike.faults[0].kind == kind), "{kind:?}");
        }
    }
}
