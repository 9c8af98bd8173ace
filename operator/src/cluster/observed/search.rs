//! Looks for the node, and the free volumes there, that a broker would get with new claims.
//!
//! A reconciliation reads at most one page of volumes and one of nodes, however many Kubernetes has, and the next one continues
//! from there. What was found is read again by name each time, so no decision rests on the memory of a search.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::{Error, ResourceExt};

use super::facts::Facts;
use super::inventory;
use super::members::Members;
use super::next_pod::NextPod;
use super::successor::{self, FreeVolume};
use super::{displacement, disposable, nodes, selectors};
use crate::cluster::interface::{Kubernetes, Query};
use crate::cluster::names::{self, Names};
use crate::crd::ChronikCluster;

/// Each is one or two megabytes of JSON.
const NODES_PER_PAGE: u32 = 200;
const VOLUMES_PER_PAGE: u32 = 1000;

/// The searches of one cluster, by broker id.
#[derive(Clone, Debug, Default)]
pub struct Searches(BTreeMap<i32, Search>);

/// A search makes passes: first over the volumes, if it needs free ones, and then over the nodes.
#[derive(Clone, Debug, Default)]
struct Search {
    stage: Stage,
    /// Where the list of this stage continues.
    next: Option<String>,
    free: Vec<FreeVolume>,
    has_ended_a_pass: bool,
    best: Option<Place>,
    /// The free volumes on the nodes of other brokers, which tell whether it would help if one of these left.
    beside_brokers: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Volumes,
    Nodes,
}

/// A node that fits the broker's pod, and its volumes for the new claims, if it has them.
#[derive(Clone, Debug)]
struct Place {
    node: String,
    volumes: Vec<String>,
}

impl Searches {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes the next step for each broker that needs another node, and adds what is found to the facts.
    pub async fn advance(
        &mut self,
        kubernetes: &impl Kubernetes,
        cluster: &ChronikCluster,
        names: &Names,
        members: &Members,
        facts: &mut Facts,
    ) -> Result<(), Error> {
        let mut brokers = names::brokers(cluster);
        let is_shrinking = brokers.keys().any(|broker| !members.wanted.contains(broker));
        brokers.retain(|broker, pool| {
            let pod = NextPod { cluster, names, facts, pool, broker: *broker };
            needs_other_node(&pod) || (is_shrinking && waits_for_free_volumes(&pod))
        });
        self.0.retain(|broker, _| brokers.contains_key(broker));

        for (broker, pool) in brokers {
            let search = self.0.entry(broker).or_default();
            search.read_found(kubernetes, facts).await?;

            let pod = NextPod { cluster, names, facts, pool, broker };
            if successor::why_none(&pod).is_some() && search.read_pages(kubernetes, &pod).await? {
                search.read_found(kubernetes, facts).await?;
            }
            if !search.has_ended_a_pass {
                facts.searching.insert(broker);
            }
        }
        Ok(())
    }
}

/// Whether the replacement of a broker's volumes depends on another node.
fn needs_other_node(pod: &NextPod<'_>) -> bool {
    let NextPod { names, facts, pool, broker, .. } = *pod;
    if nodes::lost(names, facts, pool, broker).is_some() {
        return !pool.storage.disposable;
    }
    disposable::drained_node(names, facts, pool, broker).is_some() && !successor::is_provisioned(pod)
}

fn waits_for_free_volumes(pod: &NextPod<'_>) -> bool {
    displacement::is_unschedulable(pod)
        && displacement::bound_volumes(pod).is_empty()
        && !successor::is_provisioned(pod)
}

impl Search {
    async fn read_found(&self, kubernetes: &impl Kubernetes, facts: &mut Facts) -> Result<(), Error> {
        if let Some(place) = &self.best {
            inventory::read_node(kubernetes, facts, &place.node).await?;
        }
        let of_best = self.best.as_ref().map_or(&[][..], |place| &place.volumes);
        for name in [of_best, &self.beside_brokers].concat() {
            facts.volumes.extend(inventory::volume(kubernetes, &name).await?.map(|volume| (name, volume)));
        }
        Ok(())
    }

    /// Continues the pass. Returns whether it has found a better place.
    async fn read_pages(&mut self, kubernetes: &impl Kubernetes, pod: &NextPod<'_>) -> Result<bool, Error> {
        if self.stage == Stage::Volumes {
            self.read_volumes(kubernetes, pod).await?;
        }
        match self.stage {
            Stage::Volumes => Ok(false),
            Stage::Nodes => self.read_nodes(kubernetes, pod).await,
        }
    }

    async fn read_volumes(&mut self, kubernetes: &impl Kubernetes, pod: &NextPod<'_>) -> Result<(), Error> {
        let claims = successor::static_claims(pod);
        let query = Query { limit: Some(VOLUMES_PER_PAGE), from: self.next.take(), ..Query::default() };
        if !claims.is_empty()
            && let Some(page) = inventory::list::<PersistentVolume>(kubernetes, query).await?
        {
            let free =
                page.items.iter().filter_map(|volume| FreeVolume::of(volume, &pod.names.namespace, &claims));
            self.free.extend(free);
            self.next = page.next;
        }

        if self.next.is_none() {
            self.stage = Stage::Nodes;
            let occupied = pod.facts.nodes.values().filter(|node| !pod.has_room_on(node));
            self.beside_brokers = occupied
                .filter_map(|node| successor::volumes_on(node, &claims, &self.free))
                .flatten()
                .collect();
        }
        Ok(())
    }

    async fn read_nodes(&mut self, kubernetes: &impl Kubernetes, pod: &NextPod<'_>) -> Result<bool, Error> {
        let labels = selectors::label_selector(pod.pool);
        let query = Query { labels, limit: Some(NODES_PER_PAGE), from: self.next.take(), ..Query::default() };
        let (nodes, next) = inventory::list::<Node>(kubernetes, query)
            .await?
            .map(|page| (page.items, page.next))
            .unwrap_or_default();
        self.next = next;

        let claims = successor::static_claims(pod);
        let fitting = || nodes.iter().filter(|node| pod.fits(node));
        let complete = fitting().find_map(|node| {
            Some(Place { node: node.name_any(), volumes: successor::volumes_on(node, &claims, &self.free)? })
        });
        // A node without volumes only tells the user what is missing, so one of them is enough.
        let has_example = pod.facts.nodes.values().any(|node| pod.fits(node));
        let example = fitting().next().filter(|_| !has_example);
        let better = complete.or(example.map(|node| Place { node: node.name_any(), volumes: Vec::new() }));

        if self.next.is_none() {
            (self.stage, self.free, self.has_ended_a_pass) = (Stage::Volumes, Vec::new(), true);
        }
        let is_better = better.is_some();
        self.best = better.or(self.best.take());
        Ok(is_better)
    }
}
