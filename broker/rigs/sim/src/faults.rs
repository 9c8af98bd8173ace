//! Injects the faults of a mix: first several at a time, then one that lasts, which the other brokers must work around.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chronik_faultfs::state::Attr;
use tokio::time::{sleep, timeout};

use crate::clients::{self, alerts};
use crate::cluster::{DATA_DIR, partitions_of, replace_disks, wait_until_ended};
use crate::lost_wal_file;
use crate::mix::{Fault, Feature};
use crate::oracle::Topic;
use crate::os::{Cut, Disk, HostId, now, world};
use crate::random::{number, one_in, pause, pick};
use crate::report::{count_fault, ensure};
use crate::run::Run;
use crate::store::Trouble;

/// How long new faults begin.
pub const STORM: Duration = Duration::from_secs(20);
/// A broker's lasting fault shows within the first time; after the second, all partitions have been written again.
const LASTING: [Duration; 2] = [Duration::from_secs(15), Duration::from_secs(45)];
const YEAR_MS: u64 = 365 * 86_400_000;

pub async fn inject(run: &Run) {
    let until = now() + STORM;
    let storm = async |is_used: bool| {
        while is_used && now() < until {
            pause(200..=3000).await;
            let fault = pick(&run.mix.faults).copied().unwrap_or(Fault::Kill);
            let brokers =
                run.cluster.brokers().filter(|id| !fault.destroys_data() || *id == run.cluster.victim);
            if matches!(fault, Fault::FlippedBit | Fault::UnreadableBlock) {
                // Also while the broker has another fault.
                damage(run, fault);
            } else if let Some(id) = pick(brokers.filter(|id| !run.cluster.broker(*id).is_busy.get())) {
                let id = aimed(run, fault, id).await;
                if run.cluster.broker(id).is_busy.get() {
                    continue;
                }
                suffer(run, id, fault, pause(duration_ms(fault))).await;
            }
        }
    };
    tokio::join!(storm(true), storm(!one_in(4)), storm(one_in(3)));
}

/// Injects a few faults that destroy nothing, while a new cluster starts.
pub async fn disturb_restore(run: &Run) {
    let is_harmless = |fault: &&Fault| matches!(fault, Fault::Kill | Fault::PowerLoss | Fault::FailingStore);
    for _ in 0..number(0..=3) {
        pause(0..=1500).await;
        if let Some((&fault, id)) =
            pick(run.mix.faults.iter().filter(is_harmless)).zip(pick(run.cluster.brokers()))
        {
            suffer(run, id, fault, pause(0..=2000)).await;
        }
    }
}

fn duration_ms(fault: Fault) -> RangeInclusive<u64> {
    match fault {
        Fault::LongAbsence => 10_000..=20_000,
        Fault::Restart | Fault::Kill | Fault::PowerLoss | Fault::Blackout if one_in(2) => 0..=200,
        _ if one_in(2) => 200..=3000,
        _ => 3000..=12_000,
    }
}

/// Checks that the topic without cleanup is writable while one broker has a fault.
pub async fn outlast(run: &Run) {
    let is_tolerated = |fault: &&Fault| match fault {
        Fault::UnwritableDirectory | Fault::FailingStore | Fault::MissingStoreUrl => true,
        Fault::HungDisk | Fault::FullDisk | Fault::CutLinks | Fault::SlowLinks | Fault::Pause => {
            !run.mix.has(Feature::SingleBroker)
        }
        _ => false,
    };
    let Some(&fault) = pick(run.mix.faults.iter().filter(is_tolerated)) else { return };
    let metadata = run.cluster.wait_until_well().await;
    let leaders = partitions_of(&metadata, Topic::Plain).map(|partition| partition.leader_id.0 as HostId);
    // Hidden damage of another broker would be a second fault.
    let id = pick(leaders).filter(|_| !run.mix.destroys_data()).unwrap_or(run.cluster.victim);
    let id = if run.mix.destroys_data() { id } else { aimed(run, fault, id).await };
    let check = async {
        let [shown, deadline] = LASTING.map(|time| now() + time);
        while let Some(partition) = { run.records.borrow().not_written_since(shown) } {
            ensure!(
                now() < deadline,
                "availability",
                "{partition} is not writable while broker {id} has {fault:?}"
            );
            sleep(Duration::from_millis(500)).await;
        }
        if fault == Fault::SlowLinks {
            clients::voters::expect_controller_without(run, id).await;
        }
        // Balancing may leave the broker with nothing to upload.
        let holds_uploads_back = fault == Fault::MissingStoreUrl && !run.mix.has(Feature::Balancing);
        if holds_uploads_back || run.store.content().trouble == Some(Trouble::Refusing) {
            alerts::expect(run, true).await;
        }
    };
    suffer(run, id, fault, check).await;
}

