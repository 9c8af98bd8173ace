//! Direct access to a store, which needs no running broker, and `chronik tier clusters`.

use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, ensure};
use chronik_client::readable;
use chronik_server::config::{BrokerArgs, Config, ProcessContext};
use chronik_tier::{Store, StoreMetrics};
use clap::Args;
use serde_json::json;

use crate::cli::{Table, note, time};

/// The settings `chronik.tier.*`, from the same sources as a broker's.
#[derive(Debug, Args)]
pub struct StoreOptions {
    /// The store, as in chronik.tier.url
    #[arg(long)]
    url: Option<String>,
    /// Configuration file of a broker, from which chronik.tier.url and the other keys of the store are taken
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Set a configuration key, such as chronik.tier.credentials=environment; can be repeated
    #[arg(long = "set", value_name = "NAME=VALUE")]
    set: Vec<String>,
}

impl StoreOptions {
    pub fn open(&self) -> Result<Arc<Store>> {
        let set =
            self.set.iter().cloned().chain(self.url.iter().map(|url| format!("chronik.tier.url={url}")));
        let args = BrokerArgs { config: self.config.clone(), set: set.collect(), ..BrokerArgs::default() };
        let settings = Config::load(&args, &ProcessContext::current())?.tier;
        ensure!(
            settings.location.is_some(),
            "name the store with --url, or a broker's configuration with --config"
        );
        Ok(Arc::new(Store::open(settings, StoreMetrics::default())))
    }
}

pub async fn list_clusters(store: &Store, json: bool, out: &mut impl Write) -> Result<()> {
    let mut rows = Vec::new();
    for id in store.clusters().await? {
        let read = async {
            anyhow::Ok(
                store
                    .newest_backup(&id)
                    .await?
                    .map(|(it, _)| it.image().map(|image| (it, image)))
                    .transpose()?,
            )
        };
        let (backup, image) = match read.await {
            Ok(Some(found)) => found,
            Ok(None) => continue,
            Err(e) => {
                note(format_args!("cluster {id} cannot be restored: {e}"));
                continue;
            }
        };
        let topics = || image.topics().filter(|topic| !topic.is_internal);
        let bytes: u64 = image.tier().states.values().map(|state| state.bytes()).sum();
        rows.push([
            json!(id),
            json!(backup.recovery_point_ms.map(time::show)),
            json!(time::show(backup.taken_ms)),
            json!(topics().count()),
            json!(topics().filter(|topic| !topic.config.tier.uploads).count()),
            if json { json!(bytes) } else { readable(bytes).into() },
        ]);
    }
    let names = ["CLUSTER", "RECOVERY POINT", "LAST BACKUP", "TOPICS", "NOT TIERED", "SIZE"];
    Table::new(names, rows).list(json, "The store has no backup of any cluster.", out)
}
