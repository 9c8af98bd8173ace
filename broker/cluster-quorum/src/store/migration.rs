//! Brings a cluster whose feature level is below the floor to that level, while its brokers start (ADR 0025).

use chronik_logic_controller::migrate;
use chronik_logic_data::feature_level::{FLOOR_LEVEL, PREVIOUS_RELEASE};
use chronik_logic_data::metadata::config::UNCLEAN_ELECTION;
use tokio::time::{sleep, timeout};

use super::open::{ANNOUNCE, failed};
use super::{MetadataStore, QuorumError, RETRY};

impl MetadataStore {
    /// Returns when the cluster has at least [`FLOOR_LEVEL`]. The active controller migrates it, without waiting for absent brokers.
    /// Until then, this broker writes only what the previous release can read.
    ///
    /// # Errors
    /// If a running broker has an older version, which the migration might exclude, or if the quorum fails.
    pub(super) async fn reach_floor(&self, seeds: &[String]) -> Result<(), QuorumError> {
        tokio::select! {
            biased;
            migrated = self.await_migration(seeds) => migrated,
            why = self.failed() => Err(failed(why)),
            why = self.excluded() => Err(QuorumError::Excluded(why)),
        }
    }

    async fn await_migration(&self, seeds: &[String]) -> Result<(), QuorumError> {
        while self.image().feature_level() < FLOOR_LEVEL {
            if let Some(peers) = &self.peers {
                // The handshakes show which versions the running brokers have.
                let _ = timeout(ANNOUNCE, peers.announce(seeds)).await;
                let level = self.image().feature_level();
                if let Some(older) = peers.older_broker().filter(|_| level < FLOOR_LEVEL) {
                    return Err(QuorumError::BelowFloor { level, older });
                }
            }
            self.migrate_if_leading().await?;
            sleep(RETRY).await;
        }
        Ok(())
    }

    async fn migrate_if_leading(&self) -> Result<(), QuorumError> {
        let migrating = self.change(|image| {
            let (records, topics) = migrate(image);
            Ok((records, (image.feature_level(), topics)))
        });
        let (level, topics) = match migrating.await {
            Ok(migrated) => migrated,
            Err(e) if e.is_for_next_controller() => return Ok(()),
            Err(e) => return Err(failed(e)),
        };

        if level < FLOOR_LEVEL {
            tracing::warn!(
                "migrated the cluster from feature level {level} to {FLOOR_LEVEL}: versions before {PREVIOUS_RELEASE} \
                 cannot run it any more"
            );
        }
        if !topics.is_empty() {
            tracing::warn!(
                "{UNCLEAN_ELECTION}=true had no effect at feature level {level}, and would now allow the loss of \
                 acknowledged records. It was set to false on these topics: {}",
                topics.join(", ")
            );
        }
        Ok(())
    }
}
