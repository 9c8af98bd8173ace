//! The observed state: Kubernetes objects, the responses of the brokers' admin API, and what they say about a pod.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_logic_data::health::{BrokerFacts, Condition, Fault};
use chronik_logic_data::metadata::Impairment;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    ConfigMap, ContainerStatus, Node, PersistentVolume, PersistentVolumeClaim, Pod, Service, ServiceAccount,
};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use super::peer_tls::PeerTls;
use crate::broker::admin::{Cluster, ClusterBroker, Identity, PostRestart, Readiness, SafetyCheck};
use crate::broker::kafka::OPERATOR_LISTENER;
use crate::broker::tls::OperatorTls;
use crate::cluster::gateway::TlsRoutes;
use crate::cluster::interface::Endpoint;
use crate::cluster::names::{
    ADMIN_PORT_NAME, ADVERTISED, CONFIG_FILE, CONFIG_HASH, CONTAINER, DISK_UUID, IMAGE, Names,
    without_config_file,
};
use crate::crd::cluster::Pool;

/// Everything that one reconciliation decides on.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// By name.
    pub stateful_sets: BTreeMap<String, StatefulSet>,
    pub pods: BTreeMap<String, Pod>,
    pub claims: BTreeMap<String, PersistentVolumeClaim>,
    /// A sentence for each broker that would mount a claim of another cluster. Those are not in `claims`.
    pub claim_conflicts: BTreeMap<i32, String>,
    /// Those claims. The operator only makes sure that this cluster does not own them.
    pub foreign_claims: Vec<PersistentVolumeClaim>,
    pub services: BTreeMap<String, Service>,
    pub config_map: Option<ConfigMap>,
    pub network_policy: Option<NetworkPolicy>,
    pub service_account: Option<ServiceAccount>,
    pub tls_routes: TlsRoutes,
    /// The nodes of the pods, claims and volumes, and those that a search has found.
    pub nodes: BTreeMap<String, Node>,
    /// The PersistentVolumes of the claims, and the free ones that a search has found.
    pub volumes: BTreeMap<String, PersistentVolume>,
    /// The brokers for which the search for a new node has not seen all nodes yet.
    pub searching: BTreeSet<i32>,
    /// `None` if the operator has no permission to read them.
    pub storage_classes: Option<BTreeMap<String, StorageClass>>,
    /// The admin token.
    pub token: Option<String>,
    /// The metadata of the admin token's Secret.
    pub token_metadata: Option<kube::api::ObjectMeta>,
    /// The operator's TLS settings, if the cluster is secured.
    pub tls: Option<Arc<OperatorTls>>,
    /// The responses of the brokers' admin API, by broker id. Brokers without an address are missing.
    pub answers: BTreeMap<i32, Answers>,
    /// The nodes that have several brokers.
    pub shared_nodes: Vec<SharedNode>,
    /// The same for racks, if there is more than one.
    pub shared_racks: Vec<SharedNode>,
    /// The users' topics that have records in the tier. Only queried if the brokers would lose their store, or have lost it.
    pub topics_in_tier: Answer<Vec<String>>,
    /// Kubernetes' last warning about an object that the cluster waits for. Only read once that has lasted a while.
    pub last_warning: Option<String>,
}

/// The responses of one broker's admin API. An error means: do not act.
#[derive(Clone, Debug, Default)]
pub struct Answers {
    pub readiness: Option<Readiness>,
    pub identity: Option<Identity>,
    pub cluster: Option<Cluster>,
    pub pre_restart: Answer<SafetyCheck>,
    pub post_restart: Answer<PostRestart>,
}

/// A node or rack with several brokers of the cluster.
#[derive(Clone, Debug, Default)]
pub struct SharedNode {
    pub name: String,
    /// In the order of their ids, with those that were evicted from it and have no other node.
    pub brokers: Vec<i32>,
    /// Whether all of them can be stopped at once. `None` if none of them is ready.
    pub pre_restart: Answer<SafetyCheck>,
}

