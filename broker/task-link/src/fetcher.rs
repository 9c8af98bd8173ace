//! Fetches the partitions of a link from one broker of its source, as a consumer that also reads uncommitted records.
//! The next request is under way while the last response is being flushed.
//!
//! To *interrupt* the copy of a partition is to stop fetching it until it is opened again, with a problem to show or with
//! `None`. The [`Copier`] opens it, which gives it a [`Cursor`]: the leader and the offset of its next fetch.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, ensure};
use chronik_base_protocol::ids::Uuid;
use chronik_client::{Connection, error_name};
use chronik_logic_data::flow::pacing::Pressure;
use chronik_store_disk::partition::waiting::Confirmation;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep};

use super::copier::Copier;
use super::fetch_limits::FetchLimits;
use super::partition::{Cursor, PartitionCopy};
use super::source::{self, Position};

/// The bytes that all fetchers of a link together request at a time.
const LINK_BYTES_MAX: usize = 32 << 20;
const BYTES_MIN: usize = 1 << 20;
const BYTES_MAX: usize = 8 << 20;
/// The pause after a small response. A request names all partitions, so the more there are, the fewer are sent.
const LINGER: Duration = Duration::from_millis(5);
const LINGER_PER_PARTITION: Duration = Duration::from_micros(50);
/// The pause before a fetcher without partitions looks for some again.
const IDLE_PAUSE: Duration = Duration::from_millis(20);
const THROTTLE_MAX: Duration = Duration::from_secs(30);

type Requested = (Arc<PartitionCopy>, Cursor);

/// What was appended and may not be durable yet.
#[derive(Default)]
struct Written {
    durable: Vec<Confirmation>,
    /// Other links may need it, so a fetcher waits until its records are durable before any long pause.
    memory: Option<OwnedSemaphorePermit>,
    /// Set while a backlog is being copied: when the append began, and a partition whose pacer sets the pause.
    paced: Option<(Instant, Arc<PartitionCopy>)>,
}

impl Written {
    async fn wait_until_durable(self) {
        for durable in self.durable {
            // Whoever leads next continues at the end of its own log.
            let _ = durable.await;
        }
        drop(self.memory);
        if let Some((began, copy)) = self.paced {
            let worked = began.elapsed();
            sleep(copy.partition.linked().pacer().pause_after(worked, Pressure::CATCHING_UP).min(worked))
                .await;
        }
    }
}

/// Fetches, round after round, the copies that are open at the source broker with this `address`. A failed round drops the
/// connection, and interrupts all of its copies. The copier aborts this task when no copy is open there any more.
pub(super) async fn run(copier: Arc<Copier>, address: Arc<str>) {
    let mut connection = None;
    let mut written = Written::default();
    let mut limits = FetchLimits::default();

    loop {
        let cursors = copier.partitions().into_iter().filter_map(|copy| Some((copy.cursor()?, copy)));
        let mut requested: Vec<Requested> = cursors
            .filter(|(cursor, _)| cursor.leader.address == address)
            .map(|(cursor, copy)| (copy, cursor))
            .collect();
        if requested.is_empty() {
            std::mem::take(&mut written).wait_until_durable().await;
            sleep(IDLE_PAUSE).await;
            continue;
        }

        // A response has limited room, so those that have waited longest come first.
        requested.sort_by_key(|(_, cursor)| cursor.served);
        let fetched = async {
            let open = match &mut connection {
                Some(open) => open,
                None => connection.insert(source::connect(&copier.spec, &address).await?),
            };
            round(&copier, open, &requested, &mut limits, std::mem::take(&mut written)).await
        };
        match fetched.await {
            Ok(next) => written = next,
            Err(e) => {
                connection = None;
                let why = source::describe_failure(&e);
                for (copy, _) in &requested {
                    copy.interrupt(Some(why.clone()));
                }
            }
        }

        // The copier has to open the interrupted copies again, and to send what they have to report.
        if requested.iter().any(|(copy, _)| copy.is_waiting()) {
            copier.interrupted.notify_one();
        }
    }
}

