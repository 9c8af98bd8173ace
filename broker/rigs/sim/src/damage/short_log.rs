//! A round in which all replicas lose power, and one comes back without its newest records. Its start cannot notice that, so only
//! a comparison with the other logs does.

use std::collections::BTreeMap;

use kafka_protocol::messages::MetadataRequest;
use tokio::time::timeout;

use super::accident::{Accident, Replica};
use super::administrator::Administrator;
use super::harm::{Harm, Reach};
use super::{RESTART_MS, harm, old_segments};
use crate::clients::Route;
use crate::clients::damaged::{Expected, Load, Shape};
use crate::os::{HostId, now, world};
use crate::random::{one_in, pause, pick};
use crate::run::{PATIENCE, Run};

/// `chronik.election.wait.ms` in rounds in which all replicas come back in time, however slow their disks are.
const LONG_WAIT_MS: u64 = 100_000;
/// The same for rounds in which the intact replica is late.
const SHORT_WAIT_MS: u64 = 1_000;
const DEFAULT_WAIT_MS: u64 = 15_000;
/// The late replica stays down until its session has ended and the wait has timed out.
const LATE_MS: u64 = 15_000;

/// What happens to the replicas besides the short one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Others {
    Intact,
    /// Each has damage that its start detects.
    Damaged,
    Late,
}

pub async fn round(run: &Run, are_coordinators_intact: bool) {
    // With two replicas, the third broker keeps the quorum and the coordinators intact while one replica is late. A leader that
    // may lack markers does not decide their transactions (ADR 0024), so such rounds have none.
    let others =
        pick([Others::Intact, Others::Intact, Others::Damaged, Others::Late]).unwrap_or(Others::Intact);
    let is_late = others == Others::Late;
    let shape = Shape {
        replicas: if is_late || one_in(2) { 2 } else { 3 },
        has_transactions: others == Others::Intact,
    };
    let mut load = Load::begin(run, shape).await;
    load.set_election_wait(if is_late { SHORT_WAIT_MS } else { LONG_WAIT_MS }).await;

    let old_end = old_segments::prepare(run, &mut load).await;
    load.write().await;
    let is_blackout = !is_late && one_in(2);
    let (mut accident, short) = cut_power(run, &load, is_blackout).await;
    for (id, replica) in
        accident.replicas.iter_mut().filter(|(id, _)| **id != short && others == Others::Damaged)
    {
        replica.harm = harm::inflict(*id, load.partition, Reach::Batch).await;
    }
    old_segments::damage(&load, old_end, &mut accident.replicas);
    tracing::info!(?others, "{accident:?}");
    load.note_accident();

    let start = |id: HostId| run.cluster.broker(id).stays_down.set(false);
    if !is_late && !is_blackout && load.can_spare_a_replica {
        // The controller may have noticed the failures one by one, so that only the short replica is a candidate. It waits for
        // no other replica then, but compares its log with those that run.
        for id in accident.down.iter().copied().filter(|id| *id != short) {
            start(id);
        }
        for id in accident.down.iter().copied().filter(|id| *id != short) {
            wait_until_serving(id).await;
        }
    }
    start(short);
    if is_late {
        pause(LATE_MS..=LATE_MS).await;
        if load.can_spare_a_replica && one_in(2) {
            // There is no leader if the start has noticed the damage after all.
            let _ = timeout(PATIENCE / 10, load.write_together()).await;
        }
    }
    for id in &accident.down {
        pause(0..=if one_in(2) { 100 } else { 8000 }).await;
        start(*id);
    }
    // Invariant 41 leaves two cases to an administrator: no disk has a record any more, or every replica is fenced and one of
    // them cannot tell what it has lost.
    let is_noticed = matches!(accident.replicas[&short].harm, Some(Harm::ZeroedEnd { is_noticed: true, .. }));
    let are_all_damaged = is_noticed && others == Others::Damaged;
    let intact_offsets = accident.intact_offsets();
    let first_lost = (0..accident.end).find(|offset| !intact_offsets.contains(offset));
    Administrator::new(run, first_lost.is_none() && !are_all_damaged).follow_runbook().await;
    load.set_election_wait(DEFAULT_WAIT_MS).await;

    // No log has a gap, so the records after the first lost one can only be set aside. If all replicas know that they are
    // damaged, the last one to register continues with its own log.
    let kept_below = if is_late || are_all_damaged { old_end } else { first_lost.unwrap_or(accident.end) };
    load.finish(Expected { kept_below, intact_offsets, may_hide: false, are_coordinators_intact }).await;
}

/// Waits until a broker accepts clients. It never does if the quorum needs a broker that is still down.
async fn wait_until_serving(id: HostId) {
    let deadline = now() + PATIENCE / 4;
    while Route::to(id).call(12, &MetadataRequest::default()).await.is_none() && now() < deadline {
        pause(200..=200).await;
    }
}

/// Cuts the power of the replicas or of all brokers at once. Returns the accident, and the replica whose log is short.
async fn cut_power(run: &Run, load: &Load<'_>, is_blackout: bool) -> (Accident, HostId) {
    pause(0..=400).await;
    let down: Vec<HostId> =
        run.cluster.brokers().filter(|id| is_blackout || load.replicas.contains(id)).collect();
    for id in &down {
        run.cluster.broker(*id).stays_down.set(true);
        world(|world| world.cut_power(*id));
    }
    pause(RESTART_MS..=RESTART_MS).await;

    // All partitions of that broker become short. If earlier faults have damaged the victim, the other brokers are left intact.
    let may_be_short = |id: &HostId| *id == run.cluster.victim || !run.mix.destroys_data();
    let short = pick(load.replicas.iter().copied().filter(may_be_short));
    let mut replicas = BTreeMap::new();
    for id in load.replicas.clone() {
        let harm = if Some(id) == short { harm::zero_end(id, load.partition).await } else { None };
        replicas.insert(id, Replica { end: load.end(), is_in_sync: true, harm, old_damage: Vec::new() });
    }
    (Accident { replicas, end: load.end(), down, is_blackout }, short.unwrap_or(load.replicas[0]))
}
