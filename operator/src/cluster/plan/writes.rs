//! The writes to Kubernetes that a step consists of. The operator may be killed between any two, so their order matters: an
//! intention is recorded on the claims before anything is deleted. `observed::marks` tells when it has ended.

use super::{Action, Claim, Decision};
use crate::cluster::names::{DISK_UUID, NEEDS_SHARE, REPLACED_WITH, RETIRED, STOPPED_POD};

/// One request. It has no effect if another object has taken the name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write<'a> {
    /// Sets an annotation of a claim, or removes it.
    Annotate {
        claim: &'a Claim,
        name: &'static str,
        value: Option<String>,
    },
    DeleteClaim(&'a Claim),
    DeletePod {
        name: &'a str,
        uid: &'a str,
    },
}

impl Decision {
    /// They follow the step's calls to the brokers.
    pub fn writes(&self) -> Vec<Write<'_>> {
        match self {
            Decision::Nothing | Decision::Wait(_) => Vec::new(),
            Decision::Delete(delete) => {
                let mut writes = annotate(delete.claim.as_slice(), STOPPED_POD, Some(&delete.uid));
                writes.push(Write::DeletePod { name: &delete.pod, uid: &delete.uid });
                writes
            }
            Decision::Act(action, _) => action.writes(),
        }
    }
}

impl Action {
    fn writes(&self) -> Vec<Write<'_>> {
        match self {
            Action::Retire(claim) => annotate(std::slice::from_ref(claim), RETIRED, Some("true")),
            Action::FinishJoining { claims, .. } => annotate(claims, NEEDS_SHARE, None),
            Action::FollowPlan { claims, plans_used, .. } => {
                annotate(claims, NEEDS_SHARE, Some(&plans_used.to_string()))
            }
            Action::DeleteClaims(claims) => claims.iter().map(Write::DeleteClaim).collect(),
            Action::ReplaceDisk { claims, pod, .. } => {
                // A replacement that is resumed keeps its marks, which name the claims that are gone.
                let uids: Vec<&str> = claims.iter().map(|claim| claim.uid.as_str()).collect();
                let is_resumed =
                    claims.iter().flat_map(|claim| &claim.replaced_with).any(|uid| !uids.contains(&&**uid));
                let mut writes =
                    annotate(if is_resumed { &[] } else { claims }, REPLACED_WITH, Some(&uids.join(",")));
                writes.extend(claims.iter().map(Write::DeleteClaim));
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

fn annotate<'a>(claims: &'a [Claim], name: &'static str, value: Option<&str>) -> Vec<Write<'a>> {
    claims.iter().map(|claim| Write::Annotate { claim, name, value: value.map(str::to_string) }).collect()
}

fn delete_pod(pod: Option<&(String, String)>) -> Option<Write<'_>> {
    pod.map(|(name, uid)| Write::DeletePod { name, uid })
}
