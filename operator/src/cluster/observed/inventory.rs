//! Reads Nodes and PersistentVolumes. Kubernetes may have thousands of them, so they are read by name, or one page at a time.

use std::collections::BTreeSet;
use std::fmt::Debug;

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::api::{Api, ListParams};
use kube::core::{Expression, Selector};
use kube::{Client, Error, Resource, ResourceExt};
use serde::de::DeserializeOwned;

use super::facts::{Facts, PodFacts};
use super::nodes;
use super::selectors::selects;

/// How many nodes are read if one would do.
const FEW: u32 = 10;

/// A part of a list.
pub struct Page<K> {
    pub items: Vec<K>,
    /// Where the list continues. `None` at its end.
    pub next: Option<String>,
}

/// Which part of a list to read.
#[derive(Clone, Debug, Default)]
pub struct Query {
    pub name: Option<String>,
    pub labels: Selector,
    pub limit: u32,
    /// The `next` of the page before.
    pub from: Option<String>,
}

/// The API server, or a model of it. Each call is one request. A list is `None` if the operator has no permission to read it.
pub trait Inventory: Sync {
    fn node(&self, name: &str) -> impl Future<Output = Result<Option<Node>, Error>> + Send;
    fn nodes(&self, query: Query) -> impl Future<Output = Result<Option<Page<Node>>, Error>> + Send;
    fn volumes(
        &self,
        query: Query,
    ) -> impl Future<Output = Result<Option<Page<PersistentVolume>>, Error>> + Send;
}

impl Inventory for Client {
    async fn node(&self, name: &str) -> Result<Option<Node>, Error> {
        Api::all(self.clone()).get_opt(name).await
    }

    async fn nodes(&self, query: Query) -> Result<Option<Page<Node>>, Error> {
        list(self, query).await
    }

    async fn volumes(&self, query: Query) -> Result<Option<Page<PersistentVolume>>, Error> {
        list(self, query).await
    }
}

async fn list<K>(client: &Client, query: Query) -> Result<Option<Page<K>>, Error>
where
    K: Resource<DynamicType = ()> + Clone + DeserializeOwned + Debug,
{
    let mut params = ListParams {
        field_selector: query.name.map(|name| format!("metadata.name={name}")),
        label_selector: (!query.labels.selects_all()).then(|| query.labels.to_string()),
        limit: Some(query.limit),
        continue_token: query.from,
        ..ListParams::default()
    };
    loop {
        match Api::<K>::all(client.clone()).list(&params).await {
            Ok(found) => {
                let next = found.metadata.continue_.filter(|token| !token.is_empty());
                return Ok(Some(Page { items: found.items, next }));
            }
            Err(Error::Api(status)) if status.is_forbidden() => return Ok(None),
            // The token has expired, or belongs to another selector. The list begins again.
            Err(Error::Api(status))
                if matches!(status.code, 400 | 410) && params.continue_token.is_some() =>
            {
                params.continue_token = None;
            }
            Err(e) => return Err(e),
        }
    }
}

/// Adds the volumes of the claims to the facts, and the nodes of the pods, claims and volumes.
pub async fn read(inventory: &impl Inventory, facts: &mut Facts) -> Result<(), Error> {
    let of_pods = facts.pods.values().filter_map(|pod| PodFacts::of(pod).node);
    let of_claims = facts.claims.values().filter_map(|claim| nodes::selected_node(claim).cloned());
    let node_names: BTreeSet<String> = of_pods.chain(of_claims).collect();
    for name in node_names {
        read_node(inventory, facts, &name).await?;
    }

    let volume_names: Vec<String> = facts.claims.values().filter_map(nodes::volume_name).cloned().collect();
    for name in volume_names {
        // A volume without its node would count as lost, so it is left out if the node cannot be looked for.
        if let Some(volume) = volume(inventory, &name).await?
            && read_node_of(inventory, facts, &volume).await?
        {
            facts.volumes.insert(name, volume);
        }
    }
    Ok(())
}

/// Adds a node to the facts, if it exists.
pub async fn read_node(inventory: &impl Inventory, facts: &mut Facts, name: &str) -> Result<(), Error> {
    if !facts.nodes.contains_key(name)
        && let Some(node) = inventory.node(name).await?
    {
        facts.nodes.insert(name.to_string(), node);
    }
    Ok(())
}

/// Adds some nodes with these labels to the facts. Returns whether the operator may list nodes.
pub async fn read_some_nodes(
    inventory: &impl Inventory,
    facts: &mut Facts,
    labels: Selector,
) -> Result<bool, Error> {
    let Some(page) = inventory.nodes(Query { labels, limit: FEW, ..Query::default() }).await? else {
        return Ok(false);
    };
    facts.nodes.extend(page.items.into_iter().map(|node| (node.name_any(), node)));
    Ok(true)
}

/// This is a list by name, since the operator's role has only the verb `list` for volumes.
pub async fn volume(inventory: &impl Inventory, name: &str) -> Result<Option<PersistentVolume>, Error> {
    let query = Query { name: Some(name.to_string()), limit: 1, ..Query::default() };
    Ok(inventory.volumes(query).await?.and_then(|page| page.items.into_iter().next()))
}

/// Adds the node of a local volume to the facts. Returns whether it is certain that they have it, if it exists.
async fn read_node_of(
    inventory: &impl Inventory,
    facts: &mut Facts,
    volume: &PersistentVolume,
) -> Result<bool, Error> {
    let Some(pin) = nodes::node_of(volume) else { return Ok(true) };
    let is_known = |facts: &Facts| {
        facts.nodes.values().any(|node| selects(pin.selector, node) && !nodes::is_shut_down(node))
    };
    if !is_known(facts) {
        read_node(inventory, facts, pin.name).await?;
    }

    // The value of the label need not be the node's name.
    match pin.label {
        Some(label) if !is_known(facts) => {
            read_some_nodes(inventory, facts, Expression::Equal(label.clone(), pin.name.clone()).into()).await
        }
        _ => Ok(true),
    }
}
