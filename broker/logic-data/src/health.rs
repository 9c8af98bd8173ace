//! Judges the health of a cluster. The commands, the status page, the plans of balancing and the operator each collect the
//! facts in their own way, and all judge them here.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::metadata::config::LEVEL_WAIT;
use crate::metadata::{BrokerRegistration, Impairment};

/// The tagged field by which DescribeCluster asks for the broker's [`ConditionReport`], and in which the response has it.
pub const CONDITION_TAG: i32 = 10_000;
/// The same for the [`Voters`].
pub const VOTERS_TAG: i32 = 10_002;

/// The state of a running broker. It knows more of itself than the metadata does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Condition {
    /// `Full`, `Stalled` or `Outdated`.
    #[schemars(with = "Option<String>")]
    pub impairment: Option<Impairment>,
    /// Whether a person or the operator has drained it.
    pub is_drained: bool,
    /// The partitions that it does not serve, because records were lost.
    pub fenced_partitions: usize,
    /// The files in its directory `set-aside/`, whose records may exist nowhere else. They are no fault of the broker.
    pub set_aside_files: usize,
}

impl Condition {
    /// As far as the metadata knows it.
    pub fn recorded(broker: &BrokerRegistration) -> Condition {
        Condition {
            impairment: broker.impairment,
            is_drained: broker.maintenance.draining,
            ..Condition::default()
        }
    }
}

/// A broker's condition, as it tells a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionReport {
    pub broker: i32,
    pub condition: Condition,
}

impl ConditionReport {
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// `None` if the field has another format.
    pub fn decode(bytes: &[u8]) -> Option<ConditionReport> {
        serde_json::from_slice(bytes).ok()
    }
}

/// The size of the metadata quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voters {
    /// `None` while the voters change, or no active controller confirms them.
    pub confirmed: Option<usize>,
    /// As many as an administrator has chosen, or as the cluster chooses for its brokers.
    pub wanted: usize,
}

impl Voters {
    /// The content of the tagged field.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// `None` if the field has another format.
    pub fn decode(bytes: &[u8]) -> Option<Voters> {
        serde_json::from_slice(bytes).ok()
    }

    /// What the quorum lacks, if anything.
    pub fn problem(self) -> Option<Problem> {
        let Voters { confirmed, wanted } = self;
        let message = match confirmed {
            Some(confirmed) if confirmed >= wanted => return None,
            Some(confirmed) => format!("the metadata quorum has {confirmed} of {wanted} voters"),
            None => "the voters of the metadata quorum are changing, or cannot be confirmed".to_string(),
        };
        Some(Problem { kind: "too-few-voters", broker: None, message })
    }
}

/// The levels of a feature. Both are 0 if a broker does not have the feature.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FeatureLevels {
    /// The cluster's level.
    pub current: u16,
    /// The newest level that the broker which was asked supports.
    pub supported: u16,
}

impl FeatureLevels {
    /// `None` unless the cluster's level is behind.
    pub fn notice(self) -> Option<Notice> {
        let FeatureLevels { current, supported } = self;
        let message = format!(
            "the cluster has feature level {current}, and lacks the fixes of level {supported}. Unless it is held, the \
             level rises a day after all brokers support it ({LEVEL_WAIT}); `chronik cluster upgrade` raises it now"
        );
        (current < supported).then_some(Notice { kind: "feature-level", broker: None, message })
    }
}

/// What is wrong with a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The controller has fenced it, or it is stopping.
    Down,
    /// It counts as running, but has not answered.
    Silent,
    Impaired(Impairment),
    FencedPartitions(usize),
    Drained,
}

impl Fault {
    pub fn name(self) -> &'static str {
        match self {
            Fault::Down => "down",
            Fault::Silent => "silent",
            Fault::Impaired(impairment) => impairment.name(),
            Fault::FencedPartitions(_) => "fenced-partitions",
            Fault::Drained => "drained",
        }
    }

    /// A clause that begins with "broker".
    pub fn describe(self, id: i32) -> String {
        match self {
            Fault::Down => format!("broker {id} has stopped, or cannot be reached"),
            Fault::Silent => format!("broker {id} does not answer"),
            Fault::Impaired(impairment) => {
                let effect = match impairment {
                    Impairment::Full => "its disk is full, and it refuses producers",
                    Impairment::Stalled => "a write to its disk does not finish",
                    Impairment::Outdated => "it receives no metadata",
                };
                format!("broker {id} is impaired ({}): {effect}", impairment.name())
            }
            Fault::FencedPartitions(count) => format!(
                "broker {id} has lost records, and does not serve {}: see \"A damaged write-ahead log\" in the runbook",
                partitions(count)
            ),
            Fault::Drained => format!("broker {id} is drained"),
        }
    }
}

