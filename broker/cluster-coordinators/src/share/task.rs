//! The task of a share-partition: loads its state, stores its changes, and expires its record locks.
//!
//! The *window* has the state of the records in flight. Each successful write of it renews the leader's [`LEASE`], without
//! which no records are delivered.

use std::sync::Arc;
use std::time::Duration;

use chronik_base_clock::{now_ms, steady_ms};
use chronik_base_logging::LineLimit;
use chronik_base_protocol::ids::{LeaderEpoch, Offset, Uuid};
use chronik_logic_coordinators::share::ShareKey;
use chronik_logic_coordinators::share::config::ShareConfig;
use chronik_logic_coordinators::share::state::{NO_WRITER, StateRequest, StateResponse, Stored};
use chronik_logic_coordinators::share::window::Window;
use chronik_logic_data::metadata::config::groups::OffsetReset;
use chronik_store_disk::handle::PartitionHandle;
use kafka_protocol::error::ResponseError;
use tokio::time::{Instant, sleep};

use super::partition::LEASE;
use super::{SharePartition, Shares, dead_letters};

/// The pause between two attempts to load or to write.
const RETRY: Duration = Duration::from_millis(100);
/// How often a state that does not exist is requested. Each end of a task makes the waiting fetches try all their
/// partitions again.
const LOAD_ATTEMPTS: u32 = 7;
/// The number of earlier leader epochs in each snapshot. A leader that has none of them delivers its whole log again.
const EPOCHS_STORED: usize = 16;
/// The longest pause between two checks for expired locks. No lock is shorter.
const CHECK_MS: i64 = 1_000;
const UNLOAD_AFTER: Duration = Duration::from_secs(30);
/// Shorter failures, such as the election of a coordinator, are not logged.
const WARN_AFTER: Duration = Duration::from_secs(10);

static WARNINGS: LineLimit = LineLimit::new();

/// Ends when the share-partition is unused, or another leader has it. The next fetch opens a new one.
pub(super) async fn run(shares: Arc<Shares>, partition: Arc<SharePartition>) {
    let work = async {
        let Some(stored) = load(&shares, &partition).await else { return sleep(RETRY).await };
        partition.state().window = Some(Window::new(&stored.snapshot));
        tokio::select! {
            () = write(&shares, &partition, stored) => {}
            () = dead_letters::run(&shares, &partition) => {}
        }
    };
    tokio::select! {
        () = work => {}
        () = expire_locks(&shares, &partition) => {}
    }
    shares.remove(&partition);
    partition.state().window = None;
    partition.stored.send_replace(None);
    partition.listeners.wake();
}

/// Repeats a request while its coordinator is not available.
async fn request_with_retries<T>(
    shares: &Shares,
    partition: &SharePartition,
    mut next: impl FnMut() -> Option<(StateRequest, T)>,
) -> Option<(Result<StateResponse, ResponseError>, T)> {
    let began = Instant::now();
    loop {
        let (request, context) = next()?;
        match shares.store.call(request).await {
            Err(ResponseError::CoordinatorNotAvailable) => sleep(RETRY).await,
            result => return Some((result, context)),
        }

        let line = || {
            format!(
                "share group {:?} gets no records while its partition of __share_group_state cannot be \
                 written",
                partition.key.group
            )
        };
        if began.elapsed() >= WARN_AFTER
            && let Some(line) = WARNINGS.admit(line)
        {
            tracing::warn!("{line}");
        }
    }
}

