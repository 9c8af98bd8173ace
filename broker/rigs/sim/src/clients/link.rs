//! Copies a topic from another cluster while both have faults, promotes it, and writes to it with the ids of the copied producers.
//! The copy equals the source, or the link says that it does not.

mod admin;
mod metadata;
mod session;
mod writer;

use std::collections::BTreeMap;
use std::ops::Range;

use chronik_client::{BatchBuilder, Position};
use chronik_logic_data::link::status::State;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{MetadataRequest, TopicName};
use reqwest::Method;
use serde_json::json;
use uuid::Uuid;

use self::admin::LinkAdmin;
use self::session::Session;
use self::writer::{ABORTED, Writer, batch, is_tombstone, key_of};
use super::admin::delete_topic;
use super::consumer::{fetch, list_offset, visible};
use super::offsets::fetch_request;
use super::operator::Operator;
use super::producer::{BY_ID, produce_request, result_of};
use super::{Route, text};
use crate::faults::STORM;
use crate::mix::{Fault, Feature};
use crate::oracle::RecordId;
use crate::os::{now, world};
use crate::random::{number, one_in, pause};
use crate::report::{count_feature, ensure};
use crate::run::{PATIENCE, Run};
use crate::source;

const TOPIC: &str = "linked";
const GROUP: &str = "on-the-source";
const QUEUE: &str = "queue-on-the-source";
/// Ids from here on are written after the promotion.
const OWN: RecordId = ABORTED / 2;
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

type Records = BTreeMap<i64, RecordId>;

pub async fn copy_and_promote(run: &Run) {
    let mut source = Writer::new(run.mix.has(Feature::ShareGroup));
    let (mut route, admin) = (Route::new(run), LinkAdmin(Operator::new(run), false.into()));
    route.fetch_wait_ms = 1000;
    source.create_topic(run.mix.has(Feature::Compaction)).await;
    for _ in 0..number(0..=10) {
        source.write().await;
    }
    let end = source.offset(Position::Latest).await;
    source.delete_before(if one_in(3) { end } else { number(0..=end.unsigned_abs()) as i64 }).await;
    admin.call(Method::PUT, "", json!({ "source": source::address(), "topics": TOPIC, "acls": ".*" })).await;
    let mut topic_id = copied_topic(&mut route, Uuid::nil()).await;

    let (until, mut may_change) = (now() + STORM.mul_f64(number(0..=100) as f64 / 100.0), true);
    while may_change && now() < until {
        source.write().await;
        may_change = disturb(run, &mut source, &mut route, &admin).await;
        pause(0..=300).await;
    }
    // Force does not wait until a difference is found.
    let failures = source.possible_failures();
    let is_forced = may_change && failures.is_empty() && !source.removes_tombstones && one_in(2);
    if is_forced {
        source.transact(None).await;
        pause(0..=2000).await;
    }
    let mut is_promoted = admin.promote(is_forced).await;
    while !is_promoted {
        ensure!(!failures.is_empty(), "links continue", "{:?}", admin.status().await);
        admin.expect_alert("chronik_link_problems", &failures).await;
        delete_topic(&mut route, topic_id).await;
        is_promoted = admin.promote(false).await;
        ensure!(is_promoted, "links continue", "{:?}", admin.status().await);
        topic_id = copied_topic(&mut route, topic_id).await;
    }
    count_feature(Feature::Links);

    let own = write_as_copied_producers(&mut route, topic_id, &source).await;
    let end = own.first_key_value().map_or(i64::MAX, |(offset, _)| *offset);
    let last = own.last_key_value().map_or(0, |(offset, _)| *offset);
    for is_read_committed in [false, true] {
        let (start, mut copy) = read(&mut route, topic_id, is_read_committed, 0..last + 1).await;
        ensure!(copy.split_off(&end) == own, "no loss", "{TOPIC} does not end with {own:?}");
        let (source_id, source_start) = (source.topic_id().await, source.offset(Position::Earliest).await);
        let (_, original) =
            read(&mut Route::to(source::HOST), source_id, is_read_committed, source_start..0).await;
        ensure!(start <= source_start, "no loss", "{TOPIC} starts at {start}, its source at {source_start}");
        let copy = copy.split_off(&source_start);
        compare(run, &copy, &original, is_read_committed, is_forced);
        // A clock that is set back by less than the copy's absence makes that seem shorter.
        let must_warn = source.removes_tombstones && !run.mix.faults.contains(&Fault::ClockStep);
        let deleted = deleted_records(&copy, &original);
        if is_read_committed && must_warn && !deleted.is_empty() {
            // The read may have got a record from a deposed leader, or before a compaction, and then missed its tombstone.
            while !run.is_ending.get() {
                pause(100..=100).await;
            }
            run.cluster.wait_until_well().await;
            let (_, again) = read(&mut route, topic_id, true, 0..last + 1).await;
            if deleted.iter().any(|offset| again.contains_key(offset)) && !admin.1.get() {
                admin.expect_alert("chronik_link_warnings", &["it may have keys"]).await;
            }
        }
        if original.range(end..).next().is_some() {
            admin.expect_alert("chronik_link_warnings", &["uncopied records"]).await;
        }
    }
    let (copied, committed) = (committed_offset(&mut route).await, source.committed);
    ensure!(
        copied <= end && (is_forced || copied == committed),
        "copied offsets",
        "{GROUP} has {copied} instead of {committed}; the copy ends at {end}"
    );
    check_queue(run, &source, end, is_forced).await;
    if !is_forced {
        metadata::check(run, &mut source.session).await;
    }
    if !source.removes_tombstones && one_in(3) {
        turn_round(run, &mut source, (&mut route, topic_id), last + 1).await;
    }
    ensure!(
        is_forced || !admin.warns_of_late_records().await,
        "no false alarm",
        "{:?}",
        admin.status().await
    );
}

