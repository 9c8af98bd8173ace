//! What users and faults do to the world.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::SignedDuration;
use kube::ResourceExt;
use serde_json::{from_value, json};

use super::kubernetes::{BROKEN, Kind, Node, Phase, SIZE, VERSION, Volume, set_key};
use super::objects::{LABEL, gibibytes};
use super::{BROKERS_MAX, Harm, Kubernetes, World};
use crate::cluster::names::RETIRED;
use crate::cluster::plan::Lease;
use crate::crd::cluster::{DeletionPolicy, Restart};

impl World {
    /// Sets a setting of the spec, or removes it.
    pub fn set_config(&mut self, name: &str, value: Option<String>) {
        self.cluster.spec.config.remove(name);
        self.cluster.spec.config.extend(value.map(|value| (name.to_string(), value)));
    }

    pub fn change_settings(&mut self) {
        self.version += 1;
        self.set_config(VERSION, Some(self.version.to_string()));
    }

    /// Only a broker can tell that these settings are invalid.
    pub fn break_settings(&mut self, is_broken: bool) {
        self.set_config(BROKEN, is_broken.then(|| "true".to_string()));
    }

    /// The operator itself refuses this spec.
    pub fn break_spec(&mut self, is_broken: bool) {
        self.pool().pod_template =
            is_broken.then(|| from_value(json!({"env": [{"name": "CHRONIK_X"}]})).unwrap());
    }

    pub fn select_label(&mut self, selects: bool) {
        self.pool().node_selector =
            selects.then(|| (LABEL.to_string(), "true".to_string())).into_iter().collect();
    }

    /// As a multiple of the first size.
    pub fn set_size(&mut self, factor: u32) {
        let storage = &mut self.pool().storage;
        storage.volume.size = gibibytes(factor * SIZE);
        storage.wal_volume.iter_mut().for_each(|wal| wal.size = gibibytes(factor * SIZE));
    }

    pub fn request_restart(&mut self, id: usize, force: bool) {
        self.now += SignedDuration::from_secs(1);
        let requested_at = Time(self.now);
        self.cluster.spec.restart = Some(Restart { requested_at, broker_ids: vec![id as i32], force });
    }

    /// Adds nodes that take no broker, with volumes that are in use.
    pub fn add_nodes_of_others(&mut self, count: usize, volumes_each: usize) {
        let kubernetes = &mut self.kubernetes;
        for node in (kubernetes.nodes.len() + kubernetes.gone.len()..).take(count) {
            kubernetes.nodes.insert(node, Node { is_cordoned: true, ..Node::default() });
            kubernetes
                .volumes
                .extend(vec![Volume { node, claim: Some(0), ..Volume::default() }; volumes_each]);
        }
    }

    /// The node of a broker's pod, or else of its claims.
    pub fn node_of(&self, id: usize) -> Option<usize> {
        let Kubernetes { pods, claims, .. } = &self.kubernetes;
        let of_volume =
            || Some(self.kubernetes.volume(id, Kind::Data).or(self.kubernetes.volume(id, Kind::Wal))?.node);
        pods.get(&id)
            .and_then(|pod| pod.node)
            .or_else(of_volume)
            .or_else(|| claims.get(&(id, Kind::Data))?.selected_node)
    }

    pub fn set_cordoned(&mut self, id: usize, is_cordoned: bool) {
        if let Some(node) = self.node_of(id).and_then(|node| self.kubernetes.nodes.get_mut(&node)) {
            node.is_cordoned = is_cordoned;
        }
    }

    pub fn delete_pod(&mut self, id: usize) {
        self.brokers.stop(id);
        self.kubernetes.delete_pod(id);
    }

    pub fn crash(&mut self, id: usize) {
        if self.is_ready(id) {
            self.brokers.stop(id);
            self.kubernetes.set_phase(id, Phase::Starting);
        }
    }

    pub fn delete_node(&mut self, id: usize) {
        let Some((index, node)) = self.node_of(id).and_then(|node| self.kubernetes.nodes.remove_entry(&node))
        else {
            return;
        };
        self.kubernetes.gone.insert(index, node);
        let there: Vec<usize> = self
            .kubernetes
            .pods
            .iter()
            .filter(|(_, pod)| pod.node == Some(index))
            .map(|(id, _)| *id)
            .collect();
        there.into_iter().for_each(|id| self.crash(id));
    }

    /// Returns whether any was gone.
    pub fn return_nodes(&mut self) -> bool {
        let gone = std::mem::take(&mut self.kubernetes.gone);
        let any = !gone.is_empty();
        self.kubernetes.nodes.extend(gone);
        any
    }

