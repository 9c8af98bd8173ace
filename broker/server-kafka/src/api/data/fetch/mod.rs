//! Fetch (1): returns records of several partitions, and waits if there are too few.
//!
//! A request reads its partitions once. If that was all they have, and it is less than `min.bytes`, it waits until there is
//! enough or its time is up, and reads again. It holds no permit while it waits. If too many partitions are waited for, it is
//! answered at once, and its connection pauses instead.
//!
//! One reading of all requested partitions is a pass. The permit is the request's charge against the broker's memory for
//! requests. Records are charged to another budget, `fetch_memory`, until they are sent. The tier is the object store that has the older records.

mod encode;
mod pass;
mod read;
mod wait;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::metadata::MetadataImage;
use encode::{FetchResponseBody, PartitionResponse, encode};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::FetchRequest;
use pass::Pass;
use read::Reader;

use crate::api::leader_hint::endpoints;
use crate::api::quota::Account;
use crate::api::{
    Access, Api, ApiKey, Close, ISOLATION_LEVELS, READ_COMMITTED, Reply, Request, RequestPermit, Responder,
    text,
};
use crate::broker::fetch_memory::Reservation;
pub use crate::broker::fetch_sessions::FetchSessions;
use crate::broker::fetch_sessions::{Context, PartitionKey, SessionFields, TopicKey, Wanted, select_changed};
use crate::broker::{Broker, ConnectionInfo};

pub const API: Api = Api { key: ApiKey::Fetch, min: 4, max: 18, serve: crate::api::Serve::Call(serve) };

/// From this version on, requests can belong to a session (KIP-227).
const SESSIONS_FROM: i16 = 7;

/// From this version on, consumers can read from followers.
const FROM_FOLLOWERS: i16 = 11;

/// From this version on, requests contain topic ids instead of names.
const BY_ID: i16 = 13;

/// From this version on, the id of a broker that fetches is in `replica_state` (KIP-903).
const REPLICA_STATE_FROM: i16 = 15;

/// From this version on, responses name the current leaders, with their addresses (KIP-951).
const HINTS_FROM: i16 = 16;

/// The longest pause of a client whose request could not wait. It is the default of `fetch.max.wait.ms`.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Validates the request and applies it to its fetch session at once. The records are read later, in the returned future.
fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<FetchRequest>()?;
    let version = request.head.version;
    if !ISOLATION_LEVELS.contains(&body.isolation_level) {
        return rejected(request, invalid_request(&body, version, ResponseError::InvalidRequest));
    }

    let account = Account::of(&request);
    // The most bytes that the quota of the client allows in one response.
    let quota_bytes = account.as_ref().and_then(Account::fetch_bytes_max).unwrap_or(i64::MAX);
    let mut reader = reader(&request, &body, access, quota_bytes);

    let fields = session_fields(&body, version, request.conn.user());
    let context = request.broker.fetch_sessions.begin(
        fields,
        wanted(&body, version),
        &forgotten(&body, version),
        Instant::now(),
    );
    if let Context::Rejected(error) = context {
        return rejected(request, FetchResponseBody::failed(error));
    }

    let deadline = request.received + Duration::from_millis(u64::try_from(body.max_wait_ms).unwrap_or(0));
    // A response cannot be larger than its limit, so waiting for more is useless. Whole batches rarely fill what a quota
    // allows, so half of that is enough.
    let useful_bytes = reader.max_bytes.min(quota_bytes / 2 + 1);
    let min_bytes = usize::try_from(i64::from(body.min_bytes).min(useful_bytes)).unwrap_or(0);

    Ok(Reply::Later(Box::pin(async move {
        // By now, the earlier responses of this connection have been charged to its quota.
        reader.throttled = account.is_some_and(|account| account.withholds_records());
        let conn = request.conn.clone();
        let (responder, permit) = request.into_responder();
        let (response, memory) = fetch(&responder, &conn, permit, context, reader, min_bytes, deadline).await;

        let mut frame = responder.finish(encode(response, &responder.head))?;
        if let Some(memory) = memory {
            memory.attach_to(&mut frame.pieces);
        }
        Ok(frame)
    })))
}

/// Who reads, and how much. The limit is the lowest of the client's, the broker's and `quota_bytes`.
fn reader(request: &Request, body: &FetchRequest, access: Access, quota_bytes: i64) -> Reader {
    let version = request.head.version;
    let replica =
        if version >= REPLICA_STATE_FROM { body.replica_state.replica_id.0 } else { body.replica_id.0 };
    let broker_bytes_max = i64::try_from(request.broker.config.fetch_bytes_max).unwrap_or(i64::MAX);
    Reader {
        access,
        replica: (replica >= 0).then_some(BrokerId(replica)),
        // A copy, like the names of the topics.
        rack: (replica < 0 && version >= FROM_FOLLOWERS).then(|| text(body.rack_id.as_str())),
        listener: request.conn.listener.clone(),
        read_committed: body.isolation_level == READ_COMMITTED,
        max_bytes: i64::from(body.max_bytes).min(broker_bytes_max).min(quota_bytes),
        throttled: false,
        waits_for_memory: true,
    }
}

