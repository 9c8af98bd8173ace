//! Snapshots of the metadata: files of JSON lines.
//!
//! ```text
//! {"format":"chronik-metadata-snapshot","v":1,"meta":{…},"records":3}
//! {"Cluster":{"cluster_id":"…"}}
//! …
//! {"crc32c":"9ae1f2b4"}
//! ```
//!
//! The checksum in the last line covers all lines before it. A file is written under a temporary name, synced and renamed,
//! and the directory synced, so that a file with its final name is always complete. A snapshot that cannot be read is an
//! error and never skipped, since the log entries it replaced no longer exist.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use chronik_cluster_peer::message::raft::{SnapshotHeader, SnapshotMeta};
use chronik_logic_data::metadata::record::MetadataError;
use chronik_logic_data::metadata::{LocalConfig, MetadataImage, MetadataRecord};
use chronik_logic_data::simulated_bug;
use chronik_store_disk::capacity::is_disk_full;
use chronik_store_disk::directory::durable;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const FORMAT: &str = "chronik-metadata-snapshot";
const VERSION: u32 = 1;
const PREFIX: &str = "snapshot-";
const EXTENSION: &str = "jsonl";

/// Why a snapshot cannot be read or written.
#[derive(Debug, Error)]
pub enum SnapshotError {
    #[error("metadata snapshot {path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("metadata snapshot is damaged: {0}")]
    Damaged(String),
    #[error(
        "metadata snapshot has format {0}, but this version supports only {VERSION}: a newer version wrote it"
    )]
    Version(u32),
    #[error(transparent)]
    Record(#[from] MetadataError),
    #[error("cannot write a metadata snapshot: the quorum has stopped")]
    Closed,
}

impl SnapshotError {
    pub fn is_full_disk(&self) -> bool {
        matches!(self, SnapshotError::Io { source, .. } if is_disk_full(source))
    }
}

#[derive(Serialize, Deserialize)]
struct Header {
    format: String,
    v: u32,
    meta: SnapshotHeader,
    records: usize,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Trailer {
    crc32c: String,
}

fn damaged(what: impl ToString) -> SnapshotError {
    SnapshotError::Damaged(what.to_string())
}

/// Encodes a snapshot of `image`.
pub fn encode(meta: &SnapshotMeta, image: &MetadataImage) -> Result<Vec<u8>, SnapshotError> {
    let records = image.to_records();
    let header =
        Header { format: FORMAT.to_string(), v: VERSION, meta: meta.clone().into(), records: records.len() };
    let mut out = Vec::new();
    serde_json::to_writer(&mut out, &header).map_err(damaged)?;
    out.push(b'\n');
    for record in &records {
        out.extend_from_slice(record.encode()?.as_bytes());
        out.push(b'\n');
    }
    let trailer = Trailer { crc32c: format!("{:08x}", crc32c::crc32c(&out)) };
    serde_json::to_writer(&mut out, &trailer).map_err(damaged)?;
    out.push(b'\n');
    Ok(out)
}

/// Decodes a snapshot. `local` is the broker's static configuration, which the image needs to resolve settings.
pub fn decode(bytes: &[u8], local: Arc<LocalConfig>) -> Result<(SnapshotMeta, MetadataImage), SnapshotError> {
    let mut lines = verify_checksum(bytes)?.lines();
    let header = decode_header(lines.next().unwrap_or_default())?;
    let records = lines.map(MetadataRecord::decode).collect::<Result<Vec<_>, _>>()?;
    if records.len() != header.records {
        return Err(damaged(format!("it has {} records instead of {}", records.len(), header.records)));
    }

    let meta = SnapshotMeta::from(header.meta);
    let offset = meta.last_log_id.map_or(0, |id| id.index);
    let image = MetadataImage::from_records(local, offset, &records)?;
    Ok((meta, image))
}

/// Returns the lines before the last one, if that has their checksum.
fn verify_checksum(bytes: &[u8]) -> Result<&str, SnapshotError> {
    let text = std::str::from_utf8(bytes).map_err(damaged)?;
    let body = text.strip_suffix('\n').ok_or_else(|| damaged("the last line is incomplete"))?;
    let trailer_at = body.rfind('\n').map_or(0, |at| at + 1);
    let (covered, trailer) = body.split_at(trailer_at);

    let trailer: Trailer = serde_json::from_str(trailer).map_err(|_| damaged("it has no checksum"))?;
    let crc = format!("{:08x}", crc32c::crc32c(covered.as_bytes()));
    if crc != trailer.crc32c {
        return Err(damaged(format!("its checksum is {crc} instead of {}", trailer.crc32c)));
    }
    Ok(covered)
}

/// Checks the format and the version first, since the header of a newer version may have other fields.
fn decode_header(line: &str) -> Result<Header, SnapshotError> {
    let fields: serde_json::Value = serde_json::from_str(line).map_err(damaged)?;
    if fields["format"].as_str() != Some(FORMAT) {
        return Err(damaged("it has another format"));
    }

    match fields["v"].as_u64().and_then(|version| u32::try_from(version).ok()) {
        Some(VERSION) => serde_json::from_str(line).map_err(damaged),
        Some(other) => Err(SnapshotError::Version(other)),
        None => Err(damaged("it has no version")),
    }
}

/// The directory of snapshots; without a path, nothing is written (for tests).
#[derive(Clone, Debug)]
pub struct SnapshotDir {
    path: Option<PathBuf>,
    /// Held while a snapshot is written; closed when no more may be written.
    write_permit: Arc<Semaphore>,
}

impl SnapshotDir {
    /// Creates the directory if necessary, and removes incomplete files left by a crash.
    pub fn open(path: &Path) -> Result<SnapshotDir, SnapshotError> {
        let dir = SnapshotDir::at(path);
        let prepare = || -> io::Result<()> {
            durable::create_dir(path)?;
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                // The directory is shared with the metadata log: remove only files of snapshots.
                let name = entry.file_name();
                let ours = name.to_str().filter(|name| name.starts_with(PREFIX));
                if ours.is_some_and(|name| name.ends_with(".tmp")) {
                    fs::remove_file(entry.path())?;
                }
            }
            Ok(())
        };
        prepare().map_err(|source| SnapshotError::Io { path: path.to_path_buf(), source })?;
        Ok(dir)
    }

