//! Destroys the cluster, and restores a new one from the store: as it is at the end, or as it was during the faults.

use std::time::Duration;

use chronik_core::tier::Backup;
use chronik_storage::clock::now_ms;
use tokio::time::sleep;

use crate::clients;
use crate::faults::{self, STORM};
use crate::mix::{Fault, Feature};
use crate::os::world;
use crate::random::{one_in, pause};
use crate::report::{count_feature, ensure};
use crate::run::{PATIENCE, Run, now};
use crate::store::Objects;

/// The newest backup of the metadata, and the id of its cluster.
fn newest_backup(objects: &Objects) -> Option<(String, Backup)> {
    let (key, bytes) = objects.iter().rfind(|(key, _)| key.contains("/metadata/"))?;
    Some((key.split('/').next()?.to_string(), Backup::decode(bytes).expect("an intact backup")))
}

/// Sometimes copies the store during the faults. To be called when the topics have been created.
pub async fn copy_store(run: &Run) -> Option<Objects> {
    if !run.mix.has(Feature::Restore) || one_in(2) {
        return None;
    }
    pause(0..=STORM.as_millis() as u64).await;
    let objects = run.store.content().objects.clone();
    let image = newest_backup(&objects)?.1.image().expect("a valid backup");
    run.records.borrow().topic_ids.keys().all(|topic| image.topic(topic.name()).is_some()).then_some(objects)
}

/// Waits until the store has all records.
async fn wait_for_uploads(run: &Run) {
    let (since_ms, deadline) = (now_ms(), now() + PATIENCE);
    world(|world| world.hosts.iter_mut().for_each(|host| host.clock_error_ms = 0));
    let is_covered = |(_, backup): (String, Backup)| {
        backup.recovery_point_ms.is_some_and(|point_ms| (since_ms..=now_ms()).contains(&point_ms))
    };
    if run.mix.faults.contains(&Fault::ClockStep) {
        // A backup from the future may count as the newest.
        return sleep(PATIENCE / 4).await;
    }
    while !newest_backup(&run.store.content().objects).is_some_and(is_covered) {
        ensure!(now() < deadline, "progress", "the recovery point does not advance");
        sleep(Duration::from_millis(500)).await;
    }
}

/// To be called after the last checks.
pub async fn restore(run: &Run, copy: Option<Objects>) {
    if copy.is_none() {
        wait_for_uploads(run).await;
    }
    tracing::info!("the cluster is destroyed");
    run.cluster.destroy().await;
    let is_complete = copy.is_none();
    if let Some(objects) = copy {
        // Requests of the old cluster are still under way.
        pause(10_000..=10_000).await;
        run.store.content().objects = objects;
    }
    let (source, backup) = newest_backup(&run.store.content().objects).expect("a backup");
    run.cluster.found_again(source);
    faults::disturb_restore(run).await;
    run.cluster.wait_until_well().await;
    count_feature(Feature::Restore);
    if is_complete {
        clients::check_all(run).await;
    }
    let point_ms = backup.recovery_point_ms.filter(|_| !run.mix.faults.contains(&Fault::ClockStep));
    clients::check_restored(run, &backup.image().expect("a valid backup"), point_ms).await;
}