/// Fetches once, appends what arrives, and pauses if needed. While the request is under way, it waits until the records of
/// the round `before` are durable. Returns what the next round has to wait for in turn.
///
/// # Errors
/// If the connection fails, or the source refuses the whole request. An error for one partition affects only its copy.
async fn round(
    copier: &Copier,
    connection: &mut Connection,
    requested: &[Requested],
    limits: &mut FetchLimits,
    before: Written,
) -> Result<Written> {
    let bytes_max = response_bytes_max(copier);
    let have_ids = requested.iter().all(|(copy, _)| copy.source_id().is_some());
    let request = request(requested, bytes_max, limits);
    for (copy, _) in requested {
        copy.note_request();
    }
    let call = connection
        .call_admitted(source::fetch_versions(have_ids), &request, |bytes| copier.memory.reserve(bytes));
    let (response, ()) = tokio::join!(call, before.wait_until_durable());
    let (response, memory) = response?;
    ensure!(response.error_code == 0, "it answers Fetch with {}", error_name(response.error_code));

    let throttle = Duration::from_millis(response.throttle_time_ms.try_into().unwrap_or(0)).min(THROTTLE_MAX);
    let answers = match_answers(requested, response);
    let unserved = adapt_limits(limits, &answers);
    let bytes: usize =
        answers.iter().filter_map(|(_, data)| data.records.as_ref()).map(|records| records.len()).sum();
    if bytes > 0 {
        copier.rate.admit(bytes as u64).await;
    }

    let began = Instant::now();
    let mut out_of_range = Vec::new();
    let mut written = Written { memory, ..Written::default() };
    for (partition @ (copy, cursor), data) in answers {
        match ResponseError::try_from_code(data.error_code) {
            None => written.durable.extend(copy.handle_response(copier, connection, cursor, data).await?),
            Some(ResponseError::OffsetOutOfRange) => out_of_range.push(partition),
            Some(error) => copy.interrupt(Some(source::refusal(error, "Read").to_string())),
        }
    }
    if let Some(copy) = unserved {
        copy.note_empty_response();
    }
    if !out_of_range.is_empty() {
        handle_out_of_range(connection, &out_of_range).await?;
    }

    // A response that is at least half full counts as a backlog: the source probably has more. That is copied at the pace
    // that the disk allows. Otherwise the fetcher lingers, so that records collect.
    let is_backlog = bytes >= bytes_max / 2;
    written.paced = requested.first().filter(|_| is_backlog).map(|(copy, _)| (began, copy.clone()));
    let linger =
        if is_backlog { Duration::ZERO } else { LINGER + LINGER_PER_PARTITION * requested.len() as u32 };

    // The source's quota may ask for a long pause, during which other links need the memory.
    if !throttle.is_zero() {
        std::mem::take(&mut written).wait_until_durable().await;
    }
    let pause = throttle.max(linger);
    if !pause.is_zero() {
        sleep(pause).await;
    }
    Ok(written)
}

/// This fetcher's share of the link's bytes. With a throttle, it is at most what that allows in a quarter of a second.
fn response_bytes_max(copier: &Copier) -> usize {
    let share = LINK_BYTES_MAX / copier.fetchers.load(Ordering::Relaxed).max(1);
    let share = share.min(copier.memory.response_bytes_max()).clamp(BYTES_MIN, BYTES_MAX);
    copier.spec.throttle.map_or(share, |rate| share.min(usize::try_from(rate / 4).unwrap_or(share)))
}

/// Tells `limits` whether the first partition that is behind has got records: only that one is sure to fit into the response.
/// Returns it if it has got none.
fn adapt_limits(
    limits: &mut FetchLimits,
    answers: &[(&Requested, PartitionData)],
) -> Option<Arc<PartitionCopy>> {
    let first_behind = answers
        .iter()
        .find(|((_, cursor), data)| data.error_code == 0 && data.high_watermark > cursor.offset());
    let Some(((copy, _), data)) = first_behind else {
        limits.observe(None);
        return None;
    };

    let is_served = data.records.as_ref().is_some_and(|records| !records.is_empty());
    limits.observe(Some(is_served));
    (!is_served).then(|| copy.clone())
}

/// Asks where these partitions begin on the source. That tells deleted records from a source that is shorter than its copy.
async fn handle_out_of_range(connection: &mut Connection, requested: &[&Requested]) -> Result<()> {
    let partitions: Vec<_> = requested
        .iter()
        .map(|(copy, cursor)| (&*copy.partition.topic, copy.partition.id.partition, cursor.leader.epoch))
        .collect();
    let mut starts = source::list_offsets(connection, partitions, Position::Start).await?;

    for (copy, cursor) in requested {
        match starts.remove(&(copy.partition.topic.to_string(), copy.partition.id.partition)) {
            Some(Ok(start)) => copy.out_of_range(cursor, start),
            Some(Err(e)) => copy.interrupt(Some(e.to_string())),
            None => copy.interrupt(None),
        }
    }
    Ok(())
}

fn request(requested: &[Requested], bytes_max: usize, limits: &FetchLimits) -> FetchRequest {
    let bytes_max = i32::try_from(bytes_max).unwrap_or(i32::MAX);
    let topics = requested.chunk_by(|(one, _), (next, _)| one.partition.topic == next.partition.topic).map(
        |of_topic| {
            let partition_bytes = limits.partition_bytes(bytes_max);
            let partitions =
                of_topic.iter().map(|(copy, cursor)| copy.fetch_partition(cursor, partition_bytes));
            of_topic[0].0.fetch_topic(partitions.collect())
        },
    );
    source::fetch_request(topics.collect(), bytes_max, limits.wait())
}

/// A response has either the names of topics or their ids.
fn match_answers(requested: &[Requested], response: FetchResponse) -> Vec<(&Requested, PartitionData)> {
    let mut answers: HashMap<(String, Uuid), HashMap<i32, PartitionData>> = HashMap::new();
    for topic in response.responses {
        let of_topic = answers.entry((topic.topic.to_string(), topic.topic_id)).or_default();
        of_topic.extend(topic.partitions.into_iter().map(|data| (data.partition_index, data)));
    }

    let by_id = answers.keys().any(|(_, id)| !id.is_nil());
    let answered = requested.iter().filter_map(|requested @ (copy, _)| {
        let key = if by_id {
            (String::new(), copy.source_id()?)
        } else {
            (copy.partition.topic.to_string(), Uuid::nil())
        };
        Some((requested, answers.get_mut(&key)?.remove(&copy.partition.id.partition)?))
    });
    answered.collect()
}
