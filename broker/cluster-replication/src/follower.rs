//! Follows the partitions that one other broker leads, with a task for each replica fetcher.
//! [`super::catching_up`] fetches those that are behind.
//!
//! Mostly, two requests are under way. The leader answers one as soon as it has records, and the next one reports what
//! was flushed of earlier ones. So records keep coming while others are being flushed.
//!
//! A *session* is a series of numbered requests of one fetcher. A *stream* is a partition that was asked for in the session:
//! the leader keeps sending its new records without being asked again, until the follower drops it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, ByPartition, LeaderEpoch, Offset, TopicIdPartition, Uuid};
use chronik_base_threads::BoxFuture;
use chronik_cluster_peer::message::replication::{ReplicateRequest, ReplicateResponse};
use chronik_cluster_peer::{PeerError, PeerRequest, PeerResponse};
use chronik_logic_data::replication::Fetcher;
use chronik_logic_data::replication::{Answer, Credit, Window};
use chronik_store_disk::partition::changed::ChangedPartitions;
use chronik_store_disk::partition::replica::fetchers::FetcherQueues;
use chronik_store_disk::partition::replica::{Appended, FetchedBy};
use futures::StreamExt;
use futures::stream::FuturesOrdered;
use tokio::time::{Instant, sleep};

use super::Replication;
use super::error::ReplicationError;

/// The pause after a failed request.
const RETRY: Duration = Duration::from_millis(100);
/// How long an answer may take in addition to the time for which the leader waits for records.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// The most requests under way. More than the leader keeps waiting, so that a flush can be reported at once.
const REQUESTS_MAX: usize = 4;
/// How often a follower that waits for its disk shows that it is alive. Its leader pauses producers only for a moment after
/// each request.
const BRAKED_REQUEST_EVERY: Duration = Duration::from_millis(250);

/// A response, and the time since its request was sent.
type TimedResponse = (ReplicateResponse, Duration);

#[derive(Default)]
struct Session {
    id: Uuid,
    fetcher: Fetcher,
    /// The number of the next request.
    next: u64,
    streams: ByPartition<Stream>,
    answers: FuturesOrdered<BoxFuture<'static, Result<TimedResponse, ReplicationError>>>,
    window: Window,
    unflushed: VecDeque<Unflushed>,
    unflushed_bytes: usize,
    /// The most that the partition of any of these records allows, if that is more than the window. The fetchers share it.
    unflushed_bytes_max: usize,
    credit: Credit,
    /// Whether the last request has said that there is no room, because the credit was used up.
    was_braked: bool,
    last_answer_had_content: bool,
    /// Since when the follower has waited for its disk without sending a request.
    braked_since: Option<Instant>,
}

/// The records of one answer, while they are being flushed.
struct Unflushed {
    bytes: usize,
    partition: TopicIdPartition,
    end: Offset,
}

/// A partition whose records the leader sends.
struct Stream {
    epoch: LeaderEpoch,
    /// The request that asked for them; `None` if it has to be asked for again.
    number: Option<u64>,
}

impl Session {
    /// Whether the leader has to hear of the brake although no partition has changed.
    fn has_to_report(&self, is_braked: bool) -> bool {
        let is_silent = self.braked_since.is_some_and(|at| at.elapsed() >= BRAKED_REQUEST_EVERY);
        is_silent || (self.was_braked && !is_braked)
    }

    /// The first request is answered at once, and shows whether the leader accepts the session.
    fn may_ask(&self) -> bool {
        self.answers.len() < if self.next == 1 { 1 } else { REQUESTS_MAX }
    }
}

/// Runs the fetcher with this index until it is aborted.
pub async fn follow(replication: Arc<Replication>, leader: BrokerId, index: u8) {
    let queues = replication.logs.queues.leader(leader);
    loop {
        queues.queue(index).any().await;
        let fetcher = Fetcher { index, count: replication.fetchers };
        queues.set_count(fetcher.count);
        let mut session = Session { id: Uuid::new_v4(), fetcher, ..Session::default() };
        if let Err(why) = replication.keep_up(leader, &queues, &mut session).await {
            // A lost connection is in the log already.
            tracing::debug!("partitions of broker {leader} cannot be replicated: {why}");
            sleep(RETRY).await;
        }

        // The next session asks for all of them again.
        for id in session.streams.into_keys() {
            queues.add(id);
        }
    }
}

