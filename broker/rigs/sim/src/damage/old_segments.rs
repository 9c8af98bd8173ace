//! Damages batches that a checkpoint has covered. No start reads them, so the damage stays unnoticed until a consumer, the scrub
//! or another replica asks for them.

use std::collections::BTreeMap;

use tokio::time::timeout;

use super::accident::Replica;
use super::harm::{flip_batch, stored_batches};
use crate::clients::damaged::Load;
use crate::cluster::wait_until_ended;
use crate::os::HostId;
use crate::random::{number, one_in, pick};
use crate::run::{PATIENCE, Run};

/// In some rounds, writes records and restarts each replica cleanly, which moves them into segments. Returns the offset below
/// which records are old.
pub async fn prepare(run: &Run, load: &mut Load<'_>) -> i64 {
    // Damage to the only replica cannot be repaired.
    if load.replicas.len() < 2 || one_in(2) {
        return 0;
    }
    load.write().await;
    for id in load.replicas.clone() {
        run.cluster.stop(id);
        let _ = timeout(PATIENCE / 10, wait_until_ended(id)).await;
        run.cluster.wait_until_well().await;
    }
    load.end()
}

/// Damages some batches below `old_end`, each on any replicas but one.
pub fn damage(load: &Load<'_>, old_end: i64, replicas: &mut BTreeMap<HostId, Replica>) {
    let mut damaged_batches = Vec::new();
    for _ in 0..number(1..=2) {
        let Some(keeper) = pick(load.replicas.clone()) else { return };
        let old = stored_batches(keeper, load.partition, 0)
            .into_iter()
            .filter(|batch| batch.offsets.end <= old_end);
        let Some(chosen) = pick(old.map(|batch| batch.offsets).filter(|it| !damaged_batches.contains(it)))
        else {
            return;
        };

        for (id, replica) in replicas.iter_mut().filter(|(id, _)| **id != keeper && !one_in(4)) {
            let copies = stored_batches(*id, load.partition, 0);
            if let Some(copy) = copies.iter().find(|batch| batch.offsets == chosen) {
                flip_batch(*id, copy);
                replica.old_damage.push(chosen.clone());
            }
        }
        damaged_batches.push(chosen);
    }
}
