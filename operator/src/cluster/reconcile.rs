//! One reconciliation of one cluster.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolumeClaim, Pod, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::events::EventType;
use kube::{Resource, ResourceExt};
use serde_json::json;
use thiserror::Error;

use super::apply::act::Actor;
use super::apply::identity::ClusterId;
use super::apply::{self, Apply, identity, live, scale_request, secrets};
use super::blocker::Blocker;
use super::build::{self, Objects, old_listeners};
use super::desired::tier::{guard, restore};
use super::desired::{ip_families, placement, settings, storage, template};
use super::names::{self, Names, without_config_file};
use super::observe::Observed;
use super::observed::facts::{Facts, PodFacts};
use super::observed::foreign_claims::VOLUME_CONFLICT;
use super::observed::members::Members;
use super::observed::peer_tls::PeerTls;
use super::observed::search::Searches;
use super::observed::{
    displacement, disposable, fetch, inventory, marks, members, replacement, shared_nodes, spread, warnings,
};
use super::plan::{self, ConfigVerdict, Decision, Lease, Plan};
use super::probe::Probe;
use super::{copy, security, status, validate};
use crate::context::{Context, merge_params};
use crate::crd::cluster::{DiskCopy, LeaseStatus, Operation};
use crate::crd::{ChronikCluster, ChronikClusterStatus, FIELD_MANAGER, conditions};

