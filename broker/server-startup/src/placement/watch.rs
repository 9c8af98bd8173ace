//! Reads the placement files: first until they are complete, then for changes as long as the broker runs.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::BrokerEpoch;
use chronik_cluster_monitoring::health::Health;
use chronik_cluster_quorum::{CurrentSeeds, MetadataStore};
use chronik_logic_controller::{BrokerRequest, ControllerError};
use chronik_logic_data::empty_volumes;
use chronik_logic_data::metadata::Listener as AdvertisedListener;
use chronik_node_config::Config;
use chronik_store_disk::directory::identity::IdentityError;
use chronik_store_disk::directory::{identity, mounts};
use thiserror::Error;

use super::{
    BOOTSTRAP, EXPECTED_BROKERS, Files, LISTENERS, NotPlaced, PEERS, Placement, RACK, advertised, last,
};

/// Larger files are rejected as mistakes.
const FILE_BYTES_MAX: u64 = 64 << 10;
/// How often the files are read during startup.
const STARTUP_INTERVAL: Duration = Duration::from_millis(100);
/// How long a restarted broker waits for the files before it uses its last placement. Whoever writes them usually needs less
/// than a second, and may know other addresses: clients must not get the old ones then.
const FILES_TIME: Duration = Duration::from_secs(5);
/// How often the files are read while the broker runs.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

/// The name of the condition in `/readyz`.
const CONDITION: &str = "placed";

impl Files {
    /// Reads the files of `dir`.
    ///
    /// # Errors
    /// When a file cannot be read. A missing file is not an error.
    pub fn read(dir: &Path) -> Result<Files, NotPlaced> {
        let read = |file| read_file(dir, file);
        Ok(Files { listeners: read(LISTENERS)?, rack: read(RACK)?, bootstrap: read(BOOTSTRAP)? })
    }
}

fn read_file(dir: &Path, file: &'static str) -> Result<String, NotPlaced> {
    let invalid = |why: String| NotPlaced::Invalid { file, dir: dir.to_path_buf(), why };
    let opened = match File::open(dir.join(file)) {
        Ok(opened) => opened,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(String::new()),
        Err(e) => return Err(invalid(e.to_string())),
    };
    let mut text = String::new();
    let bytes = opened.take(FILE_BYTES_MAX + 1).read_to_string(&mut text);
    match bytes.map_err(|e| invalid(e.to_string()))? as u64 {
        ..=FILE_BYTES_MAX => Ok(text.trim_start_matches('\u{feff}').trim().to_string()),
        _ => Err(invalid(format!("it is longer than {FILE_BYTES_MAX} bytes"))),
    }
}

/// The number in the file `expected-brokers`, which overrides `chronik.expected.brokers`.
///
/// # Errors
/// When the file cannot be read, or has no such number.
pub fn read_expected_brokers(dir: &Path) -> anyhow::Result<Option<u16>> {
    let text = read_file(dir, EXPECTED_BROKERS)?;
    let count = text.parse().ok().filter(|count| *count > 0);
    anyhow::ensure!(
        count.is_some() || text.is_empty(),
        "{}: {text:?} is not a number of brokers",
        dir.join(EXPECTED_BROKERS).display()
    );
    Ok(count)
}

/// The addresses in the file `peers`, at which other brokers may be. None if it cannot be read.
pub fn read_peers(dir: &Path) -> Vec<String> {
    let text = read_file(dir, PEERS).unwrap_or_default();
    text.split(',').map(str::trim).filter(|address| !address.is_empty()).map(str::to_string).collect()
}

