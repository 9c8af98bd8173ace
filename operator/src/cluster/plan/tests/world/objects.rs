//! The model's Kubernetes as the objects that the API server would return.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use k8s_openapi::api::apps::v1 as apps;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::ObjectMeta;
use kube::core::SelectorExt;
use kube::{Error, Resource, ResourceExt};

use super::kubernetes::{Claim, Kind, Kubernetes, Phase, Pod, SIZE, Template};
use crate::cluster::names::{self, HOSTNAME_LABEL, Names};
use crate::cluster::observed::facts::Facts;
use crate::cluster::observed::inventory::{Inventory, Page, Query};
use crate::cluster::observed::racks::testing::ZONE;

pub const POOL: &str = "main";
pub const CLASS: &str = "local";
pub const LABEL: &str = "new";

pub fn node_name(node: usize) -> String {
    format!("n{node}")
}

pub fn claim_name(id: usize, kind: Kind) -> String {
    format!("{}-demo-{POOL}-{id}", template_name(kind))
}

fn template_name(kind: Kind) -> &'static str {
    if kind == Kind::Data { names::DATA } else { names::WAL }
}

pub fn gibibytes(size: u32) -> Quantity {
    Quantity(format!("{size}Gi"))
}

fn storage(size: u32) -> Option<BTreeMap<String, Quantity>> {
    Some([("storage".to_string(), gibibytes(size))].into())
}

fn named(name: String) -> ObjectMeta {
    ObjectMeta { name: Some(name), ..ObjectMeta::default() }
}

fn revision(template: Template) -> String {
    format!("{}-{}-{}", template.version, template.selects_label, template.min_domains.unwrap_or(0))
}

fn template_annotations(template: Template) -> BTreeMap<String, String> {
    let spec_hash = (names::SPEC_HASH.to_string(), revision(Template { min_domains: None, ..template }));
    let min_domains = template.min_domains.map(|count| (names::MIN_DOMAINS.to_string(), count.to_string()));
    [spec_hash].into_iter().chain(min_domains).collect()
}

impl Kubernetes {
    /// What `fetch::objects` would read.
    pub fn facts(&self, names: &Names) -> Facts {
        let provisioner =
            if self.setup.is_static { "kubernetes.io/no-provisioner" } else { "example.com/local" };
        let class = StorageClass {
            provisioner: provisioner.to_string(),
            allow_volume_expansion: Some(!self.setup.is_static),
            volume_binding_mode: Some("WaitForFirstConsumer".to_string()),
            ..StorageClass::default()
        };
        let claims = self
            .claims
            .iter()
            .map(|((id, kind), claim)| self.claim_object(names, claim_name(*id, *kind), claim));
        Facts {
            stateful_sets: [(names.stateful_set(POOL), self.set_object(names))].into(),
            pods: self
                .pods
                .iter()
                .map(|(id, pod)| (names.pod(POOL, id), pod_object(names, *id, pod)))
                .collect(),
            claims: claims.map(|claim| (claim.name_any(), claim)).collect(),
            storage_classes: Some([(CLASS.to_string(), class)].into()),
            ..Facts::default()
        }
    }

    fn set_object(&self, names: &Names) -> apps::StatefulSet {
        let claims = self.kinds().iter().map(|kind| {
            self.claim_object(
                names,
                template_name(*kind).to_string(),
                &Claim { size: self.claim_size, ..Claim::default() },
            )
        });
        let metadata =
            ObjectMeta { annotations: Some(template_annotations(self.template)), ..ObjectMeta::default() };
        apps::StatefulSet {
            metadata: names.metadata(names.stateful_set(POOL)),
            spec: Some(apps::StatefulSetSpec {
                replicas: Some(self.replicas as i32),
                template: core::PodTemplateSpec { metadata: Some(metadata), spec: None },
                volume_claim_templates: Some(claims.collect()),
                ..Default::default()
            }),
            status: Some(apps::StatefulSetStatus {
                update_revision: Some(revision(self.template)),
                ..Default::default()
            }),
        }
    }

