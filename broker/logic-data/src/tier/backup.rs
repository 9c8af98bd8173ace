//! The backup of a cluster's metadata, from which another cluster is restored.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::RecoveryPoints;
use super::sealed::{self, FormatError};
use crate::metadata::config::table::{Fallback, TOPIC_SETTINGS};
use crate::metadata::tier::Restore;
use crate::metadata::{ConfigResource, LocalConfig, MetadataImage, MetadataRecord};

/// The metadata without the brokers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Backup {
    /// The offset of the metadata.
    pub offset: u64,
    pub taken_ms: i64,
    /// All records that topics with the tier had at this time are covered. `None` if that is unknown.
    pub recovery_point_ms: Option<i64>,
    /// The defaults of topics in the controller's own configuration. Without them, a restored cluster could delete what
    /// this one keeps.
    defaults: BTreeMap<String, String>,
    records: Vec<MetadataRecord>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<BackupDetails>,
}

/// The fields that a backup has from feature level 11 on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupDetails {
    pub recovery_points: Option<RecoveryPoints>,
    /// `chronik.restore.name`
    pub name: Option<String>,
}

/// Whether a record of a snapshot is of use to a cluster with other brokers. All kinds are listed, so that a new one
/// needs a decision.
fn belongs_in_backup(record: &MetadataRecord) -> bool {
    use MetadataRecord::*;
    match record {
        // They name files and passwords of one machine.
        Config { resource: ConfigResource::Broker(_), .. } => false,
        Cluster { .. } | FeatureLevel { .. } | ProducerIds { .. } | Config { .. } | WalProfile { .. } => true,
        Acl { .. } | Quota { .. } | ScramCredential { .. } => true,
        Topic { .. } | KafkaPlacement { .. } | Partition { .. } | Tier { .. } | DeletedTopic { .. } => true,
        WantedReplicas { .. } | ManualAssignment { .. } => true,
        Link { .. } | LinkedTopic { .. } | Copied { .. } | Restore { .. } | RestoredEnd { .. } => true,
        // These describe brokers, or work in progress. Records of changes, such as `PartitionChange`, never occur
        // in a snapshot.
        SafeDefaults { .. }
        | DecidedIn { .. }
        | Part { .. }
        | DiskGeneration { .. }
        | DiskStart { .. }
        | RegisterBroker { .. }
        | BeginFencing { .. }
        | FenceBroker { .. }
        | UnfenceBroker { .. }
        | BrokerRegistrationChange { .. }
        | UnregisterBroker { .. }
        | LogDir { .. }
        | Maintenance { .. }
        | Impairment { .. }
        | DisruptionLease { .. }
        | Voters { .. }
        | RetireDisk { .. }
        | RemoveTopic { .. }
        | PartitionChange { .. }
        | UncleanElection { .. }
        | LastLeader { .. }
        | TierOwner { .. } => false,
    }
}

impl Backup {
    pub fn of(image: &MetadataImage, taken_ms: i64, recovery_point_ms: Option<i64>) -> Backup {
        // The records from the first `DecidedIn` on are parts of a decision that is not complete.
        let decided = image
            .to_records()
            .into_iter()
            .take_while(|record| !matches!(record, MetadataRecord::DecidedIn { .. }));
        let defaults = TOPIC_SETTINGS.iter().filter_map(|setting| match setting.fallback {
            Fallback::Broker(name) => Some((name.to_string(), image.local().settings.get(name)?.clone())),
            _ => None,
        });
        Backup {
            defaults: defaults.collect(),
            offset: image.offset(),
            taken_ms,
            recovery_point_ms,
            records: decided.filter(belongs_in_backup).collect(),
            details: None,
        }
    }

    pub fn recovery_points(&self) -> Option<&RecoveryPoints> {
        self.details.as_ref()?.recovery_points.as_ref()
    }

    /// How its cluster was restored, if it was.
    pub fn origin(&self) -> Option<&Restore> {
        self.records.iter().find_map(|record| match record {
            MetadataRecord::Restore(restore) => Some(restore),
            _ => None,
        })
    }

    /// The clusters that this one descends from by restores, the nearest first.
    pub fn ancestors(&self) -> Vec<String> {
        self.origin().into_iter().flat_map(Restore::ancestors).cloned().collect()
    }

    pub fn encode(&self) -> Vec<u8> {
        sealed::seal(self)
    }

    /// # Errors
    /// If the bytes are damaged, or of a newer version.
    pub fn decode(bytes: &[u8]) -> Result<Backup, FormatError> {
        sealed::open(bytes)
    }

    /// # Errors
    /// If its records contradict each other, or have a newer feature level.
    pub fn image(&self) -> Result<MetadataImage, FormatError> {
        let local = LocalConfig { settings: self.defaults.clone(), ..LocalConfig::default() };
        let image = MetadataImage::from_records(Arc::new(local), self.offset, &self.records);
        image.map_err(|e| FormatError::Malformed(e.to_string()))
    }
}
