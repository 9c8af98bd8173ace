use chronik_base_protocol::compression::Codec;
use chronik_base_protocol::ids::{BrokerId, ProducerEpoch, ProducerId};
use chronik_base_protocol::record_batch::{BatchBuilder, BatchHeader, Compression};
use chronik_client::{NewRecord, Producer};
use chronik_logic_controller::fence_broker;
use chronik_logic_data::flow::profile::AckMode;
use chronik_logic_data::flow::profile::WalProfile;
use chronik_logic_data::log::FirstBatch;
use chronik_logic_data::metadata::config::StoredCompression;
use chronik_store_disk::testing::TestStorage;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use kafka_protocol::messages::produce_response::{
    PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use kafka_protocol::messages::{CreateTopicsRequest, TopicName};

use super::response::report_missing_replicas;
use super::*;
use crate::api::testing::Fixture;
use crate::api::text;

fn produced(topic: &str, partitions: &[(i32, Vec<u8>)]) -> TopicProduceData {
    let data = partitions.iter().map(|(index, records)| {
        PartitionProduceData::default().with_index(*index).with_records(Some(records.clone().into()))
    });
    TopicProduceData::default().with_name(TopicName(text(topic))).with_partition_data(data.collect())
}

#[tokio::test]
async fn requests_are_rejected_with_kafkas_codes() {
    let fixture = Fixture::new().await;
    fixture.create_topic("t", 2).await;
    let plain = BatchBuilder::new().record(0, None, None).build();
    let builder = BatchBuilder::new().producer(ProducerId(1), ProducerEpoch(0), 0);
    let transactional = builder.transactional().record(0, None, None).build();
    for version in 3..=12 {
        let ask = async |acks, partitions: &[(i32, Vec<u8>)]| -> Vec<(i16, i64)> {
            let topics = vec![produced("t", partitions), produced("gone", &[(0, plain.clone())])];
            let request = ProduceRequest::default().with_acks(acks).with_topic_data(topics);
            let response: ProduceResponse = fixture.call(version, &request).await;
            let partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
            partitions.map(|p| (p.error_code, p.log_start_offset)).collect()
        };
        assert_eq!(ask(2, &[(0, plain.clone()), (9, plain.clone())]).await, [(21, -1), (3, -1), (3, -1)]);
        // A transactional batch without a transactional id: the whole request is rejected.
        let codes = ask(-1, &[(0, plain.clone()), (1, transactional.clone())]).await;
        assert_eq!(codes, [(53, -1); 3], "version {version}");
    }
}

const CODECS: [Compression; 5] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

/// Four records of an idempotent producer.
fn compressed(codec: Compression, sequence: i32) -> Vec<u8> {
    let mut batch = chronik_client::BatchBuilder::new().producer(Producer { id: 7, epoch: 0 }, sequence);
    for n in 0..4 {
        let value = format!("{n} of {codec:?} ").repeat(100);
        batch.push(NewRecord { timestamp: 5, key: Some(b"k"), value: Some(value.as_bytes()), headers: &[] });
    }
    batch.build_compressed(Codec::of(codec as i16).unwrap()).unwrap().to_vec()
}

/// The batches of producers in every codec, stored in every codec: with their offsets, and duplicates only once.
#[test]
fn the_topic_decides_on_the_compression() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    storage.runtime.block_on(async {
        let fixture = Fixture::new().await;
        fixture.create_topic("t", 1).await;
        fixture.store_in("t", storage.partition(id).unwrap());
        let produce = async |records: Vec<u8>| {
            let request =
                ProduceRequest::default().with_acks(-1).with_topic_data(vec![produced("t", &[(0, records)])]);
            let mut response = fixture.call(9, &request).await;
            let partition = response.responses.remove(0).partition_responses.remove(0);
            (partition.error_code, partition.base_offset)
        };
        let mut sequence = 0;
        for (stored, sent) in CODECS.iter().flat_map(|stored| CODECS.iter().map(move |sent| (*stored, *sent)))
        {
            let compression = Some(StoredCompression { codec: stored, level: 3 });
            storage.configure(id, |config| config.compression = compression);
            let batch = compressed(sent, sequence);
            let offset = i64::from(sequence);
            for again in [false, true] {
                assert_eq!(
                    produce(batch.clone()).await,
                    (0, offset),
                    "{sent:?} to {stored:?}, again: {again}"
                );
            }
            sequence += 4;
            assert_eq!(produce(compressed(sent, sequence + 1)).await.0, 45, "a sequence is missing");
            let reader = storage.reader(id);
            assert_eq!(reader.offsets().log_end, offset + 4);
            let read =
                reader.read(offset, offset + 4, 1 << 20, FirstBatch::Always).await.unwrap().pieces.concat();
            let found = chronik_client::batches(read.into()).next().unwrap().unwrap();
            assert_eq!((found.base_offset, found.attributes), (offset, stored as i16));
            let original = chronik_client::batches(batch.into()).next().unwrap().unwrap();
            let values = |batch: &chronik_client::Batch| -> Vec<_> {
                batch.records().unwrap().into_iter().map(|record| record.value).collect()
            };
            assert_eq!(values(&found), values(&original));
        }

        // A batch may fit as it was sent, but not as it is stored.
        let limit = compressed(Compression::None, 0).len() - 1;
        fixture.alter_config(2, "t", "max.message.bytes", Some(&limit.to_string())).await;
        storage.configure(id, |config| config.compression = CODECS_OFF);
        assert_eq!(produce(compressed(Compression::Zstd, sequence)).await.0, 10);
        storage.configure(id, |config| config.compression = None);
        assert_eq!(produce(compressed(Compression::Zstd, sequence)).await.0, 0);
    });
}

