//! The identity of data and WAL directories: written when they are formatted, and checked at every start.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use chronik_base_protocol::ids::{BrokerId, DiskUuid, Uuid, kafka_text};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thiserror::Error;

use super::durable;

const FILE: &str = "chronik.identity.json";
pub(super) const LOCK: &str = "chronik.lock";
const FORMAT: u32 = 1;
/// The JSON member with the checksum of all other members. Earlier versions neither write nor read it.
const CHECKSUM: &str = "crc32c";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirIdentity {
    pub format: u32,
    pub cluster_id: String,
    pub broker_id: BrokerId,
    /// `data` or `wal`.
    pub role: String,
    pub disk_uuid: DiskUuid,
    /// The id of the other directory of the pair: the data directory for a WAL directory, and vice versa. It prevents a WAL
    /// from being used with the segments of another data directory.
    pub paired_with: DiskUuid,
    /// Whether the cluster's metadata was created on this disk, which must happen only once.
    #[serde(default)]
    pub bootstrapped: bool,
    /// Tells this broker's successive disks apart in the metadata quorum. Assigned when the disk joins; 0 if it founded
    /// the cluster.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generation: u32,
    /// Whether its cluster was formed by the voters of a KRaft configuration.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_kraft_voter: bool,
}

fn is_zero(generation: &u32) -> bool {
    *generation == 0
}

#[derive(Debug, Error)]
pub enum IdentityError {
    #[error("{}: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "{}: another process is using this directory. Stop that broker, or start this one with another --data-dir",
        .0.display()
    )]
    Locked(PathBuf),
    #[error("{}: not an identity file: {source}", path.display())]
    Malformed { path: PathBuf, source: serde_json::Error },
    #[error("{}: the file is damaged or was edited. Restore it from a copy, or give the broker an empty disk", .0.display())]
    Damaged(PathBuf),
    #[error("{}: written by a newer version (format {found})", path.display())]
    Newer { path: PathBuf, found: u32 },
    #[error("{}: belongs to cluster {found}, but this broker is configured for {wanted} (chronik.cluster.id)", path.display())]
    OtherCluster { path: PathBuf, found: String, wanted: String },
    #[error("{}: belongs to broker {found}, but this is broker {wanted} (broker.id)", path.display())]
    OtherBroker { path: PathBuf, found: BrokerId, wanted: BrokerId },
    #[error(
        "{}: this WAL directory belongs to data directory {found}, not to {wanted}. Check chronik.data.dir and chronik.wal.dir",
        path.display()
    )]
    NotPaired { path: PathBuf, found: DiskUuid, wanted: DiskUuid },
    #[error(
        "{}: this data directory is empty, but the WAL directory is in use, and belongs to data directory {data}. \
         Check chronik.data.dir, or restore the directory",
        path.display()
    )]
    DataMissing { path: PathBuf, data: DiskUuid },
    #[error(
        "{}: this WAL directory is empty, but the data directory is in use. Its WAL ({wal}) is missing, which \
         contains acknowledged records. Check chronik.wal.dir, or restore the WAL",
        path.display()
    )]
    WalMissing { path: PathBuf, wal: DiskUuid },
    #[error(
        "{}: this directory holds the data of Apache Kafka, which Chronik cannot read. Set chronik.data.dir to an \
         empty directory, and copy the topics with MirrorMaker 2",
        .0.display()
    )]
    KafkaDirectory(PathBuf),
}

fn io_at(path: &Path) -> impl Fn(io::Error) -> IdentityError {
    let path = path.to_path_buf();
    move |source| IdentityError::Io { path: path.clone(), source }
}

/// Holds the lock of a directory until it is dropped.
#[derive(Debug)]
pub struct DirLock {
    _file: File,
}

/// Locks a directory, and creates it if it does not exist.
pub fn lock(dir: &Path) -> Result<DirLock, IdentityError> {
    durable::create_dir(dir).map_err(io_at(dir))?;
    let path = dir.join(LOCK);
    let file =
        OpenOptions::new().write(true).create(true).truncate(false).open(&path).map_err(io_at(&path))?;
    try_lock(dir, file)
}

/// Locks a directory without writing to it. `None` if no broker has ever locked it.
pub fn lock_existing(dir: &Path) -> Result<Option<DirLock>, IdentityError> {
    let path = dir.join(LOCK);
    match File::open(&path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        file => try_lock(dir, file.map_err(io_at(&path))?).map(Some),
    }
}