    fn claim_object(&self, names: &Names, name: String, claim: &Claim) -> core::PersistentVolumeClaim {
        let mut annotations = claim.annotations.clone();
        annotations.extend(
            claim
                .selected_node
                .map(|node| ("volume.kubernetes.io/selected-node".to_string(), node_name(node))),
        );
        core::PersistentVolumeClaim {
            metadata: ObjectMeta {
                uid: Some(claim.uid.to_string()),
                labels: Some([(names::CLUSTER_LABEL.to_string(), names.cluster.clone())].into()),
                annotations: Some(annotations),
                creation_timestamp: Some(Time(claim.created)),
                deletion_timestamp: claim.is_deleting.then(|| Time(Default::default())),
                ..named(name)
            },
            spec: Some(core::PersistentVolumeClaimSpec {
                storage_class_name: Some(CLASS.to_string()),
                volume_name: claim.volume.map(|volume| format!("v{volume}")),
                resources: Some(core::VolumeResourceRequirements {
                    requests: storage(claim.size),
                    limits: None,
                }),
                ..Default::default()
            }),
            status: Some(core::PersistentVolumeClaimStatus {
                phase: Some(if claim.volume.is_some() { "Bound" } else { "Pending" }.to_string()),
                capacity: claim.volume.and(storage(claim.size)),
                ..Default::default()
            }),
        }
    }

    fn node_object(&self, index: usize) -> Option<core::Node> {
        let node = self.nodes.get(&index)?;
        let labels = [
            (HOSTNAME_LABEL, node_name(index)),
            (ZONE, node.zone.to_string()),
            (LABEL, node.has_label.to_string()),
        ];
        let ready = core::NodeCondition {
            type_: "Ready".to_string(),
            status: "True".to_string(),
            ..Default::default()
        };
        Some(core::Node {
            metadata: ObjectMeta {
                labels: Some(labels.into_iter().map(|(name, value)| (name.to_string(), value)).collect()),
                ..named(node_name(index))
            },
            spec: Some(core::NodeSpec { unschedulable: Some(node.is_cordoned), ..Default::default() }),
            status: Some(core::NodeStatus { conditions: Some(vec![ready]), ..Default::default() }),
        })
    }

    fn volume_object(&self, index: usize) -> Option<core::PersistentVolume> {
        let volume = self.volumes.get(index)?;
        let on_node = core::NodeSelectorRequirement {
            key: HOSTNAME_LABEL.to_string(),
            operator: "In".to_string(),
            values: Some(vec![node_name(volume.node)]),
        };
        let term = core::NodeSelectorTerm { match_expressions: Some(vec![on_node]), match_fields: None };
        Some(core::PersistentVolume {
            metadata: named(format!("v{index}")),
            spec: Some(core::PersistentVolumeSpec {
                storage_class_name: Some(CLASS.to_string()),
                capacity: storage(SIZE),
                claim_ref: volume
                    .claim
                    .map(|uid| core::ObjectReference { uid: Some(uid.to_string()), ..Default::default() }),
                node_affinity: Some(core::VolumeNodeAffinity {
                    required: Some(core::NodeSelector { node_selector_terms: vec![term] }),
                }),
                ..Default::default()
            }),
            status: None,
        })
    }
}

fn pod_object(names: &Names, id: usize, pod: &Pod) -> core::Pod {
    let mut labels = names.pool_selector(POOL);
    labels.insert("controller-revision-hash".to_string(), revision(pod.template));
    let port = |name: Option<&str>, container_port| core::ContainerPort {
        name: name.map(Into::into),
        container_port,
        ..Default::default()
    };
    let container = core::Container {
        name: names::CONTAINER.to_string(),
        ports: Some(vec![port(Some("internal"), 9092), port(None, names::PEER_PORT)]),
        ..Default::default()
    };
    core::Pod {
        metadata: ObjectMeta {
            uid: Some(pod.uid.to_string()),
            labels: Some(labels),
            annotations: Some(
                template_annotations(pod.template).into_iter().chain(pod.annotations.clone()).collect(),
            ),
            creation_timestamp: Some(Time(pod.created)),
            deletion_timestamp: pod.is_terminating.then_some(Time(pod.created)),
            ..named(names.pod(POOL, id))
        },
        spec: Some(core::PodSpec {
            node_name: pod.node.map(node_name),
            containers: vec![container],
            ..Default::default()
        }),
        status: Some(pod_status(&pod.phase)),
    }
}

