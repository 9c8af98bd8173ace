//! Answers the followers of partitions that this broker leads.
//!
//! Each fetcher of a follower has a [`Session`]. A *stream* is a partition asked for in that session: its new records
//! are sent without being asked for again. The session's set `changed` has the partitions to look at for the next answer.
//! A partition's *bounds* are its high watermark and its log start offset.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chronik_base_clock::steady_ms;
use chronik_base_protocol::ids::{BrokerEpoch, BrokerId, TopicIdPartition};
use chronik_cluster_peer::message::replication::{CatchUpRequest, ReplicateRequest, ReplicateResponse};
use chronik_logic_data::replication::order::Share;
use chronik_logic_data::replication::{Answer, Fetch, FetchResult, Throttle, Window};
use chronik_store_disk::handle::PartitionHandle;
use chronik_store_disk::partition::ReadError;
use tokio::time::{Instant, timeout_at};

use super::error::ReplicationError;
use super::session::{Delivery, Session, Stream, StreamState};
use super::{Replication, lock};

/// How long high watermarks wait for records to be sent with.
const BOUNDS_DELAY: Duration = Duration::from_millis(5);
/// The smallest share of an answer for one partition. Above that, the partitions share it by their portions.
const SHARE_BYTES_MIN: usize = 64 << 10;

impl Replication {
    /// Answers a follower, as soon as there are records for it.
    ///
    /// # Errors
    /// The reason why it has to begin another session.
    pub(crate) async fn answer(
        &self,
        follower: BrokerId,
        request: ReplicateRequest,
    ) -> Result<ReplicateResponse, ReplicationError> {
        let number = request.number;
        let session = self.session(follower, &request)?;
        let Session { changed, order, .. } = &*session;

        // A request counts as soon as it has arrived, but waits for records only when it is the oldest.
        order.earlier_arrived(number).await;
        self.record_request(&session, request)?;
        let mut until = Instant::now() + self.poll;
        order.earlier_answered(number).await;

        loop {
            let mut answers = self.find_records(&session).await?;
            if !answers.is_empty() || order.is_due(number) || Instant::now() >= until {
                self.add_bounds(&session, &mut answers)?;
                return Ok(ReplicateResponse::new(answers));
            }

            // A new high watermark waits only briefly for records to travel with.
            if session.with(|wanted| !wanted.moved.is_empty())? {
                until = until.min(Instant::now() + BOUNDS_DELAY);
            }
            let waited =
                changed.until(|changed| !changed.is_empty() || order.is_due(number) || order.has_ended());
            // An error means that the time is up.
            let _ = timeout_at(until, waited).await;
        }
    }

    /// The session to which a request belongs. The first one begins it, and ends the last session of its fetcher, and those that
    /// divide the partitions in another way.
    fn session(
        &self,
        follower: BrokerId,
        request: &ReplicateRequest,
    ) -> Result<Arc<Session>, ReplicationError> {
        let &ReplicateRequest { session: id, number, broker_epoch, fetcher, .. } = request;
        let mut sessions = lock(&self.sessions);
        if number == 0 && fetcher.is_valid() {
            let is_replaced = |_: &_, last: &mut Arc<Session>| {
                last.fetcher == fetcher || last.fetcher.count != fetcher.count
            };
            for (_, last) in sessions.extract_if((follower, 0)..=(follower, u8::MAX), is_replaced) {
                last.end();
            }

            let queues = self.logs.queues.follower(follower);
            queues.set_count(fetcher.count);
            let session = Session {
                id,
                follower: (follower, broker_epoch),
                fetcher,
                changed: queues.queue(fetcher.index).clone(),
                order: Default::default(),
                wanted: Default::default(),
            };
            sessions.insert((follower, fetcher.index), Arc::new(session));
        }

        let session = sessions.get(&(follower, fetcher.index)).filter(|session| session.id == id);
        session.cloned().ok_or(ReplicationError::UnknownSession)
    }

    /// Applies a request to its session: ends the streams that are `dropped`, opens those in `fetches`, and counts what the
    /// follower has `flushed`. Fails if another session has replaced this one.
    fn record_request(&self, session: &Session, request: ReplicateRequest) -> Result<(), ReplicationError> {
        let ReplicateRequest { number, broker_epoch, fetches, flushed, dropped, has_room, bytes_max, .. } =
            request;
        let Session { follower: (follower, _), changed, order, .. } = session;
        let now_ms = steady_ms();

        let repeated = session.with(|wanted| {
            wanted.last_ms = now_ms;
            wanted.answer_bytes = Window::granted(bytes_max);
            for partition in wanted.set_room(has_room) {
                changed.add(partition);
            }

            for partition in dropped {
                wanted.streams.remove(&partition);
            }
            for (partition, next) in fetches {
                let state = StreamState::New;
                let stream = Stream { number, reported: next, next, state, last_send: 0, sent_bounds: None };
                wanted.streams.insert(partition, stream);
                changed.add(partition);
            }
            for (partition, report) in &flushed {
                if let Some(stream) = wanted.streams.get_mut(partition) {
                    stream.reported = *report;
                    // The follower could not adopt the log start that was sent while its records were not flushed. If its own
                    // is still lower, the sent bounds are forgotten, so that they are sent again.
                    if stream.sent_bounds.take_if(|(_, log_start)| *log_start > report.log_start).is_some() {
                        changed.add(*partition);
                    }
                }
            }
            order.arrive();
            wanted.reports_to_repeat()
        })?;
        // The session's oldest unanswered request may be waiting for records. It must look again: with too many requests
        // behind it, it is answered even without records, and `has_room` may now allow it to send some.
        changed.wake();

        // The reports may move high watermarks. This happens without the lock of the session.
        for (partition, report) in flushed.into_iter().chain(repeated) {
            if let Some(log) = self.logs.get(partition) {
                log.leader().fetched((*follower, broker_epoch), &report, now_ms);
            }
        }
        Ok(())
    }