fn try_lock(dir: &Path, file: File) -> Result<DirLock, IdentityError> {
    match file.try_lock() {
        Ok(()) => Ok(DirLock { _file: file }),
        Err(std::fs::TryLockError::WouldBlock) => Err(IdentityError::Locked(dir.to_path_buf())),
        Err(std::fs::TryLockError::Error(e)) => Err(io_at(&dir.join(LOCK))(e)),
    }
}

/// Checks that a data directory is not one of Apache Kafka.
pub fn check_not_kafka_directory(data_dir: &Path) -> Result<(), IdentityError> {
    let is_kafka_directory = data_dir.join("meta.properties").exists() && !data_dir.join(FILE).exists();
    if is_kafka_directory { Err(IdentityError::KafkaDirectory(data_dir.to_path_buf())) } else { Ok(()) }
}

/// The identity of a directory; `None` if it was never formatted.
pub fn load(dir: &Path) -> Result<Option<DirIdentity>, IdentityError> {
    let path = dir.join(FILE);
    let Some(bytes) = durable::read(dir, FILE).map_err(io_at(&path))? else { return Ok(None) };
    let malformed = |source| IdentityError::Malformed { path: path.clone(), source };
    let found: DirIdentity = serde_json::from_slice(&bytes).map_err(malformed)?;
    let mut members: BTreeMap<String, Value> = serde_json::from_slice(&bytes).map_err(malformed)?;
    if members.remove(CHECKSUM).is_some_and(|stored| stored != checksum(&members)) {
        return Err(IdentityError::Damaged(path));
    }
    if found.format > FORMAT {
        return Err(IdentityError::Newer { path, found: found.format });
    }
    Ok(Some(found))
}

/// Whether this data directory has been in use: false if it is empty or missing, or if its first start was not completed.
pub fn is_used(data_dir: &Path) -> Result<bool, IdentityError> {
    Ok(load(data_dir)?.is_some_and(|identity| identity.bootstrapped))
}

/// Writes an identity durably.
pub fn store(dir: &Path, identity: &DirIdentity) -> Result<(), IdentityError> {
    let write = || {
        let mut members: BTreeMap<String, Value> = serde_json::from_value(serde_json::to_value(identity)?)?;
        members.insert(CHECKSUM.to_string(), checksum(&members).into());
        durable::replace(dir, FILE, &serde_json::to_vec_pretty(&members)?)
    };
    write().map_err(io_at(&dir.join(FILE)))
}

fn checksum(members: &BTreeMap<String, Value>) -> u32 {
    crc32c::crc32c(&serde_json::to_vec(members).unwrap_or_default())
}

/// Reads the identities of a data directory and its WAL directory, or formats both if both are new.
///
/// # Errors
/// When a directory belongs to another cluster or broker, when the two do not belong together, or when the WAL of a used
/// data directory is missing.
pub fn open(
    data_dir: &Path,
    wal_dir: &Path,
    cluster_id: Option<&str>,
    broker_id: BrokerId,
) -> Result<(DirIdentity, DirIdentity), IdentityError> {
    let data = load(data_dir)?;
    let wal = load(wal_dir)?;

    for (dir, found) in [(data_dir, &data), (wal_dir, &wal)] {
        let Some(found) = found else { continue };
        let path = dir.to_path_buf();
        if let Some(wanted) = cluster_id.filter(|wanted| *wanted != found.cluster_id) {
            let found = found.cluster_id.clone();
            let wanted = wanted.to_string();
            return Err(IdentityError::OtherCluster { path, found, wanted });
        }
        if found.broker_id != broker_id {
            return Err(IdentityError::OtherBroker { path, found: found.broker_id, wanted: broker_id });
        }
    }

    match (data, wal) {
        (Some(data), Some(wal)) if data.paired_with == wal.disk_uuid && wal.paired_with == data.disk_uuid => {
            Ok((data, wal))
        }
        (Some(data), Some(wal)) => Err(IdentityError::NotPaired {
            path: wal_dir.to_path_buf(),
            found: wal.paired_with,
            wanted: data.disk_uuid,
        }),
        (Some(data), None) if data.bootstrapped => {
            Err(IdentityError::WalMissing { path: wal_dir.to_path_buf(), wal: data.paired_with })
        }
        (None, Some(wal)) if wal.bootstrapped => {
            Err(IdentityError::DataMissing { path: data_dir.to_path_buf(), data: wal.paired_with })
        }
        // Both are new, or their first start was not completed: they contain no records.
        _ => format(data_dir, wal_dir, cluster_id, broker_id),
    }
}

