//! The active controller chooses who votes, and removes disks that were replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::BrokerId;
use chronik_cluster_peer::PeerRequest;
use chronik_cluster_peer::message::raft::{Membership, NodeId, TypeConfig, Voter, broker_id};
use chronik_logic_controller::{
    ControllerError, Member, VoterChange, choose_voters, has_default_voters, next_voters,
};
use chronik_logic_data::metadata::{BrokerRegistration, Impairment, MetadataImage, MetadataRecord};
use kafka_protocol::error::ResponseError;
use openraft::async_runtime::WatchReceiver;
use openraft::{ChangeMembers, RaftMetrics};
use tokio::task::JoinSet;

use super::MetadataStore;
use super::store::{is_former, is_gone};

/// How often the members are checked.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a member has to answer before it may vote.
const PING_LIMIT: Duration = Duration::from_secs(1);
/// A member that lacks more log entries than this is not fit to vote.
const LAG_MAX: u64 = 100;
/// A voter that is not fit for this long gives its vote to another broker, if there is one.
const LOST_AFTER: Duration = Duration::from_secs(300);

/// Runs until the store is dropped.
pub async fn run(store: Weak<MetadataStore>) {
    let mut unfit_since = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(store) = store.upgrade() else { return };
        store.maybe_snapshot().await;
        if !store.leads() {
            unfit_since.clear();
        } else if let Err(e) = adjust(&store, &mut unfit_since).await {
            tracing::warn!("the voters of the metadata quorum cannot be changed: {e}");
        }
    }
}

/// Makes the next change that the membership needs, if any.
async fn adjust(store: &MetadataStore, unfit_since: &mut BTreeMap<NodeId, Instant>) -> anyhow::Result<()> {
    let membership = store.raft.metrics().borrow_watched().membership_config.membership().clone();
    if let [_, .., last] = &membership.get_joint_config()[..] {
        // An earlier controller has not finished its change.
        return store.change_members(ChangeMembers::ReplaceAllVoters(last.clone())).await;
    }

    let image = store.image();
    let mut members = store.members(&image);
    let wanted = image.chosen_voters();
    mark_lost(&mut members, unfit_since);

    // The next voters must answer a ping: if a majority of them were unreachable, nothing could be changed any more.
    if let Some(next) = next_voters(&members, wanted) {
        let silent = silent_members(store, &members, &next, image.local().broker_id).await;
        for member in members.iter_mut().filter(|member| silent.contains(&member.id)) {
            member.is_fit = false;
        }
    }

    if let Some(next) = next_voters(&members, wanted) {
        tracing::info!("changing the voters of the metadata quorum to brokers {}", names(&next));
        store.change_members(ChangeMembers::ReplaceAllVoters(next)).await?;
    } else if wanted == Some(&voting(&members)) && has_default_voters(&members) {
        // The administrator's choice is one that the cluster could have made, so it chooses again from here on.
        let forget = |now: &MetadataImage| {
            let record = (now.chosen_voters() == wanted).then_some(MetadataRecord::Voters { brokers: None });
            Ok((record.into_iter().collect(), ()))
        };
        store.change(forget).await?;
    }

    let retired = retired_members(&membership, &image);
    if !retired.is_empty() {
        store.change_members(ChangeMembers::RemoveNodes(retired)).await?;
    }
    Ok(())
}

/// Keeps track of how long members have been unfit, and marks them as lost after [`LOST_AFTER`].
fn mark_lost(members: &mut [Member], unfit_since: &mut BTreeMap<NodeId, Instant>) {
    unfit_since.retain(|id, _| members.iter().any(|member| member.id == *id && !member.is_fit));
    for member in members.iter_mut().filter(|member| !member.is_fit) {
        let since = unfit_since.entry(member.id).or_insert_with(Instant::now);
        member.is_lost = since.elapsed() >= LOST_AFTER;
    }
}

/// Those of the `next` voters that seem fit, but do not answer a ping.
async fn silent_members(
    store: &MetadataStore,
    members: &[Member],
    next: &BTreeSet<NodeId>,
    me: BrokerId,
) -> Vec<NodeId> {
    let mut pings = JoinSet::new();
    for &Member { id, broker_id, is_fit, .. } in members {
        if is_fit
            && broker_id != me
            && next.contains(&id)
            && let Some(peers) = store.peers.clone()
        {
            pings.spawn(async move {
                let answer = peers.call_within(PING_LIMIT, broker_id, PeerRequest::Ping).await;
                answer.is_err().then_some(id)
            });
        }
    }
    pings.join_all().await.into_iter().flatten().collect()
}

