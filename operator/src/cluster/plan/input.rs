//! What the planner decides on.

use chronik_client::Move;
use chronik_logic_data::balance::{BalancePlan, BrokerBalance};
use k8s_openapi::jiff::Timestamp;

use crate::broker::admin::{ClusterBroker, PostRestart, Progress, SafetyCheck};
use crate::cluster::names::DISCARD_SET_ASIDE;
use crate::cluster::observed::facts::{Answer, NotRunning, PodFacts};
use crate::crd::cluster::{OnNodeLost, Operation, Restart, Unavoidable, Window};

/// The state of one broker.
#[derive(Clone, Debug, Default)]
pub struct Broker {
    pub id: i32,
    pub pod_name: String,
    pub pod: Option<PodFacts>,
    /// What the broker's pod should run. `None` if this is not known yet.
    pub wanted: Option<Wanted>,
    /// Whether it is the active controller.
    pub controller: bool,
    /// Why it is not ready, as it reports itself.
    pub waits_for: Vec<String>,
    pub pre_restart: Answer<SafetyCheck>,
    pub post_restart: Answer<PostRestart>,
    /// Why Kubernetes would not create a new pod for it. Then its pod is kept, even if a restart is due or forced.
    pub refused: Option<String>,
    /// Why its records would be lost with its pod. Then its pod is kept, unless the restart is forced.
    pub at_risk: Option<String>,
    /// Whether its pod was scheduled with a claim that has been deleted since. Such a pod never starts.
    pub has_outlived_claim: bool,
    /// Why its next pod would have to wait for the address of a listener.
    pub no_address: Option<String>,
    /// Whether the node of its pod is not ready.
    pub is_node_down: bool,
    /// Why its next pod could not return to that node. Then its pod is kept, unless the restart is forced.
    pub no_return: Option<String>,
    /// While its pod cannot be scheduled: the brokers that occupy the nodes where it could run.
    pub displaced_by: Vec<i32>,
    /// Whether its next pod shares its node with other brokers, unlike the current one.
    pub will_share_node: bool,
    /// Its registration in the cluster.
    pub member: Option<ClusterBroker>,
    /// The progress of its decommission or drain.
    pub progress: Answer<Progress>,
    /// Whether the broker has never been part of the cluster.
    pub joining: bool,
    /// Whether it has joined, but has not got its share of the partitions yet.
    pub needs_share: bool,
    /// How many of the plans for that share are used up.
    pub plans_used: u32,
    /// Whether it was removed from the spec.
    pub leaving: bool,
    /// Whether it was removed from its StatefulSet. That cannot be undone.
    pub retired: bool,
    /// Whether its pool has the role `controller`.
    pub may_vote: bool,
    /// Whether its pool has the role `broker`.
    pub holds_partitions: bool,
    /// Its PersistentVolumeClaims, that of the data volume first.
    pub claims: Vec<Claim>,
    /// Whether a broker has started on the data volume.
    pub has_disk: bool,
    /// Whether it has lost its data claim, and has yet to start on the new one.
    pub awaits_new_disk: bool,
    /// Whether it has started on a new disk, and has not caught up since.
    pub is_copying: bool,
    /// How many files it has last reported in `set-aside/`, unless a user has given them up.
    pub set_aside_files: Option<String>,
    /// Whether its pool declares that disks end with their nodes.
    pub is_disposable: bool,
    /// Why the operator would not give it a new disk now, whatever the state of the brokers.
    pub no_replacement: Option<String>,
    pub lost: Option<LostDisk>,
    /// Whether the cluster can do without its disk. Only asked if that is lost or disposable.
    pub disk_loss: Answer<SafetyCheck>,
    /// How far it has copied its partitions to a new disk.
    pub copy_progress: Option<String>,
}

impl Broker {
    pub fn is_ready(&self) -> bool {
        self.pod.as_ref().is_some_and(|pod| pod.ready && !pod.terminating)
    }

    /// Whether it has a pod without a node, or is about to get one. That pod takes any node that becomes free.
    pub fn waits_for_node(&self) -> bool {
        !self.retired && self.pod.as_ref().is_none_or(|pod| pod.node.is_none() || pod.terminating)
    }

    /// Whether it is on its way to being ready, without a known obstacle.
    pub fn is_starting(&self) -> bool {
        let can_start = |pod: &PodFacts| matches!(pod.not_running, None | Some(NotRunning::Waiting(_)));
        let has_obstacle = self.lost.is_some() || self.is_node_down || self.refused.is_some() || self.retired;
        !self.is_ready() && !has_obstacle && self.pod.as_ref().is_none_or(can_start)
    }

    /// The other brokers notice a dead node long before Kubernetes does.
    pub fn is_fenced(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.fenced)
    }

    pub fn has_caught_up(&self) -> bool {
        matches!(&self.post_restart, Some(Ok(answer)) if answer.caught_up)
    }

    pub fn is_draining(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.draining)
    }

    pub fn is_decommissioning(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.decommissioning)
    }

    /// The claim on which the deletion of its pod is recorded. A pod without a node leaves none.
    pub fn claim_to_mark(&self) -> Option<Claim> {
        self.pod.as_ref()?.node.as_ref()?;
        self.claims.first().cloned()
    }

    /// Why its claims must not be deleted although other brokers have its replicas, with the remedy. Records that were on a
    /// lost or emptied disk are gone already.
    pub fn why_set_aside_stays(&self) -> Option<String> {
        let is_gone = self.lost.as_ref().is_some_and(|lost| lost.loss != Loss::Drained);
        let claim = &self.claims.first().filter(|claim| !claim.deleting && !is_gone)?.name;
        let (id, files) = (self.id, self.set_aside_files.as_ref()?);
        Some(format!(
            "broker {id} has records in the directory set-aside/ that may exist nowhere else: save those that you need, and \
             then run `kubectl annotate --overwrite pvc {claim} {DISCARD_SET_ASIDE}={files}`"
        ))
    }

    pub fn is_voter(&self) -> bool {
        self.member.as_ref().is_some_and(|member| member.voter)
    }
}