/// Takes the stored state over, and fits it to this leader's log. `None` if that fails, or the leader has changed.
async fn load(shares: &Shares, partition: &SharePartition) -> Option<Stored> {
    let log = &*partition.log;
    // The log gets its role a moment after the metadata has changed. Until then it does not know its epochs.
    while log.offsets().leader_epoch != partition.epoch {
        sleep(RETRY / 10).await;
    }

    let mut stored = take_over(shares, partition).await?;
    if stored.snapshot.start < 0 {
        // The group has not read this partition yet.
        let reset = ShareConfig::of(&shares.metadata.image(), &partition.key.group).reset;
        stored.snapshot.start = first_offset(log, reset).await?;
    } else if stored.leader_epoch != NO_WRITER && stored.leader_epoch != partition.epoch {
        // Another leader has written it. Its log may have had other records, and its lease may still last.
        stored.snapshot.truncate(stored.agreed_end(|epoch| log.end_offset_for_epoch(epoch))?);
        sleep(LEASE).await;
    }
    stored.snapshot.truncate(log.offsets().log_end);

    let epoch_start = start_of(log, partition.epoch);
    let earlier_epochs = epochs_before(log, epoch_start);
    // The epochs read from the log are valid only while it is still the leader.
    (log.offsets().leader_epoch == partition.epoch).then_some(Stored {
        leader_epoch: partition.epoch,
        epoch_start,
        earlier_epochs,
        ..stored
    })
}

fn start_of(log: &dyn PartitionHandle, epoch: LeaderEpoch) -> Offset {
    log.end_offset_for_epoch(LeaderEpoch(epoch.0 - 1)).map_or(0, |(_, end)| end)
}

/// The last epochs of the log below `offset`, with their ends, the newest first. With them, the next leader finds how far its log
/// agrees with this one.
fn epochs_before(log: &dyn PartitionHandle, offset: Offset) -> Vec<(LeaderEpoch, Offset)> {
    let ending_at = |end: Offset| Some((log.epoch_at(end - 1)?, end));
    let previous = |&(epoch, end): &(LeaderEpoch, Offset)| {
        ending_at(start_of(log, epoch)).filter(|(_, earlier)| *earlier < end)
    };
    std::iter::successors(ending_at(offset), previous).take(EPOCHS_STORED).collect()
}

/// A request to load the state. The state epoch is random, so that none repeats after the state was deleted. Each attempt has its
/// own, or an attempt that arrives after a reset would let this leader write its old window again.
fn load_request(key: &ShareKey, leader_epoch: LeaderEpoch) -> StateRequest {
    let state_epoch = Uuid::new_v4().as_fields().0.cast_signed() & i32::MAX | 1;
    StateRequest::Load { key: key.clone(), leader_epoch, state_epoch }
}

/// Asks for the stored state. If the group has none, it may be created in a moment.
async fn take_over(shares: &Shares, partition: &SharePartition) -> Option<Stored> {
    for attempt in 0..LOAD_ATTEMPTS {
        let (result, ()) = request_with_retries(shares, partition, || {
            Some((load_request(&partition.key, partition.epoch), ()))
        })
        .await?;
        partition.state().is_unknown = result == Err(ResponseError::UnknownTopicOrPartition);
        match result {
            Ok(StateResponse::Loaded(stored)) => return Some(stored),
            Err(ResponseError::UnknownTopicOrPartition) => sleep(RETRY * (1 << attempt.min(3))).await,
            _ => break,
        }
    }
    None
}

async fn first_offset(log: &dyn PartitionHandle, reset: OffsetReset) -> Option<Offset> {
    let end = log.offsets().high_watermark;
    Some(match reset {
        OffsetReset::Earliest => log.committed_start(),
        OffsetReset::Latest => end,
        OffsetReset::ByDuration { ms } => log
            .offset_for_timestamp(now_ms().saturating_sub(ms).max(0), end)
            .await
            .ok()?
            .map_or(end, |found| found.offset),
    })
}

