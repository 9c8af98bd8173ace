//! Writes to the source of a link. A record's id says what becomes of it, so that no list of them is needed.

use std::time::Duration;

use bytes::Bytes;
use chronik_client::{
    Acks, BatchBuilder, Client, ClientError, CommittedOffset, NewRecord, NewTopic, Position, Producer,
};
use chronik_storage::clock::now_ms;

use super::{GROUP, OWN, TOPIC};
use crate::oracle::RecordId;
use crate::random::{number, one_in, pause};
use crate::source;

const KEYS: RecordId = 16;
/// Ids from here on belong to transactions that are never committed.
pub const ABORTED: RecordId = 1 << 20;
const TRANSACTIONAL_ID: &str = "on-the-source";

/// Records after the promotion have keys of their own, so that they replace no copied ones.
pub fn key_of(id: RecordId) -> RecordId {
    if (OWN..ABORTED).contains(&id) { id } else { id % KEYS }
}

pub fn batch(mut builder: BatchBuilder, ids: impl IntoIterator<Item = RecordId>) -> Bytes {
    for id in ids {
        let (key, value, id) =
            (key_of(id).to_be_bytes(), vec![b'v'; number(0..=300) as usize], id.to_string());
        builder.push(NewRecord {
            timestamp: now_ms(),
            key: Some(&key),
            value: Some(&value),
            headers: &[("id", Some(id.as_bytes()))],
        });
    }
    builder.build()
}

#[derive(Default)]
pub struct Writer {
    client: Option<Client>,
    written: RecordId,
    /// The last one of each kind. Each has written few batches, from sequence 0 on.
    pub producers: [Option<Producer>; 2],
}

impl Writer {
    /// Repeats the work with a new connection until it succeeds.
    async fn insist<T>(&mut self, mut work: impl AsyncFnMut(&mut Client) -> Result<T, ClientError>) -> T {
        loop {
            if self.client.is_none() {
                self.client = Client::connect(&source::address(), Duration::from_secs(3)).await.ok();
            }
            if let Some(client) = &mut self.client
                && let Ok(result) = work(client).await
            {
                return result;
            }
            self.client = None;
            pause(50..=300).await;
        }
    }

    pub async fn create_topic(&mut self, is_compacted: bool) {
        let policy = if is_compacted { "compact,delete" } else { "delete" };
        let configs =
            [("cleanup.policy", policy), ("retention.ms", "-1"), ("delete.retention.ms", "1000000000000")];
        let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let topic =
            NewTopic { name: TOPIC.to_owned(), partitions: Some(1), replication_factor: None, configs };
        self.insist(async |client| client.create_topic(&topic).await).await;
    }

    fn ids(&mut self, first: RecordId) -> Vec<RecordId> {
        let before = self.written;
        self.written += number(1..=3) as RecordId;
        (first + before..first + self.written).collect()
    }

    /// Writes as an idempotent producer or in a transaction, or commits the group's offset.
    pub async fn write(&mut self) {
        match number(0..=4) {
            0 | 1 => {
                let ids = self.ids(0);
                let producer = self.insist(async |client| client.init_producer_id().await).await;
                let batch = batch(BatchBuilder::new().producer(producer, 0), ids);
                self.insist(async |client| client.produce(TOPIC, 0, Acks::All, batch.clone()).await).await;
                self.producers[0] = Some(producer);
            }
            2 | 3 => self.transact(Some(!one_in(3))).await,
            _ => _ = self.commit().await,
        }
    }

    /// Without an outcome, the transaction stays open.
    pub async fn transact(&mut self, commits: Option<bool>) {
        let ids = self.ids(if commits == Some(true) { 0 } else { ABORTED });
        let transact = async |client: &mut Client| {
            let producer = client.init_transactions(TRANSACTIONAL_ID).await?;
            let batch = batch(BatchBuilder::new().producer(producer, 0).transactional(), ids.clone());
            client.produce_in_transaction(TRANSACTIONAL_ID, producer, (TOPIC, 0), batch).await?;
            if let Some(commits) = commits {
                pause(0..=300).await;
                client.end_transaction(TRANSACTIONAL_ID, producer, commits).await?;
            }
            Ok(producer)
        };
        self.producers[1] = Some(self.insist(transact).await);
    }

    pub async fn offset(&mut self, position: Position) -> i64 {
        self.insist(async |client| client.list_offset(TOPIC, 0, position).await).await
    }

    /// Commits the end of the topic for the group, and returns it.
    pub async fn commit(&mut self) -> i64 {
        let offset = self.offset(Position::Latest).await;
        let offsets = [CommittedOffset { topic: TOPIC.to_owned(), partition: 0, offset }];
        self.insist(async |client| client.commit(GROUP, &offsets).await).await;
        offset
    }

    pub async fn delete_before(&mut self, offset: i64) {
        self.insist(async |client| client.delete_records(TOPIC, 0, offset).await).await;
    }

    pub async fn topic_id(&mut self) -> uuid::Uuid {
        self.insist(async |client| client.topic(TOPIC).await).await.id
    }
}