/// How soon to reconcile again while an operation is in progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Error)]
pub enum ReconcileError {
    #[error("{}", apply::error_message(.0))]
    Kubernetes(#[from] Box<kube::Error>),
    #[error("cannot serialize the broker configuration: {0}")]
    Yaml(#[from] serde_yaml::Error),
    #[error("cannot generate a cluster id: {0}")]
    Random(getrandom::Error),
    #[error("reconciling took longer than {} s", .0.as_secs())]
    Timeout(Duration),
}

impl From<kube::Error> for ReconcileError {
    fn from(e: kube::Error) -> Self {
        ReconcileError::Kubernetes(Box::new(e))
    }
}

/// When to reconcile again, if nothing changes before.
pub enum Requeue {
    /// The cluster does not match its spec yet.
    After(Duration),
    /// The cluster matches its spec: reconcile at the resync interval, or when the probe finds that a broker is down.
    Resync(Probe),
    /// The cluster was deleted, or is being deleted.
    Never,
}

/// The state of one reconciliation.
struct Reconciler<'a> {
    ctx: &'a Context,
    /// With the number of brokers that run now: see [`members`].
    cluster: ChronikCluster,
    members: Members,
    names: Names,
    facts: Facts,
    read_at: Instant,
    outcome: Outcome,
}

/// The results of a reconciliation, from which the status is computed.
#[derive(Default)]
struct Outcome {
    cluster_id: Option<String>,
    blocker: Option<Blocker>,
    config_verdict: ConfigVerdict,
    /// Why Kubernetes would not create the next pods of some brokers.
    refused: BTreeMap<i32, String>,
    template_withheld: bool,
    applied: apply::Outcome,
    cannot_grow: Vec<String>,
    decision: Option<Decision>,
    /// The operations that wait beside that of the decision.
    other_waits: Vec<Operation>,
    /// The broker for which a step was attempted.
    stepped_broker: Option<i32>,
    lease: Option<LeaseStatus>,
    revision_unknown: bool,
    live: live::Outcome,
    security: secrets::Outcome,
    unplaced: BTreeMap<i32, String>,
    /// The pods that the disruption budget leaves out.
    released_pods: Vec<String>,
    /// Whether the disk of a broker that is not ready may be needed.
    protects_unready: bool,
    /// Why the rules for disposable disks allow no eviction.
    disks_stay: Option<String>,
    disk_copy: Option<DiskCopy>,
}

/// `searches` is all that one reconciliation of a cluster leaves to the next.
pub async fn reconcile(
    ctx: &Context,
    namespace: &str,
    name: &str,
    searches: &mut Searches,
) -> Result<Requeue, ReconcileError> {
    let clusters: Api<ChronikCluster> = Api::namespaced(ctx.client.clone(), namespace);
    let Some(cluster) = clusters.get_opt(name).await? else { return Ok(Requeue::Never) };
    if cluster.metadata.deletion_timestamp.is_some() {
        // The garbage collector deletes the objects that it owns.
        return Ok(Requeue::Never);
    }
    let names = Names::of(&cluster, &ctx.options.cluster_domain);
    let reconciled = match scale_request::patch(&cluster) {
        Some(patch) => scale_request::carry_out(&clusters, name, &patch)
            .await
            .map(|()| Requeue::After(POLL_INTERVAL))
            .map_err(Into::into),
        None => reconcile_cluster(ctx, &clusters, cluster.clone(), names, searches).await,
    };
    match reconciled {
        Err(ReconcileError::Kubernetes(e)) if apply::is_permanent(&e) => {
            report_failure(&clusters, &cluster, &e).await;
            Err(ReconcileError::Kubernetes(e))
        }
        other => other,
    }
}

async fn reconcile_cluster(
    ctx: &Context,
    clusters: &Api<ChronikCluster>,
    mut cluster: ChronikCluster,
    names: Names,
    searches: &mut Searches,
) -> Result<Requeue, ReconcileError> {
    let read_at = Instant::now();
    cluster.spec.paused |= cluster.annotations().contains_key(names::RECOVERING);
    let mut facts = fetch::objects(ctx, &cluster, &names).await?;
    let members = members::resolve(&mut cluster, &names, &facts);
    inventory::read(&ctx.client, &mut facts).await?;
    spread::read_empty_domains(&ctx.client, &cluster, &names, &mut facts).await?;
    searches.advance(&ctx.client, &cluster, &names, &members, &mut facts).await?;
    let security = secrets::maintain(ctx, &cluster, &names, &mut facts).await?;
    let outcome = Outcome { security, ..Outcome::default() };
    let mut reconciler = Reconciler { ctx, cluster, members, names, facts, read_at, outcome };

    // A new broker waits for its address. So this comes first: calls to other brokers may have to time out.
    reconciler.update_placement().await?;
    reconciler.label_existing().await;
    reconciler.ask_brokers().await?;
    reconciler.record_mounts().await?;
    reconciler.record_store().await?;
    reconciler.apply().retain_volumes().await?;
    reconciler.outcome.blocker = reconciler.check_preconditions().await?;

    if reconciler.outcome.blocker.is_none() {
        reconciler.apply_spec().await?;
    }
    if reconciler.outcome.blocker.is_some() || reconciler.cluster.spec.paused {
        reconciler.update_budget().await;
    }
    reconciler.remove_ended_marks().await?;
    reconciler.facts.last_warning =
        warnings::last(&ctx.client, &reconciler.cluster, &reconciler.names, &reconciler.facts).await?;
    reconciler.write_status(clusters).await
}

/// Reports in the conditions that the cluster cannot be reconciled: its earlier conditions may no longer be true.
async fn report_failure(clusters: &Api<ChronikCluster>, cluster: &ChronikCluster, e: &kube::Error) {
    let mut conditions = cluster.status.clone().unwrap_or_default().conditions;
    let now = Time(Timestamp::now());
    let generation = cluster.metadata.generation;
    let why = format!("the operator cannot reconcile this cluster: {}", apply::error_message(e));
    conditions::set(&mut conditions, &now, generation, "Ready", false, "ReconcileFailed", why.clone());
    conditions::set(&mut conditions, &now, generation, "Degraded", true, "ReconcileFailed", why);
    if cluster.status.as_ref().is_some_and(|status| status.conditions == conditions) {
        return;
    }
    let patch = json!({"metadata": {"uid": cluster.uid()}, "status": {"conditions": conditions}});
    let patched = clusters.patch_status(&cluster.name_any(), &merge_params(), &Patch::Merge(&patch)).await;
    if let Err(e) = patched {
        tracing::warn!(
            cluster = cluster.name_any(),
            "cannot update the status: {}",
            apply::error_message(&e)
        );
    }
}

impl Reconciler<'_> {
    /// Updates the placement of the pods. This continues while a cluster is paused.
    async fn update_placement(&mut self) -> Result<(), ReconcileError> {
        let (mut changes, mut unplaced) =
            placement::changes(&self.cluster, &self.names, &self.members, &self.facts);
        // Clients reject a broker whose certificate lacks the address that it advertises.
        for (id, pool) in names::brokers(&self.cluster) {
            let pod = self.names.pod(&pool.name, id);
            let gets_address = changes
                .iter()
                .any(|change| change.pod == pod && change.annotations.contains_key(names::ADVERTISED));
            if gets_address && self.outcome.security.behind.contains(&pod) {
                changes.retain(|change| change.pod != pod);
                unplaced.insert(id, "it has not loaded its newest certificates yet".to_string());
            }
            // Without a placement, the broker does not touch its volumes.
            if let Some(conflict) = self.facts.claim_conflicts.get(&id) {
                changes.retain(|change| change.pod != pod);
                unplaced.insert(id, conflict.clone());
            }
        }
        self.outcome.unplaced = unplaced;
        self.annotate_pods(changes).await
    }

