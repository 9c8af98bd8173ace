//! The model's Kubernetes as the objects that the API server would return.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::api::ObjectMeta;

use super::kubernetes::{Claim, Kind, Kubernetes, Phase, Pod, SIZE};
use crate::cluster::names::{self, HOSTNAME_LABEL};
use crate::cluster::observed::racks::testing::ZONE;
use crate::cluster::quantity::millis;

pub const CLASS: &str = "local";
pub const LABEL: &str = "new";

pub fn node_name(node: usize) -> String {
    format!("n{node}")
}

pub fn claim_name(id: usize, kind: Kind) -> String {
    format!("{}-demo-main-{id}", if kind == Kind::Data { names::DATA } else { names::WAL })
}

/// The id at the end of the name of a pod or claim.
pub fn broker_of(name: &str) -> usize {
    name.rsplit_once('-').unwrap().1.parse().unwrap()
}

/// In GiB.
pub fn size_of(size: &Quantity) -> u32 {
    (millis(size).unwrap() / (1000 << 30)) as u32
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

impl Kubernetes {
    pub fn class_object(&self) -> StorageClass {
        let provisioner =
            if self.setup.is_static { "kubernetes.io/no-provisioner" } else { "example.com/local" };
        StorageClass {
            metadata: named(CLASS.to_string()),
            provisioner: provisioner.to_string(),
            allow_volume_expansion: Some(!self.setup.is_static),
            volume_binding_mode: Some("WaitForFirstConsumer".to_string()),
            ..StorageClass::default()
        }
    }

    pub fn pod_objects(&self) -> Vec<core::Pod> {
        self.pods.iter().map(|(id, pod)| self.pod_object(*id, pod)).collect()
    }

    fn pod_object(&self, id: usize, pod: &Pod) -> core::Pod {
        let set: &StatefulSet = self.revisions[&pod.template.revision].typed();
        let core::PodTemplateSpec { metadata, spec } = set.spec.as_ref().unwrap().template.clone();
        let ObjectMeta { mut labels, mut annotations, .. } = metadata.unwrap();
        labels
            .get_or_insert_default()
            .insert("controller-revision-hash".to_string(), pod.template.revision.to_string());
        annotations.get_or_insert_default().extend(pod.annotations.clone());
        core::Pod {
            metadata: ObjectMeta {
                uid: Some(pod.uid.to_string()),
                labels,
                annotations,
                owner_references: pod.owner.clone().map(|owner| vec![owner]),
                creation_timestamp: Some(Time(pod.created)),
                deletion_timestamp: pod.is_terminating.then_some(Time(pod.created)),
                ..named(format!("demo-main-{id}"))
            },
            spec: Some(core::PodSpec { node_name: pod.node.map(node_name), ..spec.unwrap() }),
            status: Some(core::PodStatus {
                pod_ip: pod.node.map(|_| format!("10.0.0.{id}")),
                ..pod_status(&pod.phase)
            }),
        }
    }

    pub fn claim_objects(&self) -> Vec<core::PersistentVolumeClaim> {
        self.claims
            .iter()
            .map(|((id, kind), claim)| Kubernetes::claim_object(claim_name(*id, *kind), claim))
            .collect()
    }

    fn claim_object(name: String, claim: &Claim) -> core::PersistentVolumeClaim {
        let mut annotations = claim.annotations.clone();
        annotations.extend(
            claim
                .selected_node
                .map(|node| ("volume.kubernetes.io/selected-node".to_string(), node_name(node))),
        );
        core::PersistentVolumeClaim {
            metadata: ObjectMeta {
                uid: Some(claim.uid.to_string()),
                labels: Some([(names::CLUSTER_LABEL.to_string(), "demo".to_string())].into()),
                owner_references: Some(claim.owners.clone()),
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

    pub fn node_object(&self, index: usize) -> Option<core::Node> {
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

    pub fn volume_object(&self, index: usize) -> Option<core::PersistentVolume> {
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

pub fn pod_status(phase: &Phase) -> core::PodStatus {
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
