//! Copies a topic from another cluster while both have faults, promotes it, and writes to it with the ids of the copied producers.

mod writer;

use std::collections::BTreeMap;
use std::ops::Range;

use chronik_client::{BatchBuilder, Position};
use chronik_core::link::status::{LinkStatus, State};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{MetadataRequest, TopicName};
use reqwest::Method;
use serde_json::{Value, json};
use uuid::Uuid;

use self::writer::{ABORTED, Writer, batch, key_of};
use super::consumer::{fetch, list_offset, visible};
use super::offsets::fetch_request;
use super::operator::Operator;
use super::producer::{BY_ID, produce_request, result_of};
use super::{Route, text};
use crate::faults::STORM;
use crate::mix::Feature;
use crate::oracle::RecordId;
use crate::os::world;
use crate::random::{number, one_in, pause};
use crate::report::{count_feature, ensure};
use crate::run::{PATIENCE, Run, now};
use crate::source;

const TOPIC: &str = "linked";
const GROUP: &str = "on-the-source";
const LINK: &str = "links/simulated";
/// Ids from here on are written after the promotion.
const OWN: RecordId = ABORTED / 2;
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

type Records = BTreeMap<i64, RecordId>;

pub async fn copy_and_promote(run: &Run) {
    let (mut source, mut route, operator) = (Writer::default(), Route::new(run), Operator::new(run));
    route.fetch_wait_ms = 1000;
    source.create_topic(run.mix.has(Feature::Compaction)).await;
    for _ in 0..number(0..=10) {
        source.write().await;
    }
    let end = source.offset(Position::Latest).await;
    source.delete_before(if one_in(3) { end } else { number(0..=end.unsigned_abs()) as i64 }).await;
    call(&operator, Method::PUT, "", json!({ "source": source::address(), "topics": TOPIC })).await;
    let topic_id = copied_topic(&mut route).await;

    let until = now() + STORM.mul_f64(number(0..=100) as f64 / 100.0);
    while now() < until {
        source.write().await;
        disturb(run, &mut source, &mut route, &operator).await;
        pause(0..=300).await;
    }
    let (committed, is_forced) = (source.commit().await, one_in(2));
    if is_forced {
        source.transact(None).await;
        pause(0..=2000).await;
    }
    promote(&operator, is_forced).await;
    count_feature(Feature::Links);

    let own = write_as_copied_producers(&mut route, topic_id, &source).await;
    let end = own.first_key_value().map_or(i64::MAX, |(offset, _)| *offset);
    for is_read_committed in [false, true] {
        let last = own.last_key_value().map_or(0, |(offset, _)| *offset);
        let (start, mut copy) = read(&mut route, topic_id, is_read_committed, 0..last + 1).await;
        ensure!(copy.split_off(&end) == own, "no loss", "{TOPIC} does not end with {own:?}");
        let (source_id, source_start) = (source.topic_id().await, source.offset(Position::Earliest).await);
        let (_, original) =
            read(&mut Route::to(source::HOST), source_id, is_read_committed, source_start..0).await;
        ensure!(start <= source_start, "no loss", "{TOPIC} starts at {start}, its source at {source_start}");
        compare(run, &copy.split_off(&source_start), &original, is_read_committed, is_forced);
    }
    let copied = committed_offset(&mut route).await;
    ensure!(
        copied <= end && (is_forced || copied == committed),
        "copied offsets",
        "{GROUP} has {copied} instead of {committed}; the copy ends at {end}"
    );
}

/// Repeats a call until it is accepted.
async fn call(operator: &Operator<'_>, method: Method, action: &str, body: Value) -> LinkStatus {
    loop {
        match operator.attempt(method.clone(), &format!("{LINK}{action}"), &body).await {
            Some((status, Some(link))) if status.is_success() => {
                return serde_json::from_value(link).expect("a status");
            }
            Some((_, Some(refusal))) => {
                ensure!(!refusal.to_string().contains("has failed"), "links continue", "{refusal}")
            }
            _ => {}
        }
        pause(50..=500).await;
    }
}

async fn copied_topic(route: &mut Route) -> Uuid {
    loop {
        let known = route.call(12, &MetadataRequest::default().with_topics(None)).await;
        let mut topics = known.into_iter().flat_map(|known| known.topics);
        match topics.find(|topic| topic.name.as_ref().is_some_and(|name| &***name == TOPIC)) {
            Some(topic) => return topic.topic_id,
            None => route.move_on().await,
        }
    }
}

async fn disturb(run: &Run, source: &mut Writer, route: &mut Route, operator: &Operator<'_>) {
    match number(0..=39) {
        0 => world(|world| world.cut_power(source::HOST)),
        1 => _ = operator.attempt(Method::POST, &format!("{LINK}/pause"), &json!({})).await,
        2..=4 => _ = operator.attempt(Method::POST, &format!("{LINK}/resume"), &json!({})).await,
        5 | 6 if run.mix.has(Feature::DeleteRecords) => {
            let copied = list_offset(route, TopicName(text(TOPIC)), 0, LATEST).await;
            source.delete_before(number(0..=copied.max(0).unsigned_abs()) as i64).await;
        }
        _ => {}
    }
}

