//! Idempotent producers. They also send batches twice at once, again after their acknowledgement, and after a long stall.

use std::collections::VecDeque;

use bytes::Bytes;
use chronik_base_clock::now_ms;
use chronik_client::compression::Codec;
use chronik_client::{BatchBuilder, NewRecord, Producer};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest, ProduceResponse};
use uuid::Uuid;

use super::route::Answer;
use super::{Route, name_of};
use crate::mix::Feature;
use crate::oracle::{Partition, RecordId, Topic, TransactionId};
use crate::os::now;
use crate::random::{number, one_in, pause, pick};
use crate::report::{count_feature, ensure};
use crate::run::{PATIENCE, Run};

/// The first version with ids of topics. Like 12, it adds a partition to a transaction by itself.
pub const BY_ID: i16 = 13;
/// Brokers remember the last five batches of a producer.
const REMEMBERED: usize = 5;
/// A flood is a series of large batches without pauses, in all about twice what a broker keeps in memory.
const FLOOD_BATCHES: u32 = 30;
/// With more, a replica would take too long to copy.
const FLOODS_MAX: u32 = 3;

/// A batch of new records. Their only header is their id.
pub struct Batch {
    pub partition: Partition,
    pub ids: Vec<RecordId>,
    pub request: ProduceRequest,
}

pub fn produce_request(topic_id: Uuid, partition: i32, records: Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default().with_index(partition).with_records(Some(records));
    let topic = TopicProduceData::default().with_topic_id(topic_id).with_partition_data(vec![data]);
    ProduceRequest::default().with_acks(-1).with_timeout_ms(2500).with_topic_data(vec![topic])
}

pub fn result_of(response: &ProduceResponse) -> &PartitionProduceResponse {
    &response.responses[0].partition_responses[0]
}

impl Batch {
    pub fn new(
        run: &Run,
        partition: Partition,
        producer: Producer,
        sequence: &mut i32,
        transaction: Option<TransactionId>,
    ) -> Batch {
        let value_bytes = || number(0..=if one_in(10) { 5000 } else { 100 });
        Batch::with_sizes(run, partition, producer, sequence, transaction, value_bytes)
    }

    fn with_sizes(
        run: &Run,
        partition: Partition,
        producer: Producer,
        sequence: &mut i32,
        transaction: Option<TransactionId>,
        value_bytes: fn() -> u64,
    ) -> Batch {
        let builder = BatchBuilder::new().producer(producer, *sequence);
        let mut builder = if transaction.is_some() { builder.transactional() } else { builder };
        let mut records = run.records.borrow_mut();
        let mut add = |_| {
            // Keys go out of use, so that their last values and tombstones become old.
            let (key, is_tombstone) = (now().as_secs() / 2 + number(0..=3), one_in(4));
            let id = records.add(partition, key, is_tombstone, transaction);
            let value = vec![b'v'; value_bytes() as usize];
            builder.push(NewRecord {
                timestamp: now_ms(),
                key: Some(&key.to_be_bytes()),
                value: (!is_tombstone).then_some(&value),
                headers: &[("id", Some(id.to_string().as_bytes()))],
            });
            id
        };
        let ids: Vec<RecordId> = (0..number(1..=3)).map(&mut add).collect();
        *sequence += ids.len() as i32;
        let codec = if one_in(8) { Codec::Snappy } else { Codec::None };
        let batch = builder.build_compressed(codec).expect("a few small records");
        let request = produce_request(records.topic_ids[&partition.0], partition.1, batch);
        Batch { partition, ids, request }
    }

    /// Sends it until it is acknowledged or refused.
    pub async fn send(&self, run: &Run, route: &mut Route, version: i16) -> Answer<ProduceResponse> {
        let mut request = self.request.clone();
        if version < BY_ID {
            (request.topic_data[0].name, request.topic_data[0].topic_id) =
                (name_of(self.partition.0), Uuid::nil());
        }
        let answer = route.retry(version, &request, |response| result_of(response).error_code).await;
        if answer.error.is_none() {
            let offset = result_of(&answer.response).base_offset;
            tracing::debug!(
                "broker {} has stored {:?} at {} {offset}",
                route.broker,
                self.ids,
                self.partition
            );
            run.records.borrow_mut().acknowledged(self.partition, &self.ids, offset);
        }
        answer
    }

    /// Also retries a wrong sequence: a leader that was replaced may lack earlier batches.
    async fn send_with_retries(&self, run: &Run, route: &mut Route) -> Answer<ProduceResponse> {
        let deadline = now() + PATIENCE / 2;
        loop {
            let answer = self.send(run, route, BY_ID).await;
            if answer.error != Some(ResponseError::OutOfOrderSequenceNumber)
                || self.partition.0.may_lose_records()
                || now() > deadline
            {
                return answer;
            }
            route.move_on().await;
        }
    }
}

pub async fn new_producer(route: &mut Route) -> Producer {
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    let Answer { response, error, .. } = route.retry(4, &request, |response| response.error_code).await;
    ensure!(error.is_none(), "retries succeed", "no producer id: {error:?}");
    Producer { id: response.producer_id.0, epoch: response.producer_epoch }
}