    /// Reads what is new in the session's changed partitions, up to about the size of one answer, and moves their streams
    /// past it. Returns each partition with the number of the request that opened its stream, and its answer. Partitions that
    /// have more to send stay in `changed`. Fails if another session has replaced this one.
    async fn find_records(
        &self,
        session: &Session,
    ) -> Result<Vec<(TopicIdPartition, u64, Answer)>, ReplicationError> {
        let changed = &session.changed;
        // Taken under the session's lock, so that a session that has ended cannot take the changes that its successor needs.
        let plan = session.with(|wanted| wanted.plan_answer(changed.take(), |id| self.priority(id)))?;
        if plan.shares.is_empty() {
            return Ok(Vec::new());
        }

        let mut answers = Vec::new();
        let mut left = plan.bytes_max;
        let mut portions_left: f64 = plan.shares.iter().map(|share| share.portion).sum();
        let mut is_full = false;
        for &Share { partition, portion, has_overtaken } in &plan.shares {
            // The remaining partitions divide the bytes that are left, so that a busy one cannot hold back the others.
            let share_bytes =
                ((left as f64 * portion / portions_left.max(portion)) as usize).max(SHARE_BYTES_MIN);
            portions_left -= portion;
            if left == 0 || (has_overtaken && left < plan.bytes_max / 2) {
                is_full = true;
                changed.add(partition);
                continue;
            }

            let open = session.with(|wanted| {
                wanted.open(partition).map(|stream| (stream.number, stream.next, stream.state))
            })?;
            let Some((number, to, state)) = open else { continue };

            let found = match self.find(session.follower, partition, &to, state, share_bytes).await {
                Ok(Some(found)) => found,
                // This broker may be about to learn that it leads. The partition is marked as changed then.
                Ok(None) => continue,
                Err(_) => {
                    changed.add_later(partition);
                    continue;
                }
            };

            let answer = Answer { to, found };
            let next = answer.next();
            // Nothing is sent if the follower has dropped or reopened the stream during the read. Nor is an answer without
            // records: `add_bounds` sends its bounds.
            if session.with(|wanted| wanted.advance(partition, number, &answer.found, next))?
                == Delivery::Skip
            {
                continue;
            }
            left = left.saturating_sub(answer.record_bytes());

            // What has not fitted into its share goes into the next answer.
            if let Some(next) = next
                && self.logs.get(partition).is_some_and(|log| log.leader().has_records_from(next.from))
            {
                is_full = true;
                changed.add(partition);
            }
            answers.push((partition, number, answer));
        }

        session.with(|wanted| wanted.answer_found(&plan, plan.bytes_max - left, is_full))?;
        Ok(answers)
    }

    /// Whether a partition's topic is quiet, and its weight.
    fn priority(&self, partition: TopicIdPartition) -> (bool, u32) {
        self.logs
            .get(partition)
            .map_or((false, 1), |log| (log.appender().is_quiet(), log.settings().profile.weight()))
    }

    /// What to answer a follower about a partition: the records that it lacks, about `bytes_max` of them, or where its log
    /// differs. `to` is the fetch that is answered. `None` if this broker does not lead the partition in the follower's epoch.
    async fn find(
        &self,
        follower: (BrokerId, BrokerEpoch),
        partition: TopicIdPartition,
        to: &Fetch,
        state: StreamState,
        bytes_max: usize,
    ) -> Result<Option<FetchResult>, ReadError> {
        let Some(log) = self.logs.get(partition) else { return Ok(None) };

        // For a new stream, the follower's log is compared with this one first.
        let is_new = state == StreamState::New;
        let from = if is_new {
            match log.leader().fetched(follower, to, steady_ms()) {
                Some(Ok(from)) => from,
                // The logs differ, and `found` says where.
                Some(Err(found)) => return Ok(Some(found)),
                None => return Ok(None),
            }
        } else {
            to.from.max(log.log_start())
        };
        if !is_new && !log.leader().has_records_from(from) {
            // Only the high watermark or the start of the log has changed.
            return Ok(log.leader().found(to, Bytes::new()));
        }

        let read = log.reader().read_for_follower(from, bytes_max).await;
        if read.is_err() && log.leader().bounds(to.leader_epoch).is_none() {
            // Another broker leads by now, and this log may have been truncated.
            return Ok(None);
        }
        let batches = read.inspect_err(|why| {
            if !matches!(why, ReadError::Repairing) {
                tracing::warn!(
                    partition = log.name(),
                    "cannot read records for the follower on broker {}: {why}",
                    follower.0
                );
            }
            if matches!(why, ReadError::Damaged(_)) {
                // If the damaged records are uncommitted and no other replica is in sync, nobody can repair them. This
                // broker may then give up its leadership to the follower.
                log.withdrawing().yield_to(follower.0, from);
            }
        })?;
        Ok(log.leader().found(to, batches))
    }

