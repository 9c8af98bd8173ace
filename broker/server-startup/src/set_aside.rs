//! Counts the files with records that this broker has set aside, for its condition and its metrics. An administrator removes them
//! without telling the broker, so only the directory knows.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_server_kafka::broker::Broker;
use chronik_store_disk::partition::replica::SET_ASIDE_DIR;
use tokio::time::{sleep, timeout};

const COUNT_EVERY: Duration = Duration::from_secs(2);
/// Between two counts lies at least this multiple of the time that one takes, within [`PAUSES`].
const PAUSE_FACTOR: u32 = 50;
const PAUSES: [Duration; 2] = [Duration::from_millis(20), Duration::from_secs(30)];

/// Keeps the count up to date. Runs until dropped.
pub(super) async fn watch(broker: Arc<Broker>) {
    let [pause_min, pause_max] = PAUSES;
    loop {
        let offset = broker.metadata.applied_offset();
        let began = Instant::now();
        update_count(&broker).await;
        sleep((PAUSE_FACTOR * began.elapsed()).clamp(pause_min, pause_max)).await;

        // A replica sets records aside before it joins the ISR. So whoever waits for a healthy cluster finds them counted.
        let _ = timeout(COUNT_EVERY, broker.metadata.reached(offset + 1)).await;
    }
}

/// Counts once. After an error, the last count stays.
pub(super) async fn update_count(broker: &Broker) {
    let dir = broker.config.data_dir.join(SET_ASIDE_DIR);
    match tokio::task::spawn_blocking(move || count_files(&dir)).await {
        Ok(Ok(files)) => _ = broker.metrics.set_aside_files.set(files as i64),
        Ok(Err(e)) => tracing::debug!("cannot count the files in {SET_ASIDE_DIR}/: {e}"),
        // The broker is stopping.
        Err(_) => {}
    }
}

fn count_files(dir: &Path) -> io::Result<usize> {
    let entries = match fs::read_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries?,
    };

    let has_records = |path: &Path| path.extension().is_some_and(|extension| extension == "log");
    let mut count = 0;
    for entry in entries {
        count += match fs::read_dir(entry?.path()) {
            Ok(files) => files.flatten().filter(|file| has_records(&file.path())).count(),
            Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => 0,
            // A directory that cannot be read may have records, too.
            Err(_) => 1,
        };
    }
    Ok(count)
}
