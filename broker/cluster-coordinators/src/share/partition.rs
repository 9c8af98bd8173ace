//! A share-partition at its leader, in one leader epoch: members acquire and acknowledge records here.
//!
//! A *share-partition* is one partition as one share group reads it. Its *window* has the state of the records in flight.
//! To *acquire* records is to lock them for one member, which needs the leader's [`LEASE`].

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use chronik_base_clock::steady_ms;
use chronik_base_protocol::ids::{LeaderEpoch, Offset};
use chronik_base_protocol::record_batch::{Batches, Crc};
use chronik_base_threads::{BoxFuture, lock};
use chronik_cluster_monitoring::metrics::ShareMetrics;
use chronik_logic_coordinators::share::ShareKey;
use chronik_logic_coordinators::share::config::ShareConfig;
use chronik_logic_coordinators::share::window::{Batch, Delivery, Demand, Window};
use chronik_logic_data::log::FirstBatch;
use chronik_logic_data::simulated_bug;
use chronik_store_disk::handle::{Offsets, PartitionHandle};
use chronik_store_disk::partition::{Listeners, ReadBytes, ReadError, Rest};
use futures::FutureExt;
use kafka_protocol::error::ResponseError;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

/// A leader delivers records only for this long after it has sent a state write that succeeded, and a new leader waits as long.
/// So a leader that was replaced without knowing it delivers no record whose acknowledgement its successor has confirmed.
pub const LEASE: Duration = Duration::from_millis(500);
/// While there is nothing to deliver, the lease is renewed this often, to learn whether the state was reset.
const IDLE_RENEWAL: Duration = Duration::from_secs(60);
/// How long a fetch waits for its turn. A fetch that keeps the turn longer may belong to a blocked connection.
const TURN_LIMIT: Duration = Duration::from_millis(50);
/// The maximum number of reads with which a fetch gets past markers and aborted records before it lets others have their turn.
const READS_MAX: usize = 32;

pub struct SharePartition {
    pub(super) key: ShareKey,
    pub(super) epoch: LeaderEpoch,
    pub log: Arc<dyn PartitionHandle>,
    /// Woken when records that are in the log already can be acquired.
    pub listeners: Listeners,
    state: Mutex<State>,
    /// The window's version that is committed; `None` when the share-partition is closed.
    pub(super) stored: watch::Sender<Option<u64>>,
    /// Notified when there is something to store, or the lease is needed.
    pub(super) write_needed: Notify,
    /// One fetch reads at a time, or all would read the same records.
    turn: tokio::sync::Mutex<()>,
    metrics: ShareMetrics,
}

pub(super) struct State {
    /// `None` unless it is loaded.
    pub window: Option<Window>,
    /// The group has no state for this partition.
    pub is_unknown: bool,
    pub lease_until: Instant,
    pub needs_lease: bool,
    pub used: Instant,
    /// The average record size in the last read, from which the size of the next read is estimated.
    bytes_per_offset: usize,
}

/// What a fetch from a share-partition may return and do.
#[derive(Clone, Copy, Debug)]
pub struct FetchLimits {
    /// If fewer bytes are left before the readable end of the log, no records are acquired, so that the request can wait
    /// for more.
    pub min_bytes: usize,
    /// For all batches together.
    pub max_bytes: usize,
    /// Whether a renewal is requested if the [`LEASE`] has ended. Each renewal is a write of the state, so this is off
    /// when the request already waits for the maximum number of them.
    pub may_renew_lease: bool,
}

/// The result of a fetch from a share-partition.
#[derive(Default)]
pub struct Fetched {
    /// Whole batches, of which the member must use only the acquired records.
    pub batches: Vec<Bytes>,
    pub acquired: Vec<Delivery>,
    /// Bytes that were not delivered because they are fewer than the fetch's minimum.
    pub withheld: usize,
    /// The size of the first batch, if it exceeds the limit.
    pub oversized_batch: Option<usize>,
    /// There are records, but the lease has to be renewed first.
    pub awaits_lease: bool,
    /// Resolves when another attempt may get more. Set if neither the log nor the listeners will signal that.
    pub pending: Option<BoxFuture<'static, ()>>,
}

impl Fetched {
    pub fn bytes(&self) -> usize {
        self.batches.iter().map(Bytes::len).sum()
    }

    /// Whether all acquired records are below this offset.
    fn ends_before(&self, offset: Offset) -> bool {
        self.acquired.last().is_none_or(|last| last.offsets.end <= offset)
    }
}