    /// Adds high watermarks that the follower does not know yet, and completes the answer.
    fn add_bounds(
        &self,
        session: &Session,
        answers: &mut Vec<(TopicIdPartition, u64, Answer)>,
    ) -> Result<(), ReplicationError> {
        session.with(|wanted| {
            for partition in std::mem::take(&mut wanted.moved) {
                let Some(stream) = wanted.open(partition) else { continue };
                let log = self.logs.get(partition);
                let Some(found) = log.and_then(|log| log.leader().bounds(stream.next.leader_epoch)) else {
                    continue;
                };
                let FetchResult::Records { high_watermark, log_start, .. } = found else { continue };
                let bounds = (high_watermark, log_start);
                if stream.sent_bounds.replace(bounds) != Some(bounds) {
                    answers.push((partition, stream.number, Answer { to: stream.next, found }));
                }
            }
            session.order.answer();
        })
    }

    /// Answers a follower that is behind, at once. Partitions that lack the least get their records first, since they can soon be
    /// in sync, and the others may get no answer. Neither do those whose throttle is used up.
    pub(crate) async fn answer_catch_up(
        &self,
        follower: BrokerId,
        CatchUpRequest { broker_epoch, mut fetches, bytes_max }: CatchUpRequest,
    ) -> ReplicateResponse {
        let lacks = |(partition, to): &(TopicIdPartition, Fetch)| {
            self.logs.get(*partition).map(|log| log.offsets().log_end - to.from)
        };
        fetches.sort_by_cached_key(lacks);
        let image = self.metadata.image();
        lock(&self.throttles).refill(&image, steady_ms());

        let mut answers = Vec::new();
        let mut left = Window::granted(bytes_max);
        for (partition, to) in fetches {
            if left == 0 {
                break;
            }
            let throttle = Throttle::of_leader(&image, partition);
            if !lock(&self.throttles).allows(throttle) {
                continue;
            }
            if let Ok(Some(found)) =
                self.find((follower, broker_epoch), partition, &to, StreamState::New, left).await
            {
                let answer = Answer { to, found };
                lock(&self.throttles).spend(throttle, answer.record_bytes());
                left = left.saturating_sub(answer.record_bytes());
                answers.push((partition, 0, answer));
            }
        }
        ReplicateResponse::new(answers)
    }

    /// The partitions that a follower wants.
    #[cfg(test)]
    pub fn wanted_by(&self, follower: BrokerId) -> usize {
        let sessions = lock(&self.sessions);
        let of_follower = sessions.values().filter(|session| session.follower.0 == follower);
        of_follower.map(|session| lock(&session.wanted).streams.len()).sum()
    }

    /// Repeats the last reports of followers, as of their last requests: these stand for all partitions of a session, since any
    /// flush would have been reported. Fenced followers may be dead.
    ///
    /// A session outlives its connection. If its requests have ceased, the last one still says until when a member of
    /// the ISR was in sync, but lets nobody join: the next record would wait for a follower that cannot fetch it.
    pub(crate) fn count_idle_followers(&self) {
        let image = self.metadata.image();
        let is_active = |(id, epoch): (BrokerId, BrokerEpoch)| {
            image.broker(id).is_some_and(|broker| broker.is_active() && broker.broker_epoch == epoch)
        };
        let is_in_isr = |follower: BrokerId, id: TopicIdPartition| {
            let partition = image.partition(id);
            partition.is_some_and(|partition| partition.isr.contains(&follower))
        };
        // A follower sends its next request when the last one is answered, which takes `poll` at most.
        let silent_before_ms = steady_ms() - 2 * self.poll.as_millis() as i64;

        let mut idle = Vec::new();
        let sessions: Vec<Arc<Session>> = lock(&self.sessions).values().cloned().collect();
        for session in sessions.iter().filter(|session| is_active(session.follower)) {
            let wanted = lock(&session.wanted);
            let heard = (session.follower, wanted.last_ms);
            idle.extend(wanted.reports().map(|(partition, report)| (partition, report, heard)));
        }

        // Without the lock, since there may be many.
        for (partition, fetch, (follower, last_ms)) in idle {
            if (last_ms >= silent_before_ms || is_in_isr(follower.0, partition))
                && let Some(log) = self.logs.get(partition)
            {
                log.leader().fetched(follower, &fetch, last_ms);
            }
        }
    }
}
