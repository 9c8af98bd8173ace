//! Reads and writes the Secrets of a secured cluster, and makes sure that the brokers load them. If the certificates are in use,
//! this continues while a cluster is paused or its spec is invalid, since they expire then, too.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::join_all;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;

use crate::broker::tls::OperatorTls;
use crate::certificates::{self, brokers_secret};
use crate::cluster::blocker::Blocker;
use crate::cluster::execute::{Executor, WriteError};
use crate::cluster::interface::{Brokers, Kubernetes, Target, error_message};
use crate::cluster::names::RELOAD;
use crate::cluster::observed::facts::PodFacts;
use crate::cluster::observed::peer_tls::{PeerTls, uses_operator_listener};
use crate::cluster::security::files::{self, ADMIN, Files};
use crate::cluster::security::secrets::{self, Secrets, Update};
use crate::cluster::snapshot::Snapshot;
use crate::cluster::write::Write;
use crate::crd::cluster::SecurityStatus;

/// How often a pod is touched while it has old files. The kubelet may learn of the pod's change before the Secret's.
const TOUCH_SECONDS: i64 = 5;

#[derive(Default)]
pub struct Outcome {
    /// `None` if the cluster is not secured.
    pub status: Option<SecurityStatus>,
    pub blocker: Option<Blocker>,
    /// The pods that have not loaded the newest files.
    pub behind: BTreeSet<String>,
    /// Which advertised names the certificates that the user has provided lack.
    pub uncovered_names: Vec<String>,
}

/// Brings the Secrets up to date, and adds the operator's own certificate to the snapshot.
///
/// A Secret that cannot be updated or used is reported as the `blocker` of the outcome. `Err` means that the brokers'
/// Secret could not be read, or that a pod could not be annotated.
pub async fn maintain<K: Kubernetes, B: Brokers>(
    kubernetes: &K,
    brokers: &B,
    executor: &Executor<'_, K, B>,
    snapshot: &mut Snapshot,
) -> Result<Outcome, WriteError> {
    // Whether any pod or pod template has certificates, even if the spec no longer asks for them.
    let is_in_use = PeerTls::present(&snapshot.facts).any(PeerTls::is_on);
    let cluster = &snapshot.cluster;
    if !is_in_use && (cluster.spec.paused || !cluster.spec.is_secured()) {
        return Ok(Outcome::default());
    }

    let mut status = cluster.status.as_ref().and_then(|status| status.security.clone()).unwrap_or_default();
    let found = kubernetes.get::<Secret>(&brokers_secret(&snapshot.names.cluster)).await?;
    let mut read = Secrets::default();
    for name in Secrets::needed(cluster) {
        let secret = kubernetes.get(&name).await.map_err(|e| error_message(&e));
        read.0.insert(name, secret);
    }

    let Update { writes, mut mounted, key_replacement, mut problems, uncovered_names } =
        secrets::update(snapshot, &read, found.as_ref(), is_in_use);
    for write in &writes {
        // The reconciliation continues even if Kubernetes refuses a Secret: new pods still need their addresses.
        if let Err(e) = executor.perform(write).await {
            problems.push(format!("cannot write {}: {e}", write.label()));
            mounted = None;
            break;
        }
    }
    if mounted.is_some() {
        status.key_replacement = key_replacement;
    }

    // The operator calls the brokers with a certificate from the same Secret.
    let mounted = mounted.or(found);
    let files = secrets::content(mounted.as_ref());
    match mounted.as_ref().map(OperatorTls::new).transpose() {
        Ok(tls) => snapshot.facts.tls = tls.map(Arc::new),
        Err(why) => problems.push(why),
    }

    // A revision only counts as loaded when no pod is `behind`, that is, still has older files. The replacement of a
    // certificate authority's key waits for that before it takes its next step.
    let mut behind = BTreeSet::new();
    if snapshot.facts.tls.is_some() && status.loaded_revision != files::revision(&files) {
        let pods = pods_behind(brokers, snapshot, &files).await;
        executor.in_order(&touch(snapshot, &pods, &files)).await?;
        behind.extend(pods.into_iter().map(ResourceExt::name_any));
        status.loaded_revision = files::revision(&files).filter(|_| behind.is_empty());
    }

    // `key_replacement` describes the next step of such a replacement. The pods that delay it are added to that text.
    if let Some(step) = status.key_replacement.as_mut().filter(|_| problems.is_empty() && !behind.is_empty())
    {
        let pods: Vec<&str> = behind.iter().map(String::as_str).collect();
        *step += &format!("; waiting for {}", pods.join(", "));
    }
    let blocker =
        (!problems.is_empty()).then(|| Blocker { reason: "SecretUnusable", message: problems.join("; ") });
    Ok(Outcome { status: Some(complete(status, snapshot, &files)), blocker, behind, uncovered_names })
}

/// Adds what follows from the brokers' files and pods to the status.
fn complete(
    status: SecurityStatus,
    Snapshot { cluster, facts, .. }: &Snapshot,
    files: &Files,
) -> SecurityStatus {
    // The `.pem` files hold the certificates that have a private key here, as opposed to those that are only trusted.
    let own = files.iter().filter(|(file, _)| file.ends_with(".pem"));
    SecurityStatus {
        certificates_expire_at: own.filter_map(|(_, text)| certificates::expiry(text)).min().map(Time),
        // TLS between brokers is turned on in stages, and the status shows the lowest stage of any pod or pod template.
        peer_tls: PeerTls::present(facts).min().unwrap_or(PeerTls::Required).name().to_string(),
        uses_operator_listener: uses_operator_listener(cluster, facts),
        ..status
    }
}

/// The pods whose admin port does not show the certificate of these files.
async fn pods_behind<'a>(
    brokers: &impl Brokers,
    Snapshot { facts, .. }: &'a Snapshot,
    files: &Files,
) -> Vec<&'a Pod> {
    let wanted = files.get(ADMIN).and_then(|text| certificates::der(text));
    let has_files = |pod: PodFacts| pod.peer_tls.is_on() && pod.node.is_some() && !pod.terminating;
    let pods: Vec<&Pod> = facts.pods.values().filter(|pod| has_files(PodFacts::of(pod))).collect();
    let served =
        join_all(pods.iter().map(|pod| async { brokers.certificate(&facts.endpoint(pod)?).await })).await;
    pods.into_iter().zip(served).filter(|(_, served)| *served != wanted).map(|(pod, _)| pod).collect()
}

/// Changing an annotation of a pod makes the kubelet update its files now, not in a minute.
fn touch(snapshot: &Snapshot, pods: &[&Pod], files: &Files) -> Vec<Write> {
    let revision = files::revision(files).unwrap_or_default();
    let writes = pods.iter().filter_map(|pod| {
        // A container may be down for a long time, so its pod is annotated only once per revision.
        let is_down = PodFacts::of(pod).not_running.is_some();
        let mark =
            format!("{revision}-{}", if is_down { 0 } else { snapshot.now.as_second() / TOUCH_SECONDS });
        (pod.annotations().get(RELOAD) != Some(&mark))
            .then(|| Write::annotate(Target::of(*pod), RELOAD, Some(&mark)))
    });
    writes.collect()
}