/// The broker that gets a fault in place of the `drawn` one. Slow links matter most for the active controller.
async fn aimed(run: &Run, fault: Fault, drawn: HostId) -> HostId {
    if fault != Fault::SlowLinks || one_in(3) {
        return drawn;
    }
    run.cluster.quorum_by(drawn).await.map_or(drawn, |(controller, _)| controller)
}

fn with_disks(id: HostId, change: impl FnMut(&mut Disk)) {
    world(|world| world.hosts[id].disks.iter_mut().for_each(change));
}

/// Gives a broker a fault while `meanwhile` runs.
async fn suffer(run: &Run, id: HostId, fault: Fault, meanwhile: impl Future<Output = ()>) {
    let broker = run.cluster.broker(id);
    let disk = usize::from(run.cluster.has_wal_disk && one_in(2));
    if matches!(fault, Fault::FailingDisk | Fault::FullDisk | Fault::HungDisk) {
        broker.may_fail.set(true);
    }
    broker.is_busy.set(true);
    count_fault(fault);
    tracing::info!("broker {id}: {fault:?}");
    match fault {
        Fault::Restart | Fault::Kill | Fault::PowerLoss | Fault::LongAbsence | Fault::WipedDisk => {
            take_down(run, id, fault).await;
            if fault == Fault::WipedDisk {
                replace_disks(id);
            }
            meanwhile.await;
        }
        Fault::Blackout => {
            for id in run.cluster.brokers() {
                world(|world| world.cut_power(id));
                pause(0..=5).await;
            }
            meanwhile.await;
        }
        Fault::Pause => {
            world(|world| world.set_paused(id, true));
            meanwhile.await;
            world(|world| world.set_paused(id, false));
        }
        Fault::CutLinks => {
            let cuts = cuts_around(run, id);
            tracing::info!("{cuts:?}");
            cuts.iter().for_each(|cut| world(|world| world.cut(*cut)));
            meanwhile.await;
            cuts.iter().for_each(|cut| world(|world| world.mend(*cut)));
        }
        Fault::SlowLinks => {
            // From 200 ms on, the answers to the controller's heartbeats come too late.
            let delay_ms = number(100..=800);
            tracing::info!("the links of broker {id} have a delay of {delay_ms} ms");
            delay_links(run, id, delay_ms);
            meanwhile.await;
            delay_links(run, id, 0);
        }
        Fault::ClockStep => {
            let error_ms =
                number(0..=if one_in(2) { 60_000 } else { YEAR_MS }) as i64 * if one_in(3) { -1 } else { 1 };
            world(|world| world.hosts[id].clock_error_ms = error_ms);
            meanwhile.await;
            if one_in(2) {
                world(|world| world.hosts[id].clock_error_ms = 0);
            }
        }
        Fault::FullDisk => {
            let free = if one_in(2) { 0 } else { number(0..=400 << 10) };
            world(|world| {
                let files = &mut world.hosts[id].disks[disk].files;
                files.faults_mut().is_quota = id % 2 == 1;
                files.limit_free_space(free);
            });
            meanwhile.await;
            with_disks(id, |disk| disk.files.unlimit_free_space());
        }
        Fault::HungDisk => {
            world(|world| world.hosts[id].disks[disk].is_hung = true);
            meanwhile.await;
            if one_in(3) {
                world(|world| world.cut_power(id));
            }
            with_disks(id, |disk| disk.is_hung = false);
        }
        Fault::FailingDisk => {
            let (after, are_writes) = (Some(number(0..=20)), one_in(2));
            world(|world| match world.hosts[id].disks[disk].files.faults_mut() {
                faults if are_writes => faults.fail_write_after = after,
                faults => faults.fail_flush_after = after,
            });
            meanwhile.await;
            // The page cache may show what a failed flush has dropped, so the machine is restarted.
            world(|world| world.cut_power(id));
        }
        Fault::UnwritableDirectory => {
            let topic = run.records.borrow().mixed_topic_id().to_string();
            let segments = files_of(id, 0, &format!("{DATA_DIR}/topics"))
                .into_iter()
                .filter(|(path, _)| path.iter().any(|part| *part == *topic));
            if let Some(dir) = pick(segments).as_ref().and_then(|(path, _)| path.parent()) {
                world(|world| world.hosts[id].disks[0].make_unwritable(Some(dir)));
            }
            meanwhile.await;
            with_disks(id, |disk| disk.make_unwritable(None));
        }
        Fault::FailingStore => {
            run.store.content().trouble = pick([Trouble::Slow, Trouble::Refusing, Trouble::LosingAnswers]);
            meanwhile.await;
            run.store.content().trouble = None;
        }
        Fault::MissingStoreUrl => {
            broker.lacks_store.set(true);
            take_down(run, id, Fault::Restart).await;
            broker.stays_down.set(false);
            tokio::select! {
                biased;
                () = meanwhile => {}
                () = clients::keep_preferred_leaders(run) => {}
            }
            broker.lacks_store.set(false);
            take_down(run, id, Fault::Restart).await;
        }
        Fault::FlippedBit | Fault::UnreadableBlock => unreachable!("damage does not end"),
        Fault::OldDisk => restore_backup(run, id, meanwhile).await,
        Fault::LostWalFile => {
            take_down(run, id, Fault::PowerLoss).await;
            lost_wal_file::destroy_one(id);
            // The others then cannot tell by the crash alone that this broker may lack records.
            if one_in(2) {
                run.cluster.brokers().for_each(|id| world(|world| world.cut_power(id)));
            }
            meanwhile.await;
        }
    }
    tracing::info!("broker {id}: end of {fault:?}");
    broker.stays_down.set(false);
    broker.is_busy.set(false);
}

