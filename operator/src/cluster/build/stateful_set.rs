//! One StatefulSet for each pool. Its update strategy is `OnDelete`: the operator itself deletes outdated pods, one at
//! a time and only when the brokers report that this is safe. The StatefulSet controller would not ask them.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{
    StatefulSet, StatefulSetOrdinals, StatefulSetPersistentVolumeClaimRetentionPolicy, StatefulSetSpec,
    StatefulSetUpdateStrategy,
};
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, PersistentVolumeClaimSpec, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::api::ObjectMeta;

use super::{Input, pod};
use crate::cluster::desired::{metadata, storage};
use crate::cluster::names::CLUSTER_ID;
use crate::crd::cluster::{Pool, Volume};

pub fn build(input: &Input<'_>, pool: &Pool, config_hash: &str) -> StatefulSet {
    let names = input.names;
    let mut metadata = names.metadata(names.stateful_set(&pool.name));
    metadata.labels = Some(names.pool_labels(&pool.name));

    let claims = storage::volumes(pool).map(|(name, volume)| claim(input, pool, name, volume)).collect();

    StatefulSet {
        metadata,
        spec: Some(StatefulSetSpec {
            service_name: Some(names.brokers()),
            replicas: Some(pool.replicas),
            // The ordinal of a pod is its broker id.
            ordinals: Some(StatefulSetOrdinals { start: Some(pool.first_broker_id) }),
            pod_management_policy: Some("Parallel".to_string()),
            update_strategy: Some(StatefulSetUpdateStrategy {
                type_: Some("OnDelete".to_string()),
                ..StatefulSetUpdateStrategy::default()
            }),
            // With `deletionPolicy: Delete`, the ChronikCluster owns the claims.
            persistent_volume_claim_retention_policy: Some(StatefulSetPersistentVolumeClaimRetentionPolicy {
                when_deleted: Some("Retain".to_string()),
                when_scaled: Some("Retain".to_string()),
            }),
            selector: LabelSelector {
                match_labels: Some(names.pool_selector(&pool.name)),
                ..LabelSelector::default()
            },
            template: pod::template(input, pool, config_hash),
            volume_claim_templates: Some(claims),
            ..StatefulSetSpec::default()
        }),
        ..StatefulSet::default()
    }
}

fn claim(input: &Input<'_>, pool: &Pool, name: &str, volume: &Volume) -> PersistentVolumeClaim {
    let mut metadata = ObjectMeta {
        name: Some(name.to_string()),
        labels: Some(input.names.pool_labels(&pool.name)),
        // A later cluster with the same name reads its id from here.
        annotations: Some(BTreeMap::from([(CLUSTER_ID.to_string(), input.cluster_id.to_string())])),
        ..ObjectMeta::default()
    };
    metadata::add(&mut metadata, &volume.claim_metadata);
    metadata::protect(&mut metadata);
    PersistentVolumeClaim {
        metadata,
        spec: Some(PersistentVolumeClaimSpec {
            access_modes: Some(vec!["ReadWriteOnce".to_string()]),
            storage_class_name: volume.storage_class_name.clone(),
            resources: Some(VolumeResourceRequirements {
                requests: Some(BTreeMap::from([("storage".to_string(), volume.size.clone())])),
                ..VolumeResourceRequirements::default()
            }),
            ..PersistentVolumeClaimSpec::default()
        }),
        ..PersistentVolumeClaim::default()
    }
}
