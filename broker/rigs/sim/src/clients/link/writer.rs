//! Writes to the source of a link. A record's id says what becomes of it, so that no list of them is needed.

use bytes::Bytes;
use chronik_base_clock::now_ms;
use chronik_client::{
    Acks, BatchBuilder, Client, ClientError, CommittedOffset, NewRecord, NewTopic, Position, Producer,
    Resource,
};
use kafka_protocol::error::ResponseError;

use super::session::Session;
use super::{GROUP, OWN, QUEUE, TOPIC};
use crate::oracle::RecordId;
use crate::os::world;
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

pub fn is_tombstone(id: RecordId) -> bool {
    id < OWN && id % 5 == 4
}

pub fn batch(mut builder: BatchBuilder, ids: impl IntoIterator<Item = RecordId>) -> Bytes {
    for id in ids {
        let value = (!is_tombstone(id)).then(|| vec![b'v'; number(0..=300) as usize]);
        let (key, id) = (key_of(id).to_be_bytes(), id.to_string());
        builder.push(NewRecord {
            timestamp: now_ms(),
            key: Some(&key),
            value: value.as_deref(),
            headers: &[("id", Some(id.as_bytes()))],
        });
    }
    builder.build()
}

pub struct Writer {
    pub session: Session,
    written: RecordId,
    /// The last one of each kind. Each has written few batches, from sequence 0 on.
    pub producers: [Option<Producer>; 2],
    /// The group's offset, or -1.
    pub committed: i64,
    /// The share group's start offset, or -1. `None` in a run without share groups.
    pub queue_start: Option<i64>,
    /// Whether a copy may have records that the source has lost.
    pub was_truncated: bool,
    /// Whether retention may have deleted records before they were copied.
    pub had_retention: bool,
    /// Whether compaction removes tombstones and markers, perhaps before they are copied.
    pub removes_tombstones: bool,
}

impl Writer {
    pub fn new(has_queue: bool) -> Writer {
        Writer {
            session: Session::new(&source::address()),
            written: 0,
            producers: [None; 2],
            committed: -1,
            queue_start: has_queue.then_some(-1),
            was_truncated: false,
            had_retention: false,
            removes_tombstones: false,
        }
    }

    pub async fn create_topic(&mut self, is_compacted: bool) {
        let policy = if is_compacted { "compact,delete" } else { "delete" };
        let configs =
            [("cleanup.policy", policy), ("retention.ms", "-1"), ("delete.retention.ms", "1000000000000")];
        let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let topic =
            NewTopic { name: TOPIC.to_owned(), partitions: Some(1), replication_factor: None, configs };
        self.session.retry(async |client| client.create_topic(&topic).await).await;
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
                let producer = self.session.retry(async |client| client.init_producer_id().await).await;
                let batch = batch(BatchBuilder::new().producer(producer, 0), ids);
                self.session
                    .retry(async |client| client.produce(TOPIC, 0, Acks::All, batch.clone()).await)
                    .await;
                self.producers[0] = Some(producer);
            }
            2 | 3 => self.transact(Some(!one_in(3))).await,
            _ => self.commit().await,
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
        self.producers[1] = Some(self.session.retry(transact).await);
    }

    pub async fn offset(&mut self, position: Position) -> i64 {
        self.session.retry(async |client| client.list_offset(TOPIC, 0, position).await).await
    }

    /// Commits the end of the topic for the group, and moves the share group to about there.
    pub async fn commit(&mut self) {
        let offset = self.offset(Position::Latest).await;
        let offsets = [CommittedOffset { topic: TOPIC.to_owned(), partition: 0, offset }];
        self.session.retry(async |client| client.commit(GROUP, &offsets).await).await;
        self.committed = offset;

        if self.queue_start.is_some() {
            // Beyond the end, it is as far ahead of the copy as that of a group that is quicker than the link.
            let offset = (offset + number(0..=20) as i64 - 5).max(0);
            let offsets = [CommittedOffset { offset, ..offsets[0].clone() }];
            self.session.retry(async |client| client.set_share_offsets(QUEUE, &offsets).await).await;
            self.queue_start = Some(offset);
        }
    }

    pub async fn delete_group(&mut self) {
        let delete = async |client: &mut Client| match client.delete_group(GROUP).await {
            Err(ClientError::Refused(refusal)) if refusal.code == ResponseError::GroupIdNotFound.code() => {
                Ok(())
            }
            deleted => deleted,
        };
        self.session.retry(delete).await;
        self.committed = -1;
    }

    pub async fn abort(&mut self) {
        self.session.retry(async |client| client.init_transactions(TRANSACTIONAL_ID).await).await;
    }

    /// Writes records and loses them after `meanwhile`, as by an unclean election.
    pub async fn truncate(&mut self, meanwhile: impl Future<Output = ()>) {
        let disks = world(|world| world.hosts[source::HOST].disks.clone());
        for _ in 0..number(1..=3) {
            self.write().await;
        }
        meanwhile.await;
        world(|world| {
            world.cut_power(source::HOST);
            world.hosts[source::HOST].disks = disks;
            world.cut_power(source::HOST);
        });
        self.was_truncated = true;
        self.commit().await;
    }

    pub async fn set(&mut self, setting: &str, value: impl ToString) {
        let (topic, change) =
            (Resource::Topic(TOPIC.to_owned()), [(setting.to_owned(), Some(value.to_string()))]);
        self.session.retry(async |client| client.alter_configs(&topic, &change).await).await;
    }

    /// Has a short retention until `meanwhile` has ended, and then keeps its records again.
    pub async fn shorten_retention(&mut self, meanwhile: impl Future<Output = ()>) {
        self.had_retention = true;
        self.set("retention.ms", number(1000..=8000)).await;
        meanwhile.await;
        self.set("retention.ms", -1).await;
    }

    pub async fn remove_tombstones(&mut self) {
        self.removes_tombstones = true;
        self.set("delete.retention.ms", number(500..=3000)).await;
    }

    /// Words of the failures that the source has given a reason for.
    pub fn possible_failures(&self) -> Vec<&'static str> {
        let failures = [(self.was_truncated, "truncated"), (self.had_retention, "before they were copied")];
        failures.into_iter().filter_map(|(is_possible, words)| is_possible.then_some(words)).collect()
    }

    pub async fn delete_before(&mut self, offset: i64) {
        self.session.retry(async |client| client.delete_records(TOPIC, 0, offset).await).await;
    }

    pub async fn topic_id(&mut self) -> uuid::Uuid {
        self.session.retry(async |client| client.topic(TOPIC).await).await.id
    }
}