    async fn annotate_pods(&self, changes: Vec<placement::Change>) -> Result<(), ReconcileError> {
        let pods: Api<Pod> = fetch::api(&self.ctx.client, &self.names);
        for change in changes {
            apply::annotate(&pods, &change.pod, &change.uid, json!(change.annotations)).await?;
        }
        Ok(())
    }

    /// Protects the claims from pruning, also while a cluster is paused or blocked. A failure stops nothing else.
    async fn label_existing(&self) {
        let refused = self.apply().label_existing().await;
        if !refused.is_empty() {
            let note = format!("cannot set labels and annotations: {}", refused.join("; "));
            self.event(EventType::Warning, "MetadataRefused", note).await;
        }
    }

    /// Asks the brokers for their state, and records new disks. This continues while a cluster is paused.
    async fn ask_brokers(&mut self) -> Result<(), ReconcileError> {
        self.facts.answers =
            fetch::ask_brokers(&self.ctx.metrics, &self.cluster, &self.names, &self.facts).await;
        self.facts.shared_nodes =
            shared_nodes::ask(&self.ctx.metrics, &self.cluster, &self.names, &self.facts).await;
        self.facts.shared_racks =
            shared_nodes::ask_racks(&self.ctx.metrics, &self.cluster, &self.names, &self.facts).await;
        for disk in placement::new_disks(&self.cluster, &self.names, &self.facts) {
            let claims: Api<PersistentVolumeClaim> = fetch::api(&self.ctx.client, &self.names);
            let annotations = disk.annotations();
            apply::annotate(&claims, &disk.claim, &disk.claim_uid, json!(annotations)).await?;
            self.facts
                .claims
                .entry(disk.claim)
                .and_modify(|claim| claim.annotations_mut().extend(annotations));
        }
        Ok(())
    }

    /// Records on the claims what their brokers have mounted, by which a new disk is later told from a missing one.
    async fn record_mounts(&self) -> Result<(), ReconcileError> {
        let claims: Api<PersistentVolumeClaim> = fetch::api(&self.ctx.client, &self.names);
        for (claim, mounts) in disposable::unrecorded_mounts(&self.cluster, &self.names, &self.facts) {
            let uid = claim.uid().unwrap_or_default();
            apply::annotate(&claims, &claim.name_any(), &uid, json!({names::MOUNTS: mounts})).await?;
        }
        Ok(())
    }

    /// This continues while a cluster is paused. The facts do not show the marks that a step has just renewed.
    async fn remove_ended_marks(&self) -> Result<(), ReconcileError> {
        let claims: Api<PersistentVolumeClaim> = fetch::api(&self.ctx.client, &self.names);
        let ended = marks::ended(&self.cluster, &self.names, &self.facts);
        for mark in ended.into_iter().filter(|mark| Some(mark.broker) != self.outcome.stepped_broker) {
            let uid = mark.claim.uid().unwrap_or_default();
            apply::annotate(&claims, &mark.claim.name_any(), &uid, json!({mark.name: null})).await?;
        }
        Ok(())
    }

    /// Records on the claims which store has their uploaded records.
    async fn record_store(&self) -> Result<(), ReconcileError> {
        let claims: Api<PersistentVolumeClaim> = fetch::api(&self.ctx.client, &self.names);
        for claim in guard::outdated_claims(&self.cluster, &self.names, &self.facts) {
            let store = guard::current_store(&self.cluster, &self.names, &self.facts);
            let uid = claim.uid().unwrap_or_default();
            apply::annotate(&claims, &claim.name_any(), &uid, json!({guard::STORE_OF_CLAIM: store})).await?;
        }
        Ok(())
    }

    /// Validates the spec and determines the cluster id. Returns why nothing can be applied, if so.
    async fn check_preconditions(&mut self) -> Result<Option<Blocker>, ReconcileError> {
        if !self.facts.claim_conflicts.is_empty() {
            let conflicts: Vec<&str> = self.facts.claim_conflicts.values().map(String::as_str).collect();
            return Ok(Some(Blocker { reason: VOLUME_CONFLICT, message: conflicts.join("; ") }));
        }

        let problems = self.spec_problems();
        if !problems.is_empty() {
            return Ok(Some(Blocker { reason: "InvalidConfig", message: problems.join("; ") }));
        }

        if let Some(blocker) = self.outcome.security.blocker.take() {
            return Ok(Some(blocker));
        }
        if let Some(blocker) = self.guard_store().await {
            return Ok(Some(blocker));
        }

        if self.members.wanted.len() > 1
            && let Some(why) = validate::image_too_old(&self.cluster, &self.names, &self.facts, &self.image())
        {
            return Ok(Some(Blocker { reason: "ImageTooOld", message: why }));
        }

        self.determine_cluster_id().await
    }