fn session_fields<'a>(body: &FetchRequest, version: i16, user: &'a str) -> SessionFields<'a> {
    if version < SESSIONS_FROM {
        return SessionFields { user, session_id: 0, epoch: -1, by_id: false };
    }
    SessionFields { user, session_id: body.session_id, epoch: body.session_epoch, by_id: version >= BY_ID }
}

fn rejected(request: Request, response: FetchResponseBody) -> Result<Reply, Close> {
    request.broker.metrics.error(API.key as i16, response.error_code);
    let (responder, _permit) = request.into_responder();
    responder.finish(encode(response, &responder.head)).map(Reply::Now)
}

/// Kafka's response to a request that is invalid as a whole. In versions with topic names, each partition has
/// the error, too.
fn invalid_request(body: &FetchRequest, version: i16, error: ResponseError) -> FetchResponseBody {
    let topics = body.topics.iter().filter(|_| version < BY_ID).map(|topic| {
        let rejected = |index| PartitionResponse {
            aborted: Some(Vec::new()),
            ..PartitionResponse::rejected(index, error)
        };
        let partitions = topic.partitions.iter().map(|p| rejected(p.partition)).collect();
        (TopicKey::Name(topic.topic.clone()), partitions)
    });
    let topics = topics.collect();
    FetchResponseBody { error_code: error.code(), session_id: body.session_id, topics, endpoints: Vec::new() }
}

/// Returns the response, and the memory of its records.
async fn fetch(
    Responder { broker, head, .. }: &Responder,
    conn: &ConnectionInfo,
    permit: RequestPermit,
    context: Context,
    mut reader: Reader,
    min_bytes: usize,
    deadline: Instant,
) -> (FetchResponseBody, Option<Reservation>) {
    let wanted = context.wanted();
    let (pass, image, memory) =
        read_enough(broker, conn, permit, wanted, &mut reader, min_bytes, deadline).await;

    broker.metrics.fetched_bytes.inc_by(pass.bytes as u64);
    for result in &pass.results {
        result.count_traffic();
        broker.metrics.error(API.key as i16, result.response.error_code);
    }

    let mut response = compose(broker, conn.user(), context, pass);
    if head.version >= HINTS_FROM {
        // Brokers do not need each other's addresses.
        if reader.replica.is_none() {
            let leaders = response.topics.iter().flat_map(|(_, p)| p).filter_map(|p| p.current_leader);
            response.endpoints = endpoints(&image, &conn.listener, leaders);
        }
    } else {
        // The leader's id has a field since version 12, but Kafka sends it only together with the address.
        for partition in response.topics.iter_mut().flat_map(|(_, partitions)| partitions) {
            partition.current_leader = None;
        }
    }
    (response, memory)
}

/// Reads until there is enough to respond with. Returns that, the metadata by which it was read, and the memory of its records.
async fn read_enough(
    broker: &Broker,
    conn: &ConnectionInfo,
    mut permit: RequestPermit,
    wanted: &[Wanted],
    reader: &mut Reader,
    min_bytes: usize,
    deadline: Instant,
) -> (Pass, Arc<MetadataImage>, Option<Reservation>) {
    let partitions_bytes_max = wanted.iter().map(|partition| i64::from(partition.max_bytes.max(0))).sum();
    let max_bytes = usize::try_from(reader.max_bytes.min(partitions_bytes_max)).unwrap_or(0);
    // Memory that is kept from one pass to the next: for a first batch that did not fit, and for waiting.
    let mut for_batch = None;
    let mut for_waiting = None;

    loop {
        let admitted = broker.fetch_memory.admit_partitions(wanted.len()).await;
        let memory =
            for_batch.take().unwrap_or_else(|| broker.fetch_memory.reserve(max_bytes, &conn.read_pace));
        let image = broker.metadata.image();
        // A right may have been revoked while the request waited.
        reader.access.renew(&image);
        let mut pass = Pass::read(broker, &image, wanted, reader, memory.bytes()).await;
        drop(admitted);

        let time_left = deadline.saturating_duration_since(Instant::now());
        let is_due =
            pass.is_enough(min_bytes) || reader.throttled || wanted.is_empty() || time_left.is_zero();
        if is_due && pass.needs_memory.is_none() {
            let memory = memory.shrink_to(pass.bytes);
            return (pass, image, memory);
        }

        for_waiting = for_waiting.or_else(|| broker.fetch_memory.admit_wait(wanted.len()));
        // The memory for waiting replaces the permit. If none is free, a request that waits for the memory of its first
        // batch or for the tier keeps its permit.
        if for_waiting.is_some() {
            drop(std::mem::take(&mut permit));
        }

        // The first batch did not fit. The next pass has the memory for it, or leaves it out if this wait times out.
        if let Some(batch_bytes) = pass.needs_memory {
            drop((pass, memory));
            for_batch =
                broker.fetch_memory.reserve_batch(batch_bytes, max_bytes, &conn.read_pace, deadline).await;
            reader.waits_for_memory = for_batch.is_some();
            continue;
        }

        // There is no memory for waiting, so the request is answered now, and its connection pauses to keep the client from
        // asking again at once. A download from the tier is still waited for, since dropping it would cancel the read.
        if for_waiting.is_none() && pass.results.iter().all(|result| result.download.is_none()) {
            conn.read_pause.begin(time_left.min(PAUSE_MAX));
            let memory = memory.shrink_to(pass.bytes);
            return (pass, image, memory);
        }

        // While waiting, the request holds no records.
        let mut downloads: FuturesUnordered<_> =
            pass.results.iter_mut().filter_map(|result| result.download.take()).collect();
        let mut sources: Vec<_> = pass.results.into_iter().filter_map(|result| result.source).collect();
        sources.shrink_to_fit();
        drop(memory);
        tokio::select! {
            Some(()) = downloads.next() => {}
            () = wait::for_more(broker, &image, &sources, pass.bytes, min_bytes, deadline) => {}
        }
    }
}