fn pod_status(phase: &Phase) -> core::PodStatus {
    let condition = |kind: &str, status: &str| core::PodCondition {
        type_: kind.into(),
        status: status.into(),
        ..Default::default()
    };
    let condition = match phase {
        Phase::Unschedulable => Some(core::PodCondition {
            reason: Some("Unschedulable".into()),
            ..condition("PodScheduled", "False")
        }),
        Phase::Ready => Some(condition("Ready", "True")),
        _ => None,
    };
    let state = match phase {
        Phase::New | Phase::Unschedulable | Phase::Creating => None,
        Phase::Starting | Phase::Ready => {
            Some(core::ContainerState { running: Some(Default::default()), ..Default::default() })
        }
        Phase::Failing(why) => {
            let ended = core::ContainerStateTerminated {
                exit_code: 1,
                message: Some(why.clone()),
                ..Default::default()
            };
            Some(core::ContainerState { terminated: Some(ended), ..Default::default() })
        }
    };
    let container = state.map(|state| core::ContainerStatus {
        name: names::CONTAINER.into(),
        state: Some(state),
        ..Default::default()
    });
    core::PodStatus {
        conditions: condition.map(|condition| vec![condition]),
        container_statuses: container.map(|container| vec![container]),
        ..Default::default()
    }
}

/// Serves the nodes and volumes, and counts what is read.
pub struct ApiServer<'a> {
    kubernetes: &'a Kubernetes,
    pub requests: AtomicUsize,
    pub objects: AtomicUsize,
}

impl ApiServer<'_> {
    pub fn of(kubernetes: &Kubernetes) -> ApiServer<'_> {
        ApiServer { kubernetes, requests: AtomicUsize::new(0), objects: AtomicUsize::new(0) }
    }

    /// Objects are numbered, and named after their numbers.
    fn list<K: Resource>(&self, query: &Query, count: usize, object: impl Fn(usize) -> Option<K>) -> Page<K> {
        let from = query.from.as_ref().map_or(0, |from| from.parse().unwrap());
        let numbers = query.name.as_ref().map_or(from..count, |name| {
            let number = name[1..].parse().unwrap();
            number..number + 1
        });
        let all = numbers.filter_map(|number| Some((number, object(number)?)));
        let mut matching = all.filter(|(_, object)| query.labels.matches(object.labels()));

        let items: Vec<K> = matching.by_ref().take(query.limit as usize).map(|(_, object)| object).collect();
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.objects.fetch_add(items.len(), Ordering::Relaxed);
        Page { items, next: matching.next().map(|(number, _)| number.to_string()) }
    }
}

impl Inventory for ApiServer<'_> {
    async fn node(&self, name: &str) -> Result<Option<core::Node>, Error> {
        let page = self.nodes(Query { name: Some(name.to_string()), limit: 1, ..Query::default() }).await?;
        Ok(page.and_then(|mut page| page.items.pop()))
    }

    async fn nodes(&self, query: Query) -> Result<Option<Page<core::Node>>, Error> {
        let count = self.kubernetes.nodes.len() + self.kubernetes.gone.len();
        Ok(Some(self.list(&query, count, |index| self.kubernetes.node_object(index))))
    }

    async fn volumes(&self, query: Query) -> Result<Option<Page<core::PersistentVolume>>, Error> {
        Ok(Some(
            self.list(&query, self.kubernetes.volumes.len(), |index| self.kubernetes.volume_object(index)),
        ))
    }
}
