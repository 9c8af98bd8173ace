//! The acknowledgements in ShareFetch and ShareAcknowledge. They take effect when they arrive, and are confirmed when
//! they are stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_base_clock::steady_ms;
use chronik_base_protocol::ids::{Offset, TopicIdPartition};
use chronik_cluster_coordinators::share::SharePartition;
use chronik_logic_controller::ControllerError;
use chronik_logic_coordinators::share::acknowledgement::{Acknowledgement, parse};
use chronik_logic_coordinators::share::config::ShareConfig;
use chronik_logic_coordinators::share::session::SessionKey;
use chronik_logic_data::metadata::config::settings;
use kafka_protocol::error::ResponseError;
use tokio::time::{Instant, timeout_at};

use super::{failed, readable};
use crate::api::Access;
use crate::broker::Broker;

/// The first and last offset of a batch of acknowledgements, and their types.
pub type Batch<'a> = (Offset, Offset, &'a [i8]);
/// A share-partition, and the version of its window that has to be stored.
type Change = Option<(Arc<SharePartition>, u64)>;
pub type Confirmed = BTreeMap<TopicIdPartition, Result<(), ControllerError>>;

/// The acknowledgements of a request, after they have taken effect.
pub struct Applied {
    changes: BTreeMap<TopicIdPartition, Result<Change, ControllerError>>,
    until: Instant,
}

impl Applied {
    /// Applies the acknowledgements. Of a partition that is listed twice, the last entry counts. A partition without
    /// batches is left out.
    pub fn new<'a>(
        broker: &Broker,
        access: &Access,
        key: &SessionKey,
        config: &ShareConfig,
        may_renew: bool,
        partitions: impl Iterator<Item = (TopicIdPartition, Vec<Batch<'a>>)>,
    ) -> Applied {
        let image = broker.metadata.image();
        let acknowledged: BTreeMap<_, _> = partitions.filter(|(_, batches)| !batches.is_empty()).collect();
        let apply = |id: TopicIdPartition, batches: Vec<Batch<'_>>| {
            let acknowledgements = parse(batches.into_iter(), may_renew).map_err(failed)?;
            let led = readable(broker, &image, access, id).map_err(failed)?;
            if acknowledgements.is_empty() {
                return Ok(None);
            }
            let partition = broker.shares.find(&key.group, &led).ok_or_else(not_loaded)?;
            let version = acknowledge(&partition, &key.member, &acknowledgements, config)?;
            Ok(Some((partition, version)))
        };
        let changes = acknowledged.into_iter().map(|(id, batches)| (id, apply(id, batches))).collect();

        let limit = settings::SHARE_COORDINATOR_WRITE_TIMEOUT.get(&image);
        Applied { changes, until: Instant::now() + limit }
    }

    /// Waits until the acknowledgements are stored, and returns the result for each partition.
    pub async fn confirmed(self) -> Confirmed {
        let mut results = BTreeMap::new();
        for (id, change) in self.changes {
            let result = match change {
                Ok(Some((partition, version))) => {
                    let stored = timeout_at(self.until, partition.until_stored(version)).await;
                    stored.unwrap_or(Err(ResponseError::CoordinatorNotAvailable)).map_err(failed)
                }
                other => other.map(drop),
            };
            results.insert(id, result);
        }
        results
    }
}

/// Returns the version of the window that has to be stored. Even an acknowledgement that changes nothing may rely on an
/// earlier change that is not stored yet.
fn acknowledge(
    partition: &SharePartition,
    member: &str,
    acknowledgements: &[Acknowledgement],
    config: &ShareConfig,
) -> Result<u64, ControllerError> {
    let acknowledged = partition.change(config, |window| {
        window.acknowledge(member, acknowledgements, config, steady_ms()).map(|()| window.version())
    });
    acknowledged.ok_or_else(not_loaded)?.map_err(|(error, why)| ControllerError::new(error, why))
}

fn not_loaded() -> ControllerError {
    let why = "The share group has not acquired any records from this partition leader.";
    ControllerError::new(ResponseError::InvalidRecordState, why)
}
