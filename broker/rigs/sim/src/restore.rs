//! Destroys the cluster, and restores a new one from the store: as it is at the end, as it was during the faults, or to an earlier time.

use std::time::Duration;

use chronik_base_clock::now_ms;
use chronik_logic_data::tier::Backup;
use tokio::time::sleep;

use crate::clients::{self, Operator};
use crate::faults::{self, STORM};
use crate::mix::{Fault, Feature};
use crate::old_disks::DiskCopies;
use crate::os::{now, world};
use crate::random::{one_in, pause, pick};
use crate::report::{count_feature, ensure};
use crate::run::{PATIENCE, Run};
use crate::store::Objects;

/// The backups of a cluster, the oldest first.
fn backups(objects: &Objects, cluster: &str) -> impl DoubleEndedIterator<Item = Backup> {
    objects
        .range(format!("{cluster}/metadata/")..format!("{cluster}/metadata0"))
        .map(|(_, it)| Backup::decode(it).expect("an intact backup"))
}

fn has_all_topics(run: &Run, backup: &Backup) -> bool {
    let image = backup.image().expect("a valid backup");
    run.records.borrow().topic_ids.keys().all(|topic| image.topic(topic.name()).is_some())
}

/// Sometimes copies the store during the faults. To be called when the topics have been created.
pub async fn copy_store(run: &Run) -> Option<Objects> {
    if !run.mix.has(Feature::Restore) || one_in(2) {
        return None;
    }
    pause(0..=STORM.as_millis() as u64).await;
    let objects = run.store.content().objects.clone();
    let newest = backups(&objects, objects.keys().next()?.split('/').next()?).next_back()?;
    has_all_topics(run, &newest).then_some(objects)
}

/// Waits until the store has all records, and ends all brokers. Returns the id of their cluster.
pub async fn power_off_after_uploads(run: &Run) -> String {
    let cluster = run.cluster.wait_until_well().await.cluster_id.expect("an id").to_string();
    world(|world| world.hosts.iter_mut().for_each(|host| host.clock_error_ms = 0));
    let (since_ms, deadline) = (now_ms(), now() + PATIENCE);
    if run.mix.faults.contains(&Fault::ClockStep) {
        // Until the newest backup is by a right clock.
        sleep(PATIENCE / 10).await;
    }
    let point_ms = || backups(&run.store.content().objects, &cluster).next_back()?.recovery_point_ms;
    while !point_ms().is_some_and(|ms| (since_ms + 1..=now_ms()).contains(&ms)) {
        ensure!(now() < deadline, "progress", "the recovery point does not advance");
        sleep(Duration::from_millis(500)).await;
    }
    run.cluster.power_off().await;
    // Its requests are still under way.
    sleep(Duration::from_secs(10)).await;
    cluster
}

/// To be called after the last checks.
pub async fn restore(run: &Run, copy: Option<Objects>, old_disks: Option<DiskCopies>) {
    let source = power_off_after_uploads(run).await;
    if let Some(disks) = old_disks {
        disks.check_fenced(run).await;
    }
    tracing::info!("the cluster is destroyed");
    let is_earlier = run.mix.has(Feature::EarlierRestore);
    let is_complete = copy.is_none() && !is_earlier;
    copy.into_iter().for_each(|objects| run.store.content().objects = objects);
    let mut all =
        Vec::from_iter(backups(&run.store.content().objects, &source).filter(|it| has_all_topics(run, it)));
    let at_ms = pick(all.iter().map(|it| it.taken_ms).filter(|ms| is_earlier && *ms < now_ms()));
    all.retain(|it| at_ms.is_none_or(|ms| it.taken_ms <= ms));
    let named =
        vec![("chronik.restore.from", source.clone()), ("chronik.restore.name", "simulated".to_string())];
    let mut settings = named.clone();
    settings.extend(at_ms.map(|ms| ("chronik.restore.at", ms.to_string())));
    settings.extend(
        run.mix.has(Feature::RepeatedRestore).then(|| ("chronik.tier.adopted.clusters", source.clone())),
    );
    found(run, settings).await;
    count_feature(Feature::Restore);
    if at_ms.is_some() {
        while Operator::new(run).tier_status().await.uncopied_partitions != Some(0) {
            sleep(Duration::from_secs(1)).await;
        }
        run.store.content().objects.retain(|key, _| !key.starts_with(&source));
        clients::check_spared(run, &all.last().expect("a backup").image().expect("a valid backup")).await;
        count_feature(Feature::EarlierRestore);
    }
    if is_complete {
        clients::check_all(run).await;
    }
    check(run, all.pop()).await;

    if run.mix.has(Feature::RepeatedRestore) {
        pause(0..=15_000).await;
        let second = power_off_after_uploads(run).await;
        tracing::info!("the restored cluster is destroyed");
        let newest = backups(&run.store.content().objects, &second).next_back();
        found(run, [named, vec![("chronik.restore.choice", "newest".to_string())]].concat()).await;
        count_feature(Feature::RepeatedRestore);
        check(run, newest).await;
    }
}

async fn found(run: &Run, settings: Vec<(&'static str, String)>) {
    run.cluster.found_again(settings);
    faults::disturb_restore(run).await;
    run.cluster.wait_until_well().await;
}

async fn check(run: &Run, backup: Option<Backup>) {
    let backup = backup.expect("a backup");
    let point_ms = backup.recovery_point_ms.filter(|_| !run.mix.faults.contains(&Fault::ClockStep));
    clients::check_restored(run, &backup.image().expect("a valid backup"), point_ms).await;
}
