//! The writes to Kubernetes that a step consists of. The operator may be killed between any two, so their order matters: an
//! intention is recorded on the claims before anything is deleted. `observed::marks` tells when it has ended.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

use super::{Action, Claim, Decision};
use crate::cluster::interface::Target;
use crate::cluster::names::{DISK_UUID, NEEDS_SHARE, REPLACED_WITH, RETIRED, STOPPED_POD};
use crate::cluster::write::{ClaimDeletion, Write};

impl Decision {
    /// They follow the step's calls to the brokers.
    pub fn writes(&self) -> Vec<Write> {
        match self {
            Decision::Nothing | Decision::Wait(_) => Vec::new(),
            Decision::Delete(delete) => {
                let mut writes = annotate(delete.claim.as_slice(), STOPPED_POD, Some(&delete.uid));
                writes.push(Write::Delete(Target::with_uid::<Pod>(&delete.pod, &delete.uid)));
                writes
            }
            Decision::Act(action, _) => action.writes(),
        }
    }
}

impl Action {
    fn writes(&self) -> Vec<Write> {
        match self {
            Action::Retire(claim) => annotate(std::slice::from_ref(claim), RETIRED, Some("true")),
            Action::FinishJoining { claims, .. } => annotate(claims, NEEDS_SHARE, None),
            Action::FollowPlan { claims, plans_used, .. } => {
                annotate(claims, NEEDS_SHARE, Some(&plans_used.to_string()))
            }
            Action::DeleteClaims(claims) => delete_claims(claims, &ClaimDeletion::BrokerLeft),
            Action::ReplaceDisk { claims, pod, .. } => {
                // A replacement that is resumed keeps its marks, which name the claims that are gone.
                let uids: Vec<&str> = claims.iter().map(|claim| claim.uid.as_str()).collect();
                let is_resumed =
                    claims.iter().flat_map(|claim| &claim.replaced_with).any(|uid| !uids.contains(&&**uid));
                let mut writes =
                    annotate(if is_resumed { &[] } else { claims }, REPLACED_WITH, Some(&uids.join(",")));
                writes.extend(delete_claims(claims, &ClaimDeletion::DiskLost));
                writes.extend(delete_pod(pod.as_ref()));
                writes
            }
            Action::AcceptEmptyDisk { claim, pod, .. } => {
                let mut writes = annotate(std::slice::from_ref(claim), DISK_UUID, None);
                writes.extend(delete_pod(pod.as_ref()));
                writes
            }
            Action::AcquireLease
            | Action::Begin(_)
            | Action::Undo(_)
            | Action::Unregister
            | Action::RaiseFeatureLevel(_)
            | Action::Rebalance(_)
            | Action::SetVoter(_) => Vec::new(),
        }
    }
}

fn target(claim: &Claim) -> Target {
    Target::with_uid::<PersistentVolumeClaim>(&claim.name, &claim.uid)
}

fn annotate(claims: &[Claim], name: &str, value: Option<&str>) -> Vec<Write> {
    claims.iter().map(|claim| Write::annotate(target(claim), name, value)).collect()
}

fn delete_claims(claims: &[Claim], why: &ClaimDeletion) -> Vec<Write> {
    claims.iter().map(|claim| Write::DeleteClaim(target(claim), why.clone())).collect()
}

fn delete_pod(pod: Option<&(String, String)>) -> Option<Write> {
    pod.map(|(name, uid)| Write::Delete(Target::with_uid::<Pod>(name, uid)))
}
