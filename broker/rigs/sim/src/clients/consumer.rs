//! Reads from leaders and followers, at any offset and with both isolation levels.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_base_protocol::record_batch::{Batches, Crc};
use chronik_client::{Record, batches};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{BrokerId, FetchRequest, ListOffsetsRequest, TopicName};
use tokio::time::sleep;
use uuid::Uuid;

use super::producer::produce_as_new_producer;
use super::set_aside::check_set_aside;
use super::{Route, name_of};
use crate::cluster::partitions_of;
use crate::mix::{Fault, Feature};
use crate::oracle::{Partition, Read, RecordId, Topic};
use crate::os::{HostId, now};
use crate::random::{number, one_in, pause, pick};
use crate::report::{ensure, fail};
use crate::run::{PATIENCE, Run};

/// Responses are empty while a download waits for memory, which other downloads may hold for five seconds.
const TIER_PATIENCE: Duration = Duration::from_secs(10);

/// One Fetch request. `None` if there is no answer.
pub async fn fetch(
    route: &mut Route,
    topic_id: Uuid,
    partition: i32,
    from: i64,
    is_read_committed: bool,
) -> Option<PartitionData> {
    let max_bytes = if one_in(4) { 2000 } else { 1 << 20 };
    let partition = FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(from)
        .with_partition_max_bytes(max_bytes);
    send_fetch(route, topic_id, partition, is_read_committed).await
}

async fn send_fetch(
    route: &mut Route,
    topic_id: Uuid,
    partition: FetchPartition,
    is_read_committed: bool,
) -> Option<PartitionData> {
    let topic = FetchTopic::default().with_topic_id(topic_id).with_partitions(vec![partition]);
    let request = FetchRequest::default().with_isolation_level(is_read_committed.into());
    let request = request.with_min_bytes(1).with_max_wait_ms(route.fetch_wait_ms).with_topics(vec![topic]);
    route.call(13, &request).await?.responses.pop()?.partitions.pop()
}

pub fn id_of(record: &Record) -> Option<RecordId> {
    std::str::from_utf8(record.headers.first()?.1.as_ref()?).ok()?.parse().ok()
}

/// The records of a response that a consumer passes on, and the offset at which it continues.
pub fn visible(data: &PartitionData, from: i64) -> (BTreeMap<i64, RecordId>, i64) {
    let listed = data.aborted_transactions.iter().flatten();
    let mut listed: BTreeSet<(i64, i64)> = listed.map(|it| (it.first_offset, it.producer_id.0)).collect();
    let (mut records, mut next, mut aborting) = (BTreeMap::new(), from, BTreeSet::new());
    for batch in batches(data.records.clone().unwrap_or_default()) {
        let (batch, content) = batch
            .and_then(|batch| batch.records().map(|content| (batch, content)))
            .unwrap_or_else(|e| fail("intact records", e.to_string()));
        aborting.extend(
            listed.extract_if(.., |(first, _)| *first < batch.next_offset).map(|(_, producer)| producer),
        );
        let producer = batch.producer.map_or(-1, |producer| producer.id);
        if batch.is_control() {
            if content.first().is_some_and(|marker| marker.key.as_deref() == Some(&[0; 4])) {
                aborting.remove(&producer);
            }
        } else if !(batch.is_transactional() && aborting.contains(&producer)) {
            let wanted = content.iter().filter(|record| record.offset >= from);
            records.extend(wanted.map(|it| {
                (it.offset, id_of(it).unwrap_or_else(|| fail("intact records", format!("{it:?}"))))
            }));
        }
        next = next.max(batch.next_offset);
    }
    (records, next)
}

