//! Repairs damaged segments with the records of other replicas or of the tier, while the partition is served and stays in sync.
//!
//! A read, the cleaner or the scrub reports a partition. Its suspect segments are verified, and the damaged ones are
//! [rewritten](rewrite) with batches from a [`Source`]. One partition is repaired at a time.

pub(super) mod new_files;
mod rewrite;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::Offset;
use rewrite::Rewrite;

use super::scrub::{log_damage, verify_segment};
use crate::metrics::ScrubMetrics;
use crate::partition::disk::Disk;
use crate::partition::repair::RepairFailure;
use crate::partition::repair::source::Source;
use crate::partition::{Partition, PartitionMap};
use crate::segments::Change;

/// For this long, a repair that fails is tried every second, and consumers wait for it.
const FAST_RETRY_PERIOD: Duration = Duration::from_secs(5);
/// How often all remaining damage is tried: another replica may be available by then.
const RETRY_ALL_EVERY: Duration = Duration::from_secs(30);

/// Repairs the partitions of a broker, until it is dropped.
pub async fn run(disk: Arc<Disk>, partitions: Arc<PartitionMap>) {
    let reported = &disk.repairs.due;
    let mut retries = tokio::time::interval(RETRY_ALL_EVERY);
    retries.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        let find = |id| partitions.load().get(&id).cloned();
        let due: Vec<Arc<Partition>> = tokio::select! {
            () = reported.any() => reported.take().into_iter().filter_map(find).collect(),
            _ = retries.tick() => partitions.load().values().cloned().collect(),
        };

        let disk = disk.clone();
        let partitions = partitions.clone();
        // An error means that the broker is stopping.
        let _ = tokio::task::spawn_blocking(move || repair_due(&disk, &partitions, due)).await;
    }
}

/// Tries to repair those of the `due` partitions that need it, and takes stock of the remaining damage. Blocks.
pub(super) fn repair_due(disk: &Disk, partitions: &PartitionMap, mut due: Vec<Arc<Partition>>) {
    let metrics = &disk.metrics.scrub;
    due.retain(|partition| !partition.integrity().is_healthy());
    for partition in &due {
        attempt(partition, metrics);
    }

    // Retention may have removed the damage.
    let all = partitions.load_full();
    let failing: Vec<_> = disk.repairs.failures().keys().copied().collect();
    for id in failing {
        if all.get(&id).is_none_or(|partition| partition.integrity().is_healthy()) {
            disk.repairs.failures().remove(&id);
        }
    }

    let damaged: usize = all.values().map(|partition| partition.integrity().damaged_count()).sum();
    metrics.damaged_segments.set(i64::try_from(damaged).unwrap_or(i64::MAX));
}

/// Tries to repair a partition, and decides when to try again.
fn attempt(partition: &Arc<Partition>, metrics: &ScrubMetrics) {
    let id = partition.id;
    let repairs = &partition.disk.repairs;
    if Source::all(partition).is_empty() || !partition.is_open() {
        return;
    }

    let Err(why) = repair(partition, metrics) else {
        repairs.failures().remove(&id);
        if !partition.integrity().is_healthy() {
            repairs.due.add_later(id);
        }
        return;
    };

    metrics.repair_failures.inc();
    let failure = *repairs.failures().entry(id).or_insert(RepairFailure::FailingSince(Instant::now()));
    match failure {
        RepairFailure::FailingSince(since) if since.elapsed() < FAST_RETRY_PERIOD => {
            repairs.due.add_later(id)
        }
        RepairFailure::FailingSince(_) => {
            repairs.failures().insert(id, RepairFailure::Reported);
            tracing::warn!(
                partition = partition.name(),
                "the repair of a segment failed and will be retried: {why}"
            );
            partition.integrity().visit_damage(|path, damaged| log_damage(partition, path, damaged));
        }
        RepairFailure::Reported => {}
    }
}

/// Verifies the suspect segments, and repairs the damaged ones. Repairs nothing while the cleaner is rewriting segments.
fn repair(partition: &Partition, metrics: &ScrubMetrics) -> io::Result<()> {
    let mut result = Ok(());
    let suspects = partition.integrity().close_suspects();
    for base in suspects {
        result = result.and(verify_suspect(partition, base, metrics));
    }

    let Some(_claim) = partition.segment_files().claim() else { return result };
    let damage = partition.integrity().damage();
    for (state, damaged) in damage {
        // The repair of another segment may have replaced this one, too.
        if partition.segment_files().has(&state) {
            result = result.and(Rewrite::new(partition, metrics).repair(&state, &damaged));
        }
    }
    result
}

/// Repairs one closed segment of a fenced partition, whose other damage has to stay where it is.
pub(super) fn repair_fenced(partition: &Partition, base: Offset) -> io::Result<()> {
    let metrics = &partition.disk.metrics.scrub;
    verify_segment(partition, base, metrics, &mut |_| check_running(partition))?;

    let _claim = partition.segment_files().claim().ok_or_else(|| io::Error::other("its files are in use"))?;
    let damage = partition.integrity().damage().into_iter().find(|(state, _)| state.base_offset == base);
    damage.map_or(Ok(()), |(state, damaged)| Rewrite::new(partition, metrics).repair(&state, &damaged))
}

fn verify_suspect(partition: &Partition, base: Offset, metrics: &ScrubMetrics) -> io::Result<()> {
    let change = verify_segment(partition, base, metrics, &mut |_| check_running(partition))?;
    if change == Change::None && !partition.integrity().is_damaged(base) {
        let partition = partition.name();
        tracing::warn!(partition, "a read of the segment at offset {base} failed, but its file is intact");
    }
    Ok(())
}

pub(super) fn check_running(partition: &Partition) -> io::Result<()> {
    if partition.disk.scrub_stop.wait(Duration::ZERO) {
        Err(io::Error::other("the broker is shutting down"))
    } else {
        Ok(())
    }
}
