//! A share group that reads the plain and the mixed topic with `read_committed`, and has a dead-letter topic.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use chronik_client::{Record, batches};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::fetch_response::PartitionData as FetchedData;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch,
};
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::share_fetch_response::PartitionData;
use kafka_protocol::messages::{
    GroupId, IncrementalAlterConfigsRequest, ShareAcknowledgeRequest, ShareFetchRequest,
    ShareGroupHeartbeatRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use uuid::Uuid;

use super::admin::create_topic;
use super::consumer::{fetch, id_of, list_offset, visible};
use super::{Route, name_of, text};
use crate::mix::Feature;
use crate::oracle::{Partition, Read, Topic};
use crate::os::{HostId, now};
use crate::random::{number, one_in, pause};
use crate::report::{count_feature, ensure, fail};
use crate::run::{PATIENCE, Run};

const GROUP: &str = "workers";
const DEAD_LETTERS: &str = "dlq.workers";
const TOPICS: [Topic; 2] = [Topic::Plain, Topic::Mixed];
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

fn partitions() -> impl Iterator<Item = Partition> {
    TOPICS.into_iter().flat_map(Topic::partitions)
}

fn topic_id(run: &Run, topic: Topic) -> Uuid {
    run.records.borrow().topic_ids[&topic]
}

fn dead_letter_topic() -> CreatableTopic {
    let settings = [("errors.deadletterqueue.group.enable", "true"), ("retention.ms", "-1")];
    let settings = settings.map(|(name, value)| {
        CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
    });
    let topic =
        CreatableTopic::default().with_name(TopicName(text(DEAD_LETTERS))).with_configs(settings.into());
    topic.with_num_partitions(1).with_replication_factor(-1)
}

pub async fn create_group(run: &Run, route: &mut Route) {
    create_topic(route, dead_letter_topic()).await;
    let settings = [
        ("share.auto.offset.reset", "earliest"),
        ("share.isolation.level", "read_committed"),
        ("share.partition.max.record.locks", "100"),
        ("errors.deadletterqueue.topic.name", DEAD_LETTERS),
        ("errors.deadletterqueue.copy.record.enable", if one_in(2) { "true" } else { "false" }),
    ];
    let settings = settings
        .map(|(name, value)| AlterableConfig::default().with_name(text(name)).with_value(Some(text(value))));
    let group = AlterConfigsResource::default()
        .with_resource_type(32)
        .with_resource_name(text(GROUP))
        .with_configs(settings.into());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![group]);
    let error = route.retry(1, &request, |response| response.responses[0].error_code).await.error;
    ensure!(error.is_none(), "retries succeed", "the settings of {GROUP}: {error:?}");
    // This creates the share coordinator's topic.
    Member::new(run, route.broker).join().await;
}

struct Member<'a> {
    run: &'a Run,
    route: Route,
    id: StrBytes,
    /// Of its session.
    epoch: i32,
    partitions: BTreeSet<Partition>,
}

/// Runs one member after the other.
pub async fn take_part(run: &Run, broker: HostId) {
    while !run.is_ending.get() {
        let mut member = Member::new(run, broker);
        if one_in(4) {
            // It may wait for a coordinator for long, and leaders do not ask whether it has joined.
            let _ = tokio::time::timeout(std::time::Duration::from_secs(1), member.join()).await;
        }
        for _ in 0..number(1..=30) {
            if run.is_ending.get() || member.work(true).await.is_none() {
                break;
            }
        }
        pause(20..=200).await;
    }
}

impl<'a> Member<'a> {
    fn new(run: &'a Run, broker: HostId) -> Member<'a> {
        Member {
            run,
            route: Route::to(broker),
            id: text(&Uuid::new_v4().to_string()),
            epoch: 0,
            partitions: partitions().collect(),
        }
    }

    async fn join(&self) {
        let request = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(text(GROUP)))
            .with_member_id(self.id.clone())
            .with_subscribed_topic_names(Some(TOPICS.map(name_of).into()));
        let error = Route::new(self.run).retry(1, &request, |response| response.error_code).await.error;
        ensure!(error.is_none(), "retries succeed", "a member cannot join {GROUP}: {error:?}");
    }