async fn promote(operator: &Operator<'_>, force: bool) {
    loop {
        // Repeated, since an earlier request to pause may arrive late.
        let status = call(operator, Method::POST, "/promote", json!({ "force": force })).await;
        tracing::debug!("the link is {:?}: {:?}", status.state, status.waiting_for);
        if status.state == State::Promoted {
            return;
        }
        pause(200..=1000).await;
    }
}

/// Sends batches that look like retries of the copied ones, each twice.
async fn write_as_copied_producers(route: &mut Route, topic_id: Uuid, source: &Writer) -> Records {
    let producers =
        source.producers.iter().flatten().map(|producer| BatchBuilder::new().producer(*producer, 0));
    let mut own = Records::new();
    for builder in
        producers.chain([BatchBuilder::new().producer(chronik_client::Producer { id: 1 << 40, epoch: 0 }, 0)])
    {
        let ids: Vec<RecordId> = (OWN + own.len()..).take(number(1..=3) as usize).collect();
        let (request, mut offsets) = (produce_request(topic_id, 0, batch(builder, ids.clone())), Vec::new());
        while offsets.len() < 2 {
            let answer = route.retry(BY_ID, &request, |response| result_of(response).error_code).await;
            match answer.error {
                None => offsets.push(result_of(&answer.response).base_offset),
                // This broker has not heard of the promotion yet.
                Some(ResponseError::PolicyViolation) => route.move_on().await,
                Some(error) => ensure!(false, "retries succeed", "{TOPIC} refuses a new producer: {error}"),
            }
        }
        ensure!(offsets[0] == offsets[1], "no duplicates", "{TOPIC} has {ids:?} at {offsets:?}");
        own.extend((offsets[0]..).zip(ids));
    }
    own
}

/// The start of a log, which is at least that of `known`, and its records up to its end, which is at least that of `known`.
async fn read(
    route: &mut Route,
    topic_id: Uuid,
    is_read_committed: bool,
    known: Range<i64>,
) -> (i64, Records) {
    let (is_source, deadline) = (route.broker == source::HOST, now() + PATIENCE);
    let (mut records, mut start, mut from, end) = (Records::new(), known.start, known.start, known.end);
    loop {
        ensure!(now() < deadline, "transactions end", "{TOPIC} cannot be read from {from} to {end}");
        match fetch(route, topic_id, 0, from, is_read_committed).await {
            Some(data) if data.error_code == 0 => {
                let (more, next) = visible(&data, from);
                records.extend(more);
                if next
                    >= end.max(if is_read_committed { data.last_stable_offset } else { data.high_watermark })
                {
                    return (start, records);
                } else if std::mem::replace(&mut from, next) < next {
                    continue;
                }
            }
            Some(data) if data.error_code == ResponseError::OffsetOutOfRange.code() => {
                start = list_offset(route, TopicName(text(TOPIC)), 0, EARLIEST).await;
                from = from.max(start);
            }
            _ => {}
        }
        if is_source { pause(50..=300).await } else { route.move_on().await }
    }
}

/// Each cluster compacts by itself. After a promotion by force, the source's last records may be missing.
fn compare(run: &Run, copy: &Records, original: &Records, is_read_committed: bool, is_forced: bool) {
    let is_compacted = run.mix.has(Feature::Compaction);
    for (offset, id) in copy {
        let is_aborted = is_read_committed && *id >= ABORTED;
        let is_same = original.get(offset).map_or(is_compacted, |theirs| theirs == id);
        ensure!(
            is_same && !is_aborted,
            "the same offsets",
            "{TOPIC} has {id} at {offset}, its source {:?}",
            original.get(offset)
        );
    }
    let copied_end =
        if is_forced { copy.last_key_value().map_or(0, |(offset, _)| *offset) } else { i64::MAX };
    for (offset, id) in original.range(..copied_end).filter(|(offset, _)| !copy.contains_key(offset)) {
        let is_replaced = copy.range(offset..).any(|(_, later)| key_of(*later) == key_of(*id));
        ensure!(
            is_compacted && (is_replaced || !is_read_committed),
            "no loss",
            "{TOPIC} lacks {id} at {offset}"
        );
    }
}

async fn committed_offset(route: &mut Route) -> i64 {
    let request = fetch_request([&GROUP.to_owned()]);
    let answer = route.retry(8, &request, |response| response.groups[0].error_code).await;
    answer.response.groups[0]
        .topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .map(|p| p.committed_offset)
        .max()
        .unwrap_or(-1)
}
