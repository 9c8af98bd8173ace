//! Looks for the records that brokers have set aside, as an administrator would.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use chronik_client::batches;
use tokio::time::sleep;

use super::consumer::id_of;
use crate::cluster::DATA_DIR;
use crate::oracle::{Partition, Read, RecordId, Topic};
use crate::os::{HostId, now, world};
use crate::report::ensure;
use crate::run::{PATIENCE, Run};

fn saved_by(broker: HostId) -> Vec<RecordId> {
    let files: Vec<Vec<u8>> = world(|world| {
        let disk = &mut world.hosts[broker].disks[0];
        let found = disk.walk(&Path::new(DATA_DIR).join("set-aside"));
        found.iter().filter_map(|(_, file)| disk.content(file)).collect()
    });
    // A crash may have cut a file short.
    let whole =
        files.into_iter().flat_map(|file| batches(file.into()).map_while(|it| it.ok()?.records().ok()));
    whole.flatten().filter_map(|record| id_of(&record)).collect()
}

/// Each acknowledged record of the unclean topic is in `log`, or comes to be set aside. Its only copy may have been destroyed, though.
pub async fn check_set_aside(run: &Run, log: &Read) {
    if run.mix.destroys_data() {
        return;
    }
    let mut removed = run.records.borrow().unclean.clone();
    for id in log.records.values() {
        removed.remove(id);
    }
    wait_until_saved(run, Partition(Topic::Unclean, 0), removed).await;
}

/// Fails unless some broker sets aside each of these records in time.
pub async fn wait_until_saved(run: &Run, partition: Partition, records: BTreeSet<RecordId>) {
    let deadline = now() + PATIENCE;
    loop {
        let saved: BTreeSet<RecordId> = run.cluster.brokers().flat_map(saved_by).collect();
        let Some(lost) = records.difference(&saved).next() else { return };
        ensure!(now() < deadline, "no loss", "record {lost} of {partition} is neither served nor set aside");
        sleep(Duration::from_secs(1)).await;
    }
}