impl SharePartition {
    pub(super) fn new(
        key: ShareKey,
        epoch: LeaderEpoch,
        log: Arc<dyn PartitionHandle>,
        metrics: ShareMetrics,
    ) -> SharePartition {
        let now = Instant::now();
        let state = State {
            window: None,
            is_unknown: false,
            lease_until: now,
            needs_lease: true,
            used: now,
            bytes_per_offset: 128,
        };
        SharePartition {
            key,
            epoch,
            log,
            listeners: Listeners::default(),
            state: Mutex::new(state),
            stored: watch::Sender::new(Some(0)),
            write_needed: Notify::new(),
            turn: tokio::sync::Mutex::default(),
            metrics,
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Changes the window, has that stored, and wakes the fetches that may get something now. `None` unless it is loaded.
    pub fn change<T>(&self, config: &ShareConfig, change: impl FnOnce(&mut Window) -> T) -> Option<T> {
        let mut state = self.state();
        let window = state.window.as_mut()?;
        let next = |window: &Window| window.next_offset(config).unwrap_or(Offset::MAX);
        let version = window.version();
        let next_before = next(window);
        let result = change(window);
        self.metrics.count(window.take_counts());
        if window.version() != version {
            self.write_needed.notify_one();
        }
        if next(window) < next_before {
            self.listeners.wake();
        }
        Some(result)
    }

    /// Resolves when this version of the window is committed.
    ///
    /// # Errors
    /// If the share-partition is closed before.
    pub async fn until_stored(&self, version: u64) -> Result<(), ResponseError> {
        let is_over = |stored: &Option<u64>| {
            simulated_bug!(ShareAckBeforeCommit => return true);
            stored.is_none_or(|stored| stored >= version)
        };
        let stored = self.stored.subscribe().wait_for(is_over).await.ok().and_then(|stored| *stored);
        stored.map(drop).ok_or(ResponseError::NotLeaderOrFollower)
    }

    /// Acquires records within the `limits`, and lowers `demand` by their number. If there are records but the [`LEASE`]
    /// has ended, the result has `awaits_lease`.
    ///
    /// # Errors
    /// If the group does not read this partition, or the log cannot be read.
    pub async fn fetch(
        &self,
        demand: &mut Demand,
        config: &ShareConfig,
        limits: FetchLimits,
    ) -> Result<Fetched, ResponseError> {
        let FetchLimits { min_bytes, max_bytes, may_renew_lease } = limits;

        // Fetches take turns, or all would read the same records. The one that has the turn may belong to a blocked
        // connection, so after the time limit, this one goes on without it.
        let _turn = timeout(TURN_LIMIT, self.turn.lock()).await;
        if self.state().is_unknown {
            return Err(ResponseError::UnknownTopicOrPartition);
        }

        let mut fetched = Fetched::default();
        // The size of the next batch, if the last read was too small for it.
        let mut first_batch_bytes = 0;
        for _ in 0..READS_MAX {
            let offsets = self.log.offsets();
            let end = readable_end(&offsets, config);
            let has_nothing = fetched.acquired.is_empty();
            if demand.records <= 0 || !has_nothing && fetched.bytes() >= max_bytes {
                return Ok(fetched);
            }

            // Clients need the offsets in order, although earlier ones may have been released meanwhile.
            let next = self.next_read(config, end).filter(|(from, _)| fetched.ends_before(*from));
            let Some((from, bytes_per_offset)) = next else { return Ok(fetched) };
            let has_lease = if may_renew_lease { self.check_or_renew_lease() } else { self.has_lease() };
            if !has_lease {
                return Ok(Fetched { awaits_lease: true, ..fetched });
            }

            // No more is read than the member can probably acquire.
            let estimate = bytes_per_offset.saturating_mul(demand.records.min(config.window) as usize);
            let useful = estimate.max(min_bytes).max(first_batch_bytes);
            let limit = useful.min(max_bytes.saturating_sub(fetched.bytes()));
            let mut reading = self.read(from, end, limit, config);
            // Records before `local_start` are only in the tier, and are used now only if they are cached.
            let result = if from >= offsets.local_start {
                reading.await
            } else if let Some(cached) = (&mut reading).now_or_never() {
                cached
            } else {
                // Other partitions and members do not wait for the tier.
                return Ok(Fetched { pending: Some(reading.map(drop).boxed()), ..fetched });
            };

            // An oversized batch or an error is reported only if nothing was acquired: the member must get what is locked
            // for it.
            let read = match result {
                Ok(read) if !read.is_empty() => read,
                Ok(ReadBytes { rest: Rest::TooLarge(bytes), .. }) if has_nothing => {
                    if bytes > max_bytes {
                        return Ok(Fetched { oversized_batch: Some(bytes), ..fetched });
                    }
                    first_batch_bytes = bytes;
                    continue;
                }
                Err(e) if has_nothing && !is_temporary(&e) => {
                    return Err(e.respond(self.key.partition, Some(from)));
                }
                Ok(_) | Err(_) => return Ok(fetched),
            };
            first_batch_bytes = 0;

            let (batches, bytes) = split(&read);
            let read_end = batches.last().map_or(from, |batch| batch.offsets.end);
            // The read has reached the end of the log with too few bytes, so its records are not acquired yet.
            if has_nothing && read.len() < min_bytes && read_end >= end {
                return Ok(Fetched { withheld: read.len(), ..fetched });
            }

            let covered: i64 = batches.iter().map(|batch| batch.offsets.end - batch.offsets.start).sum();
            self.state().bytes_per_offset = read.len().div_ceil(covered.max(1) as usize);
            self.acquire(from, &batches, bytes, demand, config, &mut fetched);
        }
        // All reads are used up, but there may be more records. The caller may try again as soon as other tasks have run.
        Ok(Fetched { pending: Some(tokio::task::yield_now().boxed()), ..fetched })
    }

    /// A read at the group's isolation level. It borrows nothing, so that a download can outlast the fetch.
    fn read(
        &self,
        from: Offset,
        end: Offset,
        bytes_max: usize,
        config: &ShareConfig,
    ) -> BoxFuture<'static, Result<ReadBytes, ReadError>> {
        let log = self.log.clone();
        let reads_committed = config.reads_committed;
        Box::pin(async move {
            if reads_committed {
                log.read_committed(from, end, bytes_max, FirstBatch::IfItFits).await
            } else {
                log.read(from, end, bytes_max, FirstBatch::IfItFits).await
            }
        })
    }

    /// Where to read, if there is something below `end` to deliver, and the size of a record.
    fn next_read(&self, config: &ShareConfig, end: Offset) -> Option<(Offset, usize)> {
        let start = self.log.committed_start();
        let from = self.change(config, |window| {
            window.advance(start);
            window.next_offset(config)
        });
        let from = from.flatten().filter(|from| *from < end);
        if from.is_none() && self.state().lease_until.elapsed() >= IDLE_RENEWAL {
            self.renew_lease();
        }
        Some((from?, self.state().bytes_per_offset))
    }

    fn has_lease(&self) -> bool {
        Instant::now() < self.state().lease_until
    }

    /// Returns whether the lease is valid now, and requests a renewal if it is not.
    fn check_or_renew_lease(&self) -> bool {
        let has_lease = self.has_lease();
        if !has_lease {
            self.renew_lease();
        }
        has_lease
    }

    /// Renews the lease if it has ended and there are records to deliver. Returns whether a renewal is needed.
    pub fn prepare(&self, config: &ShareConfig) -> bool {
        let end = readable_end(&self.log.offsets(), config);
        self.next_read(config, end).is_some() && !self.check_or_renew_lease()
    }

    /// Resolves when this broker has the lease, or the share-partition is closed, as after a reset.
    pub async fn until_leased(&self) {
        let mut stored = self.stored.subscribe();
        while !self.check_or_renew_lease() && self.stored.borrow().is_some() {
            // This partition has the sender.
            let _ = stored.changed().await;
        }
    }

    /// Requests a write of the state, after which the listeners are woken. If the state was reset or deleted meanwhile,
    /// it is loaded again.
    pub(super) fn renew_lease(&self) {
        if !std::mem::replace(&mut self.state().needs_lease, true) {
            self.write_needed.notify_one();
        }
    }

    /// Locks records of these batches for the member, and adds the `bytes` of the batches that have some to `fetched`.
    fn acquire(
        &self,
        from: Offset,
        batches: &[Batch],
        bytes: Vec<Bytes>,
        demand: &mut Demand,
        config: &ShareConfig,
        fetched: &mut Fetched,
    ) {
        // The read may have taken long.
        if !self.check_or_renew_lease() {
            return;
        }

        let acquired =
            self.change(config, |window| window.acquire(from, batches, demand, config, steady_ms()));
        let acquired = acquired.unwrap_or_default();

        // A batch may have been added for earlier records of it.
        let sent_end = fetched.acquired.last().map(|last| last.offsets.end);
        for (batch, bytes) in batches.iter().zip(bytes) {
            let next = acquired
                .get(acquired.partition_point(|delivery| delivery.offsets.end <= batch.offsets.start));
            let is_sent = sent_end.is_some_and(|end| batch.offsets.start < end);
            if !is_sent && next.is_some_and(|delivery| delivery.offsets.start < batch.offsets.end) {
                fetched.batches.push(bytes);
            }
        }
        fetched.acquired.extend(acquired);
    }
}

/// Whether a later fetch may succeed. A deletion that is not committed yet is out of range, too.
fn is_temporary(error: &ReadError) -> bool {
    matches!(error, ReadError::Repairing | ReadError::TierUnavailable | ReadError::OutOfRange { .. })
}

/// The offset up to which the group may read, by its isolation level.
fn readable_end(offsets: &Offsets, config: &ShareConfig) -> Offset {
    if config.reads_committed { offsets.last_stable } else { offsets.high_watermark }
}

fn split(read: &ReadBytes) -> (Vec<Batch>, Vec<Bytes>) {
    let all = read.pieces.iter().flat_map(|piece| {
        Batches::new(piece, Crc::Skip)
            .flatten()
            .map(|(header, range)| (Batch::of(&header, &read.aborted), piece.slice(range)))
    });
    all.unzip()
}