/// Ends a broker's process, and keeps it from being started.
async fn take_down(run: &Run, id: HostId, fault: Fault) {
    run.cluster.broker(id).stays_down.set(true);
    match fault {
        Fault::Restart => run.cluster.stop(id),
        Fault::Kill => world(|world| world.kill(id)),
        _ => {
            // Most of the time nothing is being written, so the power fails at a disk operation.
            let operations = number(1..=60);
            world(|world| world.hosts[id].operations_left = Some(operations));
        }
    }
    let patience = Duration::from_secs(if fault == Fault::Restart { 20 } else { 2 });
    let _ = timeout(patience, wait_until_ended(id)).await;
    world(
        |world| {
            if matches!(fault, Fault::Restart | Fault::Kill) { world.kill(id) } else { world.cut_power(id) }
        },
    );
}

/// Cuts a broker off from some or all of the others, in one direction or both. Clients still reach it.
fn cuts_around(run: &Run, id: HostId) -> Vec<Cut> {
    let others = run.cluster.brokers().filter(|other| *other != id);
    let others: Vec<HostId> = if one_in(4) { pick(others).into_iter().collect() } else { others.collect() };
    let kind = number(0..=4);
    let cuts = |other: HostId| match kind {
        0 => vec![Cut::Packets(id, other), Cut::Packets(other, id)],
        1 => vec![Cut::Packets(id, other)],
        2 => vec![Cut::Packets(other, id)],
        3 => vec![Cut::Connections(id, other)],
        _ => vec![Cut::Connections(other, id)],
    };
    others.into_iter().flat_map(cuts).collect()
}

