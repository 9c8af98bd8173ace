//! One reconciliation, with the steps of `reconcile` and their real functions. Only the requests go to the model.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use futures::FutureExt;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::SignedDuration;
use kube::ResourceExt;
use kube::core::Status;

use super::kubernetes::{Denied, Kind, Template};
use super::objects::{ApiServer, POOL, claim_name};
use super::{BROKERS_MAX, Harm, World};
use crate::broker::admin::Maintenance;
use crate::cluster::apply::{self, act, live};
use crate::cluster::desired::storage::Recreate;
use crate::cluster::desired::{placement, storage};
use crate::cluster::names::{self, Names};
use crate::cluster::observe::Observed;
use crate::cluster::observed::facts::{Answers, Facts};
use crate::cluster::observed::members::Members;
use crate::cluster::observed::search::Searches;
use crate::cluster::observed::{displacement, disposable, inventory, marks, members, racks, spread};
use crate::cluster::plan::{self, Action, Broker, ConfigVerdict, Decision, Input, Lease, Plan, Space, Write};
use crate::cluster::quantity::millis;
use crate::cluster::status;
use crate::crd::ChronikCluster;
use crate::crd::cluster::Unavoidable;
use crate::metrics::Metrics;

static METRICS: LazyLock<Arc<Metrics>> = LazyLock::new(Arc::default);

/// A planted bug hides something from the operator, which has the effect of removing the check that depends on it.
#[derive(Clone, Copy, Debug)]
pub struct Bug {
    pub facts: fn(&mut ChronikCluster, &mut Facts),
    pub broker: fn(&mut Broker, &mut Lease),
    pub keeps_marks: bool,
}

