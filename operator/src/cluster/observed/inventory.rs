//! Reads Nodes and PersistentVolumes. Kubernetes may have thousands of them, so they are read by name, or one page at a time.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::core::{Expression, Selector};
use kube::{Error, ResourceExt};

use super::facts::{Facts, PodFacts};
use super::nodes;
use super::selectors::selects;
use crate::cluster::interface::{Kubernetes, Object, Page, Query};

/// How many nodes are read if one would do.
const FEW: u32 = 10;

/// A part of a list. `None` if the operator has no permission to read it.
pub async fn list<K: Object>(
    kubernetes: &impl Kubernetes,
    mut query: Query,
) -> Result<Option<Page<K>>, Error> {
    loop {
        match kubernetes.list(&query).await {
            Ok(page) => return Ok(Some(page)),
            Err(Error::Api(status)) if status.is_forbidden() => return Ok(None),
            // The token has expired, or belongs to another selector. The list begins again.
            Err(Error::Api(status)) if matches!(status.code, 400 | 410) && query.from.is_some() => {
                query.from = None
            }
            Err(e) => return Err(e),
        }
    }
}

/// Adds the volumes of the claims to the facts, and the nodes of the pods, claims and volumes.
pub async fn read(kubernetes: &impl Kubernetes, facts: &mut Facts) -> Result<(), Error> {
    let of_pods = facts.pods.values().filter_map(|pod| PodFacts::of(pod).node);
    let of_claims = facts.claims.values().filter_map(|claim| nodes::selected_node(claim).cloned());
    let node_names: BTreeSet<String> = of_pods.chain(of_claims).collect();
    for name in node_names {
        read_node(kubernetes, facts, &name).await?;
    }

    let volume_names: Vec<String> = facts.claims.values().filter_map(nodes::volume_name).cloned().collect();
    for name in volume_names {
        // A volume without its node would count as lost, so it is left out if the node cannot be looked for.
        if let Some(volume) = volume(kubernetes, &name).await?
            && read_node_of(kubernetes, facts, &volume).await?
        {
            facts.volumes.insert(name, volume);
        }
    }
    Ok(())
}

/// Adds a node to the facts, if it exists.
pub async fn read_node(kubernetes: &impl Kubernetes, facts: &mut Facts, name: &str) -> Result<(), Error> {
    if !facts.nodes.contains_key(name)
        && let Some(node) = kubernetes.get(name).await?
    {
        facts.nodes.insert(name.to_string(), node);
    }
    Ok(())
}

/// Adds some nodes with these labels to the facts. Returns whether the operator may list nodes.
pub async fn read_some_nodes(
    kubernetes: &impl Kubernetes,
    facts: &mut Facts,
    labels: Selector,
) -> Result<bool, Error> {
    let Some(page) = list::<Node>(kubernetes, Query { labels, limit: Some(FEW), ..Query::default() }).await?
    else {
        return Ok(false);
    };
    facts.nodes.extend(page.items.into_iter().map(|node| (node.name_any(), node)));
    Ok(true)
}

/// This is a list by name, since the operator's role has only the verb `list` for volumes.
pub async fn volume(kubernetes: &impl Kubernetes, name: &str) -> Result<Option<PersistentVolume>, Error> {
    let query = Query { fields: Some(format!("metadata.name={name}")), limit: Some(1), ..Query::default() };
    Ok(list(kubernetes, query).await?.and_then(|page| page.items.into_iter().next()))
}

/// Adds the node of a local volume to the facts. Returns whether it is certain that they have it, if it exists.
async fn read_node_of(
    kubernetes: &impl Kubernetes,
    facts: &mut Facts,
    volume: &PersistentVolume,
) -> Result<bool, Error> {
    let Some(pin) = nodes::node_of(volume) else { return Ok(true) };
    let is_known = |facts: &Facts| {
        facts.nodes.values().any(|node| selects(pin.selector, node) && !nodes::is_shut_down(node))
    };
    if !is_known(facts) {
        read_node(kubernetes, facts, pin.name).await?;
    }

    // The value of the label need not be the node's name.
    match pin.label {
        Some(label) if !is_known(facts) => {
            read_some_nodes(kubernetes, facts, Expression::Equal(label.clone(), pin.name.clone()).into())
                .await
        }
        _ => Ok(true),
    }
}