    fn spec_problems(&self) -> Vec<String> {
        let mut problems = validate::problems(&self.cluster);
        if PeerTls::wanted(&self.cluster, &self.facts).is_on() {
            problems.extend(security::settings::problems(&self.cluster.spec));
        }

        let reused =
            names::brokers(&self.cluster).into_keys().filter(|id| self.members.retired.contains_key(id));
        problems.extend(reused.map(|id| format!("broker id {id} is still being removed from another pool")));
        problems
    }

    /// Sets `outcome.cluster_id`, and records an id that is new or adopted. Returns why there can be none, if so.
    async fn determine_cluster_id(&mut self) -> Result<Option<Blocker>, ReconcileError> {
        let blocked = |reason, message| Ok(Some(Blocker { reason, message }));
        let id = match identity::cluster_id(&self.cluster, &self.names, &self.facts) {
            ClusterId::Known(id) => id,
            ClusterId::Unknown(why) => return blocked("ClusterIdUnknown", why),
            ClusterId::Wait(why) => return blocked("VolumePending", why),
            ClusterId::Adopted(id) => {
                // The nodes of adopted volumes may lack the capacity for resource requests that their brokers did not
                // have before.
                self.record_id(&id, None).await?;
                let note =
                    format!("reusing the volumes of an earlier cluster with the same name; cluster id {id}");
                self.event(EventType::Normal, "Adopted", note).await;
                id
            }
            ClusterId::New => {
                if self.cluster.spec.paused {
                    let why = "the cluster is paused and has never been started: set spec.paused to false";
                    return blocked("Starting", why.to_string());
                }
                if let Some(why) = storage::missing_class(&self.cluster, &self.facts) {
                    return blocked("StorageClassMissing", why);
                }

                let random = || {
                    let mut bytes = [0; 16];
                    getrandom::fill(&mut bytes).map(|()| bytes)
                };
                let id = identity::new_id(random).map_err(ReconcileError::Random)?;
                self.record_id(&id, Some(build::default_resources())).await?;
                id
            }
        };

        self.outcome.cluster_id = Some(id);
        Ok(None)
    }

    /// Asks which topics depend on a store that the brokers would lose, or have lost. Returns why they have to keep it, if so.
    async fn guard_store(&mut self) -> Option<Blocker> {
        let wanted = settings::static_settings(&self.cluster.spec, "");
        let store = guard::store_at_stake(&self.cluster, &self.names, &self.facts, &wanted);
        if store.is_some() || guard::has_lost_store(&self.cluster.spec, &self.facts) {
            let topics = self.observed().topics_in_tier().await;
            self.facts.topics_in_tier = topics;
        }
        guard::blocker(&self.cluster, &store?, &self.facts)
    }

    /// Records the cluster id in the status before a broker can start with it. The resourceVersion prevents a second id
    /// from being recorded concurrently. `resources`: those of the brokers in pools that set none.
    async fn record_id(
        &mut self,
        id: &str,
        resources: Option<ResourceRequirements>,
    ) -> Result<(), ReconcileError> {
        let patch = json!({
            "metadata": {
                "uid": self.cluster.uid(),
                "resourceVersion": self.cluster.resource_version(),
            },
            "status": {"clusterId": id, "firstBrokerId": names::first_broker(&self.cluster), "defaultResources": resources},
        });
        let clusters: Api<ChronikCluster> = Api::namespaced(self.ctx.client.clone(), &self.names.namespace);
        self.cluster.status =
            clusters.patch_status(&self.names.cluster, &merge_params(), &Patch::Merge(&patch)).await?.status;
        Ok(())
    }

