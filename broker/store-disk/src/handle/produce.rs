//! Appends a client's batch: finds room for it, and chooses when it is acknowledged.

use std::time::Instant;

use bytes::Bytes;
use chronik_base_protocol::record_batch::BatchSummary;
use chronik_logic_data::flow::profile::AckMode;
use chronik_logic_data::log::Until;
use chronik_logic_data::metadata::TopicConfig;
use chronik_logic_data::simulated_bug;

use super::{Acks, Produced, Producing};
use crate::flow::fair_queue::{Reservation, Size};
use crate::partition::{Partition, Settings};

/// A validated batch on its way into a partition.
struct Append<'a> {
    partition: &'a Partition,
    batch: &'a BatchSummary,
    body: Bytes,
    acks: Acks,
    now_ms: i64,
}

pub(super) fn produce<'a>(
    partition: &'a Partition,
    batch: &'a BatchSummary,
    body: Bytes,
    acks: Acks,
    now_ms: i64,
) -> Producing<'a> {
    let settings = partition.settings();
    let size = Size::of(batch, &body);
    let append = Append { partition, batch, body, acks, now_ms };
    if let Some(room) = append.partition.appender().try_reserve(&settings.profile, size) {
        return append.submit(room, &settings);
    }

    let settings = settings.clone();
    let began = Instant::now();
    Producing::Waiting(Box::pin(async move {
        let room = append.partition.appender().reserve(&settings.profile, size).await;
        let waited = Some(began.elapsed());
        Produced { waited, ..append.submit(room, &settings).finish().await }
    }))
}

impl<'a> Append<'a> {
    /// Has to wait only if the batch looks like a retry, but may be that of another producer with the same id.
    fn submit(self, room: Reservation, settings: &Settings) -> Producing<'a> {
        let Append { partition, batch, body, acks, now_ms } = self;
        let bytes = body.len() as u64;
        let metrics = settings.profile.metrics.clone();
        let until = acknowledged_when(&settings.topic, batch, acks);
        let to_compare = partition.appender().may_share_id(&batch.header).then(|| body.clone());
        let result = partition.appender().append(batch, body, settings.profile.index, until, now_ms);

        if result.as_ref().is_ok_and(|accepted| accepted.queued) {
            room.submitted();
            partition.traffic.add_produced(u64::from(batch.record_count.unsigned_abs()), bytes);
            if acks == Acks::Leader && until.is_none() {
                metrics.buffered_acks.inc();
            } else if until == Some(Until::Acknowledged) && partition.appender().acknowledges_early() {
                metrics.early_acks.inc();
            }
        }

        match (result, to_compare) {
            (Ok(duplicate), Some(body)) if !duplicate.queued => Producing::Waiting(Box::pin(async move {
                Produced {
                    result: partition.appender().check_retry(batch, body, duplicate).await,
                    waited: None,
                    metrics,
                }
            })),
            (result, _) => Producing::Done(Produced { result, waited: None, metrics }),
        }
    }
}

/// What the response waits for, if anything.
fn acknowledged_when(topic: &TopicConfig, batch: &BatchSummary, acks: Acks) -> Option<Until> {
    // In `buffered` mode, acks=1 does not wait for the flush. Idempotent producers and acks=all always wait, and so does
    // a topic that limits how much may be unflushed.
    let buffered = topic.wal_profile.ack == AckMode::Buffered && !topic.limits_unflushed;
    let early = buffered && acks == Acks::Leader && !batch.header.has_producer();
    let mut until = match acks {
        Acks::None => None,
        Acks::Leader => (!early).then_some(Until::Durable),
        // A marker may follow at once, and the coordinator must be able to rely on the records before it.
        Acks::All if batch.header.is_transactional() || !topic.wal_profile.ack.is_early() => {
            Some(Until::Committed)
        }
        Acks::All => Some(Until::Acknowledged),
    };
    simulated_bug!(AckBeforeFlush if acks == Acks::All => until = None);
    simulated_bug!(AcksAllAtLeadersFlush if acks == Acks::All => until = Some(Until::Durable));
    simulated_bug!(AckBeforeReceipt if acks == Acks::All && topic.wal_profile.ack == AckMode::Replicated => until = None);
    until
}
