//! Takes a running cluster to TLS between its brokers and back, one rolling restart for each stage. The stage is read
//! from the pods and their templates, so the operator has nothing to remember.

use kube::api::ObjectMeta;

use super::facts::{Facts, NotRunning, PodFacts};
use crate::cluster::names::{self, PEER_TLS};
use crate::crd::ChronikCluster;
use crate::crd::cluster::ListenerType;

/// The values of `chronik.peer.tls`. Two brokers can only connect if their values are equal or adjacent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerTls {
    #[default]
    Disabled,
    Allowed,
    Preferred,
    Required,
}

use PeerTls::{Allowed, Disabled, Preferred, Required};

impl PeerTls {
    pub fn name(self) -> &'static str {
        match self {
            Disabled => "disabled",
            Allowed => "allowed",
            Preferred => "preferred",
            Required => "required",
        }
    }

    /// Whether a pod at this stage has certificates, the operator's listener, and HTTPS on the admin port.
    pub fn is_on(self) -> bool {
        self != Disabled
    }

    /// The stage of a pod or pod template.
    pub fn of(metadata: &ObjectMeta) -> PeerTls {
        let name = metadata.annotations.as_ref().and_then(|all| all.get(PEER_TLS)).map(String::as_str);
        [Allowed, Preferred, Required]
            .into_iter()
            .find(|stage| Some(stage.name()) == name)
            .unwrap_or_default()
    }

    /// The stages of all pods and pod templates.
    pub fn present(facts: &Facts) -> impl Iterator<Item = PeerTls> {
        let templates =
            facts.stateful_sets.values().filter_map(|set| set.spec.as_ref()?.template.metadata.as_ref());
        facts.pods.values().map(|pod| &pod.metadata).chain(templates).map(PeerTls::of)
    }

    /// The stage for the next pods.
    pub fn wanted(cluster: &ChronikCluster, facts: &Facts) -> PeerTls {
        let is_secured = cluster.spec.is_secured();
        let brokers = names::brokers(cluster).len();

        // A single broker has no peers to stay compatible with, and goes to the last stage at once.
        let range = PeerTls::present(facts).min().zip(PeerTls::present(facts).max());
        let Some((least, most)) = range.filter(|_| brokers > 1 || facts.pods.len() > 1) else {
            return if is_secured { Required } else { Disabled };
        };

        // A failing pod does not count: returning to the previous stage may be what fixes it.
        let is_starting =
            |pod: PodFacts| !pod.ready && !matches!(pod.not_running, Some(NotRunning::Failing(_)));
        let is_rolling = facts.pods.len() < brokers || facts.pods.values().map(PodFacts::of).any(is_starting);

        // One stage up from the lowest, or one down from the highest, so that any two pods can talk to each other.
        match (is_secured, least, most) {
            (true, Disabled, _) => Allowed,
            _ if least == most && is_rolling => least,
            (true, Allowed, _) | (false, _, Required) => Preferred,
            (true, ..) => Required,
            (false, _, Preferred) => Allowed,
            (false, ..) => Disabled,
        }
    }
}

/// Whether the operator connects to its own listener. A client sees only the brokers that have its listener, so while some
/// brokers lack that one, the operator stays on the first internal listener if it can.
pub fn uses_operator_listener(cluster: &ChronikCluster, facts: &Facts) -> bool {
    let spec = &cluster.spec;
    let first = spec.listeners.iter().find(|listener| listener.kind == ListenerType::Internal);
    let is_open = first.is_some_and(|listener| listener.is_plaintext())
        && spec.authorization.iter().all(|acl| acl.super_users.iter().any(|user| user == "User:ANONYMOUS"));
    let has_it = |pod: PodFacts| pod.ready && pod.peer_tls.is_on();
    PeerTls::wanted(cluster, facts).is_on()
        && (PeerTls::present(facts).all(PeerTls::is_on)
            || (!is_open && facts.pods.values().map(PodFacts::of).any(has_it)))
}