    /// Builds the Kubernetes objects, plans the next step, applies the objects and carries the decision out. The results
    /// are collected in `self.outcome`, for the status. For a paused cluster, this ends after the planning.
    async fn apply_spec(&mut self) -> Result<(), ReconcileError> {
        let mut objects = self.build()?;
        old_listeners::keep_reachable(&mut objects, &self.cluster, &self.facts);
        let volume_sizes = storage::plan(&self.cluster, &self.names, &self.facts);
        self.outcome.cannot_grow.clone_from(&volume_sizes.refused);
        self.check_objects(&objects).await?;
        let sets = &objects.stateful_sets;
        // Pods of older operators lack some hash annotations, which must be written before the StatefulSets change.
        self.annotate_pods(template::missing_annotations(&self.cluster, &self.names, &self.facts, sets))
            .await?;

        let (mut brokers, lease) = self.observe_brokers(&objects.config_hash).await;
        self.observe_copy(&mut brokers).await;
        self.note_needed_disks(&mut brokers);
        // `wanted`, what a pod should run, is unknown until the StatefulSet controller has processed the latest template.
        self.outcome.revision_unknown = brokers.iter().any(|b| b.wanted.is_none() && !b.retired);
        let Plan { decision, other_waits } = self.plan(&brokers, lease.clone()).await;
        if self.cluster.spec.paused {
            // A step that was only decided on is not in progress: it does not happen while the cluster is paused.
            let in_progress = matches!(&decision, Decision::Wait(operation) if operation.has_begun());
            self.outcome.decision = in_progress.then_some(decision);
            self.outcome.lease = Actor::new(self.ctx, self.observed(), lease).lease_status();
            return Ok(());
        }

        // The PodDisruptionBudget decides whether a node drain may evict brokers: any one broker if `disruptable`, and
        // the `released_pods`, which share a node with a broker that is already down. Neither is allowed while somebody
        // else holds the disruption lease, and so may be disrupting a broker.
        let is_leased = matches!(lease, Lease::Taken(_));
        if !is_leased {
            self.outcome.released_pods = self.released_pods(&brokers, &decision);
        }
        let disruptable = self.is_disruptable(&brokers, &decision) && !is_leased;
        let objects = self.with_budget(objects, disruptable);

        // `withholds_config`: the ConfigMap and the StatefulSets stay as they are if a broker might not start with the new ones.
        self.outcome.applied = self.apply().all(&objects, &volume_sizes, self.withholds_config()).await;
        self.report_applied().await;
        // Kubernetes rejected a missing pod before, and would accept it now. The StatefulSet controller is prompted to create
        // it, since its backoff can last many minutes.
        if self.is_no_longer_refused(&brokers) {
            apply::retry_pods(&self.ctx.client, &self.names, &objects.stateful_sets).await?;
        }

        self.outcome.stepped_broker =
            decision.operation().filter(|_| decision.is_step()).map(|step| step.broker_id);
        let mut actor = Actor::new(self.ctx, self.observed(), lease);
        let decision = actor.carry_out(decision, self.read_at).await;
        self.outcome.lease = actor.lease_status();
        // After the deletion of a pod, the facts still contain it. Calls to it could hang until they time out, so the
        // settings that running brokers accept are left to a later reconciliation.
        if !matches!(decision, Decision::Delete(_)) {
            self.apply_live_settings().await;
        }
        self.outcome.decision = Some(decision);
        self.outcome.other_waits = other_waits;
        Ok(())
    }

    /// Asks the brokers whether they would start with the new configuration, and Kubernetes whether it would create the new
    /// pods.
    async fn check_objects(&mut self, objects: &Objects) -> Result<(), ReconcileError> {
        self.outcome.config_verdict = self.check_config(objects).await;

        let sets = &objects.stateful_sets;
        self.outcome.refused =
            replacement::refusals(&self.ctx.client, &self.cluster, &self.names, &self.facts, sets).await?;
        self.outcome.template_withheld =
            !self.outcome.refused.is_empty() && !sets.iter().all(|set| apply::has_template(&self.facts, set));
        Ok(())
    }

    /// The brokers and the disruption lease, as the planner needs them.
    async fn observe_brokers(&self, config_hash: &str) -> (Vec<plan::Broker>, Lease) {
        let observed = self.observed();
        let image = self.image();
        let (mut brokers, lease) =
            tokio::join!(observed.brokers(&image, config_hash, &self.outcome.refused), observed.lease());

        for broker in &mut brokers {
            // The broker only knows that it has no placement, not why.
            if let Some(why) = self.outcome.unplaced.get(&broker.id) {
                broker.waits_for = vec![why.clone()];
            }
        }
        (brokers, lease)
    }

    async fn observe_copy(&mut self, brokers: &mut [plan::Broker]) {
        self.outcome.disk_copy = self.observed().disk_copy(brokers).await;
        if let Some(disk_copy) = &self.outcome.disk_copy
            && let Some(broker) = brokers.iter_mut().find(|broker| broker.id == disk_copy.broker_id)
        {
            broker.copy_progress = Some(copy::describe(disk_copy));
        }
    }

