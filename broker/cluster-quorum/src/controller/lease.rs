//! The active controller ends a disruption lease that is not renewed.

use std::sync::Weak;
use std::time::Duration;

use chronik_base_clock::steady_ms;
use chronik_logic_controller::LeaseTimer;
use chronik_logic_data::metadata::MetadataImage;

use crate::MetadataStore;

const INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the store is dropped.
pub async fn expire(metadata: Weak<MetadataStore>) {
    let mut timer = LeaseTimer::default();
    let mut term = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(metadata) = metadata.upgrade() else { return };
        if term != metadata.leading_term() {
            // The time begins again in each term: without a controller, the holder could not renew the lease.
            timer = LeaseTimer::default();
            term = metadata.leading_term();
        }
        if term.is_none() || timer.expire(&metadata.image(), steady_ms()).is_none() {
            continue;
        }

        let decide = |image: &MetadataImage| {
            let record = timer.expire(image, steady_ms());
            let expired = record.as_ref().and(image.lease().cloned());
            Ok((record.into_iter().collect(), expired))
        };
        // After an error, this controller or the next one tries again.
        if let Ok(Some(lease)) = metadata.change(decide).await {
            tracing::warn!("the disruption lease of the operation {:?} has expired", lease.operation_id);
        }
    }
}
