//! Transactions in the real binary. If the broker is killed, an ongoing transaction is aborted by its producer's next
//! incarnation or by its timeout, and a completed one stays committed or aborted.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use chronik_base_protocol::ids::{ProducerEpoch, ProducerId as Id};
use chronik_base_protocol::record_batch::{BatchBuilder, Batches, Crc, EndMarker, RecordIter};
use chronik_client::{Client, NewTopic};
use chronik_rig::server::Server;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};

use crate::common::cluster::{Cluster, eventually};
use crate::common::{self, TIMEOUT};
use crate::logs::now_ms;

const LOADING: i16 = 14;
const NOT_AVAILABLE: i16 = 15;
const NOT_COORDINATOR: i16 = 16;
const CONCURRENT: i16 = 51;

fn start(dir: &Path) -> Result<Server> {
    let soon = "transaction.abort.timed.out.transaction.cleanup.interval.ms: 50\n\
        transaction.state.log.num.partitions: 2";
    let mut broker = common::start(dir, soon)?;
    broker.wait_ready()?;
    Ok(broker)
}

fn kill_and_restart(mut broker: Server, dir: &Path) -> Result<Server> {
    broker.kill()?;
    drop(broker);
    start(dir)
}

async fn topic(broker: &Server) -> Result<Client> {
    let address = broker.bootstrap.clone();
    let mut client = Client::connect(&address, Duration::from_secs(10)).await?;
    let topic = NewTopic {
        name: "t".to_string(),
        partitions: Some(1),
        replication_factor: None,
        configs: Vec::new(),
    };
    client.create_topic(&topic).await?;
    Ok(client)
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_string())
}

/// Starts a new producer, which writes its transactional id to a topic in a transaction that stays open.
pub async fn begin_transaction(cluster: &Cluster, id: &str, topic: &str) -> Result<chronik_client::Producer> {
    let mut client = cluster.client().await?;
    let producer = eventually(async || Ok(client.init_transactions(id).await?)).await?;
    let batch =
        BatchBuilder::new().producer(Id(producer.id), ProducerEpoch(producer.epoch), 0).transactional();
    let batch = Bytes::from(batch.record(now_ms(), Some(id.as_bytes()), Some(id.as_bytes())).build());
    eventually(async || Ok(client.produce_in_transaction(id, producer, (topic, 0), batch.clone()).await?))
        .await?;
    Ok(producer)
}

/// A transactional producer that sends each request separately.
pub struct Producer {
    stream: TcpStream,
    id: TransactionalId,
    identity: (i64, i16),
    sequence: i32,
}