async fn read(
    run: &Run,
    route: &mut Route,
    partition: Partition,
    from: i64,
    is_read_committed: bool,
) -> Result<Read, String> {
    let topic_id = run.records.borrow().topic_ids[&partition.0];
    let data = fetch(route, topic_id, partition.1, from, is_read_committed).await.ok_or("no answer")?;
    if let Some(error) = ResponseError::try_from_code(data.error_code) {
        return Err(error.to_string());
    }
    let (records, next) = visible(&data, from);
    let (log_start, last_stable, high_watermark) =
        (data.log_start_offset, data.last_stable_offset, data.high_watermark);
    let limit = if is_read_committed { last_stable } else { high_watermark };
    ensure!(
        next <= limit.max(from),
        "only committed records",
        "{partition} returns offsets up to {next}, beyond {limit}"
    );
    let read = Read {
        broker: route.broker,
        from,
        next,
        is_read_committed,
        records,
        log_start,
        last_stable,
        high_watermark,
    };
    if !matches!(partition.0, Topic::Unclean | Topic::Damaged) {
        let mut known = run.records.borrow_mut();
        known.check_read(partition, &read);
        for (batch, _) in Batches::new(&data.records.unwrap_or_default(), Crc::Skip).map_while(Result::ok) {
            known.check_epoch(partition, batch.base_offset, batch.leader_epoch.0);
        }
    }
    Ok(read)
}

pub async fn consume(run: &Run) {
    let mut routes: Vec<Route> = run.cluster.brokers().map(Route::to).collect();
    routes.iter_mut().for_each(|route| route.patience = Duration::from_millis(300));
    routes
        .iter_mut()
        .for_each(|route| route.fetch_wait_ms = if run.mix.has(Feature::Tier) { 200 } else { 0 });
    while !run.is_ending.get() {
        let topics = super::topics(run).filter(|topic| *topic != Topic::Unclean).chain([Topic::Mixed]);
        let partitions = topics.flat_map(Topic::partitions);
        let (Some(route), Some(partition)) = (pick(&mut routes), pick(partitions)) else { return };
        let end = run.records.borrow().end(partition).unsigned_abs();
        let from = end.saturating_sub(number(0..=if one_in(2) { 10 } else { end + 10 })) as i64;
        let _ = read(run, route, partition, from, one_in(2)).await;
        pause(20..=300).await;
    }
}

/// The record at an offset, even if it is aborted.
pub async fn stored_at(run: &Run, partition: Partition, offset: i64) -> Option<RecordId> {
    let mut route = Route::new(run);
    route.fetch_wait_ms = 2000;
    loop {
        match read(run, &mut route, partition, offset, false).await {
            Ok(read) if read.next > offset || read.high_watermark <= offset => {
                return read.records.get(&offset).copied();
            }
            Err(why) if why == "OffsetOutOfRange" => return None,
            _ => route.move_on().await,
        }
    }
}

/// The offset for a time or a special value, according to the leader.
pub async fn list_offset(route: &mut Route, topic: TopicName, partition: i32, timestamp: i64) -> i64 {
    let wanted = ListOffsetsPartition::default().with_partition_index(partition).with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default().with_name(topic).with_partitions(vec![wanted]);
    let request = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic]);
    let answer = route.retry(9, &request, |response| response.topics[0].partitions[0].error_code).await;
    answer.response.topics[0].partitions[0].offset
}

/// The first offset, according to the leader.
async fn log_start(run: &Run, partition: Partition) -> i64 {
    const EARLIEST: i64 = -2;
    list_offset(&mut Route::new(run), name_of(partition.0), partition.1, EARLIEST).await
}

/// A leader that was replaced without knowing it may have applied retention. With another clock, its successor keeps those records longer.
fn may_start_later(run: &Run, partition: Partition) -> bool {
    partition.0 == Topic::Mixed
        && run.mix.has(Feature::Retention)
        && run.mix.faults.contains(&Fault::ClockStep)
}

/// Reads a whole replica with `read_committed`. An error if it lacks something so far, or has an undecided transaction.
async fn read_whole(run: &Run, broker: HostId, partition: Partition, known: i64) -> Result<Read, String> {
    let (mut start, mut route) = (log_start(run, partition).await, Route::to(broker));
    route.fetch_wait_ms = if run.mix.has(Feature::Tier) { 2000 } else { 0 };
    let mut whole = loop {
        match read(run, &mut route, partition, start, true).await {
            Err(why) if why == "OffsetOutOfRange" && may_start_later(run, partition) && start < known => {
                start += 1
            }
            first => break first?,
        }
    };
    let end = whole.high_watermark;
    if whole.last_stable < end || end < known {
        return Err(format!(
            "last stable offset {}, high watermark {end}, acknowledged {known}",
            whole.last_stable
        ));
    }
    let mut advanced = now();
    while whole.next < end {
        let more = read(run, &mut route, partition, whole.next, true).await?;
        if more.next > whole.next {
            advanced = now();
        } else if !run.mix.has(Feature::Tier) || now() > advanced + TIER_PATIENCE {
            return Err(format!("it returns nothing at {}, below {end}", whole.next));
        }
        whole.records.extend(more.records);
        whole.next = more.next;
    }
    Ok(whole)
}