/// Waits until the files in `dir` are complete and valid or, after a while, the [last placement](last) counts. What is
/// missing is reported by `/readyz`, and logged whenever it changes.
///
/// # Errors
/// When waiting does not help: the broker's disk was lost, or the data directory cannot be read.
pub async fn wait(dir: &Path, config: &Config, health: &Health) -> anyhow::Result<(Placement, Files)> {
    let mut logged = None;
    let started = Instant::now();
    loop {
        let takes_last = started.elapsed() >= FILES_TIME;
        match read_placement(dir.to_path_buf(), config.clone(), takes_last).await? {
            Ok(placed) => {
                health.met(CONDITION);
                return Ok(placed);
            }
            Err(why @ NotPlaced::DiskLost { .. }) => {
                anyhow::bail!("{}{why}", report_if_empty(config).unwrap_or_default())
            }
            Err(why) if !why.is_temporary() => return Err(why.into()),
            Err(why) => {
                if logged.as_ref() != Some(&why) {
                    health.unmet(CONDITION, why.to_string());
                    match &why {
                        NotPlaced::Invalid { .. } => tracing::warn!("not placed yet: {why}"),
                        _ => tracing::info!("not placed yet: {why}"),
                    }
                    logged = Some(why);
                }
            }
        }
        tokio::time::sleep(STARTUP_INTERVAL).await;
    }
}

/// What the operator needs to tell a new disk from one that is not mounted. `None` if the directories have any files.
fn report_if_empty(config: &Config) -> Option<String> {
    let dirs = [config.data_dir.as_path(), &config.wal_dir];
    let is_empty = |dir: &&Path| match std::fs::read_dir(dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(e) => e.kind() == io::ErrorKind::NotFound,
    };
    dirs.iter().all(is_empty).then(|| empty_volumes::report(&mounts::describe(&dirs)))
}

/// Reads the files, and whether the data directory holds data, on a thread for blocking I/O. If the files do not provide a
/// placement and `takes_last` is set, the last one is returned, with the contents `Files::default()`: nothing of the files
/// is in effect then.
async fn read_placement(
    dir: PathBuf,
    config: Config,
    takes_last: bool,
) -> anyhow::Result<Result<(Placement, Files), NotPlaced>> {
    let reading = tokio::task::spawn_blocking(move || {
        let is_used = identity::is_used(&config.data_dir)?;
        let placed = Files::read(&dir).and_then(|files| {
            let placement = Placement::of(&dir, &files, &config, is_used)?;
            Ok((placement, files))
        });

        Ok::<_, IdentityError>(placed.or_else(|why| {
            let last = last::load(&config).filter(|_| takes_last && is_used && why.is_temporary());
            let placement = last.and_then(|last| Placement::of(&dir, &last, &config, is_used).ok());
            let Some(placement) = placement else { return Err(why) };
            tracing::info!("starting with the last placement: {why}");
            Ok((placement, Files::default()))
        }))
    });
    Ok(reading.await??)
}

/// Reads the seeds from the files in `dir`.
pub fn seeds_in(dir: PathBuf) -> CurrentSeeds {
    Box::new(move || {
        let dir = dir.clone();
        let read = tokio::task::spawn_blocking(move || Files::read(&dir).ok()?.seeds().ok());
        Box::pin(async { read.await.ok()? })
    })
}