    /// The node of a broker starts again with empty disks.
    pub fn empty_disk(&mut self, id: usize) {
        let Some(node) = self.node_of(id) else { return };
        for other in (0..BROKERS_MAX).filter(|other| self.node_of(*other) == Some(node)).collect::<Vec<_>>() {
            self.crash(other);
            self.brokers.stop(other);
            self.brokers.forget_records(other);
        }
        self.kubernetes
            .volumes
            .iter_mut()
            .filter(|volume| volume.node == node)
            .for_each(|volume| (volume.disk, volume.has_set_aside) = (None, false));
    }

    /// Lets the operator see the present state. Returns whether it runs, and has seen it.
    fn inform_operator(&mut self) -> Result<bool, Harm> {
        let is_running = self.operator.writes_left.is_none();
        if is_running {
            self.reconcile()?;
        }
        Ok(is_running)
    }

    /// Cordons the node of a broker, and evicts its pod if the disruption budget allows that. The manual asks for drains only
    /// while the operator runs.
    pub fn drain(&mut self, id: usize) -> Result<(), Harm> {
        self.set_cordoned(id, true);
        if self.inform_operator()? && self.is_ready(id) && self.allows_eviction() {
            self.check(|world| world.check_eviction(id));
            self.delete_pod(id);
        }
        Ok(())
    }

    pub fn allows_eviction(&self) -> bool {
        let budget =
            self.kubernetes.objects.get(&("PodDisruptionBudget".to_string(), "demo-brokers".to_string()));
        let is_allowed = budget.is_some_and(|budget| budget.json["spec"]["maxUnavailable"] == 1);
        is_allowed && (0..self.kubernetes.replicas).all(|id| self.is_ready(id))
    }

    /// A broker that has not been told to stop sets records aside.
    pub fn set_records_aside(&mut self, id: usize) -> Result<(), Harm> {
        let claim = self
            .kubernetes
            .claims
            .get(&(id, Kind::Data))
            .filter(|claim| !claim.annotations.contains_key(RETIRED));
        let is_asked =
            self.is_ready(id) && id < self.kubernetes.replicas && self.operator.writes_left.is_none();
        if let Some(volume) = claim.and_then(|claim| claim.volume).filter(|_| is_asked) {
            self.kubernetes.volumes[volume].has_set_aside = true;
            self.reconcile()?;
        }
        Ok(())
    }

    /// Makes the StatefulSet the owner of its claims, as older operators did, and lets this operator see that.
    pub fn let_set_own_claims(&mut self) -> Result<(), Harm> {
        let Some(set) =
            self.kubernetes.objects.get(&set_key()).filter(|_| self.operator.writes_left.is_none())
        else {
            return Ok(());
        };
        let mut set = set.json.clone();
        set["spec"]["persistentVolumeClaimRetentionPolicy"]["whenDeleted"] = json!("Delete");
        self.store(set_key(), set).unwrap();
        (0..BROKERS_MAX).for_each(|id| self.advance_pod(id));
        self.reconcile()
    }

    /// Unless its pods are kept, the garbage collector deletes all that the StatefulSet owns.
    pub fn delete_set(&mut self, keeps_pods: bool) {
        let Some(uid) = self.kubernetes.set().and_then(ResourceExt::uid) else { return };
        self.kubernetes.objects.remove(&set_key());
        if keeps_pods {
            return self.kubernetes.pods.values_mut().for_each(|pod| pod.owner = None);
        }

        let owned = self.kubernetes.claims_owned_by(&uid);
        self.check(|_| {
            if owned.is_empty() { Ok(()) } else { Err("claims deleted with the StatefulSet".to_string()) }
        });
        (0..BROKERS_MAX).for_each(|id| self.delete_pod(id));
    }

    /// Deletes a ChronikCluster that retains its claims, and creates it again. With the other policy, this only checks what
    /// its deletion would do.
    pub fn recreate_cluster(&mut self) -> Result<(), Harm> {
        // A claim that has just got the cluster's id gets its owner in the next reconciliation.
        if !(self.inform_operator()? && self.inform_operator()?) {
            return Ok(());
        }
        self.check(World::check_owners);
        if self.cluster.spec.deletion_policy == DeletionPolicy::Delete || self.kubernetes.set().is_none() {
            return Ok(());
        }

        self.delete_set(false);
        self.kubernetes.objects.clear();
        (self.cluster.metadata.uid, self.cluster.status) =
            (Some(self.kubernetes.new_uid().to_string()), None);
        self.lease = Lease::Free;
        Ok(())
    }
}
