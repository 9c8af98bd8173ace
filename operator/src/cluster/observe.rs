//! Turns the facts into the input of the planner, and asks the brokers what else an operation needs to know.
//!
//! The facts are the Kubernetes objects and the answers of the brokers' admin API. A claim is a PersistentVolumeClaim,
//! and a member is a broker that is registered in the cluster's metadata. A new broker's share is the part of the
//! existing partitions that is moved to it. The brokers propose these moves in rebalancing plans.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use chronik_logic_data::balance::BalancePlan;
use chronik_logic_data::feature_level::{BALANCE_LEVEL, MAINTENANCE_LEVEL};
use futures::future::join_all;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use super::apply::live;
use super::copy;
use super::desired::{address, storage, template};
use super::names::{self, COPYING, DISK_UUID, NEEDS_SHARE, Names};
use super::observed::facts::{Answer, Facts, PodFacts, update_revision};
use super::observed::members::Members;
use super::observed::next_pod::NextPod;
use super::observed::{displacement, disposable, fetch, marks, nodes, successor};
use super::plan::{Broker, Claim, ConfigVerdict, Input, Lease, Loss, LostDisk, Space, Spread, Wanted};
use crate::broker::admin::{Admin, ClusterBroker, Maintenance, TierStatus};
use crate::broker::kafka::{Kafka, KafkaError};
use crate::context::REPORTER;
use crate::crd::ChronikCluster;
use crate::crd::cluster::{DiskCopy, OperationKind, Pool, Role};
use crate::metrics::Metrics;

const NO_BROKER: &str = "no broker responds to the operator";
/// An estimate must not hold up the steps, which need fresh facts.
const COPY_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The internal topics, and the settings with their replication factors.
const INTERNAL_TOPICS: [(&str, &str); 3] = [
    ("__consumer_offsets", "offsets.topic.replication.factor"),
    ("__transaction_state", "transaction.state.log.replication.factor"),
    ("__share_group_state", "share.coordinator.state.topic.replication.factor"),
];

/// A cluster, as one reconciliation has found it.
#[derive(Clone, Copy)]
pub struct Observed<'a> {
    pub now: Timestamp,
    pub metrics: &'a Arc<Metrics>,
    pub cluster: &'a ChronikCluster,
    pub names: &'a Names,
    pub facts: &'a Facts,
    pub members: &'a Members,
}

impl<'a> Observed<'a> {
    /// The admin API of the broker with the newest metadata.
    pub fn admin(&self) -> Option<Admin> {
        let (id, _) = self.facts.newest_view()?;
        let pod = self.facts.pods.get(&self.names.pod(&names::brokers(self.cluster).get(&id)?.name, id))?;
        fetch::admin(self.metrics, pod, self.facts)
    }

    pub async fn kafka(&self) -> Result<Kafka, KafkaError> {
        let address = live::bootstrap_servers(self.cluster, self.names, self.facts);
        let (address, tls) =
            address.ok_or_else(|| KafkaError::Unreachable("no broker is ready".to_string()))?;
        let id = self.cluster.status.as_ref().and_then(|status| status.cluster_id.as_deref());
        Kafka::connect(self.metrics, &address, id, tls).await
    }