impl Default for Bug {
    fn default() -> Bug {
        Bug { facts: |_, _| (), broker: |_, _| (), keeps_marks: false }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Operator {
    pub bug: Bug,
    /// After so many more writes it is killed, and stays down until this is `None` again.
    pub writes_left: Option<usize>,
    searches: Searches,
    /// Whether its disruption budget allows an eviction.
    pub is_disruptable: bool,
    /// The requests for nodes and volumes in the last reconciliation, and the objects that they have returned.
    pub reads: (usize, usize),
}

/// Why a reconciliation or a step ends early.
enum Stop {
    Killed,
    Denied,
    Harm(Harm),
}

impl From<Harm> for Stop {
    fn from(harm: Harm) -> Stop {
        Stop::Harm(harm)
    }
}

/// What a reconciliation has read.
struct Reading {
    cluster: ChronikCluster,
    names: Names,
    facts: Facts,
    members: Members,
    refused: BTreeMap<i32, String>,
}

impl World {
    pub fn reconcile(&mut self) -> Result<(), Harm> {
        self.now += SignedDuration::from_secs(1);
        match self.try_reconcile() {
            Err(Stop::Harm(harm)) => return Err(harm),
            Err(Stop::Killed) => self.operator.searches = Searches::default(),
            Ok(()) | Err(Stop::Denied) => (),
        }
        Ok(())
    }

    fn try_reconcile(&mut self) -> Result<(), Stop> {
        if self.operator.writes_left == Some(0) {
            return Err(Stop::Killed);
        }
        let mut reading = self.read();
        self.place_pods(&reading)?;
        self.record_disks(&mut reading)?;

        let Plan { decision, other_waits } = self.plan(&reading);
        let sizes = storage::plan(&reading.cluster, &reading.names, &reading.facts);
        let applied = self.apply_objects(&reading, &sizes)?;
        let stepped = decision.operation().filter(|_| decision.is_step()).map(|step| step.broker_id);
        let decision = self.carry_out(decision)?;

        let Reading { cluster, names, facts, members, refused } = &reading;
        for mark in marks::ended(cluster, names, facts) {
            if Some(mark.broker) != stepped && !self.operator.bug.keeps_marks {
                self.annotate(&mark.claim.uid().unwrap(), [(mark.name.to_string(), None)])?;
            }
        }
        if self.operator.writes_left == Some(0) {
            return Err(Stop::Killed);
        }
        self.cluster.status = Some(status::status(&status::Input {
            now: Time(self.now),
            cluster,
            names,
            facts,
            cluster_id: Some("id"),
            blocker: None,
            config_verdict: &ConfigVerdict::Valid,
            refused,
            template_withheld: false,
            applied: &applied,
            cannot_grow: &sizes.refused,
            decision: &decision,
            other_waits: &other_waits,
            lease: None,
            security: None,
            members,
            revision_unknown: false,
            live: &live::Outcome::Applied { altered: Vec::new() },
            unplaced: &BTreeMap::new(),
            disks_stay: None,
            disk_copy: None,
        }));
        Ok(())
    }

    fn read(&mut self) -> Reading {
        let mut cluster = self.cluster.clone();
        let names = Names::of(&cluster, "cluster.local");
        let mut facts = self.kubernetes.facts(&names);
        (self.operator.bug.facts)(&mut cluster, &mut facts);
        let members = members::resolve(&mut cluster, &names, &facts);

        let server = ApiServer::of(&self.kubernetes);
        let read = async {
            inventory::read(&server, &mut facts).await?;
            spread::read_empty_domains(&server, &cluster, &names, &mut facts).await?;
            self.operator.searches.advance(&server, &cluster, &names, &members, &mut facts).await
        };
        read.now_or_never().unwrap().unwrap();
        self.operator.reads = (server.requests.into_inner(), server.objects.into_inner());

        let ids = || names::brokers(&cluster).into_keys();
        let is_any_ready = ids().any(|id| self.is_ready(id as usize));
        for id in ids() {
            let index = id as usize;
            // For a broker that is starting, another one says whether it may be restarted.
            let is_asked_for = is_any_ready && self.brokers.members.contains_key(&index);
            let silent = || Answers {
                pre_restart: is_asked_for.then(|| Ok(self.brokers.pre_restart(index))),
                ..Answers::default()
            };
            facts
                .answers
                .insert(id, if self.is_ready(index) { self.brokers.answers(index) } else { silent() });
        }
        let refused = ids()
            .filter(|_| self.kubernetes.denied == Some(Denied::PodCreations))
            .map(|id| (id, "denied".to_string()))
            .collect();
        Reading { cluster, names, facts, members, refused }
    }

    fn place_pods(&mut self, reading: &Reading) -> Result<(), Stop> {
        for change in placement::changes(&reading.cluster, &reading.names, &reading.members, &reading.facts).0
        {
            self.count_write()?;
            let pod =
                self.kubernetes.pods.values_mut().find(|pod| pod.uid.to_string() == change.uid).unwrap();
            pod.annotations
                .extend(change.annotations.into_iter().map(|(name, value)| (name.to_string(), value)));
        }
        Ok(())
    }

    fn record_disks(&mut self, Reading { cluster, names, facts, .. }: &mut Reading) -> Result<(), Stop> {
        for disk in placement::new_disks(cluster, names, facts) {
            self.annotate(
                &disk.claim_uid,
                disk.annotations().into_iter().map(|(name, value)| (name, Some(value))),
            )?;
            facts.claims.get_mut(&disk.claim).unwrap().annotations_mut().extend(disk.annotations());
        }
        for (claim, mounts) in disposable::unrecorded_mounts(cluster, names, facts) {
            self.annotate(&claim.uid().unwrap(), [(names::MOUNTS.to_string(), Some(mounts.clone()))])?;
        }
        Ok(())
    }

    fn plan(&mut self, Reading { cluster, names, facts, members, refused }: &Reading) -> Plan {
        let observed = Observed { now: self.now, metrics: &METRICS, cluster, names, facts, members };
        let mut lease = match facts.view() {
            None => Lease::NotNeeded,
            Some(_) if !self.brokers.has_quorum() => Lease::Unknown("no quorum".to_string()),
            Some(_) => self.lease.clone(),
        };
        let mut brokers = observed.brokers_from_facts("", "", refused);
        for broker in &mut brokers {
            if broker.member.is_some() {
                broker.progress = Some(Ok(self.brokers.progress(broker.id as usize)));
                broker.disk_loss = Some(Ok(self.brokers.disk_loss(broker.id as usize)));
            }
            (self.operator.bug.broker)(broker, &mut lease);
        }

        let plan = plan::plan(&Input {
            widest_topic: Some(Ok(Some(("t".to_string(), 3)))),
            spread: Some(Ok(self.brokers.spread(self.wanted()))),
            space: Some(Ok(Space::default())),
            ..observed.input(&brokers, &ConfigVerdict::Valid, lease)
        });
        self.operator.is_disruptable = plan::disruptable(&brokers, &plan.decision, Unavoidable::Proceed);
        plan
    }

    /// Writes the StatefulSet, and resizes or deletes claims.
    fn apply_objects(&mut self, reading: &Reading, sizes: &storage::Plan) -> Result<apply::Outcome, Stop> {
        let Reading { cluster, names, facts, .. } = reading;
        let pool = &cluster.spec.pools[0];
        let size = (millis(&pool.storage.volume.size).unwrap() / (1000 << 30)) as u32;
        for grow in &sizes.grow {
            self.count_write()?;
            self.kubernetes
                .claims
                .values_mut()
                .filter(|claim| claim.uid.to_string() == grow.uid)
                .for_each(|claim| claim.size = size);
        }

        let mut outcome = apply::Outcome::default();
        let surplus = storage::surplus(cluster, names, facts);
        for claim in sizes.replace.iter().map(|name| &facts.claims[name]).chain(surplus) {
            match self.delete_claim(&claim.name_any(), &claim.uid().unwrap()) {
                Err(Stop::Denied) if sizes.replace.contains(&claim.name_any()) => {
                    outcome.refused.push("denied".to_string())
                }
                Err(Stop::Denied) => (),
                other => other?,
            }
        }

        let is_held = !displacement::pools_held_by_racks(cluster, names, facts).is_empty();
        let min_domains = racks::added_min_domains(cluster, pool).filter(|_| !is_held);
        let selects_label = !pool.node_selector.is_empty();
        let template = Template { version: self.version, selects_label, min_domains };
        let is_recreated =
            matches!(sizes.recreate.get(&names.stateful_set(POOL)), Some(Recreate::Delete { .. }));
        let set =
            (pool.replicas as usize, template, if is_recreated { size } else { self.kubernetes.claim_size });
        outcome.sets_changed =
            set != (self.kubernetes.replicas, self.kubernetes.template, self.kubernetes.claim_size);
        if outcome.sets_changed {
            self.count_write()?;
            (self.kubernetes.replicas, self.kubernetes.template, self.kubernetes.claim_size) = set;
        }
        Ok(outcome)
    }

    /// Returns the decision for the status.
    fn carry_out(&mut self, decision: Decision) -> Result<Decision, Stop> {
        self.check_decision(&decision)?;
        if !decision.is_step() {
            if self.lease == Lease::Ours(1) && !decision.keeps_lease() && self.brokers.has_quorum() {
                self.lease = Lease::Free;
            }
            return Ok(decision);
        }

        let operation = decision.operation().unwrap();
        match self.take_step(&decision, operation.broker_id as usize) {
            Err(Stop::Denied) => {
                let denied = kube::Error::Api(Status::failure("denied", "Forbidden").with_code(403).boxed());
                Ok(act::after_failure(&decision, operation, &denied.into()))
            }
            other => other.map(|()| decision.clone()),
        }
    }

    fn take_step(&mut self, decision: &Decision, id: usize) -> Result<(), Stop> {
        if let Decision::Act(action, _) = decision {
            self.call_brokers(action, id)?;
        }
        for write in decision.writes() {
            match write {
                Write::Annotate { claim, name, value } => {
                    self.annotate(&claim.uid, [(name.to_string(), value)])?
                }
                Write::DeleteClaim(claim) => self.delete_claim(&claim.name, &claim.uid)?,
                Write::DeletePod { .. } if self.kubernetes.denied == Some(Denied::PodDeletions) => {
                    return Err(Stop::Denied);
                }
                Write::DeletePod { .. } => {
                    self.count_write()?;
                    self.note_stop(id, decision);
                    self.delete_pod(id);
                }
            }
        }
        Ok(())
    }

    fn call_brokers(&mut self, action: &Action, id: usize) -> Result<(), Stop> {
        match action {
            Action::AcquireLease => self.lease = Lease::Ours(1),
            Action::Begin(what) | Action::Undo(what) => {
                let member = self.brokers.members.get_mut(&id).unwrap();
                let flag = if *what == Maintenance::Drain {
                    &mut member.draining
                } else {
                    &mut member.decommissioning
                };
                *flag = matches!(action, Action::Begin(_));
            }
            Action::Unregister => _ = self.brokers.members.remove(&id),
            Action::Rebalance(_) | Action::FollowPlan { .. } => self.brokers.rebalance(self.wanted()),
            Action::SetVoter(votes) => self.brokers.set_voter(id, *votes),
            _ => return Ok(()),
        }
        self.count_write()
    }

    fn annotate(
        &mut self,
        uid: &str,
        annotations: impl IntoIterator<Item = (String, Option<String>)>,
    ) -> Result<(), Stop> {
        self.count_write()?;
        let Some(claim) = self.kubernetes.claims.values_mut().find(|claim| claim.uid.to_string() == uid)
        else {
            return Ok(());
        };
        for (name, value) in annotations {
            match value {
                Some(value) => claim.annotations.insert(name, value),
                None => claim.annotations.remove(&name),
            };
        }
        Ok(())
    }

    fn delete_claim(&mut self, name: &str, uid: &str) -> Result<(), Stop> {
        let mut all = (0..BROKERS_MAX).flat_map(|id| [(id, Kind::Data), (id, Kind::Wal)]);
        let (id, kind) = all.find(|(id, kind)| claim_name(*id, *kind) == name).unwrap();
        match (self.kubernetes.denied, kind) {
            (Some(Denied::ClaimDeletions), _) | (Some(Denied::WalDeletions), Kind::Wal) => {
                return Err(Stop::Denied);
            }
            _ => self.count_write()?,
        }

        if self.kubernetes.claims.get(&(id, kind)).is_some_and(|claim| claim.uid.to_string() == uid) {
            self.check_claim_deletion(id, kind)?;
            self.kubernetes.delete_claim(id, kind);
        }
        Ok(())
    }

    fn count_write(&mut self) -> Result<(), Stop> {
        if let Some(left) = &mut self.operator.writes_left {
            *left = left.checked_sub(1).ok_or(Stop::Killed)?;
        }
        Ok(())
    }
}