/// Reads all replicas of a partition, which has the offsets below `end`. An error if they do not agree yet.
async fn read_replicas(run: &Run, partition: Partition, end: i64) -> Result<Vec<Read>, String> {
    let metadata = run.cluster.wait_until_well().await;
    let known = partitions_of(&metadata, partition.0).filter(|it| it.partition_index == partition.1);
    let mut reads: Vec<Read> = Vec::new();
    for broker in known.flat_map(|it| &it.replica_nodes).map(|id| id.0 as HostId) {
        let read = read_whole(run, broker, partition, end)
            .await
            .map_err(|why| format!("{partition} on broker {broker}: {why}"))?;
        let bounds = |read: &Read| (read.broker, read.log_start..read.high_watermark);
        let differs = |first: &&Read| {
            first.high_watermark != read.high_watermark
                || first.log_start != read.log_start && !may_start_later(run, partition)
        };
        if let Some(first) = reads.first().filter(differs) {
            return Err(format!(
                "the replicas of {partition} have the offsets {:?} and {:?}",
                bounds(first),
                bounds(&read)
            ));
        }
        reads.push(read);
    }
    Ok(reads)
}

/// A consumer that has read beyond the end of an epoch is told so (KIP-320). Only a leader that was replaced may not know.
async fn check_epoch_ends(run: &Run, broker: HostId, partition: Partition) {
    let (topic_id, mut route) = (run.records.borrow().topic_ids[&partition.0], Route::to(broker));
    let ends = run.records.borrow_mut().epoch_ends(partition);
    for (epoch, offset) in ends {
        let wanted = FetchPartition::default().with_partition(partition.1).with_fetch_offset(offset + 1);
        let Some(data) = send_fetch(&mut route, topic_id, wanted.with_last_fetched_epoch(epoch), false).await
        else {
            continue;
        };
        ensure!(
            data.error_code != 0 || data.diverging_epoch.end_offset >= 0 || data.log_start_offset > offset,
            "leader epochs",
            "{partition} on broker {broker} has offset {offset} in epoch {epoch}"
        );
    }
}

pub async fn read_when_equal(run: &Run, partition: Partition, end: impl Fn() -> i64) -> Vec<Read> {
    let deadline = now() + PATIENCE;
    let reads = loop {
        match read_replicas(run, partition, end()).await {
            Ok(reads) => break reads,
            Err(why) => ensure!(now() < deadline, "replicas agree", "{why}"),
        }
        sleep(Duration::from_secs(1)).await;
    };
    ensure!(!reads.is_empty(), "no loss", "{partition} does not exist");
    reads
}

/// Checks that a restored partition has the records below `end`, and continues after them.
pub async fn check_restored(run: &Run, partition: Partition, end: i64) {
    read_when_equal(run, partition, || end).await;
    let offset = produce_as_new_producer(run, partition).await;
    ensure!(offset >= end, "no loss", "{partition} ends at {end}, and continues at {offset}");
}

/// Checks that all replicas of a partition come to show the same, and all that they must.
pub async fn check_replicas(run: &Run, partition: Partition) {
    let reads = read_when_equal(run, partition, || run.records.borrow().end(partition)).await;
    for read in &reads {
        match partition.0 {
            Topic::Unclean => ensure!(
                read.records == reads[0].records,
                "replicas agree",
                "{partition} differs on broker {}",
                read.broker
            ),
            Topic::Replicated => run.records.borrow_mut().check_replicated(read),
            _ => run.records.borrow().check_whole(partition, read),
        }
        check_epoch_ends(run, read.broker, partition).await;
    }
    if partition.0 == Topic::Unclean && !run.cluster.had_disaster.get() {
        check_set_aside(run, &reads[0]).await;
    }
}
