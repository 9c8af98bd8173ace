//! A broker with an empty or restored disk joins the cluster.

use chronik_base_protocol::ids::{BrokerId, DiskUuid, Uuid};
use chronik_logic_data::metadata::config::MIN_IN_SYNC;
use chronik_logic_data::metadata::{ConfigResource, MetadataImage, MetadataRecord};
use kafka_protocol::error::ResponseError;
use serde::{Deserialize, Serialize};

use crate::{ControllerError, Registration, register_broker};

/// The request of a broker whose disk does not belong to a cluster yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// The cluster that the broker is configured for, if any.
    pub cluster_id: Option<String>,
    pub broker_id: BrokerId,
    pub disk_uuid: DiskUuid,
    /// Where other brokers reach it, as `HOST:PORT`.
    pub address: String,
    /// The newest feature level that it supports.
    pub feature_level: u16,
    /// The disk belongs to the cluster, but is an old copy, and needs a new generation.
    #[serde(default)]
    pub is_restored: bool,
}

/// Gives a disk its generation, the same one for each request unless it was restored.
///
/// # Errors
/// When the disk or the broker id cannot be used.
pub fn join(image: &MetadataImage, request: &Join) -> Result<(Vec<MetadataRecord>, u32), ControllerError> {
    check_compatible(image, request)?;
    check_can_register(image, request)?;

    let generations = image.disk_generations();
    if let Some(generation) = generations.get(&request.disk_uuid).filter(|_| !request.is_restored) {
        return Ok((Vec::new(), *generation));
    }
    let last = generations.values().max().copied().unwrap_or(0);
    let Some(generation) = last.checked_add(1) else {
        let why = "the counter for disk generations is exhausted";
        return Err(ControllerError::new(ResponseError::UnknownServerError, why));
    };

    let mut records = Vec::new();
    if generations.is_empty() {
        records.extend(share_min_in_sync(image));
    }
    records.push(MetadataRecord::DiskGeneration { disk_uuid: request.disk_uuid, generation });
    Ok((records, generation))
}

/// Checks that the broker is meant for this cluster and supports its feature level, and that its disk is not retired.
fn check_compatible(image: &MetadataImage, request: &Join) -> Result<(), ControllerError> {
    if image.cluster_id().is_empty() {
        return Err(ControllerError::new(ResponseError::NotController, "the cluster is still being founded"));
    }
    if let Some(wanted) = request.cluster_id.as_ref().filter(|id| **id != image.cluster_id()) {
        let why = format!("this is cluster {}, not {wanted}", image.cluster_id());
        return Err(ControllerError::new(ResponseError::InconsistentClusterId, why));
    }

    if image.is_retired(request.disk_uuid) {
        let why = format!(
            "disk {} was replaced, and must not be used again. Start broker {} with an empty data directory",
            request.disk_uuid, request.broker_id
        );
        return Err(ControllerError::new(ResponseError::DuplicateBrokerRegistration, why));
    }

    if request.feature_level < image.feature_level() {
        let why = format!(
            "the cluster has feature level {}, but broker {} supports only up to {}: run a newer version",
            image.feature_level(),
            request.broker_id,
            request.feature_level
        );
        return Err(ControllerError::new(ResponseError::UnsupportedVersion, why));
    }
    Ok(())
}

/// The broker will have to register with this disk. A trial registration reports now if it cannot.
fn check_can_register(image: &MetadataImage, request: &Join) -> Result<(), ControllerError> {
    let known = image.broker(request.broker_id).filter(|broker| broker.disk_uuid == request.disk_uuid);
    let registration = Registration {
        cluster_id: image.cluster_id().to_string(),
        broker_id: request.broker_id,
        incarnation: Uuid::nil(),
        disk_uuid: request.disk_uuid,
        wal_disk_uuid: known.map_or(request.disk_uuid, |broker| broker.wal_disk_uuid),
        listeners: Vec::new(),
        rack: None,
        damaged: Default::default(),
        losses: Default::default(),
        log_dir: None,
        start: None,
        is_restored: false,
        clean_stop: None,
    };
    register_broker(image, &registration).map(drop)
}

