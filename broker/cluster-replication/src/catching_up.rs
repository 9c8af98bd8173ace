//! Catches up the replicas of this broker that are not in sync: one request at a time for each leader, on connections
//! of their own. So gigabytes delay neither the records of replicas that are in sync, nor heartbeats, and a leader that does not
//! answer delays no other.
//!
//! Partitions that have too few replicas in sync come first, and at full speed, since producers wait for them. All others
//! pause for the broker's other writers, like its background work, and keep to the [`Throttle`]s. Without other writers, the next records
//! are fetched while the last ones are flushed. Of several partitions,
//! the leader completes those first that lack the least.
//!
//! The queue `behind` has the partitions to fetch from one leader. A partition that is taken from it is not fetched again
//! until it is added again: by this module, or by the partition itself when its fetched records are flushed.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use chronik_base_clock::steady_ms;
use chronik_base_protocol::ids::{BrokerId, TopicIdPartition};
use chronik_cluster_peer::message::replication::CatchUpRequest;
use chronik_cluster_peer::{PeerError, PeerRequest, PeerResponse};
use chronik_logic_data::flow::pacing::Pressure;
use chronik_logic_data::replication::{Answer, Fetch, Throttle, Window};
use chronik_store_disk::partition::changed::ChangedPartitions;
use chronik_store_disk::partition::replica::{Appended, FetchedBy};
use chronik_store_disk::partition::waiting::Confirmation;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::error::ReplicationError;
use super::{Replication, lock};

/// The partitions in one request. Doubled while the leader answers for all of them, since most have little to fetch.
const PARTITIONS_MIN: usize = 50;
/// The most partitions in one request.
const PARTITIONS_MAX: usize = 2_000;
/// How long to wait for the flush of what was fetched, which holds back everything else that is behind.
const FLUSH_LIMIT: Duration = Duration::from_secs(10);
/// Enough to gather a run of the largest size while another one is written.
const UNFLUSHED_BYTES_MAX: usize = 8 << 20;
/// How often a throttle that is used up is checked.
const THROTTLED_PAUSE: Duration = Duration::from_millis(25);

/// How much to ask of one leader at once, and when to write it.
struct Limits {
    partitions: usize,
    window: Window,
    /// The end of the pacer's pause. The next records are fetched during it, and written after it.
    write_after: Instant,
    /// The records that may not be flushed yet, oldest first.
    unflushed: VecDeque<Unflushed>,
}

/// The records of one partition in one answer.
struct Unflushed {
    bytes: usize,
    flushed: Confirmation,
}

impl Limits {
    /// Waits until at most this many bytes are not flushed.
    async fn wait_for_flushes(&mut self, bytes_max: usize) {
        let mut bytes: usize = self.unflushed.iter().map(|records| records.bytes).sum();
        while bytes > bytes_max
            && let Some(oldest) = self.unflushed.front_mut()
        {
            // After an error, there is nothing to wait for either.
            let _ = (&mut oldest.flushed).await;
            bytes -= oldest.bytes;
            self.unflushed.pop_front();
        }
    }
}

/// The place of a partition in the order of fetching, the lowest first. A request has partitions of one rank only.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Enough other replicas are in sync, so no producer waits for this one.
    can_wait: bool,
    /// Its throttle allows nothing more at the moment.
    is_used_up: bool,
    throttle: Option<Throttle>,
}

/// Fetches records for the replicas that are behind `leader`, whenever there are any. Runs until it is aborted.
pub async fn catch_up(replication: Arc<Replication>, leader: BrokerId) {
    let behind = replication.logs.queues.behind(leader).queue(0).clone();
    let mut limits = Limits {
        partitions: PARTITIONS_MIN,
        window: Window::default(),
        write_after: Instant::now(),
        unflushed: VecDeque::new(),
    };
    loop {
        behind.any().await;
        replication.fetch_behind(leader, &behind, &mut limits).await;
    }
}

impl Replication {
    /// Makes one request for the queued partitions of the lowest [`Rank`], appends the records, and waits until enough is
    /// flushed, or for [`FLUSH_LIMIT`]. Adjusts `limits` for the next request.
    async fn fetch_behind(&self, leader: BrokerId, behind: &Arc<ChangedPartitions>, limits: &mut Limits) {
        let waiting = self.take_by_rank(leader, behind);
        let Some(&(rank, _)) = waiting.first() else { return };
        // If the throttle holds back even the first partition, nothing is fetched for now.
        if rank.is_used_up {
            for (_, id) in waiting {
                behind.add(id);
            }
            sleep(THROTTLED_PAUSE).await;
            return;
        }

        // Partitions that do not get into this request go back into the queue.
        let mut fetches = Vec::new();
        let mut unanswered = HashSet::new();
        for (its_rank, id) in waiting {
            if its_rank != rank || fetches.len() == limits.partitions {
                behind.add(id);
            } else if let Some(fetch) = self
                .logs
                .get(id)
                .and_then(|partition| partition.follower().next_fetch(leader, FetchedBy::CatchingUp))
            {
                fetches.push((id, fetch));
                unanswered.insert(id);
            }
        }
        if fetches.is_empty() {
            return;
        }

        let answers = self.request_catch_up(leader, fetches, limits).await.unwrap_or_else(|why| {
            // A lost connection is in the log already.
            tracing::debug!("replicas cannot catch up with broker {leader}: {why}");
            Vec::new()
        });
        let has_answers = !answers.is_empty();
        for (id, ..) in &answers {
            unanswered.remove(id);
        }

        // The pause after the last write applies only to partitions that no producer waits for.
        if rank.can_wait && limits.write_after > Instant::now() {
            sleep_until(limits.write_after).await;
        }
        let braked_bytes = self.braked_bytes(&answers, FetchedBy::CatchingUp);
        self.logs.disk.flow.brake.admit_catching_up(braked_bytes as u64).await;

        let started = Instant::now();
        let written = self.append_fetched(leader, answers, rank.throttle, behind, limits);

        limits.partitions =
            if unanswered.is_empty() { (limits.partitions * 2).min(PARTITIONS_MAX) } else { PARTITIONS_MIN };
        // If the leader has answered for some partitions, the others probably did not fit, and are asked for again at once.
        // Without any answer, they are retried after a pause.
        for id in unanswered {
            if has_answers {
                behind.add(id);
            } else {
                behind.add_later(id);
            }
        }

        if !written.is_empty() {
            self.make_room(rank, started, limits).await;
        }
        for id in written {
            behind.add(id);
        }
    }