    /// Fetches once, and acknowledges. `None` if the session has ended, or this broker serves none of the partitions.
    async fn work(&mut self, misbehaves: bool) -> Option<()> {
        let topics = self.partitions.iter().map(|Partition(topic, index)| {
            FetchTopic::default()
                .with_topic_id(topic_id(self.run, *topic))
                .with_partitions(vec![FetchPartition::default().with_partition_index(*index)])
        });
        let request = ShareFetchRequest::default()
            .with_group_id(Some(GroupId(text(GROUP))))
            .with_member_id(Some(self.id.clone()))
            .with_max_wait_ms(200)
            .with_max_bytes(1 << 20)
            .with_max_records(if misbehaves { number(1..=40) as i32 } else { 500 })
            .with_batch_size(10)
            .with_topics(topics.collect());
        let asked = now();
        let response = self
            .route
            .call(1, &request.with_share_session_epoch(self.epoch))
            .await
            .filter(|it| it.error_code == 0)?;
        self.epoch += 1;
        let (mut acquired, mut has_moved) = (Vec::new(), false);
        for (id, data) in response
            .responses
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|data| (topic.topic_id, data)))
        {
            let partition = Partition(
                TOPICS.into_iter().find(|topic| topic_id(self.run, *topic) == id)?,
                data.partition_index,
            );
            has_moved |= data.error_code != 0 && self.partitions.remove(&partition);
            let offsets =
                Vec::from_iter(data.acquired_records.iter().flat_map(|it| it.first_offset..=it.last_offset));
            if !offsets.is_empty() {
                tracing::debug!("broker {} delivers {offsets:?} of {partition}", self.route.broker);
            }
            offsets.iter().for_each(|offset| {
                self.run.queue.borrow().delivered((partition, *offset), self.route.broker, asked)
            });
            acquired.push((partition, self.check_records(partition, data, &offsets), offsets));
        }
        for (partition, records, offsets) in acquired.into_iter().filter(|(.., offsets)| !offsets.is_empty())
        {
            if misbehaves {
                pause(if one_in(40) { 1500..=2500 } else { 0..=40 }).await;
            }
            self.acknowledge(partition, &offsets, &records, misbehaves).await?;
        }
        if has_moved {
            // A new session has only the other partitions.
            self.epoch = 0;
        }
        (!self.partitions.is_empty()).then_some(())
    }

    /// Returns the acquired offsets that have a record.
    fn check_records(&self, partition: Partition, data: &PartitionData, offsets: &[i64]) -> BTreeSet<i64> {
        let records = records_of(data.records.clone().unwrap_or_default())
            .into_iter()
            .filter(|it| offsets.contains(&it.offset));
        let records: BTreeMap<_, _> = records
            .map(|it| (it.offset, id_of(&it).unwrap_or_else(|| fail("intact records", format!("{it:?}")))))
            .collect();
        let read = Read {
            broker: self.route.broker,
            from: 0,
            next: 0,
            is_read_committed: true,
            records,
            log_start: 0,
            last_stable: 0,
            high_watermark: 0,
        };
        self.run.records.borrow_mut().check_read(partition, &read);
        read.records.into_keys().collect()
    }

    async fn acknowledge(
        &mut self,
        partition: Partition,
        offsets: &[i64],
        records: &BTreeSet<i64>,
        misbehaves: bool,
    ) -> Option<()> {
        let verdicts =
            offsets.iter().filter_map(|offset| match if misbehaves { number(0..=59) } else { 59 } {
                0 => None,
                1 | 2 => Some((*offset, REJECT)),
                3..=5 => Some((*offset, RELEASE)),
                _ => Some((*offset, ACCEPT)),
            });
        let verdicts = Vec::from_iter(verdicts);
        if verdicts.is_empty() {
            return Some(());
        }
        for (offset, _) in
            verdicts.iter().filter(|(offset, verdict)| *verdict == ACCEPT && records.contains(offset))
        {
            self.run.queue.borrow_mut().accepting((partition, *offset));
        }
        let batches = verdicts.iter().map(|(offset, verdict)| {
            AcknowledgementBatch::default()
                .with_first_offset(*offset)
                .with_last_offset(*offset)
                .with_acknowledge_types(vec![*verdict])
        });
        let data = AcknowledgePartition::default()
            .with_partition_index(partition.1)
            .with_acknowledgement_batches(batches.collect());
        let request = ShareAcknowledgeRequest::default()
            .with_group_id(Some(GroupId(text(GROUP))))
            .with_member_id(Some(self.id.clone()))
            .with_share_session_epoch(self.epoch)
            .with_topics(vec![
                AcknowledgeTopic::default()
                    .with_topic_id(topic_id(self.run, partition.0))
                    .with_partitions(vec![data]),
            ]);
        let response = self.route.call(1, &request).await.filter(|it| it.error_code == 0)?;
        self.epoch += 1;
        if response.responses[0].partitions[0].error_code == 0 {
            count_feature(Feature::ShareGroup);
            let done = verdicts.iter().filter(|(_, verdict)| *verdict != RELEASE);
            done.for_each(|(offset, _)| self.run.queue.borrow_mut().confirmed((partition, *offset)));
        }
        Some(())
    }
}