/// Each size is checked in another way: on the worker, on a thread, and with all shares of the memory.
#[test]
fn compressed_records_are_checked_unless_the_header_is_trusted() {
    let mut storage = TestStorage::new();
    for (checks, code_of_damage) in [("true", 87), ("false", 0)] {
        let id = storage.create_topic(checks);
        storage.runtime.block_on(async {
            let fixture = Fixture::with(&[("chronik.check.compressed.records", checks)]).await;
            fixture.create_topic("t", 1).await;
            fixture.store_in("t", storage.partition(id).unwrap());
            let produce = async |records: Vec<u8>| {
                let topics = vec![produced("t", &[(0, records)])];
                let response =
                    fixture.call(9, &ProduceRequest::default().with_acks(1).with_topic_data(topics)).await;
                response.responses[0].partition_responses[0].error_code
            };

            for (offset, value_bytes) in (0..).step_by(2).zip([10, 1 << 20, 40 << 20]) {
                let batch =
                    BatchBuilder::new().record(70, None, Some(&vec![0; value_bytes])).record(90, None, None);
                let sent = batch.build_without_max_timestamp(Codec::Zstd).unwrap();
                assert_eq!(produce(sent.clone()).await, 0);
                let stored = storage
                    .reader(id)
                    .read(offset, offset + 2, 1 << 20, FirstBatch::Always)
                    .await
                    .unwrap()
                    .pieces
                    .concat();
                assert_eq!(BatchHeader::parse(&stored).unwrap().max_timestamp, 90, "{value_bytes} bytes");
                assert_eq!(stored[61..], sent[61..], "not compressed again");
            }

            let mut damaged = compressed(Compression::Gzip, 0);
            *damaged.last_mut().unwrap() ^= 1;
            let crc = crc32c::crc32c(&damaged[21..]);
            damaged[17..21].copy_from_slice(&crc.to_be_bytes());
            assert_eq!(produce(damaged).await, code_of_damage);
        });
    }
}

const CODECS_OFF: Option<StoredCompression> = Some(StoredCompression { codec: Compression::None, level: 0 });

/// `ack: buffered` acknowledges before the flush, but not for a topic that limits how much may be unflushed.
#[test]
fn flush_settings_hold_with_any_profile() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    storage.runtime.block_on(async {
        let fixture = Fixture::new().await;
        fixture.create_topic("t", 1).await;
        let partition = storage.partition(id).unwrap();
        fixture.store_in("t", partition.clone());
        for (limits_unflushed, early) in [(false, 1), (true, 1), (false, 2)] {
            storage.configure(id, |config| {
                let profile = WalProfile { ack: AckMode::Buffered, ..WalProfile::clone(&config.wal_profile) };
                (config.wal_profile, config.limits_unflushed) = (Arc::new(profile), limits_unflushed);
            });
            let batch = BatchBuilder::new().record(0, None, None).build();
            let topics = vec![produced("t", &[(0, batch)])];
            fixture.call(9, &ProduceRequest::default().with_acks(1).with_topic_data(topics)).await;
            assert_eq!(partition.settings().profile.metrics.buffered_acks.get(), early);
        }
    });
}