/// The result of a call; `None` if it was not made.
pub type Answer<T> = Option<Result<T, String>>;

impl Facts {
    /// The broker with the newest metadata, and what it says about the cluster. A broker that is cut off has older metadata.
    pub fn newest_view(&self) -> Option<(i32, &Cluster)> {
        let views = self.answers.iter().filter_map(|(id, answers)| Some((*id, answers.cluster.as_ref()?)));
        views.max_by_key(|(id, view)| (view.metadata_offset, view.controller_id == Some(*id)))
    }

    pub fn view(&self) -> Option<&Cluster> {
        self.newest_view().map(|(_, view)| view)
    }

    /// The text of `broker.yaml` in the ConfigMap.
    pub fn applied_config(&self) -> Option<&str> {
        self.config_map.as_ref()?.data.as_ref()?.get(CONFIG_FILE).map(String::as_str)
    }

    /// The static settings in the ConfigMap; none if it is missing or unreadable.
    pub fn applied_settings(&self) -> BTreeMap<String, String> {
        self.applied_config().and_then(|text| serde_yaml::from_str(text).ok()).unwrap_or_default()
    }

    pub fn responds(&self, id: i32) -> bool {
        self.answers.get(&id).is_some_and(|answers| answers.identity.is_some())
    }

    /// Whether a majority of the voters responds. Without it no broker can be fenced, so the metadata does not show what is down.
    pub fn has_quorum(&self) -> bool {
        self.view().is_some_and(|view| {
            let voters = || view.brokers.iter().filter(|broker| broker.voter);
            // The first version did not report voters, and had only one.
            voters().next().is_none()
                || voters().filter(|v| self.responds(v.id)).count() * 2 > view.quorum_size()
        })
    }

    /// The registration of a broker.
    pub fn member(&self, id: i32) -> Option<&ClusterBroker> {
        self.view()?.brokers.iter().find(|broker| broker.id == id)
    }

    /// What is wrong with a registered broker, by its own answer if there is one.
    pub fn faults(&self, id: i32) -> Vec<Fault> {
        let Some(member) = self.member(id) else { return Vec::new() };
        let answer = self.answers.get(&id).and_then(|answers| answers.cluster.as_ref());
        let recorded = Condition {
            impairment: member.impairment.as_deref().and_then(Impairment::from_name),
            is_drained: member.draining,
            ..Condition::default()
        };
        let condition = answer.map_or(recorded, |answer| answer.condition);
        BrokerFacts { id, is_down: member.fenced, has_answered: self.responds(id), condition }.faults()
    }

    /// A broker's admin API, if its container is running. A pod that is being deleted is not called: nobody responds at its
    /// address once it is gone, and the new pod would have to wait until the calls have timed out.
    pub fn endpoint(&self, pod: &Pod) -> Option<Endpoint> {
        let address = pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()?;
        let is_running = not_running(pod).is_none() && pod.metadata.deletion_timestamp.is_none();
        let tls = if PeerTls::of(&pod.metadata).is_on() { Some(self.tls.clone()?) } else { None };
        is_running.then_some(Endpoint { address, token: self.token.clone()?, tls })
    }

    /// Whether an object belongs to an earlier cluster with the same name, or to a StatefulSet of it. The garbage collector
    /// will delete it.
    pub fn is_left_over(&self, cluster_uid: &str, object: &impl ResourceExt) -> bool {
        let is_own_set = |uid: &str| {
            let set = self.stateful_sets.values().find(|set| set.metadata.uid.as_deref() == Some(uid));
            set.is_some_and(|set| set.owner_references().iter().any(|owner| owner.uid == cluster_uid))
        };
        object.owner_references().iter().any(|owner| match owner.kind.as_str() {
            "StatefulSet" => !is_own_set(&owner.uid),
            "ChronikCluster" => owner.uid != cluster_uid,
            _ => false,
        })
    }
}

/// Why the broker's container is not running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotRunning {
    /// No node fits the pod.
    Unschedulable(String),
    /// The image cannot be pulled.
    Image(String),
    /// It has exited, or cannot be started: the container's termination message.
    Failing(String),
    /// It is still being scheduled or created.
    Waiting(String),
}