impl Replication {
    /// Returns when there is nothing to follow.
    async fn keep_up(
        &self,
        leader: BrokerId,
        queues: &FetcherQueues,
        session: &mut Session,
    ) -> Result<(), ReplicationError> {
        let changed = queues.queue(session.fetcher.index);
        let brake = &self.logs.disk.flow.brake;
        loop {
            let debt = brake.followers_debt();
            let is_braked = session.credit.is_used_up(debt);
            session.braked_since = debt.map(|_| session.braked_since.unwrap_or_else(Instant::now));

            // The leader sends records only in answers, so a request should be waiting there even if nothing has changed.
            // Without room, it may still bring quiet topics. An empty answer ends that, so a follower whose disk hangs falls silent.
            let is_idle = session.answers.is_empty();
            let wants_more = (is_idle
                && (session.last_answer_had_content || (!is_braked && self.has_room(session))))
                || session.has_to_report(is_braked);
            if session.may_ask() && (wants_more || !changed.is_empty()) {
                let request = self.request(leader, queues, session, is_braked)?;
                if !request.is_empty() || (wants_more && !session.streams.is_empty()) {
                    session.next += 1;
                    session.was_braked = is_braked;
                    session.braked_since = None;
                    session.answers.push_back(self.ask(leader, request));
                } else if session.streams.is_empty() && session.answers.is_empty() {
                    return Ok(());
                }
            }

            tokio::select! {
                Some(answered) = session.answers.next() => {
                    let (answers, took) = answered?;
                    queues.note_answer();
                    let round_trip = || self.round_trips.to(leader, &self.peers);
                    session.window.answered(answers.record_bytes(), took, round_trip);
                    self.append(answers, changed, session);
                }
                () = changed.any(), if session.may_ask() => {}
                () = brake.pause(debt.map_or(Duration::ZERO, |debt| debt.wait)), if debt.is_some() => {}
            }
        }
    }

    /// Whether the leader may send more, although some is not flushed yet.
    fn has_room(&self, session: &mut Session) -> bool {
        let is_flushed = |records: &mut Unflushed| {
            self.logs
                .get(records.partition)
                .is_none_or(|partition| partition.follower().has_flushed(records.end))
        };
        while let Some(flushed) = session.unflushed.pop_front_if(is_flushed) {
            session.unflushed_bytes -= flushed.bytes;
        }
        if session.unflushed.is_empty() {
            session.unflushed_bytes_max = 0;
        }

        let share = session.unflushed_bytes_max / usize::from(session.fetcher.count);
        session.unflushed_bytes
            < session.window.bytes().max(share).max(self.flush_window()).min(self.window_bytes_max())
    }