pub async fn produce(run: &Run, partition: Partition) {
    let (mut route, mut second) = (Route::new(run), Route::new(run));
    // As in Kafka, a copy of a compacted log knows only the last batch for certain.
    let remembered =
        if partition.0 == Topic::Mixed && run.mix.has(Feature::Compaction) { 1 } else { REMEMBERED };
    // In a partition that is often idle, old batches are the newest, and logs become empty.
    let idle_one_in = if partition.0 == Topic::Mixed && one_in(2) { 4 } else { 40 };
    let may_burst = !partition.0.may_lose_records() && remembered == REMEMBERED;
    let may_flood = partition.0 == Topic::Plain && run.mix.has(Feature::LimitedDisks);
    let (mut floods, mut flood_left) = (0, 0);
    // The last batches of producers that stall until the end.
    let mut stalled: Vec<Vec<Batch>> = Vec::new();
    while !run.is_ending.get() {
        let (producer, mut sequence) = (new_producer(&mut route).await, 0);
        let mut sent: VecDeque<Batch> = VecDeque::new();
        while !run.is_ending.get() && !one_in(100) {
            let deleted = run.records.borrow().deleted(partition);
            if may_flood && floods < FLOODS_MAX && flood_left == 0 && one_in(40) {
                floods += 1;
                flood_left = FLOOD_BATCHES;
            }
            let batch = match flood_left {
                0 => Batch::new(run, partition, producer, &mut sequence, None),
                _ => Batch::with_sizes(run, partition, producer, &mut sequence, None, || number(0..=180_000)),
            };
            let answer = match one_in(5) {
                true => tokio::select! {
                    answer = batch.send_with_retries(run, &mut route) => answer,
                    answer = batch.send_with_retries(run, &mut second) => answer,
                },
                false => batch.send_with_retries(run, &mut route).await,
            };
            if !is_accepted(run, partition, answer.error) {
                break;
            }
            // Whoever commits a new record leads, and so has all acknowledged deletions.
            let log_start = result_of(&answer.response).log_start_offset;
            ensure!(
                log_start >= deleted,
                "deletions stay",
                "{partition} starts at {log_start}, not at {deleted}"
            );
            sent.push_front(batch);
            if may_burst && one_in(5) {
                let burst = send_burst(run, &mut route, partition, producer, &mut sequence).await;
                retry_burst(run, &mut route, &burst).await;
                sent = burst.into_iter().rev().collect();
            }
            sent.truncate(remembered);
            if flood_left > 0 {
                flood_left -= 1;
                continue;
            }
            let is_idle = one_in(idle_one_in);
            pause(if is_idle { 1000..=8000 } else { 10..=400 }).await;
            if may_burst && one_in(16) {
                stalled.push(send_burst(run, &mut route, partition, producer, &mut sequence).await);
                break;
            }
            if let Some(again) = pick(&sent).filter(|_| is_idle || one_in(4))
                && !is_accepted(run, partition, again.send_with_retries(run, &mut route).await.error)
            {
                break;
            }
        }
    }
    if !stalled.is_empty() {
        // So that they also meet leaders that have lost their batches.
        run.cluster.wait_until_well().await;
        super::admin::elect_preferred_leaders(&mut route).await;
    }
    for burst in &stalled {
        retry_burst(run, &mut route, burst).await;
    }
}

/// Sends as many new batches as may be in flight, without waiting until they are committed.
async fn send_burst(
    run: &Run,
    route: &mut Route,
    partition: Partition,
    producer: Producer,
    sequence: &mut i32,
) -> Vec<Batch> {
    let batches: Vec<Batch> =
        (0..REMEMBERED).map(|_| Batch::new(run, partition, producer, sequence, None)).collect();
    for batch in &batches {
        route.call(BY_ID, &batch.request.clone().with_acks(1)).await;
    }
    batches
}

/// As after a change of the leader, the last batch may overtake the others.
async fn retry_burst(run: &Run, route: &mut Route, batches: &[Batch]) {
    if let Some(last) = batches.last() {
        last.send(run, route, BY_ID).await;
    }
    for batch in batches {
        is_accepted(run, batch.partition, batch.send_with_retries(run, route).await.error);
    }
}

/// Only the loss of records may make a broker refuse a batch.
fn is_accepted(run: &Run, partition: Partition, error: Option<ResponseError>) -> bool {
    if partition.0 == Topic::Unclean {
        count_feature(Feature::UncleanElections);
    } else if partition.0 == Topic::Replicated {
        count_feature(Feature::ReplicatedAcks);
    } else if !is_unverified_retry(run, partition, error) {
        ensure!(error.is_none(), "retries succeed", "{partition} refuses a batch: {error:?}");
    }
    error.is_none()
}

/// With a link, producers may share an id, and a replica may lack both the checksum and the records of a retry's original.
fn is_unverified_retry(run: &Run, partition: Partition, error: Option<ResponseError>) -> bool {
    error == Some(ResponseError::UnknownServerError)
        && run.mix.has(Feature::Links)
        && partition.0 == Topic::Mixed
}

/// Writes a record to the first partition of a topic that the oracle does not know, perhaps twice. Returns its offset.
pub async fn produce_one(route: &mut Route, topic_id: Uuid, record: usize) -> i64 {
    let (mut batch, id) = (chronik_client::BatchBuilder::new(), record.to_string());
    let (timestamp, headers) = (chronik_base_clock::now_ms(), &[("id", Some(id.as_bytes()))]);
    batch.push(chronik_client::NewRecord { timestamp, key: None, value: None, headers });
    let request = produce_request(topic_id, 0, batch.build());
    let answer = route.retry(BY_ID, &request, |response| result_of(response).error_code).await;
    ensure!(answer.error.is_none(), "retries succeed", "{topic_id} refuses a batch: {:?}", answer.error);
    result_of(&answer.response).base_offset
}

/// Writes one batch, and returns its offset.
pub async fn produce_as_new_producer(run: &Run, partition: Partition) -> i64 {
    let mut route = Route::new(run);
    let batch = Batch::new(run, partition, new_producer(&mut route).await, &mut 0, None);
    result_of(&batch.send_with_retries(run, &mut route).await.response).base_offset
}
