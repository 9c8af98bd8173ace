//! Names, labels and annotations of a cluster's objects.

use std::collections::BTreeMap;
use std::fmt::Display;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::ObjectMeta;
use kube::{Resource, ResourceExt};

use crate::crd::ChronikCluster;
use crate::crd::cluster::Pool;

pub const CLUSTER_LABEL: &str = "chronik.io/cluster";
pub const POOL_LABEL: &str = "chronik.io/pool";
/// The label that tells nodes apart.
pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
/// On the pod template: the hash of the ConfigMap's content.
pub const CONFIG_HASH: &str = "chronik.io/config-hash";
/// On the PersistentVolumeClaims: the id of the cluster that they belong to.
pub const CLUSTER_ID: &str = "chronik.io/cluster-id";
/// On a PersistentVolumeClaim that the cluster has not created: the name of the cluster that uses it.
pub const ADOPTED_BY: &str = "chronik.io/adopted-by";
/// On the PersistentVolumeClaims of data volumes: the id of the disk that the broker first reported. If it reports
/// another one later, the volume was replaced or wiped.
pub const DISK_UUID: &str = "chronik.io/disk-uuid";
/// Beside it: what is mounted at the broker's directories while it has that disk.
pub const MOUNTS: &str = "chronik.io/mounts";
/// On the claim of a data volume: how many files its broker has last reported in `set-aside/`. Their records may exist nowhere
/// else.
pub const SET_ASIDE: &str = "chronik.io/set-aside";
/// Beside it, from a user: that number, to say that these files may be deleted with the disk. It does not cover later ones.
pub const DISCARD_SET_ASIDE: &str = "chronik.io/discard-set-aside";
/// On the PersistentVolumeClaims: `status.defaultResources` as JSON, for a later cluster that adopts them.
pub const DEFAULT_RESOURCES: &str = "chronik.io/default-resources";
/// On the claim of a data volume: its broker has joined, and waits for its share of the partitions. A number counts the
/// plans that are used up.
pub const NEEDS_SHARE: &str = "chronik.io/needs-share";
/// On the claim of a data volume: its broker has no replicas left, and is being removed.
pub const RETIRED: &str = "chronik.io/retired";
/// On the claims of a lost disk, before the first one is deleted: the UIDs of all of them.
pub const REPLACED_WITH: &str = "chronik.io/replaced-with";
/// On the claim of a data volume, until the next pod has a node: the UID of the pod that the operator has deleted.
pub const STOPPED_POD: &str = "chronik.io/stopped-pod";
/// On the claim of a data volume: its broker has started on it after losing its disk, and has not caught up yet.
pub const COPYING: &str = "chronik.io/copying";
/// On the pod template: the hash of what the user has chosen, and the version of what the operator adds. See `template`.
pub const SPEC_HASH: &str = "chronik.io/spec-hash";
pub const TEMPLATE_VERSION: &str = "chronik.io/template-version";
/// On the pod template: the `minDomains` that the operator has added to the pool's constraint for racks.
pub const MIN_DOMAINS: &str = "chronik.io/min-domains";
/// On the pod template: the broker's image as the operator has asked for it. A webhook may rewrite the one in the container.
pub const IMAGE: &str = "chronik.io/image";
/// On the pod template: the container that `kubectl logs` and `kubectl exec` choose. A webhook may put another one first.
pub const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";
/// On the pod template: the hash of the annotations that the spec gives the ServiceAccount.
pub const ACCOUNT_HASH: &str = "chronik.io/service-account-hash";
/// On pods. The container sees them as files of the same name, without the prefix.
pub const ADVERTISED: &str = "chronik.io/advertised-listeners";
pub const RACK: &str = "chronik.io/rack";
pub const BOOTSTRAP: &str = "chronik.io/bootstrap";
pub const PEERS: &str = "chronik.io/peers";
pub const EXPECTED_BROKERS: &str = "chronik.io/expected-brokers";
/// On the pod template of a secured cluster: its stage of TLS between brokers.
pub const PEER_TLS: &str = "chronik.io/peer-tls";
/// On pods: changed so that the kubelet updates their certificates.
pub const RELOAD: &str = "chronik.io/reload";
/// On the ChronikCluster: requests, which the operator removes when it has handled them.
pub const RENEW: &str = "chronik.io/renew-certificates";
pub const REPLACE_KEYS: &str = "chronik.io/replace-keys";
/// On the ChronikCluster: pauses it while `kubectl chronik recover` has stopped the brokers. Unlike `spec.paused`, no GitOps
/// tool reverts it.
pub const RECOVERING: &str = "chronik.io/recovering";
/// On the ChronikCluster: the id of a cluster that has lost all its disks, and may be replaced by an empty one.
pub const START_EMPTY: &str = "chronik.io/start-empty";
/// On Services: the kind of the Ingress, Route or TLSRoute with the same name. The operator looks for no other kinds.
pub const EXPOSED_BY: &str = "chronik.io/exposed-by";
/// On claims and Secrets: the keys that come from the spec, so that they can be removed again.
pub const ADDED_LABELS: &str = "chronik.io/added-labels";
pub const ADDED_ANNOTATIONS: &str = "chronik.io/added-annotations";
/// On every applied object: the hash of the applied manifest.
pub const APPLIED: &str = "chronik.io/applied";

