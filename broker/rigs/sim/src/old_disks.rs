//! Copies of all disks, made while all brokers are down, and put back later as the runbook describes.

use std::time::Duration;

use tokio::time::sleep;

use crate::clients::alerts;
use crate::mix::Feature;
use crate::os::{Disk, world};
use crate::random::pause;
use crate::report::{count_feature, ensure};
use crate::run::Run;

/// By broker.
pub struct DiskCopies(Vec<[Disk; 2]>);

impl DiskCopies {
    pub async fn take(run: &Run) -> DiskCopies {
        pause(0..=4000).await;
        run.cluster.power_off().await;
        let copies = run.cluster.brokers().map(|id| world(|world| world.hosts[id].disks.clone())).collect();
        run.cluster.power_on();
        run.cluster.wait_until_well().await;
        DiskCopies(copies)
    }

    /// The machines must be off.
    pub fn put_back(self) {
        tracing::info!("the old disks are put back");
        (1..).zip(self.0).for_each(|(id, disks)| world(|world| world.hosts[id].disks = disks));
        count_feature(Feature::OldDisks);
    }

    /// Lets the cluster run on them for a while. It must leave the store alone, and say so.
    pub async fn check_fenced(self, run: &Run) {
        let before = run.store.content().objects.clone();
        self.put_back();
        run.cluster.power_on();
        sleep(Duration::from_secs(12)).await;
        ensure!(
            run.store.content().objects == before,
            "old disks change nothing",
            "the store has other objects"
        );
        alerts::expect(run, true).await;
        run.cluster.power_off().await;
    }
}
