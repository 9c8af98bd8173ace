//! Looks for the records that unclean elections have removed, as an administrator would.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use chronik_client::batches;
use tokio::time::sleep;

use super::consumer::id_of;
use crate::cluster::DATA_DIR;
use crate::oracle::{Read, RecordId};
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
    let deadline = now() + PATIENCE;
    loop {
        let saved = run.cluster.brokers().flat_map(saved_by);
        let found: BTreeSet<RecordId> = saved.chain(log.records.values().copied()).collect();
        let Some(lost) = run.records.borrow().unclean.difference(&found).next().copied() else { return };
        ensure!(now() < deadline, "no loss", "record {lost} of the unclean topic is not set aside");
        sleep(Duration::from_secs(1)).await;
    }
}