/// On StatefulSets: when their controller was last told to create missing pods.
pub const RETRIED: &str = "chronik.io/retried-at";

/// The name of the broker's container.
pub const CONTAINER: &str = "broker";
/// The name of the container's admin port, which the operator uses and which serves metrics.
pub const ADMIN_PORT_NAME: &str = "admin";
/// The port on which brokers accept connections from their peers.
pub const PEER_PORT: i32 = 9645;
/// The variable with the address that a broker advertises to its peers.
pub const PEER_ADDRESS: &str = "CHRONIK_PEER_ADVERTISED";
/// The file in the ConfigMap, and its directory in the container.
pub const CONFIG_FILE: &str = "broker.yaml";
pub const CONFIG_DIR: &str = "/etc/chronik/config";
/// The directory with the certificates.
pub const TLS_DIR: &str = "/etc/chronik/certificates";
/// The directory with the token of the brokers' ServiceAccount, which they show to Kubernetes' own issuer.
pub const ISSUER_TOKEN_DIR: &str = "/etc/chronik/issuer";
/// The volume and the directory with the client properties for the sources of links.
pub const LINKS_VOLUME: &str = "chronik-link-sources";
pub const LINKS_DIR: &str = "/etc/chronik/link-sources";
/// The key in the token's Secret.
pub const TOKEN_KEY: &str = "token";

/// The names of one cluster's objects.
#[derive(Clone, Debug)]
pub struct Names {
    pub cluster: String,
    pub namespace: String,
    /// The DNS domain of the Kubernetes cluster.
    pub domain: String,
    owner: Option<OwnerReference>,
}

impl Names {
    pub fn of(cluster: &ChronikCluster, domain: &str) -> Names {
        Names {
            cluster: cluster.name_any(),
            namespace: cluster.namespace().unwrap_or_default(),
            domain: domain.to_string(),
            owner: cluster.controller_owner_ref(&()),
        }
    }

    /// The headless Service, the ServiceAccount, the PodDisruptionBudget and the NetworkPolicy.
    pub fn brokers(&self) -> String {
        format!("{}-brokers", self.cluster)
    }

    /// The bootstrap Service for clients inside Kubernetes.
    pub fn bootstrap(&self) -> String {
        format!("{}-bootstrap", self.cluster)
    }

    pub fn service_host(&self, service: &str) -> String {
        format!("{service}.{}.svc.{}", self.namespace, self.domain)
    }

    pub fn config(&self) -> String {
        format!("{}-config", self.cluster)
    }

    pub fn token(&self) -> String {
        format!("{}-admin-token", self.cluster)
    }

    /// The Secret with one file for each link.
    pub fn link_sources(&self) -> String {
        format!("{}-link-sources", self.cluster)
    }

    pub fn stateful_set(&self, pool: &str) -> String {
        format!("{}-{pool}", self.cluster)
    }

    pub fn pod(&self, pool: &str, broker: impl Display) -> String {
        format!("{}-{pool}-{broker}", self.cluster)
    }

    /// The broker id in the name of a pod of this pool, whether the spec has that broker or not.
    pub fn broker_of(&self, pool: &Pool, pod: &str) -> Option<i32> {
        pod.strip_prefix(&self.pod(&pool.name, ""))?.parse().ok().filter(|id| *id >= pool.first_broker_id)
    }

    /// The DNS name of a pod, through the headless Service.
    pub fn pod_host(&self, pool: &str, broker: impl Display) -> String {
        format!("{}.{}.{}.svc.{}", self.pod(pool, broker), self.brokers(), self.namespace, self.domain)
    }

    /// The claim of a broker's data volume.
    pub fn data_claim(&self, pool: &str, broker: i32) -> String {
        format!("{DATA}-{}", self.pod(pool, broker))
    }

