//! Decides whether the spec can be applied. If it cannot, the brokers keep running as they are.

use super::empty_start;
use super::identity::{self, ClusterId};
use crate::cluster::blocker::Blocker;
use crate::cluster::desired::storage;
use crate::cluster::desired::tier::guard;
use crate::cluster::observed::foreign_claims::VOLUME_CONFLICT;
use crate::cluster::observed::peer_tls::PeerTls;
use crate::cluster::snapshot::Snapshot;
use crate::cluster::write::Write;
use crate::cluster::{build, names, security, validate};

pub enum Admission {
    /// The spec can be applied, with the cluster id in the status.
    Granted,
    Blocked(Blocker),
    /// These writes give the cluster an id, or prepare that.
    ChangeId(Vec<Write>),
}

/// `of_secrets`: why the cluster's Secrets cannot be used, if so. Fails if no random id can be generated.
pub fn judge(snapshot: &Snapshot, of_secrets: Option<&Blocker>) -> Result<Admission, getrandom::Error> {
    if let Some(blocker) = blocker(snapshot, of_secrets) {
        return Ok(Admission::Blocked(blocker));
    }

    let Snapshot { cluster, names, facts, .. } = snapshot;
    let blocked = |reason, message| Admission::Blocked(Blocker { reason, message });
    Ok(match identity::cluster_id(cluster, names, facts) {
        ClusterId::Known(old_id) if empty_start::is_due(snapshot) => {
            Admission::ChangeId(empty_start::writes(snapshot, &old_id, &identity::new_id()?))
        }
        ClusterId::Known(_) => Admission::Granted,
        ClusterId::Unknown(why) => blocked("ClusterIdUnknown", why),
        ClusterId::Wait(why) => blocked("VolumePending", why),
        ClusterId::Adopted(id) => {
            // The nodes of these volumes may lack the capacity for other resource requests than their brokers had before.
            let resources = identity::recorded_resources(cluster, names, facts);
            let note =
                format!("reusing the volumes of an earlier cluster with the same name; cluster id {id}");
            Admission::ChangeId(vec![
                identity::record(cluster, &id, true, resources),
                Write::event("Adopted", note),
            ])
        }
        ClusterId::New if cluster.spec.paused => {
            let why = "the cluster is paused and has never been started: set spec.paused to false";
            blocked("Starting", why.to_string())
        }
        ClusterId::New => match storage::missing_class(cluster, facts) {
            Some(why) => blocked("StorageClassMissing", why),
            None => {
                let resources = Some(build::default_resources());
                Admission::ChangeId(vec![identity::record(cluster, &identity::new_id()?, false, resources)])
            }
        },
    })
}

/// The first reason against the spec that does not concern the cluster id.
fn blocker(snapshot: &Snapshot, of_secrets: Option<&Blocker>) -> Option<Blocker> {
    let Snapshot { cluster, names, facts, .. } = snapshot;
    let of = |reason, causes: Vec<String>| {
        (!causes.is_empty()).then(|| Blocker { reason, message: causes.join("; ") })
    };

    of(VOLUME_CONFLICT, facts.claim_conflicts.values().cloned().collect())
        .or_else(|| of("InvalidConfig", spec_problems(snapshot)))
        .or_else(|| of_secrets.cloned())
        .or_else(|| guard::blocker(cluster, &guard::store_at_stake(cluster, names, facts)?, facts))
}

fn spec_problems(Snapshot { cluster, members, facts, .. }: &Snapshot) -> Vec<String> {
    let mut problems = validate::problems(cluster);
    if PeerTls::wanted(cluster, facts).is_on() {
        problems.extend(security::settings::problems(&cluster.spec));
    }

    let reused = names::brokers(cluster).into_keys().filter(|id| members.retired.contains_key(id));
    problems.extend(reused.map(|id| format!("broker id {id} is still being removed from another pool")));
    problems
}
