//! How the write-ahead logs are written on this machine.

use std::sync::Arc;

use anyhow::{Context, Result};
use arc_swap::ArcSwap;
use chronik_node_config::{Config, EngineChoice};
use chronik_store_disk::wal::{self, ChosenMode, Engine, FlushMode, WriteMode, probe};

/// The engine of both logs, the flush mode of the metadata log, and the write modes of the log for records.
pub(super) struct WalSetup {
    pub engine: Engine,
    pub engine_reason: String,
    pub metadata_flush: FlushMode,
    pub mode: Arc<ArcSwap<ChosenMode>>,
    /// The log for records may change to these while it runs.
    pub other_modes: Vec<WriteMode>,
}

impl WalSetup {
    /// As configured, or else by what the kernel supports and a measurement of the device.
    pub fn choose(config: &Config) -> Result<WalSetup> {
        let choice = match config.wal_engine {
            EngineChoice::Auto => wal::EngineChoice::Auto,
            EngineChoice::Required => wal::EngineChoice::Required,
            EngineChoice::Disabled => wal::EngineChoice::Disabled,
        };
        let (engine, engine_reason) =
            wal::choice::choose(choice, &config.wal_dir).map_err(anyhow::Error::msg)?;

        let (mode, reason) = starting_mode(config, engine)?;
        let metadata_flush = mode.flush;
        #[cfg(debug_assertions)]
        if std::env::var_os("CHRONIK_TEST_NO_FLUSH").is_some_and(|value| value == "1") {
            tracing::error!("RECORDS ARE NOT FLUSHED: the test switch CHRONIK_TEST_NO_FLUSH is set");
            let mode = ChosenMode::new(FlushMode::Never, mode.in_flight, "test switch");
            return Ok(WalSetup { engine, engine_reason, metadata_flush, mode, other_modes: Vec::new() });
        }

        let mode_in_use = ChosenMode::new(mode.flush, mode.in_flight, &reason);
        let other_modes = other_modes(config, mode);
        Ok(WalSetup { engine, engine_reason, metadata_flush, mode: mode_in_use, other_modes })
    }
}

/// The write mode to start with, and the reason for it. The running log raises the number of groups in flight if its
/// disk is slow.
fn starting_mode(config: &Config, engine: Engine) -> Result<(WriteMode, String)> {
    let dir = &config.wal_dir;
    let (flush, reason) = match config.wal_flush_mode {
        Some(flush) => (flush, "configured".to_string()),
        None => {
            let times = probe::flush_times(dir, engine)
                .with_context(|| format!("cannot write to the WAL directory {}", dir.display()))?;
            let dsync = times.dsync_us;
            let fdatasync = times.fdatasync_us;
            (times.best(), format!("measured at start: O_DSYNC {dsync} us, fdatasync {fdatasync} us"))
        }
    };
    Ok((WriteMode { flush, in_flight: config.wal_in_flight.unwrap_or(1) }, reason))
}

/// The modes that the configuration allows beside the current one. Those with the same way to flush come first.
fn other_modes(config: &Config, current: WriteMode) -> Vec<WriteMode> {
    let other_flush = match current.flush {
        FlushMode::Dsync => FlushMode::Fdatasync,
        _ => FlushMode::Dsync,
    };
    let flush_modes = config.wal_flush_mode.map_or(vec![current.flush, other_flush], |flush| vec![flush]);
    let depths = config.wal_in_flight.map_or(probe::DEPTHS.to_vec(), |n| vec![n]);
    let modes = flush_modes.into_iter().flat_map(|flush| {
        let with_depth = move |&in_flight| WriteMode { flush, in_flight };
        depths.iter().map(with_depth).collect::<Vec<_>>()
    });
    modes.filter(|mode| *mode != current).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_modes_are_not_changed() {
        let current = WriteMode { flush: FlushMode::Dsync, in_flight: 8 };
        let mut config = Config::default();
        let modes = other_modes(&config, current);
        assert_eq!(modes.len(), 2 * probe::DEPTHS.len() - 1);
        assert_eq!(modes[0], WriteMode { flush: FlushMode::Dsync, in_flight: 1 });
        config.wal_in_flight = Some(8);
        assert_eq!(other_modes(&config, current), [WriteMode { flush: FlushMode::Fdatasync, in_flight: 8 }]);
        config.wal_flush_mode = Some(FlushMode::Dsync);
        assert_eq!(other_modes(&config, current), []);
    }
}