impl Producer {
    pub fn connect(broker: &Server, id: &str) -> Result<Producer> {
        let stream = TcpStream::connect(&broker.bootstrap)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Producer { stream, id: TransactionalId(text(id)), identity: (-1, -1), sequence: 0 })
    }

    pub fn call<R: Request>(&mut self, version: i16, body: &R) -> Result<R::Response> {
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY)
            .with_request_api_version(version)
            .with_correlation_id(1);
        let mut frame = BytesMut::new();
        frame.put_i32(0);
        header.encode(&mut frame, R::header_version(version))?;
        body.encode(&mut frame, version)?;
        let size = (frame.len() - 4) as i32;
        frame[..4].copy_from_slice(&size.to_be_bytes());
        self.stream.write_all(&frame)?;
        let mut size = [0; 4];
        self.stream.read_exact(&mut size)?;
        let mut answer = vec![0; u32::from_be_bytes(size) as usize];
        self.stream.read_exact(&mut answer)?;
        let mut answer = Bytes::from(answer);
        ResponseHeader::decode(&mut answer, R::Response::header_version(version))?;
        R::Response::decode(&mut answer, version)
    }

    /// Repeats a request until the coordinator is available and no transaction is being completed.
    pub fn retry(&mut self, mut send: impl FnMut(&mut Producer) -> Result<i16>) -> Result<()> {
        let started = Instant::now();
        loop {
            match send(self)? {
                0 => return Ok(()),
                LOADING | NOT_AVAILABLE | NOT_COORDINATOR | CONCURRENT => {}
                code => anyhow::bail!("error {code}"),
            }
            ensure!(started.elapsed() < TIMEOUT, "no coordinator in time");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub fn init(&mut self, timeout_ms: i32) -> Result<()> {
        let find =
            FindCoordinatorRequest::default().with_key_type(1).with_coordinator_keys(vec![self.id.0.clone()]);
        self.retry(|producer| Ok(producer.call(4, &find)?.coordinators[0].error_code))?;
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(self.id.clone()))
            .with_transaction_timeout_ms(timeout_ms)
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1);
        self.retry(|producer| {
            let response = producer.call(5, &request)?;
            producer.identity = (response.producer_id.0, response.producer_epoch);
            Ok(response.error_code)
        })?;
        self.sequence = 0;
        Ok(())
    }

    /// Transactions version 2: the request adds the partition to the transaction.
    pub fn produce(&mut self, value: &str) -> Result<()> {
        let (id, epoch) = self.identity;
        let batch = BatchBuilder::new()
            .producer(Id(id), ProducerEpoch(epoch), self.sequence)
            .transactional()
            .record(1_700_000_000_000, None, Some(value.as_bytes()))
            .build();
        let data = PartitionProduceData::default().with_index(0).with_records(Some(batch.into()));
        let topic =
            TopicProduceData::default().with_name(TopicName(text("t"))).with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_transactional_id(Some(self.id.clone()))
            .with_acks(-1)
            .with_timeout_ms(10_000)
            .with_topic_data(vec![topic]);
        self.retry(|producer| {
            Ok(producer.call(12, &request)?.responses[0].partition_responses[0].error_code)
        })?;
        self.sequence += 1;
        Ok(())
    }

    pub fn end(&mut self, commit: bool) -> Result<()> {
        let (id, epoch) = self.identity;
        let request = EndTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(ProducerId(id))
            .with_producer_epoch(epoch)
            .with_committed(commit);
        self.retry(|producer| {
            let response = producer.call(5, &request)?;
            if response.error_code == 0 {
                producer.identity = (response.producer_id.0, response.producer_epoch);
            }
            Ok(response.error_code)
        })?;
        self.sequence = 0;
        Ok(())
    }

    fn state(&mut self) -> Result<String> {
        let request = DescribeTransactionsRequest::default().with_transactional_ids(vec![self.id.clone()]);
        let mut state = String::new();
        self.retry(|producer| {
            let [response] = &producer.call(0, &request)?.transaction_states[..] else { return Ok(-1) };
            state = response.transaction_state.to_string();
            Ok(response.error_code)
        })?;
        Ok(state)
    }

    pub fn wait_for_state(&mut self, wanted: &str) -> Result<()> {
        let started = Instant::now();
        loop {
            let state = self.state()?;
            if state == wanted {
                return Ok(());
            }
            ensure!(started.elapsed() < TIMEOUT, "the state is still {state}, not {wanted}");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// What a consumer with `isolation.level=read_committed` reads, up to the last stable offset.
    pub fn committed(&mut self) -> Result<Vec<String>> {
        let mut values = Vec::new();
        let mut skipped = BTreeSet::new();
        let mut at = 0;
        loop {
            let partition = self.fetch(at)?;
            let mut aborted = partition.aborted_transactions.context("aborted transactions")?;
            let records = partition.records.unwrap_or_default();
            for batch in Batches::new(&records, Crc::Check) {
                let (header, range) = batch?;
                aborted.retain(|begins| {
                    let later = begins.first_offset > header.base_offset;
                    if !later {
                        skipped.insert(Id(begins.producer_id.0));
                    }
                    later
                });
                at = header.next_offset();
                if let Some(marker) = EndMarker::of(&header, &records[range.clone()]) {
                    ensure!(
                        skipped.remove(&header.producer_id) != marker.commit,
                        "{marker:?} does not match the aborted transactions of the response"
                    );
                } else if !skipped.contains(&header.producer_id) {
                    for record in RecordIter::new(&records[range])? {
                        values.push(String::from_utf8_lossy(record?.value.unwrap_or_default()).into_owned());
                    }
                }
            }
            if at >= partition.last_stable_offset {
                return Ok(values);
            }
            ensure!(!records.is_empty(), "no records at {at}");
        }
    }

    fn fetch(&mut self, at: i64) -> Result<fetch_response::PartitionData> {
        let partition = FetchPartition::default()
            .with_partition(0)
            .with_fetch_offset(at)
            .with_current_leader_epoch(-1)
            .with_last_fetched_epoch(-1)
            .with_log_start_offset(-1)
            .with_partition_max_bytes(1 << 20);
        let topic = FetchTopic::default().with_topic(TopicName(text("t"))).with_partitions(vec![partition]);
        let request = FetchRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_session_epoch(-1)
            .with_max_bytes(1 << 20)
            .with_isolation_level(1)
            .with_topics(vec![topic]);
        let mut response = self.call(12, &request)?;
        let partitions = response.responses.pop().context("a topic")?.partitions;
        let partition = partitions.into_iter().next().context("a partition")?;
        ensure!(partition.error_code == 0, "error {}", partition.error_code);
        Ok(partition)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_is_aborted_by_the_next_incarnation_after_a_kill() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = start(dir.path())?;
    topic(&broker).await?;
    let mut producer = Producer::connect(&broker, "tx")?;
    producer.init(60_000)?;
    producer.produce("first")?;
    producer.end(true)?;
    producer.produce("lost")?;
    let before = producer.identity;

    let broker = kill_and_restart(broker, dir.path())?;
    let mut producer = Producer::connect(&broker, "tx")?;
    ensure!(producer.state()? == "Ongoing");
    ensure!(producer.committed()? == ["first"]);
    producer.init(60_000)?;
    ensure!(
        producer.identity.0 == before.0 && producer.identity.1 > before.1,
        "{before:?}, {:?}",
        producer.identity
    );
    ensure!(producer.state()? == "Empty");
    producer.produce("second")?;
    ensure!(producer.committed()? == ["first"]);
    producer.end(true)?;
    producer.wait_for_state("CompleteCommit")?;
    ensure!(producer.committed()? == ["first", "second"]);

    let mut broker = kill_and_restart(broker, dir.path())?;
    ensure!(Producer::connect(&broker, "tx")?.committed()? == ["first", "second"]);
    broker.stop()?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_times_out_after_a_kill() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let broker = start(dir.path())?;
    topic(&broker).await?;
    let mut producer = Producer::connect(&broker, "tx")?;
    producer.init(3_000)?;
    producer.produce("lost")?;
    let mut broker = kill_and_restart(broker, dir.path())?;
    let mut producer = Producer::connect(&broker, "tx")?;
    producer.wait_for_state("CompleteAbort")?;
    ensure!(producer.committed()?.is_empty());
    let mut other = Producer::connect(&broker, "other")?;
    other.init(60_000)?;
    other.produce("found")?;
    other.end(true)?;
    other.wait_for_state("CompleteCommit")?;
    ensure!(other.committed()? == ["found"]);
    broker.stop()?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn completed_transactions_stay_completed_after_a_kill() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut broker = start(dir.path())?;
    topic(&broker).await?;
    let mut expected = Vec::new();
    for round in 0..4 {
        let mut producer = Producer::connect(&broker, "tx")?;
        producer.init(60_000)?;
        for commit in [true, false, true] {
            let value = format!("{round}-{commit}");
            producer.produce(&value)?;
            producer.end(commit)?;
            if commit {
                expected.push(value);
            }
        }
        // Some markers may not be written yet.
        broker = kill_and_restart(broker, dir.path())?;
        let mut producer = Producer::connect(&broker, "tx")?;
        producer.wait_for_state("CompleteCommit")?;
        let found = producer.committed()?;
        ensure!(found == expected, "{found:?}, {expected:?}");
    }
    broker.stop()?;
    Ok(())
}