/// Omits unchanged partitions from an incremental response, and groups the rest by topic.
fn compose(broker: &Arc<Broker>, user: &str, context: Context, pass: Pass) -> FetchResponseBody {
    let statuses: Vec<_> = pass.results.iter().map(|r| r.status()).collect();
    let (session_id, wanted, included) = match context {
        Context::Rejected(_) => (0, Vec::new(), Vec::new()),
        Context::Sessionless(wanted) => (0, wanted, vec![true; statuses.len()]),
        Context::Full { wanted, by_id } => {
            let partitions = wanted.iter().cloned().zip(statuses).collect();
            let id = broker.fetch_sessions.create(user, by_id, partitions, Instant::now());
            let included = vec![true; wanted.len()];
            (id, wanted, included)
        }
        Context::Incremental { session, epoch, wanted } => {
            let keyed: Vec<_> = wanted.iter().map(|w| &w.key).zip(statuses).collect();
            match select_changed(&session, epoch, &keyed) {
                Ok((id, included)) => (id, wanted, included),
                Err(e) => {
                    broker.metrics.error(API.key as i16, e.code());
                    return FetchResponseBody::failed(e);
                }
            }
        }
    };

    let results = wanted.into_iter().zip(pass.results).zip(included).filter(|(_, included)| *included);
    let mut results: Vec<_> =
        results.map(|((wanted, result), _)| (wanted.key.topic, result.response)).collect();
    // As in Kafka, unknown partitions come last.
    results.sort_by_key(|(_, response)| response.is_unknown());

    let mut topics: Vec<(TopicKey, Vec<PartitionResponse>)> = Vec::new();
    for (key, response) in results {
        match topics.last_mut() {
            Some((topic, partitions)) if *topic == key => partitions.push(response),
            _ => topics.push((key, vec![response])),
        }
    }
    FetchResponseBody { error_code: 0, session_id, topics, endpoints: Vec::new() }
}

/// The requested partitions, without duplicates. Of a partition that is listed twice, the last entry counts.
fn wanted(body: &FetchRequest, version: i16) -> Vec<Wanted> {
    let mut all: Vec<Wanted> = Vec::new();
    let mut places: HashMap<PartitionKey, usize> = HashMap::new();
    for topic in &body.topics {
        let key = match version {
            BY_ID.. => TopicKey::Id(topic.topic_id),
            // A copy, or a session would keep the whole request in memory.
            _ => TopicKey::Name(text(topic.topic.as_str()).into()),
        };

        for p in &topic.partitions {
            let wanted = Wanted {
                key: PartitionKey { topic: key.clone(), partition: p.partition },
                offset: p.fetch_offset,
                max_bytes: p.partition_max_bytes,
                current_leader_epoch: if version >= 9 { p.current_leader_epoch } else { -1 },
                last_fetched_epoch: if version >= 12 { p.last_fetched_epoch } else { -1 },
            };
            match places.get(&wanted.key).and_then(|at| all.get_mut(*at)) {
                Some(earlier) => *earlier = wanted,
                None => {
                    places.insert(wanted.key.clone(), all.len());
                    all.push(wanted);
                }
            }
        }
    }

    all.shrink_to_fit();
    all
}

fn forgotten(body: &FetchRequest, version: i16) -> Vec<PartitionKey> {
    let topics = body.forgotten_topics_data.iter();
    let keys = topics.flat_map(|topic| {
        topic.partitions.iter().map(move |partition| PartitionKey {
            topic: match version {
                BY_ID.. => TopicKey::Id(topic.topic_id),
                _ => TopicKey::Name(topic.topic.clone()),
            },
            partition: *partition,
        })
    });
    keys.collect()
}

#[cfg(test)]
mod tests;