/// From the second broker on, `min.insync.replicas` is a setting of the whole cluster. It begins with the value from the
/// configuration file of the first broker, as in Kafka (`maybeGenerateElrSafetyRecords`).
fn share_min_in_sync(image: &MetadataImage) -> Vec<MetadataRecord> {
    let config = |resource, value| MetadataRecord::Config { resource, name: MIN_IN_SYNC.to_string(), value };
    let is_set =
        |resource: &ConfigResource| image.config(resource).is_some_and(|c| c.contains_key(MIN_IN_SYNC));
    let own = ConfigResource::Broker(image.local().broker_id);
    let mut records = Vec::new();
    if is_set(&own) {
        records.push(config(own, None));
    }
    let value = image.local().settings.get(MIN_IN_SYNC).map(String::as_str);
    let value = value.or((!image.has_safe_defaults()).then_some("1"));
    if let Some(value) = value.filter(|_| !is_set(&ConfigResource::BrokerDefault)) {
        records.push(config(ConfigResource::BrokerDefault, Some(value.to_string())));
    }
    records
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::config_op::{AlterOp, ConfigOp};
    use chronik_logic_data::feature_level::FEATURE_LEVEL;
    use chronik_logic_data::metadata::LocalConfig;
    use chronik_logic_data::metadata::config::overruled_settings;

    use super::*;
    use crate::testing::{apply, cluster, registration, topic, with_topics};
    use crate::{Intent, incremental_alter_configs};

    fn request(id: i32, disk: u128) -> Join {
        let address = "b:9095".to_string();
        Join {
            is_restored: false,
            feature_level: FEATURE_LEVEL,
            cluster_id: None,
            broker_id: BrokerId(id),
            disk_uuid: DiskUuid(Uuid::from_u128(disk)),
            address,
        }
    }

    /// The request is then tried again, since the disk could not be used with an empty id.
    #[test]
    fn nobody_joins_before_the_cluster_has_an_id() {
        let image = MetadataImage::empty(std::sync::Arc::default());
        assert_eq!(join(&image, &request(2, 7)).unwrap_err().code, ResponseError::NotController);
    }

    #[test]
    fn each_disk_gets_one_generation_permanently() {
        let mut image = cluster(&[(1, None)]);
        for (id, disk, generation) in [(2, 2, 1), (3, 3, 2), (2, 2, 1), (2, 4, 3)] {
            let (records, given) = join(&image, &request(id, disk)).unwrap();
            assert_eq!(given, generation);
            image = apply(&image, &records);
        }
        let restored = apply(&MetadataImage::empty(image.local().clone()), &image.to_records());
        assert_eq!(restored.disk_generations(), image.disk_generations());
    }

    /// Afterwards it cannot be another for single brokers, or be removed: see `share_min_in_sync`.
    #[test]
    fn a_cluster_has_one_min_insync_replicas() {
        let founder = cluster(&[(1, None)]);
        let settings = [(MIN_IN_SYNC.to_string(), "2".to_string())].into();
        let local = std::sync::Arc::new(LocalConfig::new(BrokerId(1), settings).unwrap());
        let founder = apply(&MetadataImage::empty(local), &founder.to_records());
        let (broker, all) = (ConfigResource::Broker(BrokerId(1)), ConfigResource::BrokerDefault);
        let alter = |image: &MetadataImage, resource: &ConfigResource, op, value: &str| {
            let op = ConfigOp { name: MIN_IN_SYNC.to_string(), op, value: Some(value.to_string()) };
            let (records, mut results) =
                incremental_alter_configs(image, &[(resource.clone(), vec![op])], Intent::Apply);
            results.remove(0).1.map(|()| apply(image, &records)).map_err(|e| e.code)
        };
        let alone = alter(&founder, &broker, AlterOp::Set, "3").unwrap();
        let joined = apply(&alone, &join(&alone, &request(2, 2)).unwrap().0);
        assert_eq!((joined.config(&broker), &joined.config(&all).unwrap()[MIN_IN_SYNC][..]), (None, "2"));
        let refused = Some(ResponseError::InvalidConfig);
        assert_eq!(alter(&joined, &broker, AlterOp::Set, "1").err(), refused);
        assert_eq!(alter(&joined, &all, AlterOp::Delete, "").err(), refused);
        let changed = alter(&joined, &all, AlterOp::Set, "1").unwrap();
        assert!(overruled_settings(&joined).is_empty());
        // A value that an administrator has lowered is only a warning. The default stops the start.
        let unset = MetadataRecord::Config { resource: all.clone(), name: MIN_IN_SYNC.into(), value: None };
        let ignored = chronik_logic_data::metadata::config::ignored_min_in_sync;
        assert!(ignored(&changed).is_none() && ignored(&apply(&joined, &[unset])).is_some());
        assert_eq!(
            overruled_settings(&changed),
            [
                "min.insync.replicas=2 in the configuration has no effect, because 1 is set for the cluster. To use it, run `chronik configs alter --cluster --config min.insync.replicas=2`"
            ]
        );
        let next = join(&changed, &request(3, 3)).unwrap().0;
        assert!(!next.iter().any(|record| matches!(record, MetadataRecord::Config { .. })), "{next:?}");
    }

    #[test]
    fn what_cannot_register_later_cannot_join() {
        let image = cluster(&[(1, None), (2, None)]);
        let refused = |image: &MetadataImage, request: &Join| join(image, request).unwrap_err().message;
        let other = Join { cluster_id: Some("d".to_string()), ..request(3, 3) };
        assert!(refused(&image, &other).contains("this is cluster c, not d"));
        let taken = Join { disk_uuid: registration(2).disk_uuid, ..request(3, 3) };
        assert!(refused(&image, &taken).contains("belongs to broker 2"));
        let with_topic = with_topics(&image, &[topic("t", 2)]);
        assert!(refused(&with_topic, &request(1, 9)).contains("the only copy"));

        let (old, new) = (registration(2).disk_uuid, DiskUuid(Uuid::from_u128(9)));
        let replaced = Registration { disk_uuid: new, wal_disk_uuid: new, ..registration(2) };
        let image = apply(&image, &register_broker(&image, &replaced).unwrap().0);
        let returning = Join { disk_uuid: old, ..request(2, 2) };
        assert!(refused(&image, &returning).contains("Start broker 2 with an empty data directory"));
    }
}