    /// An eviction must not destroy a disposable disk that nobody would replace.
    fn note_needed_disks(&mut self, brokers: &mut [plan::Broker]) {
        let spec = &self.cluster.spec;
        let obstacle = match &self.outcome.blocker {
            _ if spec.paused => Some("the cluster is paused".to_string()),
            _ if !spec.on_node_lost.replace => Some("onNodeLost.replace is false".to_string()),
            blocker => blocker.as_ref().map(|blocker| format!("the cluster reports {}", blocker.reason)),
        };
        for broker in brokers.iter_mut() {
            broker.no_replacement =
                obstacle.as_ref().map(|why| format!("it would not be replaced while {why}"));
        }
        self.outcome.protects_unready = plan::protects_unready(brokers);
        self.outcome.disks_stay = plan::why_disks_stay(brokers);
    }

    /// Updates only the PodDisruptionBudget. Node drains continue while the spec is not applied, and an outdated budget
    /// would let them stop a broker that is needed.
    async fn update_budget(&mut self) {
        if self.facts.stateful_sets.is_empty() {
            return;
        }
        let image = self.image();
        let mut applied = apply::Outcome::default();
        let mut brokers = self.observed().brokers(&image, "", &self.outcome.refused).await;
        self.note_needed_disks(&mut brokers);
        self.outcome.released_pods = self.released_pods(&brokers, &Decision::Nothing);
        let budget =
            build::disruption_budget(&self.input(&image, self.is_disruptable(&brokers, &Decision::Nothing)));
        self.apply().apply_optional(&mut applied, budget.as_ref()).await;
        self.outcome.applied = applied;
    }

    fn is_disruptable(&self, brokers: &[plan::Broker], decision: &Decision) -> bool {
        plan::disruptable(brokers, decision, self.cluster.spec.rollout.unavoidable)
    }

    fn released_pods(&self, brokers: &[plan::Broker], decision: &Decision) -> Vec<String> {
        plan::released_pods(
            brokers,
            &self.facts.shared_nodes,
            decision,
            self.cluster.spec.rollout.unavoidable,
        )
    }

    /// Whether Kubernetes did not create a pod at the last reconciliation, and would create it now.
    fn is_no_longer_refused(&self, brokers: &[plan::Broker]) -> bool {
        let conditions = self.cluster.status.iter().flat_map(|status| &status.conditions);
        let was_refused =
            conditions.into_iter().any(|c| c.type_ == "Ready" && c.reason == status::POD_REFUSED);
        was_refused && self.outcome.refused.is_empty() && brokers.iter().any(|broker| broker.pod.is_none())
    }

    async fn plan(&self, brokers: &[plan::Broker], lease: Lease) -> Plan {
        let observed = self.observed();
        let mut input = plan::Input {
            widest_topic: observed.widest_topic(brokers).await,
            spread: observed.spread(brokers).await,
            ..observed.input(brokers, &self.outcome.config_verdict, lease)
        };
        if !self.cluster.spec.paused && input.needs_space_check() {
            input.space = Some(observed.space(brokers).await);
        }
        plan::plan(&input)
    }