impl NotRunning {
    pub fn message(&self) -> &str {
        match self {
            NotRunning::Unschedulable(m) | NotRunning::Image(m) | NotRunning::Failing(m) => m,
            NotRunning::Waiting(m) => m,
        }
    }
}

/// The properties of a pod that decisions depend on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodFacts {
    pub name: String,
    pub uid: String,
    pub created: Option<Timestamp>,
    pub node: Option<String>,
    pub revision: Option<String>,
    /// The one that the operator has asked for.
    pub image: Option<String>,
    /// Names and ports of its listeners for clients.
    pub listeners: Vec<(String, i32)>,
    pub config_hash: Option<String>,
    pub peer_tls: PeerTls,
    pub terminating: bool,
    /// Whether the broker is ready. Its pod may not be, because of a sidecar.
    pub ready: bool,
    /// Why a container beside the broker is not ready, whether it comes from the spec or from a webhook.
    pub unready_sidecar: Option<NotRunning>,
    /// Whether the pod has its placement annotations. Without them, the broker serves no clients yet.
    pub placed: bool,
    pub not_running: Option<NotRunning>,
}

impl PodFacts {
    pub fn of(pod: &Pod) -> PodFacts {
        let spec = pod.spec.as_ref();
        let container = spec.and_then(|s| s.containers.iter().find(|c| c.name == CONTAINER));
        let peer_tls = PeerTls::of(&pod.metadata);
        PodFacts {
            name: pod.name_any(),
            uid: pod.uid().unwrap_or_default(),
            created: pod.creation_timestamp().map(|time| time.0),
            node: spec.and_then(|s| s.node_name.clone()).filter(|node| !node.is_empty()),
            revision: pod.labels().get("controller-revision-hash").cloned(),
            image: pod.annotations().get(IMAGE).or(container.and_then(|c| c.image.as_ref())).cloned(),
            listeners: container
                .and_then(|c| c.ports.as_ref())
                .into_iter()
                .flatten()
                .filter_map(|port| Some((port.name.clone()?, port.container_port)))
                .filter(|(name, _)| {
                    name != ADMIN_PORT_NAME && !(peer_tls.is_on() && name == OPERATOR_LISTENER)
                })
                .collect(),
            config_hash: pod.annotations().get(CONFIG_HASH).cloned(),
            peer_tls,
            terminating: pod.metadata.deletion_timestamp.is_some(),
            ready: is_broker_ready(pod),
            unready_sidecar: unready_sidecar(pod),
            placed: pod.annotations().get(ADVERTISED).is_some_and(|listeners| !listeners.is_empty()),
            not_running: not_running(pod),
        }
    }
}

/// A pod's condition: status, reason, message.
fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<(&'a str, &'a str, &'a str)> {
    let found = pod.status.as_ref()?.conditions.as_ref()?.iter().find(|c| c.type_ == kind)?;
    let text = |text: &'a Option<String>| text.as_deref().unwrap_or_default();
    Some((&found.status, text(&found.reason), text(&found.message)))
}

fn broker_container(pod: &Pod) -> Option<&ContainerStatus> {
    pod.status.as_ref()?.container_statuses.as_ref()?.iter().find(|c| c.name == CONTAINER)
}

/// What the broker of a pod wrote when it last exited, even if it is being started again.
pub fn last_exit_message(pod: &Pod) -> Option<&str> {
    let container = broker_container(pod)?;
    let mut states = container.state.iter().chain(&container.last_state);
    states.find_map(|state| state.terminated.as_ref())?.message.as_deref()
}

fn is_pod_ready(pod: &Pod) -> bool {
    condition(pod, "Ready").is_some_and(|(status, _, _)| status == "True")
}

/// The pod's condition counts unless a sidecar explains it: only the condition shows that the node has stopped reporting.
fn is_broker_ready(pod: &Pod) -> bool {
    is_pod_ready(pod)
        || (unready_sidecar(pod).is_some() && broker_container(pod).is_some_and(|broker| broker.ready))
}