/// Sets the delay between a broker and all others. Clients still reach it quickly.
fn delay_links(run: &Run, id: HostId, delay_ms: u64) {
    for other in run.cluster.brokers().filter(|other| *other != id) {
        world(|world| world.set_delay(id, other, delay_ms * 1_000_000));
    }
}

fn files_of(id: HostId, disk: usize, dir: &str) -> Vec<(PathBuf, Attr)> {
    world(|world| world.hosts[id].disks[disk].walk(Path::new(dir)))
}

/// Damages a byte of one of the victim's files, mostly of a segment.
fn damage(run: &Run, fault: Fault) {
    let (id, disk) = (run.cluster.victim, usize::from(run.cluster.has_wal_disk && one_in(2)));
    count_fault(fault);
    let only_segments = disk == 0 && !one_in(3);
    let is_chosen = |(path, attr): &(PathBuf, Attr)| {
        attr.size > 0 && (!only_segments || path.extension().is_some_and(|it| it == "log"))
    };
    let mut files: Vec<(PathBuf, Attr)> = files_of(id, disk, "").into_iter().filter(is_chosen).collect();
    // Truncations search the newest segment of a partition.
    if only_segments && one_in(2) {
        files.sort_by(|a, b| b.0.cmp(&a.0));
        files.dedup_by(|a, b| a.0.parent() == b.0.parent());
    }
    let Some((path, attr)) = pick(files) else { return };
    let at = number(0..=attr.size.min(if one_in(3) { 60 } else { attr.size }) - 1);
    let is_of = |topic: &Topic| {
        let id = run.records.borrow().topic_ids.get(topic).map(ToString::to_string);
        id.is_some_and(|id| path.iter().any(|part| *part == *id))
    };
    let has_copy = |other: HostId| {
        other != id && files_of(other, disk, "").iter().any(|(it, copy)| *it == path && copy.size > at)
    };
    if with_single_copies(run).iter().any(is_of) && !run.cluster.brokers().any(has_copy) {
        return;
    }
    tracing::info!("broker {id}: {fault:?} at byte {at} of {}", path.display());
    world(|world| match (fault, &mut world.hosts[id].disks[disk].files) {
        (Fault::FlippedBit, files) => _ = files.flip(&path, at),
        (_, files) => files.faults_mut().unreadable = Some((attr.ino, at)),
    });
}

/// The topics whose acknowledged records may be on only one disk. Nobody could repair those, and only an administrator gives them up.
fn with_single_copies(run: &Run) -> &'static [Topic] {
    if run.mix.has(Feature::QuorumAcks) {
        &[Topic::Unclean, Topic::Replicated, Topic::Plain, Topic::Mixed]
    } else {
        &[Topic::Unclean, Topic::Replicated]
    }
}

/// Copies the disks of a stopped broker, lets it run while `meanwhile` does, and puts the copy back.
async fn restore_backup(run: &Run, id: HostId, meanwhile: impl Future<Output = ()>) {
    take_down(run, id, Fault::Restart).await;
    let backup = world(|world| world.hosts[id].disks.clone());
    run.cluster.broker(id).stays_down.set(false);
    // A backup is recognized by a later start of its broker, which the others must have seen.
    run.cluster.wait_until_well().await;
    meanwhile.await;
    take_down(run, id, Fault::PowerLoss).await;
    world(|world| world.hosts[id].disks = backup);
    // After a failure of all machines, nobody has noticed that it was away.
    if one_in(2) {
        run.cluster.brokers().for_each(|id| world(|world| world.cut_power(id)));
    }
}