    /// The names of a broker's PersistentVolumeClaims: data, and WAL if it has a separate volume.
    pub fn claims(&self, pool: &Pool, broker: i32) -> Vec<String> {
        let templates = std::iter::once(DATA).chain(pool.storage.wal_volume.as_ref().map(|_| WAL));
        templates.map(|template| format!("{template}-{}", self.pod(&pool.name, broker))).collect()
    }

    /// The bootstrap Service of a listener that is not internal.
    pub fn listener_bootstrap(&self, listener: &str) -> String {
        format!("{}-{listener}-bootstrap", self.cluster)
    }

    /// The Service of one broker for a listener that is not internal.
    pub fn listener_broker(&self, listener: &str, broker: i32) -> String {
        format!("{}-{listener}-{broker}", self.cluster)
    }

    /// The labels of all objects of the cluster.
    pub fn labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.selector();
        labels.insert("app.kubernetes.io/component".into(), "broker".into());
        labels.insert("app.kubernetes.io/managed-by".into(), "chronik-operator".into());
        labels
    }

    /// The labels that select the cluster's pods. They must never change, because a StatefulSet's selector is
    /// immutable.
    pub fn selector(&self) -> BTreeMap<String, String> {
        BTreeMap::from([
            ("app.kubernetes.io/name".into(), "chronik".into()),
            ("app.kubernetes.io/instance".into(), self.cluster.clone()),
            (CLUSTER_LABEL.into(), self.cluster.clone()),
        ])
    }

    pub fn pool_labels(&self, pool: &str) -> BTreeMap<String, String> {
        let mut labels = self.labels();
        labels.insert(POOL_LABEL.into(), pool.into());
        labels
    }

    pub fn pool_selector(&self, pool: &str) -> BTreeMap<String, String> {
        let mut labels = self.selector();
        labels.insert(POOL_LABEL.into(), pool.into());
        labels
    }

    /// Like [`Names::metadata`], with annotations.
    pub fn annotated(&self, name: String, annotations: BTreeMap<String, String>) -> ObjectMeta {
        ObjectMeta { annotations: Some(annotations).filter(|all| !all.is_empty()), ..self.metadata(name) }
    }

    /// Metadata of an object that the cluster owns.
    pub fn metadata(&self, name: String) -> ObjectMeta {
        ObjectMeta {
            name: Some(name),
            namespace: Some(self.namespace.clone()),
            labels: Some(self.labels()),
            owner_references: self.owner.clone().map(|owner| vec![owner]),
            ..ObjectMeta::default()
        }
    }
}

/// Replaces the configuration file in a broker's error by `spec.config`, which is what the user has written.
pub fn without_config_file(error: &str) -> String {
    let mut text = error.to_string();
    for file in [format!("{CONFIG_DIR}/{CONFIG_FILE}"), CONFIG_FILE.to_string()] {
        for named in [format!("configuration file {file}"), format!("file {file}"), file] {
            text = text.replace(&named, "spec.config");
        }
    }
    text
}

/// The names of the volumes and of the volumeClaimTemplates.
pub const DATA: &str = "data";
pub const WAL: &str = "wal";

/// The ids of a pool's brokers.
pub fn broker_ids(pool: &Pool) -> impl Iterator<Item = i32> + use<> {
    let first = pool.first_broker_id;
    (0..pool.replicas.max(0)).map(move |n| first.saturating_add(n))
}

/// All brokers of a cluster with their pools, by id.
pub fn brokers(cluster: &ChronikCluster) -> BTreeMap<i32, &Pool> {
    let pools = cluster.spec.pools.iter();
    pools.flat_map(|pool| broker_ids(pool).map(move |id| (id, pool))).collect()
}

/// The broker that bootstraps or has bootstrapped the cluster.
pub fn first_broker(cluster: &ChronikCluster) -> i32 {
    let recorded = cluster.status.as_ref().and_then(|status| status.first_broker_id);
    recorded.or_else(|| brokers(cluster).into_keys().next()).unwrap_or_default()
}

/// Whether the brokers can have the peer listener. The spec of a single broker may use its name or port for another listener.
pub fn has_peer_port(cluster: &ChronikCluster) -> bool {
    cluster.spec.listeners.iter().all(|listener| listener.name != "peer" && listener.port != PEER_PORT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_what_the_user_has_written() {
        for (error, shown) in [
            (
                "num.partitions=\"x\" (file broker.yaml): must be",
                "num.partitions=\"x\" (spec.config): must be",
            ),
            ("a (file /etc/chronik/config/broker.yaml): b", "a (spec.config): b"),
            ("configuration file /etc/chronik/config/broker.yaml: why", "spec.config: why"),
            ("another error", "another error"),
        ] {
            assert_eq!(without_config_file(error), shown);
        }
    }
}