/// A copied share group skips no record: it continues where it was on the source, but at most at the `end` of the copy.
async fn check_queue(run: &Run, source: &Writer, end: i64, is_forced: bool) {
    let Some(on_source) = source.queue_start else { return };
    let mut session = Session::new(&run.cluster.addresses());
    let offsets = session.retry(async |client| client.share_offsets(QUEUE).await).await;
    let copied = offsets.first().map_or(-1, |offset| offset.start.offset);
    ensure!(
        copied <= end && (is_forced || copied == on_source.min(end)),
        "copied offsets",
        "{QUEUE} has {copied} instead of {on_source}; the copy ends at {end}"
    );
}

/// Copies the promoted topic, which ends at `end`, back to its source.
async fn turn_round(run: &Run, source: &mut Writer, (route, topic_id): (&mut Route, Uuid), end: i64) {
    let mut admin = LinkAdmin(Operator::new(run), false.into());
    admin.0.hosts = source::HOST..=source::HOST;
    source.abort().await;
    source.session.retry(async |client| client.delete_topic(TOPIC).await).await;
    admin
        .call(Method::PUT, "", json!({ "source": run.cluster.addresses(), "topics": TOPIC, "groups": GROUP }))
        .await;
    ensure!(admin.promote(false).await, "links continue", "{:?}", admin.status().await);
    let (source_id, source_start) = (source.topic_id().await, source.offset(Position::Earliest).await);
    let (start, mut original) = read(route, topic_id, true, 0..end).await;
    let (_, mut back) = read(&mut Route::to(source::HOST), source_id, true, source_start..end).await;
    compare(run, &back.split_off(&start), &original.split_off(&source_start), true, false);
}

/// Its id, once that is not `deleted`.
async fn copied_topic(route: &mut Route, deleted: Uuid) -> Uuid {
    loop {
        let known = route.call(12, &MetadataRequest::default().with_topics(None)).await;
        let mut topics = known.into_iter().flat_map(|known| known.topics);
        match topics.find(|topic| {
            topic.topic_id != deleted && topic.name.as_ref().is_some_and(|name| &***name == TOPIC)
        }) {
            Some(topic) => return topic.topic_id,
            None => route.move_on().await,
        }
    }
}

/// Returns whether the source may still change.
async fn disturb(run: &Run, source: &mut Writer, route: &mut Route, admin: &LinkAdmin<'_>) -> bool {
    // Resuming a link that is not paused dismisses its warnings, and the one about deleted keys is checked at the end.
    let needs_warnings = source.removes_tombstones;
    let resume = async || {
        if !needs_warnings || admin.status().await.state == State::Paused {
            admin.attempt("resume").await;
        }
    };
    let pause_or_resume = async |within_ms| {
        pause(0..=within_ms).await;
        if one_in(2) {
            admin.attempt("pause").await;
        } else {
            resume().await;
        }
    };
    match number(0..=39) {
        0 => world(|world| world.cut_power(source::HOST)),
        1 | 2 => _ = admin.attempt("pause").await,
        3..=5 => resume().await,
        6 => _ = admin.attempt("retry").await,
        7 | 8 if run.mix.has(Feature::DeleteRecords) && !source.was_truncated => {
            let copied = list_offset(route, TopicName(text(TOPIC)), 0, LATEST).await;
            source.delete_before(number(0..=copied.max(0).unsigned_abs()) as i64).await;
        }
        9 | 10 => source.set(metadata::SETTING, number(100_000..=200_000)).await,
        11..=15 => metadata::change_rights(&mut source.session).await,
        16..=19 => source.delete_group().await,
        // Records that are gone from the source cannot show a truncation.
        20 if !source.removes_tombstones && one_in(2) => source.truncate(pause_or_resume(500)).await,
        22 if !source.was_truncated && one_in(2) => source.shorten_retention(pause_or_resume(3000)).await,
        23 if run.mix.has(Feature::Compaction) && !source.was_truncated && !source.removes_tombstones => {
            source.remove_tombstones().await;
        }
        21 => return begin_and_cancel(source, admin).await,
        _ => {}
    }
    true
}

/// Begins a promotion that has to wait. Returns whether it is known to have ended without effect.
async fn begin_and_cancel(source: &mut Writer, admin: &LinkAdmin<'_>) -> bool {
    source.transact(None).await;
    let is_accepted = admin.attempt("promote?timeout=2").await;
    pause(0..=3000).await;
    let status = admin.call(Method::POST, "/cancel", json!({})).await;
    source.abort().await;
    is_accepted && status.is_some_and(|it| it.state != State::Promoted)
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
        let has_key = |later: &RecordId| key_of(*later) == key_of(*id);
        let is_replaced = copy.range(offset..).any(|(_, later)| has_key(later))
            || original.range(offset..).any(|(_, later)| has_key(later) && is_tombstone(*later));
        ensure!(
            is_compacted && (is_replaced || !is_read_committed),
            "no loss",
            "{TOPIC} lacks {id} at {offset}"
        );
    }
}

/// The offsets at which the copy's last record of a key is a value that the source no longer has.
fn deleted_records(copy: &Records, original: &Records) -> Vec<i64> {
    let last: BTreeMap<_, _> = copy.iter().map(|(offset, id)| (key_of(*id), (offset, *id))).collect();
    let deleted = last.values().filter(|(offset, id)| !is_tombstone(*id) && !original.contains_key(offset));
    deleted.map(|(offset, _)| **offset).collect()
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
