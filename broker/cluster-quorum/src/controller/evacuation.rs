//! The active controller begins the moves of decommissions. They are planned on a thread that may block, so that heartbeats and
//! elections do not wait for that.

use std::sync::{Arc, Weak};

use chronik_base_clock::steady_ms;
use chronik_logic_controller::{
    ControllerError, PlanningPause, current_evacuations, decommissioning, evacuate,
};
use chronik_logic_data::metadata::MetadataImage;
use kafka_protocol::error::ResponseError;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::HEARTBEAT;
use crate::MetadataStore;

/// Runs until the store is dropped.
pub(super) async fn run(metadata: Weak<MetadataStore>) {
    let mut pause = PlanningPause::default();
    while let Some(metadata) = metadata.upgrade() {
        let image = metadata.image_with_usage();
        let is_due = metadata.leading_term().is_some()
            && !decommissioning(&image).is_empty()
            && pause.is_over(&image, steady_ms());

        if is_due {
            match begin_moves(&metadata, image.clone()).await {
                Ok(0) => {}
                Ok(_) => continue,
                Err(e) if e.code == ResponseError::NotController => {}
                Err(e) => {
                    tracing::warn!("the active controller cannot begin the moves of a decommission: {e}")
                }
            }
            pause.begin(&image, steady_ms());
        }

        drop(metadata);
        sleep(HEARTBEAT).await;
    }
}

/// Returns how many have begun.
async fn begin_moves(metadata: &MetadataStore, image: Arc<MetadataImage>) -> Result<usize, ControllerError> {
    let planned_on = image.clone();
    // Planning is only cancelled when the broker stops.
    let Ok(planned) = spawn_blocking(move || evacuate(&image)).await else { return Ok(0) };
    let planned = planned?;
    if planned.is_empty() {
        return Ok(0);
    }

    let decide = |image: &MetadataImage| {
        let records = current_evacuations(image, &planned_on, &planned);
        let count = records.len();
        Ok((records, count))
    };
    metadata.change(decide).await
}
