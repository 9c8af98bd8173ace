//! `chronik tier backups`: lists a cluster's backups, to choose one for a restore.

use std::io::Write;

use anyhow::Result;
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::tier::Backup;
use chronik_task_tier::backup_at;
use clap::Args;
use futures::{StreamExt, stream};
use serde_json::{Value, json};

use super::store::StoreOptions;
use crate::cli::{Table, count, note, time};

/// So many backups are downloaded at the same time.
const DOWNLOADS: usize = 4;

#[derive(Debug, Args)]
pub struct BackupsArgs {
    /// Id of the cluster, as `chronik tier clusters` shows it
    cluster: String,
    /// List the backups at or before this time, such as 2026-11-23T15:04:05Z or '2h ago'
    #[arg(long, value_name = "TIME", value_parser = time::parse)]
    before: Option<i64>,
    /// List at most this many, the newest first
    #[arg(long, short = 'n', value_name = "COUNT", default_value_t = 20)]
    max: usize,
    /// Show the offsets of only this topic
    #[arg(long, short)]
    topic: Option<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    store: StoreOptions,
}

pub async fn run(args: &BackupsArgs, out: &mut impl Write) -> Result<()> {
    let store = &args.store.open()?;
    let mut listed = store.backups(&args.cluster).await?;
    listed.retain(|backup| args.before.is_none_or(|before| backup.taken_ms <= before));
    if listed.is_empty() {
        // It fails with the reason.
        backup_at(store, &args.cluster, args.before).await?;
    }

    let shown = listed.iter().rev().take(args.max);
    let mut downloads =
        stream::iter(shown).map(async |key| (key.taken_ms, store.backup(&key.key).await)).buffered(DOWNLOADS);
    let mut rows = Vec::new();
    while let Some((taken_ms, backup)) = downloads.next().await {
        match backup {
            Ok(backup) => rows.push(row(&backup, &backup.image()?, args.topic.as_deref())),
            Err(error) if error.is_lost_object() => {
                note(format_args!("The backup of {} is left out: {error}", time::show(taken_ms)));
            }
            Err(error) => return Err(error.into()),
        }
    }

    Table::new(["BACKUP", "RECOVERY POINT", "TOPICS", "OFFSETS"], rows).list(
        args.json,
        "No backups.",
        out,
    )?;
    if let older @ 1.. = listed.len().saturating_sub(args.max) {
        note(format_args!("{} not shown: see --before and --max.", count(older, "older backup")));
    }
    Ok(())
}

/// The offsets are null in a backup without the `selected` topic.
fn row(backup: &Backup, image: &MetadataImage, selected: Option<&str>) -> [Value; 4] {
    let topics = || image.topics().filter(|topic| !topic.is_internal);
    let offsets_of = |id| image.tier().states_of(id).map(|(_, state)| state.end() - state.start).sum::<i64>();
    let offsets = match selected {
        Some(name) => image.topic(name).map(|topic| offsets_of(topic.id)),
        None => Some(topics().map(|topic| offsets_of(topic.id)).sum()),
    };
    [
        json!(time::show(backup.taken_ms)),
        json!(backup.recovery_point_ms.map(time::show)),
        json!(topics().count()),
        json!(offsets),
    ]
}