    /// Builds the next request of a session from the fetcher's queue, which it empties, and updates the session's streams to
    /// match. Each queued partition opens a stream (`fetches`), reports its progress on an open one (`flushed`), or ends its
    /// stream (`dropped`). Partitions that have not changed since the last request are not mentioned.
    ///
    /// # Errors
    /// If this broker is not registered.
    fn request(
        &self,
        leader: BrokerId,
        queues: &FetcherQueues,
        session: &mut Session,
        is_braked: bool,
    ) -> Result<ReplicateRequest, ReplicationError> {
        let mut fetches = Vec::new();
        let mut flushed = Vec::new();
        let mut dropped = Vec::new();
        let fetcher = session.fetcher;
        for id in queues.queue(fetcher.index).take() {
            let owner = Fetcher::of(id, fetcher.count);
            if owner != fetcher {
                // The partition was queued while there was only one fetcher, and belongs to another one now.
                queues.queue(owner.index).add(id);
                continue;
            }

            let next = self
                .logs
                .get(id)
                .and_then(|partition| partition.follower().next_fetch(leader, FetchedBy::Following));
            let Some(fetch) = next else {
                // The partition was deleted, is behind, or has another leader. Or its log is being truncated, after which
                // it is queued again.
                if session.streams.remove(&id).is_some() {
                    dropped.push(id);
                }
                continue;
            };

            // If the leader is sending this partition already, it only needs to know what was flushed. A stream of another
            // leader epoch, or one that has lost its number because an answer could not be appended, is opened again.
            let epoch = fetch.leader_epoch;
            let stream = session.streams.get(&id).filter(|stream| stream.epoch == epoch);
            if stream.is_some_and(|stream| stream.number.is_some()) {
                flushed.push((id, fetch));
            } else {
                session.streams.insert(id, Stream { epoch, number: Some(session.next) });
                fetches.push((id, fetch));
            }
        }

        let broker_epoch = self.own_epoch()?;
        let has_room = self.has_room(session) && !is_braked;
        Ok(ReplicateRequest {
            session: session.id,
            number: session.next,
            broker_epoch,
            fetcher,
            fetches,
            flushed,
            dropped,
            has_room,
            bytes_max: self.asked_bytes(session.window),
        })
    }

    fn ask(
        &self,
        leader: BrokerId,
        request: ReplicateRequest,
    ) -> BoxFuture<'static, Result<TimedResponse, ReplicationError>> {
        let peers = self.peers.clone();
        let limit = self.poll + ANSWER_LIMIT;
        Box::pin(async move {
            let asked = Instant::now();
            match peers.call_within(limit, leader, PeerRequest::Replicate(request)).await {
                Ok(PeerResponse::Replicated(answers)) => Ok((answers, asked.elapsed())),
                Ok(_) => Err(PeerError::UnexpectedAnswer.into()),
                Err(e) => Err(e.into()),
            }
        })
    }

    /// The bytes of these answers that go through the write-ahead log.
    pub(super) fn braked_bytes(&self, answers: &[(TopicIdPartition, u64, Answer)], task: FetchedBy) -> usize {
        let with_records = answers.iter().filter(|(_, _, answer)| answer.record_bytes() > 0);
        with_records
            .filter_map(|(id, _, answer)| Some(self.logs.get(*id)?.follower().braked_bytes(answer, task)))
            .sum()
    }

    /// Appends the records of a response. A partition that cannot take its answer is requested again.
    fn append(&self, answers: ReplicateResponse, changed: &Arc<ChangedPartitions>, session: &mut Session) {
        session.last_answer_had_content = !answers.answers.is_empty();
        let braked_bytes = self.braked_bytes(&answers.answers, FetchedBy::Following);
        if let Some(debt) = self.logs.disk.flow.brake.charge_followers(braked_bytes as u64) {
            session.credit.received(braked_bytes, debt);
        }

        for (id, number, answer) in answers.answers {
            // An answer with another number is outdated: the partition was requested again since.
            let stream = session.streams.get_mut(&id).filter(|stream| stream.number == Some(number));
            let (Some(stream), Some(partition)) = (stream, self.logs.get(id)) else { continue };

            let bytes = answer.record_bytes();
            let next = answer.next();
            match partition.follower().fetch_answered(answer) {
                Ok(Appended::Records) => {
                    let end = next.map_or(0, |next| next.from);
                    session.unflushed.push_back(Unflushed { bytes, partition: id, end });
                    session.unflushed_bytes += bytes;
                    session.unflushed_bytes_max =
                        session.unflushed_bytes_max.max(partition.follower().unflushed_bytes_max());
                }
                Ok(Appended::NothingToWaitFor) => {}
                Ok(Appended::Mismatch) => {
                    stream.number = None;
                    changed.add(id);
                }
                Err(why) => {
                    tracing::warn!(
                        partition = partition.name(),
                        "the partition cannot be replicated from its leader: {why}"
                    );
                    stream.number = None;
                    changed.add_later(id);
                }
            }
        }
    }
}