/// What is known about a registered broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BrokerFacts {
    pub id: i32,
    pub is_down: bool,
    pub has_answered: bool,
    /// Its own answer, or else what the metadata says.
    pub condition: Condition,
}

impl BrokerFacts {
    pub fn new(broker: &BrokerRegistration, answer: Option<Condition>) -> BrokerFacts {
        BrokerFacts {
            id: broker.broker_id.0,
            is_down: !broker.is_active(),
            has_answered: answer.is_some(),
            condition: answer.unwrap_or(Condition::recorded(broker)),
        }
    }

    /// The worst first.
    pub fn faults(&self) -> Vec<Fault> {
        let Condition { impairment, is_drained, fenced_partitions, .. } = self.condition;
        let lost_records = (fenced_partitions > 0).then_some(Fault::FencedPartitions(fenced_partitions));
        if self.is_down {
            // The other faults end with the process, or do not matter without it.
            return [Some(Fault::Down), lost_records].into_iter().flatten().collect();
        }

        // A disk that hangs, or a broken network, explains the silence.
        let is_silent = !self.has_answered && !impairment.is_some_and(Impairment::drains);
        let faults = [
            is_silent.then_some(Fault::Silent),
            impairment.map(Fault::Impaired),
            lost_records,
            is_drained.then_some(Fault::Drained),
        ];
        faults.into_iter().flatten().collect()
    }

    /// Whether it may have died unnoticed. The metadata is then no evidence for the partitions in whose ISR it is.
    pub fn is_silent(&self) -> bool {
        self.faults().contains(&Fault::Silent)
    }

    pub fn problems(&self) -> Vec<Problem> {
        let problem = |fault: Fault| Problem {
            kind: fault.name(),
            broker: Some(self.id),
            message: fault.describe(self.id),
        };
        self.faults().into_iter().map(problem).collect()
    }

    fn notice(&self) -> Option<Notice> {
        let files = match self.condition.set_aside_files {
            0 => return None,
            1 => "1 file".to_string(),
            count => format!("{count} files"),
        };
        let message = format!(
            "broker {} has set aside records that may exist nowhere else, in {files}: \
             see \"Records that were set aside\" in the runbook",
            self.id
        );
        Some(Notice { kind: "set-aside", broker: Some(self.id), message })
    }
}

/// What is known about a cluster. Replicas that a reassignment adds do not count as missing.
#[derive(Clone, Debug, Default)]
pub struct ClusterFacts {
    pub has_controller: bool,
    /// `None` with brokers that do not tell it.
    pub voters: Option<Voters>,
    pub feature_levels: FeatureLevels,
    pub brokers: Vec<BrokerFacts>,
    pub offline_partitions: usize,
    /// Those that have a leader, and a [silent](BrokerFacts::is_silent) broker in their ISR.
    pub unknown_partitions: usize,
    pub partitions_under_min_isr: usize,
    pub under_replicated_partitions: usize,
}

/// A reason why a cluster is not healthy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Problem {
    /// Of a broker: `down`, `silent`, `disk-full`, `disk-stalled`, `outdated`, `fenced-partitions` or `drained`. Of the cluster:
    /// `no-controller`, `too-few-voters`, `offline`, `unknown`, `under-min-isr` or `under-replicated`.
    pub kind: &'static str,
    /// Null for a problem of the cluster.
    pub broker: Option<i32>,
    pub message: String,
}

/// What an administrator must know, although the cluster may be healthy. Nothing waits for a notice to end: an ordinary power
/// failure can cause one, and only a person can end it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Notice {
    /// Of a broker: `set-aside`. Of the cluster: `feature-level`.
    pub kind: &'static str,
    /// Null for a notice about the cluster.
    pub broker: Option<i32>,
    pub message: String,
}

impl ClusterFacts {
    pub fn notices(&self) -> Vec<Notice> {
        self.brokers.iter().filter_map(BrokerFacts::notice).chain(self.feature_levels.notice()).collect()
    }

