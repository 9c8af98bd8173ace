//! The last part of a run: any set of brokers crashes, and any of their replicas of a new topic is damaged, also the last one
//! (invariant 41).
//!
//! What another replica can replace must be served again without an administrator. Otherwise a simulated [`administrator`] follows
//! the runbook. In the end, each acknowledged record that was intact on some disk must be served or set aside.
//!
//! A start detects the damage of [`harm`], except for a [`short_log`]. It does not read [`old_segments`].

mod accident;
mod administrator;
mod harm;
mod old_segments;
mod short_log;

use std::collections::BTreeMap;

use tokio::time::timeout;

use self::accident::{Accident, Replica};
use self::administrator::Administrator;
use self::harm::{Harm, Reach};
use crate::clients::damaged::{Expected, Load, Shape};
use crate::clients::undo_all_decommissions;
use crate::cluster::wait_until_ended;
use crate::mix::Feature;
use crate::oracle::Topic;
use crate::os::{HostId, world};
use crate::random::{number, one_in, pause, pick};
use crate::report::ensure;
use crate::run::{PATIENCE, Run};

/// A broker is started at most so long after it has ended, unless it stays down.
const RESTART_MS: u64 = 2200;

pub async fn run_rounds(run: &Run) {
    if run.mix.damage_rounds > 0 && run.mix.destroys_data() {
        settle_victim(run).await;
    }
    if run.cluster.had_disaster.get() && run.mix.has(Feature::Decommissions) {
        let undone = timeout(PATIENCE, undo_all_decommissions(run)).await;
        ensure!(undone.is_ok(), "progress", "the decommissions are not undone");
    }

    // A coordinator cannot vouch for a transaction after it has lost records itself.
    let mut are_coordinators_intact = !run.cluster.had_disaster.get();
    for _ in 0..run.mix.damage_rounds {
        let round = timeout(10 * PATIENCE, round(run, &mut are_coordinators_intact)).await;
        ensure!(round.is_ok(), "progress", "the round with damage does not finish");
    }
}

/// Lets the earlier faults have their effect, so that the victim counts as intact.
async fn settle_victim(run: &Run) {
    let victim = run.cluster.victim;
    world(|world| {
        world.hosts[victim].disks.iter_mut().for_each(|disk| disk.files.faults_mut().unreadable = None);
        world.kill(victim);
    });
    pause(RESTART_MS..=RESTART_MS).await;
}

async fn round(run: &Run, are_coordinators_intact: &mut bool) {
    run.cluster.wait_until_well().await;
    if !run.mix.has(Feature::SingleBroker) && one_in(3) {
        return short_log::round(run, *are_coordinators_intact).await;
    }

    let shape = Shape { replicas: pick([1, 2, 2, 3, 3]).unwrap_or(1), has_transactions: true };
    let mut load = Load::begin(run, shape).await;
    let old_end = old_segments::prepare(run, &mut load).await;
    let mut accident = cause_accident(run, &mut load).await;
    old_segments::damage(&load, old_end, &mut accident.replicas);
    tracing::info!("{accident:?}");
    load.note_accident();

    let mut administrator = Administrator::new(run, accident.is_repaired_automatically());
    restart(run, &accident).await;
    administrator.follow_runbook().await;
    *are_coordinators_intact &= !administrator.has_decided_for_coordinators;

    let kept_below = if administrator.has_decided { accident.intact_end() } else { accident.end };
    let expected = Expected {
        kept_below,
        intact_offsets: accident.intact_offsets(),
        may_hide: administrator.has_decided,
        are_coordinators_intact: *are_coordinators_intact,
    };
    load.finish(expected).await;
}

/// Writes records, perhaps without one replica, and then crashes brokers and damages their disks.
async fn cause_accident(run: &Run, load: &mut Load<'_>) -> Accident {
    load.write().await;
    let lagging = pick(load.replicas.clone()).filter(|_| load.can_spare_a_replica && one_in(3));
    let lagging_end = load.end();
    if let Some(id) = lagging {
        crash(run, id);
        load.write().await;
    }
    // Only a later group shows that the last one was durable. Without it, damage looks like a torn write.
    pause(150..=400).await;

    let is_blackout = lagging.is_none() && one_in(2);
    let certain = pick(load.replicas.iter().copied().filter(|id| Some(*id) != lagging));
    let is_down = |id: &HostId| is_blackout || [lagging, certain].contains(&Some(*id)) || !one_in(3);
    let down: Vec<HostId> = run.cluster.brokers().filter(is_down).collect();
    down.iter().for_each(|id| crash(run, *id));
    pause(RESTART_MS..=RESTART_MS).await;

    let mut replicas: BTreeMap<HostId, Replica> = BTreeMap::new();
    let harms_several = one_in(2);
    for id in load.replicas.clone() {
        // Damage without an item fences all partitions of its broker. Their other replicas are left intact.
        let may_be_wide = (id == run.cluster.victim || !run.mix.destroys_data())
            && !replicas.values().any(Replica::has_wide_harm);
        let reach = if may_be_wide { Reach::Broker } else { Reach::Partition };
        let is_harmed = Some(id) == certain || harms_several && down.contains(&id) && !one_in(3);
        let harm = if is_harmed { harm::inflict(id, load.partition, reach).await } else { None };
        let is_in_sync = Some(id) != lagging;
        replicas.insert(
            id,
            Replica {
                end: if is_in_sync { load.end() } else { lagging_end },
                is_in_sync,
                harm,
                old_damage: Vec::new(),
            },
        );
    }
    Accident { replicas, end: load.end(), down, is_blackout }
}

fn crash(run: &Run, id: HostId) {
    run.cluster.broker(id).stays_down.set(true);
    let is_killed = one_in(4);
    world(|world| if is_killed { world.kill(id) } else { world.cut_power(id) });
}

/// Waits until the cluster is well. Damage to a write-ahead log may have hit the unclean topic's only replica that is in sync, which
/// then stays fenced until an administrator decides.
pub async fn repair_unclean_topic(run: &Run) {
    let mut administrator = Administrator::new(run, false);
    tokio::select! {
        biased;
        _ = run.cluster.wait_until_well() => {}
        () = administrator.attend_to(Topic::Unclean) => {}
    }
}

/// Starts the brokers in any order. One may stay down, until the administrator needs it.
async fn restart(run: &Run, accident: &Accident) {
    let start = |id: HostId| run.cluster.broker(id).stays_down.set(false);
    if let Some([damaged, intact]) = accident.restarting_together() {
        // They have a quorum only with each other, so the controller knows that both have restarted.
        start(damaged);
        pause(1000..=1000).await;
        start(intact);
        pause(5000..=5000).await;
    }

    let is_passing = |id: &HostId| {
        accident.replicas.get(id).is_some_and(|replica| replica.harm.as_ref().is_some_and(Harm::is_passing))
    };
    let mut waiting = accident.down.clone();
    while !waiting.is_empty() {
        let id = waiting.swap_remove(number(0..=waiting.len() as u64 - 1) as usize);
        if !waiting.is_empty() || is_passing(&id) || one_in(2) {
            start(id);
            pause(0..=if one_in(2) { 100 } else { 8000 }).await;
        }
    }

    // Files that are unreadable for one start.
    for id in accident.down.iter().copied().filter(is_passing) {
        pause(1000..=8000).await;
        run.cluster.broker(id).stays_down.set(true);
        if one_in(2) {
            run.cluster.stop(id);
            let _ = timeout(PATIENCE / 10, wait_until_ended(id)).await;
        }
        crash(run, id);
        harm::end_passing(id);
        run.cluster.broker(id).stays_down.set(false);
    }
}