fn first_unready_sidecar(pod: &Pod) -> Option<&ContainerStatus> {
    let status = pod.status.as_ref().filter(|_| !is_pod_ready(pod))?;
    let mut containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    containers.find(|c| c.name != CONTAINER && !c.ready)
}

/// Since when a running sidecar has kept its pod from being ready.
pub fn sidecar_unready_since(pod: &Pod) -> Option<Timestamp> {
    let started = first_unready_sidecar(pod)?.state.as_ref()?.running.as_ref()?.started_at.as_ref();
    started.map(|time| time.0).max(readiness_changed(pod))
}

/// When the condition Ready of a pod last changed.
pub fn readiness_changed(pod: &Pod) -> Option<Timestamp> {
    let ready = pod.status.as_ref()?.conditions.iter().flatten().find(|c| c.type_ == "Ready")?;
    Some(ready.last_transition_time.as_ref()?.0)
}

fn unready_sidecar(pod: &Pod) -> Option<NotRunning> {
    let sidecar = first_unready_sidecar(pod)?;
    let name = &sidecar.name;
    Some(match container_not_running(sidecar) {
        Some(NotRunning::Image(why)) => NotRunning::Image(format!("container {name}: {why}")),
        Some(NotRunning::Failing(why)) => NotRunning::Failing(format!("container {name}: {why}")),
        _ => NotRunning::Waiting(format!("container {name} is not ready")),
    })
}

/// Why the broker's container is not running; `None` if it is.
fn not_running(pod: &Pod) -> Option<NotRunning> {
    if let Some(("False", reason, message)) = condition(pod, "PodScheduled") {
        // The scheduler retries after its own errors.
        let why = reason_and_message(reason, message);
        return Some(match reason {
            "Unschedulable" => NotRunning::Unschedulable(why),
            _ => NotRunning::Waiting(why),
        });
    }

    let Some(container) = broker_container(pod) else { return Some(why_no_container(pod)) };
    Some(match container_not_running(container)? {
        // The broker starts after its sidecars.
        waiting @ NotRunning::Waiting(_) => unready_sidecar(pod).unwrap_or(waiting),
        why => why,
    })
}

/// Why the status of a pod says nothing about the broker's container.
fn why_no_container(pod: &Pod) -> NotRunning {
    let scheduler = pod.spec.as_ref().and_then(|spec| spec.scheduler_name.as_ref());
    if let Some(status) = &pod.status
        && status.phase.as_deref() == Some("Failed")
    {
        // If the node terminated the pod (evicted, out of resources), only the pod status gives a reason.
        let reason = status.reason.as_deref().unwrap_or_default();
        let message = status.message.as_deref().unwrap_or_default();
        NotRunning::Failing(reason_and_message(reason, message))
    } else if pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some()) {
        NotRunning::Waiting("the node has not started the pod yet".to_string())
    } else if let Some(scheduler) = scheduler.filter(|name| *name != "default-scheduler") {
        NotRunning::Waiting(format!("the scheduler {scheduler} has not scheduled the pod yet"))
    } else {
        NotRunning::Waiting("the pod has not been scheduled yet".to_string())
    }
}

fn container_not_running(container: &ContainerStatus) -> Option<NotRunning> {
    let state = container.state.as_ref()?;
    if state.running.is_some() {
        return None;
    }
    if let Some(ended) = &state.terminated {
        return Some(NotRunning::Failing(termination_message(ended.exit_code, ended.message.as_deref())));
    }

    let waiting = state.waiting.as_ref();
    let reason = waiting.and_then(|w| w.reason.as_deref()).unwrap_or_default();
    let message = waiting.and_then(|w| w.message.as_deref()).unwrap_or_default();
    let why = reason_and_message(reason, message);
    Some(match reason {
        "ErrImagePull"
        | "ImagePullBackOff"
        | "InvalidImageName"
        | "ErrImageNeverPull"
        | "ImageInspectError"
        | "RegistryUnavailable" => NotRunning::Image(why),
        "CrashLoopBackOff" => {
            // The reason only says that it waits for its restart. The cause is in the message of its last run.
            let last = container.last_state.as_ref().and_then(|s| s.terminated.as_ref());
            NotRunning::Failing(last.map_or(why, |l| termination_message(l.exit_code, l.message.as_deref())))
        }
        "CreateContainerConfigError"
        | "CreateContainerError"
        | "RunContainerError"
        | "PostStartHookError" => NotRunning::Failing(why),
        _ => NotRunning::Waiting(why),
    })
}

