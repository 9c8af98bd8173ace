//! Loses all disks but one, and continues by `chronik quorum recover`. The tier has all that this disk lacks.

use chronik_base_protocol::ids::BrokerId;
use chronik_cluster_quorum::{Dirs, Disks, RecoveryPlan, StoppedDisk};

use crate::cluster::{replace_disks, wait_until_ended};
use crate::mix::Feature;
use crate::old_disks::DiskCopies;
use crate::random::pick;
use crate::report::{count_feature, fail};
use crate::run::Run;
use crate::{clients, os, restore};

/// To be called after the last checks.
pub async fn recover(run: &Run, old_disks: Option<DiskCopies>) {
    restore::power_off_after_uploads(run).await;
    old_disks.into_iter().for_each(DiskCopies::put_back);
    let survivor =
        pick(run.cluster.brokers().filter(|id| *id != run.cluster.victim)).expect("several brokers");
    tracing::info!("only broker {survivor} keeps its disks");
    let lost = run.cluster.brokers().filter(|id| *id != survivor).inspect(|id| replace_disks(*id));
    let (lost, config) =
        (Vec::from_iter(lost.map(|id| BrokerId(id as i32))), run.cluster.config(survivor, false));
    run.cluster.had_disaster.set(true);
    os::spawn_process(survivor, move || {
        let dirs = Dirs { data: config.data_dir, metadata: config.metadata_dir, wal: config.wal_dir };
        execute(dirs, &lost).unwrap_or_else(|e| fail("recovery", format!("{e:#}")));
    });
    wait_until_ended(survivor).await;
    run.cluster.power_on();
    run.cluster.wait_until_well().await;
    count_feature(Feature::QuorumRecovery);
    for number in (0..2).filter(|_| run.mix.has(Feature::Transactions)) {
        clients::commit_again(run, number).await;
    }
    clients::check_all(run).await;
}

fn execute(dirs: Dirs, lost: &[BrokerId]) -> anyhow::Result<()> {
    let disk = StoppedDisk::read(dirs)?;
    let plan = RecoveryPlan::new(&disk, &Disks::compare(std::slice::from_ref(&disk.report))?, lost)?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(plan.execute())?;
    Ok(())
}
