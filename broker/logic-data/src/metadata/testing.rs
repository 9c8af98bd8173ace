//! Images for the tests of this crate and others.

use std::sync::Arc;

use chronik_base_protocol::ids::BrokerId;

use super::{Changes, ConfigResource, LocalConfig, MetadataDelta, MetadataImage, MetadataRecord};
use crate::feature_level::FEATURE_LEVEL;

/// A cluster that was just founded, as broker 1 sees it.
pub fn founded() -> MetadataImage {
    without_brokers(FEATURE_LEVEL, BrokerId(1))
}

/// A cluster that was just founded at this feature level, as `broker_id` sees it.
pub fn without_brokers(level: u16, broker_id: BrokerId) -> MetadataImage {
    let local = LocalConfig { broker_id, ..LocalConfig::default() };
    let founding =
        [MetadataRecord::Cluster { cluster_id: "c".to_string() }, MetadataRecord::FeatureLevel { level }];
    apply(&MetadataImage::empty(Arc::new(local)), &founding)
}

/// The image after these records, which are one more entry of the log.
pub fn apply(image: &MetadataImage, records: &[MetadataRecord]) -> MetadataImage {
    apply_with_changes(image, records).0
}

pub fn apply_with_changes(image: &MetadataImage, records: &[MetadataRecord]) -> (MetadataImage, Changes) {
    let mut delta = MetadataDelta::new(image);
    for record in records {
        delta.replay(record).unwrap();
    }
    delta.finish(image.offset() + 1)
}

pub fn with_setting(
    image: &MetadataImage,
    resource: ConfigResource,
    name: &str,
    value: &str,
) -> MetadataImage {
    apply(image, &[MetadataRecord::Config { resource, name: name.into(), value: Some(value.into()) }])
}

pub fn broker_ids(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}