fn records_of(bytes: Bytes) -> Vec<Record> {
    let all: Result<Vec<_>, _> = batches(bytes).map(|batch| batch?.records()).collect();
    all.unwrap_or_else(|e| fail("intact records", e.to_string())).concat()
}

/// Works through the queue. Each record that the topics still have must end up accepted, or as a dead letter.
pub async fn check_none_skipped(run: &Run) {
    let (mut route, deadline) = (Route::new(run), now() + PATIENCE);
    route.fetch_wait_ms = 1000;
    let mut open = BTreeSet::new();
    for partition in partitions() {
        let all = committed(run, &mut route, partition).await;
        // An earlier leader may have compacted more than this one.
        let is_kept = |offset: &i64| !run.records.borrow().may_be_compacted_at(partition, *offset);
        open.extend(all.into_iter().filter(is_kept).map(|offset| (partition, offset)));
    }
    let letters_id = create_topic(&mut route, dead_letter_topic()).await;
    while let Some(first) = open.first() {
        ensure!(
            now() < deadline,
            "no record is skipped",
            "{GROUP} does not get {} records, such as {first:?}",
            open.len()
        );
        for broker in run.cluster.brokers() {
            let mut member = Member::new(run, broker);
            for _ in 0..10 {
                if member.work(false).await.is_none() {
                    break;
                }
            }
        }
        let letters = read(&mut route, letters_id, TopicName(text(DEAD_LETTERS)), 0, |data, _| {
            records_of(data.records.clone().unwrap_or_default())
        })
        .await;
        letters.iter().for_each(|letter| {
            _ = open
                .remove(&source_of(letter).unwrap_or_else(|| fail("intact records", format!("{letter:?}"))))
        });
        open.retain(|place| !run.queue.borrow().is_accepted(*place));
        // Retention and compaction continue.
        for partition in Topic::Mixed.partitions() {
            let kept = committed(run, &mut route, partition).await;
            open.retain(|(of, offset)| *of != partition || kept.binary_search(offset).is_ok());
        }
    }
}

async fn committed(run: &Run, route: &mut Route, Partition(topic, index): Partition) -> Vec<i64> {
    read(route, topic_id(run, topic), name_of(topic), index, |data, from| {
        visible(data, from).0.into_keys().collect()
    })
    .await
}

fn source_of(letter: &Record) -> Option<(Partition, i64)> {
    let header = |name: &str| {
        let (_, value) = letter
            .headers
            .iter()
            .find(|(key, _)| key.strip_prefix(b"__dlq.errors.") == Some(name.as_bytes()))?;
        std::str::from_utf8(value.as_ref()?).ok()
    };
    let topic = TOPICS.into_iter().find(|topic| Some(topic.name()) == header("topic"))?;
    Some((Partition(topic, header("partition")?.parse().ok()?), header("offset")?.parse().ok()?))
}

/// What `take` finds in the committed records of a partition.
async fn read<T>(
    route: &mut Route,
    id: Uuid,
    name: TopicName,
    index: i32,
    take: impl Fn(&FetchedData, i64) -> Vec<T>,
) -> Vec<T> {
    let (mut from, mut all) = (list_offset(route, name.clone(), index, EARLIEST).await, Vec::new());
    let end = list_offset(route, name.clone(), index, LATEST).await;
    while from < end {
        match fetch(route, id, index, from, true).await.filter(|data| data.error_code == 0) {
            Some(data) => {
                all.extend(take(&data, from));
                from = batches(data.records.unwrap_or_default())
                    .flatten()
                    .fold(from, |next, batch| next.max(batch.next_offset));
            }
            None => {
                route.move_on().await;
                from = from.max(list_offset(route, name.clone(), index, EARLIEST).await);
            }
        }
    }
    all
}