/// The members that never come back, since their disks were replaced or restored, and that no longer vote.
fn retired_members(membership: &Membership, image: &MetadataImage) -> BTreeSet<NodeId> {
    let mut retired = BTreeSet::new();
    for (&id, voter) in membership.nodes() {
        if is_gone(image, id, voter) && membership.voter_ids().all(|voter| voter != id) {
            retired.insert(id);
        }
    }
    retired
}

impl MetadataStore {
    /// Changes the membership. A member that loses its vote keeps following the log.
    async fn change_members(&self, change: ChangeMembers<NodeId, Voter>) -> anyhow::Result<()> {
        let keeps_former_voters = true;
        self.raft.change_membership(change, keeps_former_voters).await?;
        Ok(())
    }

    /// The members, as the active controller sees them at this moment.
    fn members(&self, image: &MetadataImage) -> Vec<Member> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let newest = metrics.last_log_index.unwrap_or_default();

        let member = |(id, voter): (&NodeId, &Voter)| {
            // A member is a disk: the registration of its broker with another disk does not count.
            let registration = image
                .broker(broker_id(*id))
                .filter(|b| b.disk_uuid == voter.disk_uuid && !is_former(image, *id, voter));
            let matched = metrics.replication.as_ref().and_then(|all| all.get(id).copied().flatten());
            let has_newest = *id == metrics.id || matched.is_some_and(|log| log.index + LAG_MAX >= newest);
            Member {
                id: *id,
                broker_id: broker_id(*id),
                disk_uuid: voter.disk_uuid,
                rack: registration.and_then(|b| b.rack.clone()),
                node: registration.and_then(|b| b.node()).map(str::to_string),
                is_voter: membership.voter_ids().any(|voter| voter == *id),
                is_staying: registration.is_some_and(|b| !b.maintenance.decommissioning),
                is_fit: has_newest && registration.is_some_and(|b| can_write(b)),
                is_lost: false,
            }
        };

        let mut members: Vec<Member> = membership.nodes().map(member).collect();
        // The active controller comes first, so that it keeps its vote when a node or rack has too many voters.
        members.sort_by_key(|m| m.id != metrics.id);
        members
    }

    /// Adds or removes a voter for an administrator, on the active controller. Returns when that is committed.
    ///
    /// # Errors
    /// The errors of [`choose_voters`]. After REQUEST_TIMED_OUT, the change may still happen.
    pub async fn change_voter(&self, change: VoterChange, limit: Duration) -> Result<(), ControllerError> {
        let timed_out = |why: &str| ControllerError::new(ResponseError::RequestTimedOut, why);
        let choose = |image: &MetadataImage| {
            let members = self.members(image);
            let wanted = choose_voters(&members, change)?;
            if next_voters(&members, image.chosen_voters()).is_some() {
                return Err(timed_out("Another change of the voters is in progress."));
            }
            Ok((vec![MetadataRecord::Voters { brokers: Some(wanted) }], ()))
        };
        self.change(choose).await?;

        let is_done = |metrics: &RaftMetrics<TypeConfig>| {
            let voters = committed_voters(metrics);
            voters.is_some_and(|voters| {
                voters.iter().any(|id| broker_id(*id) == change.broker_id) == change.votes
            })
        };
        let done = self.raft.wait(Some(limit)).metrics(is_done, "the voters have changed").await;
        done.map(drop).map_err(|_| timed_out("The change of the voters was not finished in time."))
    }
}

/// Whether a broker runs and can write log entries. A broker whose disk hangs still answers, and lacks few entries
/// while little changes.
fn can_write(broker: &BrokerRegistration) -> bool {
    !broker.fenced && !broker.impairment.is_some_and(Impairment::drains)
}

/// The voters, unless they are being changed.
pub(super) fn committed_voters(metrics: &RaftMetrics<TypeConfig>) -> Option<&BTreeSet<NodeId>> {
    let [voters] = &metrics.membership_config.membership().get_joint_config()[..] else { return None };
    (*metrics.membership_config.log_id() <= metrics.last_applied).then_some(voters)
}

fn voting(members: &[Member]) -> BTreeSet<BrokerId> {
    members.iter().filter(|m| m.is_voter).map(|m| m.broker_id).collect()
}

fn names(ids: &BTreeSet<NodeId>) -> String {
    let brokers: BTreeSet<BrokerId> = ids.iter().map(|id| broker_id(*id)).collect();
    brokers.iter().map(BrokerId::to_string).collect::<Vec<_>>().join(", ")
}