#[test]
fn a_refused_first_batch_is_not_overtaken() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    storage.runtime.block_on(async {
        let fixture = Fixture::new().await;
        let produce = async |sequence| -> (i16, i64) {
            let topics = vec![produced("t", &[(0, compressed(Compression::None, sequence))])];
            let request = ProduceRequest::default().with_acks(1).with_topic_data(topics);
            let response: ProduceResponse = fixture.call(9, &request).await;
            let partition = &response.responses[0].partition_responses[0];
            (partition.error_code, partition.base_offset)
        };
        assert_eq!(produce(0).await, (ResponseError::UnknownTopicOrPartition.code(), -1));

        fixture.create_topic("t", 1).await;
        fixture.store_in("t", storage.partition(id).unwrap());
        assert_eq!(produce(4).await, (ResponseError::OutOfOrderSequenceNumber.code(), -1));
        assert_eq!([produce(0).await, produce(4).await], [(0, 0), (0, 4)]);
    });
}

#[test]
fn an_oversized_first_record_does_not_block_the_next() {
    use chronik_base_protocol::ids::{ProducerEpoch, ProducerId};

    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    storage.runtime.block_on(async {
        let fixture = Fixture::new().await;
        fixture.create_topic("t", 1).await;
        fixture.store_in("t", storage.partition(id).unwrap());
        let produce = async |sequence, bytes| {
            let batch = BatchBuilder::new().producer(ProducerId(7), ProducerEpoch(0), sequence);
            let batch = batch.record(0, None, Some(&vec![0; bytes])).build();
            let topics = vec![produced("t", &[(0, batch)])];
            let response: ProduceResponse =
                fixture.call(9, &ProduceRequest::default().with_acks(1).with_topic_data(topics)).await;
            response.responses[0].partition_responses[0].error_code
        };
        assert_eq!(
            [produce(0, 2 << 20).await, produce(1, 5).await],
            [ResponseError::MessageTooLarge.code(), 0]
        );
    });
}

/// `acks=1` is answered when the records are durable here, `acks=all` when other replicas have them as well.
#[test]
fn acks_say_how_many_replicas_must_have_the_records() {
    let mut storage = TestStorage::new();
    let id = storage.create_topic("t");
    storage.runtime.block_on(async {
        let fixture = Fixture::new().await;
        fixture.create_topic("t", 1).await;
        let partition = storage.partition(id).unwrap();
        fixture.store_in("t", partition.clone());
        storage.set_commit_limit(id, 0);
        let batch = BatchBuilder::new().record(0, None, None).build();
        let produce = async |acks, timeout_ms| -> i16 {
            let request = ProduceRequest::default().with_acks(acks).with_timeout_ms(timeout_ms);
            let request = request.with_topic_data(vec![produced("t", &[(0, batch.clone())])]);
            let response: ProduceResponse = fixture.call(9, &request).await;
            response.responses[0].partition_responses[0].error_code
        };
        assert_eq!((produce(1, 0).await, produce(-1, 0).await), (0, 7));
        storage.set_commit_limit(id, 3);
        assert_eq!(produce(-1, i32::MAX).await, 0);
        let leave = async {
            while storage.reader(id).offsets().log_end < 4 {
                tokio::task::yield_now().await;
            }
            partition.replication().resign();
        };
        assert_eq!(tokio::join!(produce(-1, i32::MAX), leave).0, 6, "no longer the leader");
    });
}

#[tokio::test]
async fn records_that_are_late_may_lack_replicas() {
    let fixture = Fixture::new().await;
    let _second = fixture.join(2).await;
    let config =
        CreatableTopicConfig::default().with_name(text("min.insync.replicas")).with_value(Some(text("2")));
    let topic = CreatableTopic::default().with_name(TopicName(text("t"))).with_num_partitions(1);
    let topic = topic.with_replication_factor(2).with_configs(vec![config]);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(10_000);
    assert_eq!(fixture.call(7, &request).await.topics[0].error_code, 0);
    let store = &fixture.broker.metadata;
    let reported = || {
        let late = PartitionProduceResponse::default().with_error_code(ResponseError::RequestTimedOut.code());
        let topic = TopicProduceResponse::default().with_name(TopicName(text("t")));
        let mut response =
            ProduceResponse::default().with_responses(vec![topic.with_partition_responses(vec![late])]);
        report_missing_replicas(&mut response, &store.image());
        response.responses[0].partition_responses[0].error_code
    };
    assert_eq!(reported(), 7);
    let second = BrokerId(2);
    let epoch = store.image().broker(second).unwrap().broker_epoch;
    store.change(|image| fence_broker(image, second, epoch, &[])).await.unwrap();
    assert_eq!(reported(), 20);
}