    fn observed(&self) -> Observed<'_> {
        let Reconciler { ctx, cluster, names, facts, members, .. } = self;
        Observed { now: Timestamp::now(), metrics: &ctx.metrics, cluster, names, facts, members }
    }

    fn apply(&self) -> Apply<'_> {
        Apply { client: &self.ctx.client, cluster: &self.cluster, names: &self.names, facts: &self.facts }
    }

    fn input<'b>(&'b self, image: &'b str, disruptable: bool) -> build::Input<'b> {
        let mut pods = self.facts.pods.values().map(PodFacts::of);
        // Kubernetes cannot tell a pod whose broker is not ready from one whose sidecar is not.
        let has_unready_sidecar = pods.any(|pod| pod.ready && pod.unready_sidecar.is_some());
        build::Input {
            protects_unready_pods: has_unready_sidecar || self.outcome.protects_unready,
            listens_on_ipv6: ip_families::listens_on_ipv6(&self.cluster.spec, &self.ctx.options, &self.facts),
            cluster: &self.cluster,
            names: &self.names,
            cluster_id: self.outcome.cluster_id.as_deref().unwrap_or_default(),
            image,
            disruptable,
            released_pods: &self.outcome.released_pods,
            pools_held_by_racks: displacement::pools_held_by_racks(&self.cluster, &self.names, &self.facts),
            peer_tls: PeerTls::wanted(&self.cluster, &self.facts),
            options: &self.ctx.options,
        }
    }

    fn image(&self) -> String {
        self.cluster.spec.image.clone().unwrap_or_else(|| self.ctx.options.broker_image.clone())
    }

    fn build(&self) -> Result<Objects, ReconcileError> {
        let cluster = restore::as_founded(&self.cluster, &self.names, &self.facts);
        let image = self.image();
        Ok(build::objects(&build::Input { cluster: &cluster, ..self.input(&image, false) })?)
    }

    fn with_budget(&self, objects: Objects, disruptable: bool) -> Objects {
        let disruption_budget = build::disruption_budget(&self.input(&self.image(), disruptable));
        Objects { disruption_budget, ..objects }
    }

    /// If any broker runs with another configuration, asks a broker with the wanted image whether it would start with
    /// the new one.
    async fn check_config(&self, objects: &Objects) -> ConfigVerdict {
        let mut pods: Vec<_> = self.facts.pods.values().map(|pod| (pod, PodFacts::of(pod))).collect();
        pods.sort_by_key(|(_, pod)| !pod.ready);
        let outdated = pods.iter().any(|(_, pod)| pod.config_hash.as_ref() != Some(&objects.config_hash));
        if !outdated && self.facts.applied_config() == Some(objects.config.as_str()) {
            return ConfigVerdict::NotNeeded;
        }

        let config = match security::settings::without_files(&objects.config) {
            Ok(config) => config,
            Err(e) => return ConfigVerdict::Unknown(format!("{e:#}")),
        };

        let image = self.image();
        let mut verdict = ConfigVerdict::NotNeeded;
        for (pod, found) in &pods {
            // A broker that is still starting cannot answer, and must not prevent a corrected configuration from reaching
            // the others.
            let is_behind = !found.ready && self.has_ready_broker();
            if found.image.as_ref() != Some(&image) || found.terminating || is_behind {
                continue;
            }

            let Some(admin) = fetch::admin(&self.ctx.metrics, pod, &self.facts) else { continue };
            verdict = match admin.check_config(&config).await {
                Ok(answer) if answer.valid => return ConfigVerdict::Valid,
                Ok(answer) => {
                    let errors = answer.errors.iter().map(|error| without_config_file(error));
                    return ConfigVerdict::Invalid(errors.collect());
                }
                Err(e) => ConfigVerdict::Unknown(e.to_string()),
            };
        }
        verdict
    }

    /// Whether to leave ConfigMap and StatefulSets as they are: if the new configuration is invalid or, while a broker
    /// serves, if it could not be checked, or Kubernetes would not create a pod of a changed template. Otherwise a
    /// broker that restarts by itself, or whose node is drained, would not come back.
    fn withholds_config(&self) -> bool {
        if self.outcome.template_withheld && self.has_ready_broker() {
            return true;
        }
        match &self.outcome.config_verdict {
            ConfigVerdict::Invalid(_) => true,
            ConfigVerdict::Unknown(_) => self.has_ready_broker(),
            ConfigVerdict::NotNeeded | ConfigVerdict::Valid => false,
        }
    }

    fn has_ready_broker(&self) -> bool {
        self.facts.pods.values().any(|pod| PodFacts::of(pod).ready)
    }

    /// Applies live settings and WAL profiles, as soon as a broker is ready.
    async fn apply_live_settings(&mut self) {
        let Some(id) = &self.outcome.cluster_id else { return };
        let wanted = settings::live(&self.cluster.spec, &self.facts);
        let outcome = live::apply(self.ctx, &self.cluster, &self.names, &self.facts, id, &wanted).await;
        if !outcome.altered().is_empty() {
            let note = format!("changed without a restart: {}", outcome.altered().join(", "));
            self.event(EventType::Normal, "ConfigAltered", note).await;
        }
        self.outcome.live = outcome;
    }

    /// Reports by Events which objects were changed.
    async fn report_applied(&self) {
        let applied = &self.outcome.applied;
        for (list, reason, kind, what) in [
            (&applied.created, "Created", EventType::Normal, "created"),
            (&applied.updated, "Updated", EventType::Normal, "updated"),
            (&applied.deleted, "Deleted", EventType::Normal, "deleted"),
            (
                &applied.corrected,
                "DriftCorrected",
                EventType::Warning,
                "restored after a change by another client",
            ),
        ] {
            if !list.is_empty() {
                self.event(kind, reason, format!("{what}: {}", list.join(", "))).await;
            }
        }
    }

    async fn event(&self, kind: EventType, reason: &str, note: String) {
        self.ctx.event(&self.object_ref(), kind, reason, note).await;
    }

    fn object_ref(&self) -> ObjectReference {
        self.cluster.object_ref(&())
    }

    /// Updates the status if it has changed, and decides when to reconcile again.
    async fn write_status(&self, clusters: &Api<ChronikCluster>) -> Result<Requeue, ReconcileError> {
        let outcome = &self.outcome;
        let decision = outcome.decision.clone().unwrap_or(Decision::Nothing);
        let status = status::status(&status::Input {
            now: Time(Timestamp::now()),
            cluster: &self.cluster,
            names: &self.names,
            facts: &self.facts,
            cluster_id: outcome.cluster_id.as_deref(),
            blocker: outcome.blocker.as_ref(),
            config_verdict: &outcome.config_verdict,
            refused: &outcome.refused,
            template_withheld: outcome.template_withheld,
            applied: &outcome.applied,
            cannot_grow: &outcome.cannot_grow,
            decision: &decision,
            other_waits: &outcome.other_waits,
            lease: outcome.lease.as_ref(),
            security: outcome.security.status.as_ref(),
            members: &self.members,
            revision_unknown: outcome.revision_unknown,
            live: &outcome.live,
            unplaced: &outcome.unplaced,
            disks_stay: outcome.disks_stay.as_deref(),
            disk_copy: outcome.disk_copy.as_ref(),
        });

        if self.cluster.status.as_ref() != Some(&status) {
            self.report_ready(&status).await;
            let patch = json!({
                "apiVersion": ChronikCluster::api_version(&()),
                "kind": ChronikCluster::kind(&()),
                // The UID keeps this status from being written to a new cluster with the same name.
                "metadata": {"name": self.names.cluster, "uid": self.cluster.uid()},
                "status": status,
            });
            let manager = PatchParams::apply(FIELD_MANAGER).force();
            match clusters.patch_status(&self.names.cluster, &manager, &Patch::Apply(&patch)).await {
                Ok(_) => (),
                // The cluster was deleted in the meantime.
                Err(kube::Error::Api(e)) if e.is_not_found() => return Ok(Requeue::Never),
                Err(e) => return Err(e.into()),
            }
        }

        Ok(self.requeue(&decision, &status))
    }

    fn requeue(&self, decision: &Decision, status: &ChronikClusterStatus) -> Requeue {
        let outcome = &self.outcome;
        let settled = decision.operation().is_none_or(Operation::is_scheduled)
            && outcome.lease.is_none()
            && outcome.security.behind.is_empty()
            && outcome.applied.waiting.is_empty()
            && !outcome.applied.sets_changed
            && !outcome.revision_unknown
            && conditions::is_true(&status.conditions, "Ready");
        if settled {
            return Requeue::Resync(Probe::new(&self.ctx.metrics, &self.facts));
        }

        // If a user has to fix something, polling every second is of no use: changes trigger a reconciliation anyway.
        let is_held = |operation: &Operation| {
            operation.is_blocked() || (!operation.has_begun() && !outcome.refused.is_empty())
        };
        let idle = match decision {
            Decision::Nothing => true,
            Decision::Wait(operation) => is_held(operation),
            Decision::Delete(_) | Decision::Act(..) => false,
        };
        // Released pods have to be protected again as soon as a broker of another node fails.
        let stuck =
            conditions::is_true(&status.conditions, "Degraded") && idle && outcome.released_pods.is_empty();
        Requeue::After(if stuck { POLL_INTERVAL * 5 } else { POLL_INTERVAL })
    }

    /// Reports by an Event that the condition Ready has another status or reason than before.
    async fn report_ready(&self, status: &ChronikClusterStatus) {
        let before = self.cluster.status.iter().flat_map(|s| &s.conditions).find(|c| c.type_ == "Ready");
        let Some(now) = status.conditions.iter().find(|c| c.type_ == "Ready") else { return };
        if before.is_some_and(|before| (&before.status, &before.reason) == (&now.status, &now.reason)) {
            return;
        }
        let degraded = status.conditions.iter().any(|c| c.type_ == "Degraded" && c.reason == now.reason);
        if status.operation.is_some() && !degraded {
            // The operation has Events of its own.
            return;
        }
        let kind = if degraded { EventType::Warning } else { EventType::Normal };
        self.event(kind, &now.reason, now.message.clone()).await;
    }
}