/// Why changed placement files are not applied.
#[derive(Debug, Error)]
enum UpdateError {
    #[error(transparent)]
    Interrupted(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Files(#[from] NotPlaced),
    #[error("the metadata quorum rejected it: {0}")]
    Rejected(ControllerError),
}

/// Watches the placement files of a running broker.
pub struct PlacementWatcher {
    pub dir: PathBuf,
    pub config: Config,
    /// The ports that the listeners are bound to, in order.
    pub bound: Vec<u16>,
    /// The listener for other brokers. The files do not change it.
    pub peer_listener: Option<AdvertisedListener>,
    pub broker_epoch: BrokerEpoch,
    pub metadata: Arc<MetadataStore>,
    /// The files whose contents are registered now; empty if that is the last placement.
    pub files: Files,
}

/// Registers changes of the files, under the same incarnation and epochs, so that nothing is fenced. Invalid files are
/// logged once and ignored: the broker can still be reached at its previous address. Runs until dropped.
pub async fn watch(mut watcher: PlacementWatcher) {
    watcher.keep().await;
    let mut tick = tokio::time::interval(WATCH_INTERVAL);
    let mut logged = None;
    loop {
        tick.tick().await;
        let why = watcher.update().await.err().map(|why| why.to_string());
        if why != logged {
            if let Some(why) = &why {
                tracing::warn!(
                    "the changed placement is not applied, the previous one stays in effect: {why}"
                );
            }
            logged = why;
        }
    }
}

impl PlacementWatcher {
    /// Reads the files, and registers them if they have changed.
    async fn update(&mut self) -> Result<(), UpdateError> {
        let dir = self.dir.clone();
        let files = tokio::task::spawn_blocking(move || Files::read(&dir)).await??;
        if files.listeners == self.files.listeners && files.rack == self.files.rack {
            return Ok(());
        }

        // A running broker holds data.
        let placement = Placement::of(&self.dir, &files, &self.config, true)?;
        let mut listeners = advertised(&placement.listeners, &self.bound);
        listeners.extend(self.peer_listener.clone());
        self.config.set_protocols(&mut listeners);

        let rack = placement.rack.as_deref();
        let change = BrokerRequest::ChangeRegistration {
            broker_id: self.config.broker_id,
            broker_epoch: self.broker_epoch,
            listeners,
            rack: placement.rack.clone(),
        };
        let changing = self.metadata.request(change);
        changing.await.map_err(UpdateError::Rejected)?;

        tracing::info!(
            "advertised listeners changed to {}{}",
            files.listeners,
            rack.map(|rack| format!(", rack {rack}")).unwrap_or_default()
        );
        self.files = files;
        self.keep().await;
        Ok(())
    }

    /// Keeps the registered placement for the next start.
    async fn keep(&self) {
        if self.files == Files::default() {
            return;
        }
        let config = self.config.clone();
        let files = self.files.clone();
        let kept = tokio::task::spawn_blocking(move || last::store(&config, &files)).await;
        if let Err(e) = kept.map_err(std::io::Error::other).and_then(|stored| stored) {
            tracing::warn!("cannot save the advertised listeners and the rack for the next start: {e}");
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::{BrokerId, DiskUuid, Uuid};
    use chronik_logic_controller::{Registration, register_broker};

    use super::*;

    fn write(dir: &Path, listeners: &str, rack: &str, bootstrap: &str) {
        for (name, text) in [(LISTENERS, listeners), (RACK, rack), (BOOTSTRAP, bootstrap)] {
            std::fs::write(dir.join(name), text).unwrap();
        }
    }

    fn config(placement: &Path, data: &Path) -> Config {
        Config::of(&[
            ("listeners", "INTERNAL://0.0.0.0:9092"),
            ("listener.security.protocol.map", "INTERNAL:PLAINTEXT"),
            ("chronik.placement.dir", &placement.display().to_string()),
            ("chronik.data.dir", &data.display().to_string()),
        ])
        .unwrap()
    }

    #[tokio::test]
    async fn only_directories_without_any_file_are_reported_as_empty() {
        let (placement, volume) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let config = config(placement.path(), &volume.path().join("data"));
        write(placement.path(), "INTERNAL://a:1", "", "forbidden");
        let refusal = async || wait(placement.path(), &config, &Health::new()).await.unwrap_err().to_string();

        let mounts = mounts::describe(&[volume.path()]);
        assert!(mounts.contains(":/"), "{mounts}");
        assert_eq!(empty_volumes::mounts_in(&refusal().await), Some(&*mounts));

        std::fs::create_dir_all(config.data_dir.join("orders-0")).unwrap();
        assert!(refusal().await.starts_with("the data directory"));
    }

    #[test]
    fn files_are_trimmed_and_may_be_missing() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Files::read(dir.path()).unwrap(), Files::default());
        assert_eq!(Files::read(&dir.path().join("none")).unwrap(), Files::default());
        write(dir.path(), " INTERNAL://a:1 \n", "", "allowed\n");
        let read = Files::read(dir.path()).unwrap();
        assert_eq!((read.listeners.as_str(), read.bootstrap.as_str()), ("INTERNAL://a:1", "allowed"));
        std::fs::write(dir.path().join(RACK), [0xff, 0xfe]).unwrap();
        assert!(Files::read(dir.path()).unwrap_err().to_string().contains("rack"));
        std::fs::write(dir.path().join(RACK), vec![b'x'; FILE_BYTES_MAX as usize + 1]).unwrap();
        assert!(Files::read(dir.path()).unwrap_err().to_string().contains("longer"));
        std::fs::remove_file(dir.path().join(RACK)).unwrap();
        std::fs::create_dir(dir.path().join(RACK)).unwrap();
        assert!(Files::read(dir.path()).is_err());
    }

    #[tokio::test]
    async fn readyz_reports_missing_placement_files() {
        let (dir, data) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let config = config(dir.path(), data.path());
        let health = Arc::new(Health::new());
        write(dir.path(), "", "", "allowed");
        let waiting = {
            let (health, config, dir) = (health.clone(), config.clone(), dir.path().to_path_buf());
            tokio::spawn(async move { wait(&dir, &config, &health).await })
        };
        let until_reported = async |words: &str| {
            while !health.waiting_for().iter().any(|r| r.starts_with("placed: ") && r.contains(words)) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        until_reported("waiting for advertised-listeners").await;
        write(dir.path(), "INTERNAL://nowhere", "", "allowed");
        until_reported("no port").await;
        write(dir.path(), "INTERNAL://broker-0:9092", "zone-b", "allowed");
        let (placement, files) = waiting.await.unwrap().unwrap();
        assert_eq!((placement.rack.as_deref(), files.rack.as_str()), (Some("zone-b"), "zone-b"));
        assert!(!health.waiting_for().iter().any(|r| r.starts_with("placed")));

        write(dir.path(), "INTERNAL://broker-0:9092", "", "forbidden");
        let refused = wait(dir.path(), &config, &health).await.unwrap_err();
        assert!(refused.to_string().contains("holds no data"), "{refused}");
        assert!(std::fs::read_dir(data.path()).unwrap().next().is_none(), "the disk was written to");
    }

    #[tokio::test]
    async fn changes_are_registered_unless_they_are_invalid() {
        let (dir, data) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let config = config(dir.path(), data.path());
        let metadata = MetadataStore::in_memory(Arc::new(config.local()), "c").await.unwrap();
        let disk = DiskUuid(Uuid::from_u128(1));
        let registration = Registration {
            cluster_id: "c".to_string(),
            broker_id: config.broker_id,
            incarnation: Uuid::from_u128(2),
            disk_uuid: disk,
            wal_disk_uuid: disk,
            listeners: Vec::new(),
            rack: None,
            damaged: Default::default(),
            losses: Default::default(),
            log_dir: None,
            start: None,
            is_restored: false,
            clean_stop: None,
        };
        let broker_epoch =
            metadata.change(|image| register_broker(image, &registration)).await.unwrap().unwrap();
        let mut watcher = PlacementWatcher {
            dir: dir.path().to_path_buf(),
            config,
            bound: vec![40_000],
            peer_listener: None,
            broker_epoch,
            metadata: metadata.clone(),
            files: Files::default(),
        };
        let shown = || {
            let image = metadata.image();
            let broker = image.broker(BrokerId(1)).unwrap().clone();
            let listeners = broker.listeners.iter().map(|l| format!("{}:{}", l.host, l.port));
            (listeners.collect::<Vec<_>>().join(","), broker.rack.clone(), image.offset())
        };
        write(dir.path(), "INTERNAL://a:0", "zone-a", "forbidden");
        watcher.update().await.unwrap();
        let first = shown();
        assert_eq!((first.0.as_str(), first.1.as_deref()), ("a:40000", Some("zone-a")));
        watcher.update().await.unwrap();
        assert_eq!(shown(), first, "nothing changed, so nothing is written");

        write(dir.path(), "INTERNAL://", "zone-a", "forbidden");
        assert!(watcher.update().await.is_err());
        write(dir.path(), "", "zone-a", "forbidden");
        assert!(watcher.update().await.unwrap_err().to_string().contains("waiting for advertised-listeners"));
        assert_eq!(shown(), first);

        write(dir.path(), "INTERNAL://b:9", "", "forbidden");
        watcher.update().await.unwrap();
        assert_eq!((shown().0.as_str(), shown().1), ("b:9", None));
        let broker = metadata.image().broker(BrokerId(1)).unwrap().clone();
        assert_eq!((broker.incarnation, broker.broker_epoch), (Uuid::from_u128(2), broker_epoch));
        assert!(!broker.fenced);
    }
}