    /// The input of the planner, without the answers that are only asked for when an operation needs them.
    pub fn input(&self, brokers: &'a [Broker], config_verdict: &'a ConfigVerdict, lease: Lease) -> Input<'a> {
        let spec = &self.cluster.spec;
        Input {
            now: self.now,
            brokers,
            restart: spec.restart.as_ref(),
            unavoidable: spec.rollout.unavoidable,
            config_verdict,
            last: self.cluster.status.as_ref().and_then(|status| status.operation.as_ref()),
            windows: &spec.rollout.maintenance_windows,
            on_node_lost: &spec.on_node_lost,
            lease,
            feature_level: self.facts.view().map(|view| view.feature_level),
            has_quorum: self.facts.has_quorum(),
            under_min_isr: self.facts.view().map_or(0, |view| view.partitions.under_min_isr),
            widest_topic: None,
            spread: None,
            space: None,
        }
    }

    /// All brokers that run, or that still have claims or a registration, in the order of their ids.
    pub async fn brokers(
        &self,
        image: &str,
        config_hash: &str,
        refused: &BTreeMap<i32, String>,
    ) -> Vec<Broker> {
        let mut brokers = self.brokers_from_facts(image, config_hash, refused);
        if let Some(admin) = self.admin() {
            join_all(brokers.iter_mut().map(|broker| fetch_progress_and_safety(&admin, broker))).await;
        }
        brokers
    }

    /// The same without `progress` and `disk_loss`, for which a broker has to be asked.
    pub fn brokers_from_facts(
        &self,
        image: &str,
        config_hash: &str,
        refused: &BTreeMap<i32, String>,
    ) -> Vec<Broker> {
        let mut all = BTreeMap::new();
        // A stopped broker without claims only has to be decommissioned and unregistered. Without a quorum, it is not fenced.
        let is_stopped = |member: &&ClusterBroker| member.fenced || !self.facts.has_quorum();
        for member in self.facts.view().iter().flat_map(|view| &view.brokers).filter(is_stopped) {
            let id = member.id;
            let member = Some(member.clone());
            all.insert(id, Broker { id, member, leaving: true, retired: true, ..Broker::default() });
        }

        for (id, pool) in names::brokers(self.cluster) {
            let wanted = self.revision(pool, id).map(|revision| Wanted {
                revision,
                image: image.to_string(),
                config_hash: config_hash.to_string(),
            });
            all.insert(id, Broker { wanted, refused: refused.get(&id).cloned(), ..self.broker(pool, id) });
        }
        for (id, pool) in &self.members.retired {
            all.insert(*id, Broker { leaving: true, retired: true, ..self.broker(pool, *id) });
        }
        all.into_values().collect()
    }

    /// The revision that the pod of a broker should have.
    fn revision(&self, pool: &Pool, id: i32) -> Option<String> {
        let set = self.facts.stateful_sets.get(&self.names.stateful_set(&pool.name))?;
        let has_no_volume = || displacement::bound_volumes(&self.next_pod(pool, id)).is_empty();
        let is_kept = |pod| {
            template::is_kept(self.cluster, set, pod)
                || (template::keeps_rack(self.cluster, set, pod) && has_no_volume())
        };
        match self.facts.pods.get(&self.names.pod(&pool.name, id)) {
            Some(pod) if is_kept(pod) => PodFacts::of(pod).revision,
            _ => update_revision(set).map(str::to_string),
        }
    }

    /// What the planner needs to know about one broker, as far as the facts tell. The callers fill in the fields
    /// that are left at their defaults here.
    fn broker(&self, pool: &Pool, id: i32) -> Broker {
        let Observed { names, facts, .. } = *self;
        let pod_name = names.pod(&pool.name, id);
        let answers = facts.answers.get(&id).cloned().unwrap_or_default();

        // The annotations of the data claim record how far the broker has come in joining the cluster. `DISK_UUID` is set
        // once it has started on the volume, and `NEEDS_SHARE` while it waits for its share.
        let data = facts.claims.get(&names.data_claim(&pool.name, id));
        let is_marked =
            |annotation: &str| data.is_some_and(|claim| claim.annotations().contains_key(annotation));
        // The value of `NEEDS_SHARE` counts the plans that are used up. The planner follows only a limited number.
        let plans_used =
            data.and_then(|claim| claim.annotations().get(NEEDS_SHARE)?.parse().ok()).unwrap_or(0);

        let pod = facts.pods.get(&pod_name).map(PodFacts::of);
        let node = pod.as_ref().and_then(|pod| facts.nodes.get(pod.node.as_ref()?));
        let listeners = &self.cluster.spec.listeners;
        // The first error in finding the addresses that the broker advertises. Without a node, nothing is checked.
        let why_no_address = listeners
            .iter()
            .find_map(|listener| address::advertised(names, facts, listener, pool, id, node?).err());
        // The current pod keeps other brokers off its node, but its replacement will not.
        let will_share_node = self.next_pod(pool, id).drops_anti_affinity();
        let awaits_new_disk = marks::awaits_new_disk(self.cluster, names, facts, pool, id);
        let has_outlived_claim = storage::has_outlived_claim(names, facts, pool, id);
        let claims =
            names.claims(pool, id).iter().filter_map(|name| facts.claims.get(name)).map(claim).collect();

        Broker {
            id,
            no_address: why_no_address,
            no_return: self.next_pod(pool, id).why_no_return().filter(|_| !has_outlived_claim),
            has_outlived_claim,
            is_node_down: node.is_some_and(|node| !nodes::is_ready(node)),
            displaced_by: displacement::displaced_by(&self.next_pod(pool, id)),
            will_share_node,
            pod,
            pod_name,
            controller: facts.view().is_some_and(|view| view.controller_id == Some(id)),
            // The broker's own reasons for not being ready.
            waits_for: answers.readiness.map(|readiness| readiness.reasons).unwrap_or_default(),
            // Its answers to whether it can be restarted safely, and whether it has caught up after a restart.
            pre_restart: answers.pre_restart,
            post_restart: answers.post_restart,
            // Why its records would be lost if its pod stopped: one of its claims is marked for deletion.
            at_risk: storage::at_risk(names, facts, pool, id),
            member: facts.member(id).cloned(),
            joining: !is_marked(DISK_UUID) && facts.member(id).is_none() && !awaits_new_disk,
            has_disk: is_marked(DISK_UUID),
            awaits_new_disk,
            is_copying: is_marked(COPYING),
            needs_share: is_marked(NEEDS_SHARE),
            plans_used,
            leaving: !self.members.wanted.contains(&id),
            may_vote: pool.has_role(Role::Controller),
            holds_partitions: pool.has_role(Role::Broker),
            claims,
            is_disposable: pool.storage.disposable,
            lost: self.lost_disk(pool, id),
            ..Broker::default()
        }
    }

    fn lost_disk(&self, pool: &Pool, id: i32) -> Option<LostDisk> {
        let Observed { names, facts, .. } = *self;
        let (loss, node) = (marks::is_half_replaced(names, facts, pool, id)
            .then(|| (Loss::HalfReplaced, String::new())))
        .or_else(|| Some((Loss::NodeLost, nodes::lost(names, facts, pool, id)?)))
        .or_else(|| Some((Loss::Drained, disposable::drained_node(names, facts, pool, id)?)))
        .or_else(|| Some((Loss::Emptied, disposable::emptied_node(names, facts, pool, id)?)))
        .or_else(|| Some((Loss::NodeTaken, displacement::taken_node(&self.next_pod(pool, id))?)))?;
        Some(LostDisk {
            node,
            loss,
            // If the status has no time for the loss yet, it was noticed just now.
            since: nodes::lost_since(self.cluster, id).map_or(self.now, |time| time.0),
            gets_new_volumes: successor::is_provisioned(&self.next_pod(pool, id)),
            why_no_other_node: successor::why_none(&self.next_pod(pool, id)),
            is_searching: facts.searching.contains(&id),
        })
    }

    fn next_pod<'b>(&'b self, pool: &'b Pool, broker: i32) -> NextPod<'b> {
        NextPod { cluster: self.cluster, names: self.names, facts: self.facts, pool, broker }
    }

    /// The copy to a new disk, as far as it has come. Only queried while a broker catches up after a replacement.
    pub async fn disk_copy(&self, brokers: &[Broker]) -> Option<DiskCopy> {
        let status = self.cluster.status.as_ref()?;
        let operation = status.operation.as_ref().filter(|last| last.kind == OperationKind::ReplaceDisk)?;
        let broker =
            brokers.iter().find(|b| b.id == operation.broker_id && b.is_ready() && b.lost.is_none())?;
        let running = copy::running(status.disk_copy.as_ref(), operation);
        if broker.has_caught_up() {
            return Some(copy::finished(running?, Timestamp::now()));
        }
        if running.is_some_and(|running| !copy::is_check_due(running, Timestamp::now())) {
            return running.cloned();
        }

        let ask = async { self.kafka().await.ok()?.left_to_catch_up(broker.id).await.ok() };
        let bytes_left = tokio::time::timeout(COPY_CHECK_TIMEOUT, ask).await.ok().flatten();
        Some(match running {
            Some(running) => copy::advanced(running, bytes_left, Timestamp::now()),
            None => copy::begun(broker.id, bytes_left?, Timestamp::now()),
        })
    }

    pub async fn lease(&self) -> Lease {
        let (Some(view), Some(admin)) = (self.facts.view(), self.admin()) else {
            let is_serving = self.facts.answers.values().any(|answers| answers.identity.is_some());
            return if is_serving {
                Lease::Unknown("no broker describes the cluster".to_string())
            } else {
                Lease::NotNeeded
            };
        };
        let is_alone = matches!(&view.brokers[..], [only] if !only.draining);
        if is_alone || view.feature_level < MAINTENANCE_LEVEL {
            return Lease::NotNeeded;
        }
        match admin.lease().await.map(|lease| lease.number.zip(lease.holder)) {
            Ok(None) => Lease::Free,
            Ok(Some((number, holder)))
                if holder.operation_id == REPORTER
                    && Some(&holder.cluster_uid) == self.cluster.metadata.uid.as_ref() =>
            {
                Lease::Ours(number)
            }
            Ok(Some((_, holder))) => Lease::Taken(holder.operation_id),
            Err(e) => Lease::Unknown(e.to_string()),
        }
    }

    /// The users' topics that have records in the tier.
    pub async fn topics_in_tier(&self) -> Answer<Vec<String>> {
        Some(self.admin()?.tier().await.map(TierStatus::topics_with_records).map_err(|e| e.to_string()))
    }

    /// The topic with the highest replication factor. Only queried before a decommission.
    pub async fn widest_topic(&self, brokers: &[Broker]) -> Answer<Option<(String, usize)>> {
        brokers.iter().find(|b| b.leaving && b.member.is_some() && !b.is_decommissioning())?;
        Some(async { self.kafka().await?.widest_topic().await }.await.map_err(|e| e.to_string()))
    }

    /// The reassignments that give new brokers their share. Only queried if they can begin now.
    pub async fn spread(&self, brokers: &[Broker]) -> Answer<Spread> {
        let are_in_service = brokers.iter().all(|b| b.is_ready() && b.member.is_some() && !b.leaving);
        brokers.iter().find(|b| b.needs_share && are_in_service)?;
        let factor = |setting: &str| self.cluster.spec.config.get(setting)?.trim().parse::<usize>().ok();
        let factors = INTERNAL_TOPICS.map(|(topic, setting)| (topic, factor(setting).unwrap_or(3)));
        let read = async {
            let mut kafka = self.kafka().await?;
            let (moving, bytes_left) = kafka.moving().await?;
            if moving > 0 || self.cluster.spec.paused {
                let plan = if moving > 0 { self.plan_for_stalls().await } else { None };
                return Ok(Spread { moving: moving as u64, bytes_left, plan, ..Spread::default() });
            }
            let plan = self.balance().await;
            let moves = match plan {
                Some(_) => kafka.plan_growth(&factors).await?,
                None => kafka.plan_spread(&factors).await?,
            };
            Ok(Spread { moves, plan, ..Spread::default() })
        };
        Some(read.await.map_err(|e: KafkaError| e.to_string()))
    }

    fn knows_sizes(&self) -> bool {
        self.facts.view().is_some_and(|view| view.feature_level >= BALANCE_LEVEL)
    }

    /// The brokers' own plan. `None` if they are too old to make one.
    async fn balance(&self) -> Answer<BalancePlan> {
        match self.admin() {
            _ if !self.knows_sizes() => None,
            Some(admin) => admin.balance().await.map_err(|e| e.to_string()).transpose(),
            None => Some(Err(NO_BROKER.to_string())),
        }
    }

    /// The brokers' plan if moves are stalled, since it names and withdraws them. Otherwise, planning would only take time.
    async fn plan_for_stalls(&self) -> Answer<BalancePlan> {
        let admin = self.admin().filter(|_| self.knows_sizes())?;
        // Older brokers refuse the request.
        match admin.has_stalled_moves().await {
            Ok(true) => self.balance().await,
            Ok(false) | Err(_) => None,
        }
    }

    /// Whether the replicas of the leaving brokers fit on the others. Once a decommission has begun, only the next one
    /// is checked.
    pub async fn space(&self, brokers: &[Broker]) -> Result<Space, String> {
        let mut space = Space::default();
        if !self.knows_sizes() {
            return Ok(space);
        }
        let admin = self.admin().ok_or(NO_BROKER)?;

        let mut next: Vec<&Broker> =
            brokers.iter().rev().filter(|b| b.leaving && b.member.is_some()).collect();
        let has_begun = next.iter().any(|b| b.is_decommissioning());
        next.retain(|b| !b.is_decommissioning());
        if has_begun {
            next.truncate(1);
        }

        let checks: Vec<_> = next.iter().map(|b| admin.progress(b.id, Maintenance::Decommission)).collect();
        for progress in join_all(checks).await {
            space.shortage = space.shortage.or(progress.map_err(|e| e.to_string())?.shortage);
        }
        if next.len() > 1 && space.shortage.is_none() {
            space.loads = self.balance().await.transpose()?.unwrap_or_default().brokers;
        }
        Ok(space)
    }
}