/// Stores the window, with one write in flight; changes in the meantime go into the next. Ends when a write is refused.
async fn write(
    shares: &Shares,
    partition: &SharePartition,
    Stored { state_epoch, mut sequence, leader_epoch, epoch_start, earlier_epochs, .. }: Stored,
) {
    let mut slow_since: Option<Instant> = None;
    loop {
        // Each attempt takes the newest window, and notes its version and when it was sent.
        let next = || {
            let (snapshot, version) =
                partition.state().window.as_ref().map(|window| (window.snapshot(), window.version()))?;
            sequence = sequence.wrapping_add(1);
            let state = Stored {
                state_epoch,
                sequence,
                leader_epoch,
                epoch_start,
                earlier_epochs: earlier_epochs.clone(),
                snapshot,
            };
            Some((StateRequest::Write { key: partition.key.clone(), state }, (version, Instant::now())))
        };
        let Some((Ok(_), (version, sent))) = request_with_retries(shares, partition, next).await else {
            return;
        };

        // A write that takes longer than the lease that it gives is of no use to fetches.
        if sent.elapsed() >= LEASE {
            if slow_since.get_or_insert(sent).elapsed() >= WARN_AFTER {
                warn_of_slow_writes(partition);
            }
        } else {
            slow_since = None;
        }

        // The lease counts from the sending, since a successor may have taken over at any time after it.
        let was_needed = {
            let mut state = partition.state();
            state.lease_until = sent + LEASE;
            std::mem::take(&mut state.needs_lease)
        };
        partition.stored.send_replace(Some(version));
        if was_needed {
            partition.listeners.wake();
        }

        // The next write is due when the window has changed, or the lease has to be renewed.
        let is_current = || {
            let state = partition.state();
            !state.needs_lease && state.window.as_ref().is_some_and(|window| window.version() == version)
        };
        while is_current() {
            partition.write_needed.notified().await;
        }
    }
}

fn warn_of_slow_writes(partition: &SharePartition) {
    let group = &partition.key.group;
    let line = || {
        format!(
            "share group {group:?} gets no records while writes to __share_group_state take over {LEASE:?}"
        )
    };
    if let Some(line) = WARNINGS.admit(line) {
        tracing::warn!("{line}");
    }
}

/// Releases records whose locks have expired. Ends when the share-partition is not needed any more.
async fn expire_locks(shares: &Shares, partition: &SharePartition) {
    while shares.led(partition.key.partition).is_ok_and(|led| led.leader_epoch == partition.epoch) {
        let now_ms = steady_ms();
        let stored = *partition.stored.borrow();
        let (expiry_ms, is_idle) = {
            let state = partition.state();
            let is_settled =
                |window: &Window| stored == Some(window.version()) && window.archiving().next().is_none();
            let is_idle =
                state.used.elapsed() >= UNLOAD_AFTER && state.window.as_ref().is_none_or(is_settled);
            (state.window.as_ref().and_then(Window::next_expiry_ms), is_idle)
        };

        match expiry_ms {
            None if is_idle => return,
            Some(at_ms) if at_ms <= now_ms => {
                let config = ShareConfig::of(&shares.metadata.image(), &partition.key.group);
                partition.change(&config, |window| window.release(&config, |_, until_ms| until_ms <= now_ms));
            }
            _ => {
                let pause_ms = expiry_ms.map_or(CHECK_MS, |at_ms| CHECK_MS.min(at_ms - now_ms));
                sleep(Duration::from_millis(pause_ms.unsigned_abs())).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::TopicIdPartition;
    use chronik_logic_controller::testing::{brokers, topic, with_topics};
    use chronik_logic_coordinators::share::state::Shard;

    use super::*;

    #[test]
    fn a_late_attempt_to_load_does_not_undo_a_reset() {
        let (image, mut shard) = (with_topics(&brokers(1), &[topic("t", 1)]), Shard::default());
        let partition = TopicIdPartition { topic_id: image.topic("t").unwrap().id, partition: 0 };
        let key = ShareKey { group: "g".into(), partition };
        let reset = |start| StateRequest::Alter { group: "g".into(), starts: vec![(partition, start)] };
        shard.metadata(Arc::new(image));
        shard.handle(0, reset(9));
        let [late, repeated] = [(); 2].map(|()| load_request(&key, LeaderEpoch(0)));
        let StateResponse::Loaded(old) = shard.handle(0, repeated) else { panic!("not loaded") };
        shard.handle(0, reset(0));
        shard.handle(0, late);
        let written = shard.handle(0, StateRequest::Write { key, state: Stored { sequence: 1, ..old } });
        assert_eq!(written, StateResponse::Failed(ResponseError::FencedStateEpoch.code()));
    }
}
