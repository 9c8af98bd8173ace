//! Produce (0): appends batches, and responds when they are durable (KIP-98, KIP-467, KIP-951).
//!
//! The appends of a connection happen in the order of their arrival: everything up to the queue of the
//! write-ahead log runs before the connection's next request is read. When the queue is full, the broker
//! stops reading from the connection. Only waiting for the flush is concurrent.

mod check;
mod rejection;
mod repack;
mod request;
mod response;
mod transaction;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use check::{Checked, check_batch, check_transactional_id, writable_topic};
use chronik_base_clock::steady_ms;
use chronik_base_protocol::ids::TopicIdPartition;
use chronik_base_threads::lock;
use chronik_store_disk::handle::{Acks, Produced};
use chronik_store_disk::metrics::ProfileMetrics;
use chronik_store_disk::partition::{Accepted, Acknowledge};
use rejection::Rejection;
use request::ParsedRequest;
use smallvec::SmallVec;
use transaction::Verifications;

use crate::api::{Api, ApiKey, Close, Reply, Request, Serve};

/// Versions 0 to 2 are advertised because librdkafka decides on compression codecs by them. A request in one of them closes the
/// connection, as in Kafka: the guard has no message shapes for them.
pub const API: Api = Api { key: ApiKey::Produce, min: 0, max: 13, serve: Serve::Produce };

/// The result of appending one partition's batch.
type Outcome = Result<Accepted, Rejection>;

/// What has become of the batches of a request.
#[derive(Default)]
struct Appended {
    /// One for each batch, in order.
    outcomes: SmallVec<Outcome, 1>,
    /// The partitions whose batches are not durable yet, although the response does not wait for them.
    unawaited: Vec<TopicIdPartition>,
    /// The metrics of the last batch's WAL profile.
    profile: Option<Arc<ProfileMetrics>>,
    /// How long they have waited for room in the queues, if at all.
    waited: Option<Duration>,
}

/// Usually finishes in its first poll. Steps that may wait are boxed, since this future is a part of every connection.
pub async fn serve(request: Request) -> Result<Reply, Close> {
    let parsed = ParsedRequest::of(&request)?;
    let decoded = Instant::now();

    let mut appended = Appended::default();
    let mut append_start = decoded;
    match (check_transactional_id(&parsed), parsed.transactional_id) {
        // As in Kafka, the whole request is rejected.
        (Err(refused), _) => appended.outcomes.extend(parsed.batches.iter().map(|_| Err(refused.clone()))),
        (Ok(()), transactional_id) => {
            let mut verifications = Verifications::default();
            if let Some(id) = transactional_id {
                verifications = Box::pin(transaction::verify(&parsed, id)).await;
                append_start = Instant::now();
            }
            append_all(&parsed, &verifications, &mut appended).await;
        }
    }

    let append_end = Instant::now();
    appended.count(&request, decoded - request.received, append_end - append_start);
    if !appended.unawaited.is_empty() {
        lock(&request.conn.unawaited).extend(appended.unawaited.drain(..));
    }
    if parsed.acks == 0 {
        return match appended.rejections().next() {
            // The client expects no response. As in Kafka, closing the connection is the only way to report an error.
            Some(rejected) => Err(Close(format!("produce with acks=0 failed: {}", rejected.why))),
            None => Ok(Reply::None),
        };
    }

    // Encoded now, so that nothing refers to the request's frame while the response waits.
    let draft = response::draft(&request.head, &parsed.batches, &appended.outcomes);
    let draft = draft.ok_or_else(|| Close("the response to Produce is too large".to_string()))?;
    if let Some(profile) = &appended.profile {
        profile.stages.respond.observe_since(append_end);
    }
    let until = request.received + parsed.timeout;
    drop(parsed);
    Ok(respond_when_stored(request, draft, appended, until))
}