    /// Waits until more may be fetched after a write that began at `started`, and sets the pause before the next one.
    async fn make_room(&self, rank: Rank, started: Instant, limits: &mut Limits) {
        let pacer = self.logs.disk.wal.pacer();
        let has_other_writers = pacer.has_foreground();
        let ahead_bytes =
            if has_other_writers { 0 } else { UNFLUSHED_BYTES_MAX.min(2 * self.window_bytes_max()) };
        let _ = timeout(FLUSH_LIMIT, limits.wait_for_flushes(ahead_bytes)).await;

        if rank.can_wait && has_other_writers {
            let worked = started.elapsed();
            // The pacer's pause includes those of other background work. It is cut to the time of this work, since a replica
            // must catch up faster than its leader's log grows.
            limits.write_after =
                Instant::now() + pacer.pause_after(worked, Pressure::CATCHING_UP).min(worked);
        }
    }

    /// Empties the queue. Returns those of its partitions that are still behind this leader, in the order of fetching.
    fn take_by_rank(&self, leader: BrokerId, behind: &ChangedPartitions) -> Vec<(Rank, TopicIdPartition)> {
        let image = self.metadata.image();
        let throttles = {
            let mut throttles = lock(&self.throttles);
            throttles.refill(&image, steady_ms());
            throttles.clone()
        };

        let mut waiting = Vec::new();
        for id in behind.take() {
            let Some(partition) = self.logs.get(id) else { continue };
            if let Some((its_leader, is_urgent)) = partition.follower().is_behind()
                && its_leader == leader
            {
                let throttle = Throttle::of_follower(&image, id);
                let rank = Rank { can_wait: !is_urgent, is_used_up: !throttles.allows(throttle), throttle };
                waiting.push((rank, id));
            }
        }
        waiting.sort_unstable();
        waiting
    }

    /// Appends the leader's answers, and charges them to `throttle`. Returns the partitions that have got records.
    fn append_fetched(
        &self,
        leader: BrokerId,
        answers: Vec<(TopicIdPartition, u64, Answer)>,
        throttle: Option<Throttle>,
        behind: &Arc<ChangedPartitions>,
        limits: &mut Limits,
    ) -> Vec<TopicIdPartition> {
        let mut written = Vec::new();
        for (id, _, answer) in answers {
            let bytes = answer.record_bytes();
            lock(&self.throttles).spend(throttle, bytes);
            let Some(partition) = self.logs.get(id) else { continue };
            match partition.follower().fetch_answered(answer) {
                Ok(Appended::Records) => {
                    written.push(id);
                    let flushed = partition.follower().until_flushed();
                    limits.unflushed.extend(flushed.map(|flushed| Unflushed { bytes, flushed }));
                }
                Ok(Appended::NothingToWaitFor | Appended::Mismatch) => {}
                Err(why) => {
                    tracing::warn!(
                        partition = partition.name(),
                        "the partition cannot be replicated from broker {leader}: {why}"
                    );
                    behind.add_later(id);
                }
            }
        }
        written
    }

    async fn request_catch_up(
        &self,
        leader: BrokerId,
        fetches: Vec<(TopicIdPartition, Fetch)>,
        limits: &mut Limits,
    ) -> Result<Vec<(TopicIdPartition, u64, Answer)>, ReplicationError> {
        let request = CatchUpRequest {
            broker_epoch: self.own_epoch()?,
            fetches,
            bytes_max: self.asked_bytes(limits.window),
        };

        // After a failure, perhaps because the network has become too slow for it, the window is reset.
        let mut window = std::mem::take(&mut limits.window);
        let asked = Instant::now();
        let PeerResponse::Replicated(answers) =
            self.peers.call(leader, PeerRequest::CatchUp(request)).await?
        else {
            return Err(PeerError::UnexpectedAnswer.into());
        };

        window.answered(answers.record_bytes(), asked.elapsed(), || self.round_trips.to(leader, &self.peers));
        limits.window = window;
        Ok(answers.answers)
    }
}