async fn fetch_progress_and_safety(admin: &Admin, broker: &mut Broker) {
    let decommission = broker.is_decommissioning().then_some(Maintenance::Decommission);
    if let Some(what) = decommission.or(broker.is_draining().then_some(Maintenance::Drain)) {
        broker.progress = Some(admin.progress(broker.id, what).await.map_err(|e| e.to_string()));
    }
    if (broker.lost.is_some() || broker.is_disposable) && broker.member.is_some() {
        broker.disk_loss = Some(admin.disk_loss_safe(broker.id).await.map_err(|e| e.to_string()));
    }
}

fn claim(claim: &PersistentVolumeClaim) -> Claim {
    Claim {
        name: claim.name_any(),
        uid: claim.uid().unwrap_or_default(),
        deleting: claim.metadata.deletion_timestamp.is_some(),
        replaced_with: marks::replaced_with(claim),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::cluster::build::tests::small;
    use crate::cluster::names::RETIRED;
    use crate::cluster::observed::members;

    #[tokio::test]
    async fn brokers_are_found_in_the_spec_the_claims_and_the_metadata() {
        let (mut cluster, mut facts) = (small(), Facts::default());
        cluster.status.get_or_insert_default().cluster_id = Some("id".into());
        for (id, annotations) in [(1, json!({DISK_UUID: "d"})), (2, json!({DISK_UUID: "e", RETIRED: "true"}))]
        {
            let claim = from_value(json!({"metadata": {"annotations": annotations}})).unwrap();
            facts.claims.insert(format!("data-demo-main-{id}"), claim);
        }
        facts.answers.entry(1).or_default().cluster.get_or_insert_default().brokers =
            from_value(json!([{"id": 7, "fenced": true}, {"id": 8, "fenced": false}])).unwrap();
        let names = Names::of(&cluster, "cluster.local");
        let members = members::resolve(&mut cluster, &names, &facts);
        let observed = Observed {
            now: Timestamp::now(),
            metrics: &Arc::default(),
            cluster: &cluster,
            names: &names,
            facts: &facts,
            members: &members,
        };
        let brokers = observed.brokers("i", "c", &[(0, "a quota".into())].into()).await;
        let found: Vec<_> = brokers.iter().map(|b| (b.id, b.joining, b.leaving, b.retired)).collect();
        assert_eq!(
            found,
            [
                (0, true, false, false),
                (1, false, true, false),
                (2, false, true, true),
                (7, false, true, true)
            ]
        );
        assert_eq!((&*brokers[0].pod_name, brokers[0].refused.as_deref()), ("demo-main-0", Some("a quota")));
    }
}
