//! The active controller raises the feature level, once all brokers have supported the newest one for long enough.

use std::sync::Weak;
use std::time::Duration;

use chronik_base_clock::steady_ms;
use chronik_logic_controller::LevelTimer;
use chronik_logic_data::metadata::MetadataImage;

use super::Controller;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the cluster has this broker's newest level, or the controller is dropped.
pub async fn raise_when_due(controller: Weak<Controller>) {
    let mut timer = LevelTimer::default();
    let mut term = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(controller) = controller.upgrade() else { return };
        let metadata = &controller.metadata;
        let image = metadata.image();
        let level = image.local().newest_level();
        if image.feature_level() >= level {
            return;
        }
        if term != metadata.leading_term() {
            // The time begins again in each term: only the active controller sees the versions of the brokers.
            timer = LevelTimer::default();
            term = metadata.leading_term();
        }

        let mut due = |image: &MetadataImage| {
            timer.raise_if_due(image, |id| controller.feature_level(image, id), steady_ms())
        };
        if term.is_none() || due(&image).is_none() {
            continue;
        }

        // After an error, this controller or the next one tries again.
        let raising = metadata.change(|image| {
            let record = due(image);
            let is_raised = record.is_some();
            Ok((record.into_iter().collect(), is_raised))
        });
        if raising.await == Ok(true) {
            tracing::info!(
                "raised the feature level to {level}: older versions cannot run the cluster any more"
            );
        }
    }
}