    /// Uses the directory without creating or cleaning it.
    pub fn at(path: &Path) -> SnapshotDir {
        SnapshotDir { path: Some(path.to_path_buf()), ..SnapshotDir::in_memory() }
    }

    pub fn in_memory() -> SnapshotDir {
        SnapshotDir { path: None, write_permit: Arc::new(Semaphore::new(1)) }
    }

    /// A permit that must be held while a snapshot is written; [`None`] once the directory is closed.
    pub async fn write_permit(&self) -> Option<OwnedSemaphorePermit> {
        self.write_permit.clone().acquire_owned().await.ok()
    }

    /// Waits for a snapshot that is being written, and prevents further ones, so that the directory does not change
    /// after it was opened again.
    pub async fn close(&self) {
        let last = self.write_permit.acquire().await;
        self.write_permit.close();
        drop(last);
    }

    /// The newest snapshot's bytes; names sort by their log index.
    pub fn newest(&self) -> Result<Option<Vec<u8>>, SnapshotError> {
        let Some(path) = &self.path else { return Ok(None) };
        let error = |path: &Path, source| SnapshotError::Io { path: path.to_path_buf(), source };
        let Some(newest) = snapshots(path).map_err(|e| error(path, e))?.pop() else { return Ok(None) };
        fs::read(&newest).map(Some).map_err(|e| error(&newest, e))
    }

    /// Writes a snapshot durably, then removes older ones. Does nothing if there is a newer one. Blocks on I/O.
    pub fn write(&self, meta: &SnapshotMeta, bytes: &[u8]) -> Result<(), SnapshotError> {
        let Some(dir) = &self.path else { return Ok(()) };
        let index = meta.last_log_id.map_or(0, |id| id.index);
        let name = format!("{PREFIX}{index:020}.{EXTENSION}");
        let path = dir.join(&name);
        let write = || -> io::Result<()> {
            let mut is_outdated = snapshots(dir)?.last().is_some_and(|newest| *newest > path);
            simulated_bug!(OldSnapshotKept => is_outdated = false);
            if is_outdated {
                return Ok(());
            }
            durable::replace(dir, &name, bytes)?;
            for old in snapshots(dir)?.into_iter().filter(|old| *old != path) {
                fs::remove_file(old)?;
            }
            Ok(())
        };
        write().map_err(|source| SnapshotError::Io { path: path.clone(), source })
    }
}

/// The snapshots in a directory, oldest first.
fn snapshots(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|n| n.to_str()).unwrap_or_default();
        if name.starts_with(PREFIX) && path.extension().is_some_and(|e| e == EXTENSION) {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}