/// Exit status and last line of output. A broker's last line gives the reason for its exit.
fn termination_message(exit_code: i32, message: Option<&str>) -> String {
    let mut lines = message.unwrap_or_default().lines().map(str::trim);
    match lines.rfind(|line| !line.is_empty()) {
        Some(line) => {
            let line = crate::context::truncate(without_config_file(line), 700);
            format!("exit status {exit_code}: {line}")
        }
        None => format!("exit status {exit_code}"),
    }
}

fn reason_and_message(reason: &str, message: &str) -> String {
    let text = match (reason.is_empty(), message.is_empty()) {
        (_, true) => reason.to_string(),
        (true, false) => message.to_string(),
        (false, false) => format!("{reason}: {message}"),
    };
    crate::context::truncate(text, 800)
}

/// The id of the disk that is recorded for a broker.
pub fn recorded_disk<'a>(names: &Names, facts: &'a Facts, pool: &Pool, broker: i32) -> Option<&'a String> {
    facts.claims.get(&names.data_claim(&pool.name, broker))?.annotations().get(DISK_UUID)
}

/// The revision that the pods of a StatefulSet should have. `None` until its controller has processed the latest
/// template.
pub fn update_revision(set: &StatefulSet) -> Option<&str> {
    let status = set.status.as_ref()?;
    let seen = status.observed_generation >= set.metadata.generation;
    status.update_revision.as_deref().filter(|_| seen)
}

#[cfg(test)]
pub mod testing {
    //! Pods for tests.

    use super::*;

    /// A scheduled pod whose broker container has this status.
    pub fn pod(state: serde_json::Value) -> Pod {
        let pod = serde_json::json!({
            "metadata": {"name": "demo-main-0", "namespace": "shop", "uid": "pod-1",
                "creationTimestamp": "2026-01-01T00:00:00Z",
                "labels": {"controller-revision-hash": "r1", "chronik.io/cluster": "demo"},
                "annotations": {"chronik.io/config-hash": "c1"}},
            "spec": {"nodeName": "n1", "containers": [{"name": "broker", "image": "i"}]},
            "status": {"phase": "Running", "podIP": "10.0.0.7", "containerStatuses": [state]},
        });
        serde_json::from_value(pod).unwrap()
    }