fn format(
    data_dir: &Path,
    wal_dir: &Path,
    cluster_id: Option<&str>,
    broker_id: BrokerId,
) -> Result<(DirIdentity, DirIdentity), IdentityError> {
    let cluster_id = cluster_id.map_or_else(new_cluster_id, str::to_string);

    let data_uuid = DiskUuid(Uuid::new_v4());
    let wal_uuid = DiskUuid(Uuid::new_v4());
    let identity = |role: &str, disk_uuid, paired_with| DirIdentity {
        format: FORMAT,
        cluster_id: cluster_id.clone(),
        broker_id,
        role: role.to_string(),
        disk_uuid,
        paired_with,
        bootstrapped: false,
        generation: 0,
        is_kraft_voter: false,
    };
    let data = identity("data", data_uuid, wal_uuid);
    let wal = identity("wal", wal_uuid, data_uuid);
    store(wal_dir, &wal)?;
    store(data_dir, &data)?;
    Ok((data, wal))
}

/// Generates a cluster id like Kafka, without a leading dash.
fn new_cluster_id() -> String {
    loop {
        let id = kafka_text(Uuid::new_v4());
        if !id.starts_with('-') {
            return id;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_are_formatted_once_and_checked_afterwards() {
        let tmp = tempfile::tempdir().unwrap();
        let (data, wal) = (tmp.path().join("data"), tmp.path().join("wal"));
        for dir in [&data, &wal] {
            std::fs::create_dir_all(dir).unwrap();
        }
        let first = open(&data, &wal, None, BrokerId(1)).unwrap();
        assert!(!is_used(&data).unwrap() && !is_used(&tmp.path().join("none")).unwrap());
        assert_eq!(first.0.cluster_id.len(), 22);
        let mut used = first.clone();
        (used.0.bootstrapped, used.1.bootstrapped) = (true, true);
        store(&data, &used.0).unwrap();
        store(&wal, &used.1).unwrap();
        assert!(is_used(&data).unwrap());
        assert_eq!(open(&data, &wal, Some(&first.0.cluster_id), BrokerId(1)).unwrap(), used);
        let err =
            |r: Result<_, IdentityError>| r.map(|_: (DirIdentity, DirIdentity)| ()).unwrap_err().to_string();
        assert!(err(open(&data, &wal, Some("other"), BrokerId(1))).contains("belongs to cluster"));
        assert!(err(open(&data, &wal, None, BrokerId(2))).contains("belongs to broker 1"));
        let empty = tmp.path().join("empty");
        std::fs::create_dir(&empty).unwrap();
        assert!(err(open(&data, &empty, None, BrokerId(1))).contains("is missing"));
        assert!(err(open(&empty, &wal, None, BrokerId(1))).contains("belongs to data directory"));
    }

    #[test]
    fn no_flipped_bit_gives_a_directory_another_identity() {
        let tmp = tempfile::tempdir().unwrap();
        let (data, _) = open(tmp.path(), tmp.path(), None, BrokerId(1)).unwrap();
        let identity = DirIdentity { generation: 3, bootstrapped: true, ..data };
        store(tmp.path(), &identity).unwrap();
        let stored = std::fs::read(tmp.path().join(FILE)).unwrap();
        for bit in 0..stored.len() * 8 {
            let mut bytes = stored.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(tmp.path().join(FILE), bytes).unwrap();
            assert!(load(tmp.path()).ok().is_none_or(|found| found.as_ref() == Some(&identity)), "bit {bit}");
        }
    }

    #[test]
    fn a_directory_of_kafka_is_left_alone() {
        let tmp = tempfile::tempdir().unwrap();
        check_not_kafka_directory(tmp.path()).unwrap();
        std::fs::write(tmp.path().join("meta.properties"), "version=1\n").unwrap();
        let refused = check_not_kafka_directory(tmp.path()).unwrap_err().to_string();
        assert!(refused.contains("Apache Kafka") && refused.contains("empty directory"), "{refused}");
    }

    #[test]
    fn a_directory_has_one_user() {
        let tmp = tempfile::tempdir().unwrap();
        let held = lock(tmp.path()).unwrap();
        assert!(matches!(lock(tmp.path()), Err(IdentityError::Locked(_))));
        drop(held);
        lock(tmp.path()).unwrap();
    }
}