    /// Empty if the cluster is healthy. The brokers come first, since their faults cause the other problems.
    pub fn problems(&self) -> Vec<Problem> {
        let mut problems: Vec<Problem> = self.brokers.iter().flat_map(BrokerFacts::problems).collect();

        if self.has_controller {
            problems.extend(self.voters.and_then(Voters::problem));
        } else {
            let message = "there is no active controller".to_string();
            problems.push(Problem { kind: "no-controller", broker: None, message });
        }
        for (kind, count, state) in [
            ("offline", self.offline_partitions, "offline"),
            ("unknown", self.unknown_partitions, "in an unknown state"),
            ("under-min-isr", self.partitions_under_min_isr, "below min.insync.replicas"),
            ("under-replicated", self.under_replicated_partitions, "under-replicated"),
        ] {
            if count > 0 {
                let verb = if count == 1 { "is" } else { "are" };
                let message = format!("{} {verb} {state}", partitions(count));
                problems.push(Problem { kind, broker: None, message });
            }
        }
        problems
    }
}

fn partitions(count: usize) -> String {
    format!("{count} partition{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_is_healthy_only_if_it_says_so() {
        let well = BrokerFacts { id: 1, is_down: false, has_answered: true, condition: Condition::default() };
        assert_eq!(well.faults(), []);
        assert_eq!(BrokerFacts { has_answered: false, ..well }.faults(), [Fault::Silent]);
        assert_eq!(BrokerFacts { is_down: true, has_answered: false, ..well }.faults(), [Fault::Down]);
    }

    #[test]
    fn a_stalled_disk_is_the_only_fault_of_a_broker_that_it_silences() {
        let condition = Condition { impairment: Some(Impairment::Stalled), ..Condition::default() };
        let stalled = BrokerFacts { id: 1, is_down: false, has_answered: false, condition };
        assert_eq!(stalled.faults(), [Fault::Impaired(Impairment::Stalled)]);
    }

    #[test]
    fn records_that_were_set_aside_are_a_notice_and_no_problem() {
        let condition = Condition { set_aside_files: 2, ..Condition::default() };
        let keeper = BrokerFacts { id: 1, is_down: false, has_answered: true, condition };
        let other = BrokerFacts { id: 2, condition: Condition::default(), ..keeper };
        let facts =
            ClusterFacts { has_controller: true, brokers: vec![keeper, other], ..ClusterFacts::default() };
        assert_eq!((keeper.faults(), facts.problems()), (Vec::new(), Vec::new()));
        let notices: Vec<_> =
            facts.notices().into_iter().map(|notice| (notice.kind, notice.broker)).collect();
        assert_eq!(notices, [("set-aside", Some(1))]);
    }

    #[test]
    fn a_feature_level_that_is_behind_is_a_notice_and_no_problem() {
        for (current, kinds) in [(14, vec!["feature-level"]), (15, vec![])] {
            let feature_levels = FeatureLevels { current, supported: 15 };
            let facts = ClusterFacts { has_controller: true, feature_levels, ..ClusterFacts::default() };
            assert_eq!(Vec::from_iter(facts.notices().iter().map(|notice| notice.kind)), kinds);
            assert_eq!(facts.problems(), []);
        }
    }

    #[test]
    fn a_cluster_is_healthy_only_with_all_its_voters() {
        let kinds = |confirmed| {
            let voters = Some(Voters { confirmed, wanted: 3 });
            let problems =
                ClusterFacts { has_controller: true, voters, ..ClusterFacts::default() }.problems();
            problems.iter().map(|problem| problem.kind).collect::<Vec<_>>()
        };
        assert_eq!([kinds(Some(1)), kinds(None)], [["too-few-voters"]; 2]);
        assert!(kinds(Some(3)).is_empty() && kinds(Some(5)).is_empty());
    }

    #[test]
    fn the_problems_of_the_cluster_follow_those_of_its_brokers() {
        let down = BrokerFacts { id: 3, is_down: true, has_answered: false, condition: Condition::default() };
        let facts = ClusterFacts {
            has_controller: false,
            voters: Some(Voters { confirmed: None, wanted: 3 }),
            feature_levels: FeatureLevels::default(),
            brokers: vec![down],
            offline_partitions: 1,
            unknown_partitions: 0,
            partitions_under_min_isr: 0,
            under_replicated_partitions: 2,
        };
        let messages: Vec<String> = facts.problems().into_iter().map(|problem| problem.message).collect();
        let expected = [
            "broker 3 has stopped, or cannot be reached",
            "there is no active controller",
            "1 partition is offline",
            "2 partitions are under-replicated",
        ];
        assert_eq!(messages, expected);
    }
}