/// A PersistentVolumeClaim.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    pub name: String,
    pub uid: String,
    pub deleting: bool,
    /// The UIDs of the claims that the operator was about to delete together with this one.
    pub replaced_with: Vec<String>,
}

/// Why a broker cannot use its volumes any more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Loss {
    /// Their node is deleted, or declared shut down.
    #[default]
    NodeLost,
    /// They are disposable, and the broker was evicted from their cordoned node.
    Drained,
    /// They are disposable, and were found mounted and empty.
    Emptied,
    /// The operator has deleted one of their claims, and others are left.
    HalfReplaced,
    /// They are new and unused, and their node has no place for the broker any more.
    NodeTaken,
}

impl Loss {
    pub fn describe(self, node: &str) -> String {
        match self {
            Loss::NodeLost => format!("node {node} is lost"),
            Loss::Drained => format!("node {node} is drained"),
            Loss::Emptied => format!("node {node} has an empty disk"),
            Loss::NodeTaken => format!("its new volumes are on node {node}, where it cannot run"),
            Loss::HalfReplaced => "the replacement of its volumes is not complete".to_string(),
        }
    }
}

/// The volumes that a broker cannot use any more.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostDisk {
    /// Empty if that is no longer known.
    pub node: String,
    pub loss: Loss,
    pub since: Timestamp,
    /// Whether a provisioner creates volumes for new claims.
    pub gets_new_volumes: bool,
    /// Why no other node can take the broker.
    pub why_no_other_node: Option<String>,
    /// Whether not all nodes have been looked at yet.
    pub is_searching: bool,
}

/// The disruption lease of the metadata quorum.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Lease {
    /// The cluster has one broker.
    #[default]
    NotNeeded,
    Free,
    /// The operator holds the lease with this number.
    Ours(u64),
    /// The operation with this id holds the lease.
    Taken(String),
    Unknown(String),
}

/// A cluster whose feature level has to be raised before its brokers can be upgraded.
#[derive(Clone, Debug, PartialEq)]
pub struct BelowFloor {
    /// Whether the brokers keep their image because of that.
    pub keeps_image: bool,
    /// What a person has to resolve before the level is raised. An error if that could not be found out.
    pub obstacle: Result<Option<String>, String>,
}

/// How far the partitions are from being evenly spread.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Spread {
    /// The moves that add replicas to internal topics, and have not begun.
    pub moves: Vec<Move>,
    /// The brokers' own plan, by bytes and traffic. `None` while all moves make progress.
    pub plan: Answer<BalancePlan>,
    /// The number of partitions that are moving, and the bytes that they still have to replicate.
    pub moving: u64,
    pub bytes_left: u64,
}

/// What the brokers know about the space for the replicas of leaving brokers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Space {
    /// Why they would refuse one of the decommissions.
    pub shortage: Option<String>,
    /// The disks of all brokers. Only read before the first of several decommissions.
    pub loads: Vec<BrokerBalance>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub revision: String,
    pub image: String,
    pub config_hash: String,
}

/// Whether a broker with the wanted image accepts the new configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ConfigVerdict {
    /// All brokers run with this configuration, or there is no broker with this image to ask.
    #[default]
    NotNeeded,
    Valid,
    Invalid(Vec<String>),
    /// The broker did not respond.
    Unknown(String),
}

pub struct Input<'a> {
    pub now: Timestamp,
    pub brokers: &'a [Broker],
    pub restart: Option<&'a Restart>,
    pub unavoidable: Unavoidable,
    pub config_verdict: &'a ConfigVerdict,
    /// The operation that was in progress at the last reconciliation.
    pub last: Option<&'a Operation>,
    pub windows: &'a [Window],
    pub on_node_lost: &'a OnNodeLost,
    pub lease: Lease,
    /// Whether some broker describes the cluster. Otherwise, it is not known which brokers are registered.
    pub has_view: bool,
    /// `None` unless the cluster has several brokers, and is below the floor of feature levels.
    pub floor: Option<BelowFloor>,
    /// Whether a majority of the voters responds. Otherwise, what a broker says about the cluster may be out of date.
    pub has_quorum: bool,
    /// How many partitions have fewer than `min.insync.replicas` in sync.
    pub under_min_isr: i64,
    /// The topic with the highest replication factor.
    pub widest_topic: Answer<Option<(String, usize)>>,
    pub spread: Answer<Spread>,
    /// Only read if [`Input::needs_space_check`].
    pub space: Answer<Space>,
}

impl Input<'_> {
    /// Whether a broker cannot run until a leaving broker has freed its node. The removal of the leaving broker must then
    /// not wait for it.
    pub(super) fn is_displaced(&self, broker: &Broker) -> bool {
        self.brokers.iter().any(|other| other.leaving && broker.displaced_by.contains(&other.id))
    }
}