/// Checks each batch and appends it to its partition, without waiting for the flush. Adds one outcome for each batch to
/// `appended`, in the order of the request. A rejected batch does not stop the others.
async fn append_all(request: &ParsedRequest<'_>, verifications: &Verifications, appended: &mut Appended) {
    // The only other valid value is -1. With an invalid one, `check_batch` rejects each batch.
    let acks = match request.acks {
        0 => Acks::None,
        1 => Acks::Leader,
        _ => Acks::All,
    };
    appended.outcomes.reserve_exact(request.batches.len());

    for batches in request::by_topic(&request.batches) {
        let topic = writable_topic(request, batches[0].topic);
        for batch in batches {
            // What the transaction coordinator has said about this batch. The number of outcomes so far is the batch's
            // position in the request.
            let verification = || verifications.of(appended.outcomes.len());
            let checked = match &topic {
                Ok(topic) => check_batch(request, topic, batch, verification),
                Err(refused) => Err(refused.clone()),
            };
            // A batch is unpacked only if the topic wants another compression, or if its compressed records have to be
            // checked.
            let checked = match checked {
                Ok(checked) if repack::is_needed(&checked, &request.broker.config) => {
                    Box::pin(repack::as_stored(checked, request.broker)).await
                }
                checked => checked,
            };

            match checked {
                // `_memory` keeps the memory of a recompressed batch reserved until the batch is in the WAL's queue.
                Ok(Checked { partition, summary, body, memory: _memory, .. }) => {
                    let Produced { result, waited, metrics } =
                        partition.produce(&summary, body, acks, request.now_ms).finish().await;
                    let outcome =
                        result.map_err(|e| Rejection::of_log(&*partition, e.response_error(), e.to_string()));
                    if let (Ok(Accepted { acknowledge: Acknowledge::Now, queued: true, .. }), Ok(topic)) =
                        (&outcome, &topic)
                    {
                        appended
                            .unawaited
                            .push(TopicIdPartition { topic_id: topic.id, partition: batch.partition });
                    }
                    appended.outcomes.push(outcome);
                    appended.profile = Some(metrics);
                    if let Some(waited) = waited {
                        *appended.waited.get_or_insert_default() += waited;
                    }
                }
                Err(rejected) => appended.outcomes.push(Err(rejected)),
            }
            if let Some(Err(rejected)) = appended.outcomes.last() {
                let refused_batches = &request.broker.refused_batches;
                if rejected.is_sent_again(batch.records) {
                    refused_batches.add(batch, rejected.error, steady_ms());
                } else if !refused_batches.is_empty() {
                    refused_batches.give_up(batch, steady_ms());
                }
            }
        }
    }
}

impl Appended {
    fn rejections(&self) -> impl Iterator<Item = &Rejection> {
        self.outcomes.iter().filter_map(|outcome| outcome.as_ref().err())
    }

    /// Adds the errors, and the times of the stages so far, to the metrics.
    fn count(&self, request: &Request, decoding: Duration, appending: Duration) {
        for rejected in self.rejections() {
            request.broker.metrics.error(ApiKey::Produce as i16, rejected.error.code());
        }

        let Some(profile) = &self.profile else { return };
        profile.stages.decode.observe(decoding.as_micros() as u64);
        profile.stages.append.observe(appending.as_micros() as u64);
        if let Some(waited) = self.waited {
            profile.stages.admission.observe(waited.as_micros() as u64);
        }
    }
}

/// Responds when the records are durable or, with `acks=all`, committed.
fn respond_when_stored(request: Request, draft: Bytes, appended: Appended, until: Instant) -> Reply {
    let Appended { mut outcomes, profile, .. } = appended;
    let conn = request.conn.clone();
    let (responder, permit) = request.into_responder();
    Reply::Later(Box::pin(async move {
        let _permit = permit;
        for outcome in &mut outcomes {
            let Ok(Accepted { acknowledge: Acknowledge::When(stored), .. }) = outcome else { continue };
            if let Err(why) = stored.until(until).await {
                *outcome = Err(Rejection::of_request(why.response_error(), why.to_string()));
            }
        }

        let encoded = response::finish(draft, &outcomes, &responder, &conn.listener);
        let took_us = responder.received.elapsed().as_micros() as u64;
        if let Some(profile) = &profile {
            profile.produce.observe(took_us);
        }
        responder.finish_after(took_us, encoded)
    }))
}

#[cfg(test)]
mod tests;