    pub fn container(state: serde_json::Value) -> serde_json::Value {
        serde_json::json!({"name": "broker", "image": "i", "imageID": "", "ready": false, "restartCount": 0,
            "state": state})
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::testing::{container, pod};
    use super::*;

    #[test]
    fn the_reason_for_a_container_not_running_is_found() {
        let of = |state| PodFacts::of(&pod(container(state))).not_running;
        assert_eq!(of(json!({"running": {}})), None);
        assert_eq!(
            of(json!({"waiting": {"reason": "ImagePullBackOff", "message": "no such image"}})),
            Some(NotRunning::Image("ImagePullBackOff: no such image".into()))
        );
        assert_eq!(
            of(json!({"waiting": {"reason": "ContainerCreating"}})),
            Some(NotRunning::Waiting("ContainerCreating".into()))
        );
        let ended =
            json!({"terminated": {"exitCode": 1, "message": "INFO up\nchronik: unknown key \"x\"\n\n"}});
        assert_eq!(of(ended), Some(NotRunning::Failing("exit status 1: chronik: unknown key \"x\"".into())));
    }

    #[test]
    fn a_crash_loop_shows_the_termination_message_and_not_the_back_off() {
        let mut status =
            container(json!({"waiting": {"reason": "CrashLoopBackOff", "message": "back-off 5m"}}));
        status["lastState"] =
            json!({"terminated": {"exitCode": 1, "message": "chronik: the disk is another's"}});
        assert_eq!(
            PodFacts::of(&pod(status)).not_running,
            Some(NotRunning::Failing("exit status 1: chronik: the disk is another's".into()))
        );
    }

    #[test]
    fn a_pod_without_a_node_is_unschedulable_once_the_scheduler_reports_it() {
        let mut pending = pod(container(json!({})));
        pending.spec.as_mut().unwrap().node_name = None;
        pending.status = serde_json::from_value(json!({"phase": "Pending"})).unwrap();
        assert!(matches!(PodFacts::of(&pending).not_running, Some(NotRunning::Waiting(_))));
        pending.status = serde_json::from_value(json!({"phase": "Pending", "conditions": [
            {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "0/3 nodes"}]}))
        .unwrap();
        assert_eq!(
            PodFacts::of(&pending).not_running,
            Some(NotRunning::Unschedulable("Unschedulable: 0/3 nodes".into()))
        );
    }

    #[test]
    fn a_sidecar_does_not_decide_whether_the_broker_is_ready() {
        let with = |broker: serde_json::Value, sidecar: serde_json::Value, ready: [bool; 2]| {
            let (mut broker, mut sidecar) = (container(broker), container(sidecar));
            sidecar["name"] = json!("agent");
            broker["ready"] = json!(ready[0]);
            sidecar["ready"] = json!(ready[1]);
            let mut unready = pod(broker);
            let status = unready.status.as_mut().unwrap();
            status.init_container_statuses = serde_json::from_value(json!([sidecar])).unwrap();
            let found = PodFacts::of(&unready);
            (found.ready, found.not_running, found.unready_sidecar)
        };
        let (running, ended) = (|| json!({"running": {}}), || json!({"terminated": {"exitCode": 2}}));
        let failing = || Some(NotRunning::Failing("container agent: exit status 2".into()));
        assert_eq!(with(running(), ended(), [true, false]), (true, None, failing()));
        assert_eq!(with(running(), ended(), [false, false]), (false, None, failing()));
        assert_eq!(with(running(), running(), [true, true]), (false, None, None), "its node is down");
        let waiting = json!({"waiting": {"reason": "PodInitializing"}});
        assert_eq!(with(waiting, ended(), [false, false]), (false, failing(), failing()));
    }

    #[test]
    fn a_pod_that_is_being_deleted_is_not_called() {
        let facts = Facts { token: Some("t".into()), ..Facts::default() };
        let mut running = pod(container(json!({"running": {}})));
        assert!(facts.endpoint(&running).is_some());
        running.metadata.deletion_timestamp = serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
        assert!(facts.endpoint(&running).is_none());
        assert!(facts.endpoint(&pod(container(json!({"waiting": {"reason": "x"}})))).is_none());
    }

    #[test]
    fn an_evicted_pod_is_failing() {
        let mut evicted = pod(container(json!({})));
        evicted.status = serde_json::from_value(
            json!({"phase": "Failed", "reason": "Evicted", "message": "the node was low on memory"}),
        )
        .unwrap();
        assert_eq!(
            PodFacts::of(&evicted).not_running,
            Some(NotRunning::Failing("Evicted: the node was low on memory".into()))
        );
    }

    #[test]
    fn the_revision_is_known_once_the_controller_has_processed_the_template() {
        let set = |generation, observed| -> StatefulSet {
            serde_json::from_value(json!({
                "metadata": {"generation": generation},
                "status": {"observedGeneration": observed, "updateRevision": "r2", "replicas": 1},
            }))
            .unwrap()
        };
        assert_eq!(update_revision(&set(2, 1)), None);
        assert_eq!(update_revision(&set(2, 2)), Some("r2"));
    }
}
