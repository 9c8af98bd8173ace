//! Transactional producers of both protocols (KIP-98, KIP-890). They commit, abort, abandon transactions, and write too late.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::Producer;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, GroupId, InitProducerIdRequest,
    TransactionalId, TxnOffsetCommitRequest,
};

use super::offsets::OFFSET;
use super::producer::{BY_ID, Batch};
use super::route::Answer;
use super::{Route, name_of, text};
use crate::mix::Feature;
use crate::oracle::{Outcome, Partition, Topic, TransactionId};
use crate::os::now;
use crate::random::{number, one_in, pause, pick};
use crate::report::{count_feature, ensure, fail};
use crate::run::Run;

const TIMEOUT: Duration = Duration::from_secs(8);
/// The last version of Produce that needs AddPartitionsToTxn.
const OLD_PRODUCE: i16 = 11;

/// One incarnation of a transactional id.
pub(super) struct Transactor<'a> {
    run: &'a Run,
    id: TransactionalId,
    /// Whether it uses KIP-890, and gets a new epoch with each transaction.
    is_new: bool,
    producer: Producer,
    sequences: BTreeMap<Partition, i32>,
    coordinator: Route,
    others: Route,
    /// A request without an answer may arrive during the next transaction, unless the epoch is raised.
    pub needs_epoch: bool,
    /// When its transaction began. `None` if an InitProducerId without an answer may still fence it.
    begun: Option<Duration>,
}

fn transactional_id(number: usize) -> TransactionalId {
    TransactionalId(text(&format!("transactor-{number}")))
}

/// An application that is started again can commit, at the latest after one more start.
pub async fn commit_again(run: &Run, number: usize) {
    for _ in 0..2 {
        let mut transactor = Transactor {
            begun: None,
            is_new: true,
            ..Transactor::begin(run, transactional_id(number)).await
        };
        let transaction = run.records.borrow_mut().begin_transaction();
        if transactor.write(Partition(Topic::Plain, 0), transaction).await.is_ok()
            && transactor.end(transaction, true).await.is_ok()
        {
            return;
        }
    }
    fail("retries succeed", format!("transactor-{number} is fenced at each start"));
}

pub async fn transact(run: &Run, number: usize) {
    let id = transactional_id(number);
    let mut last: Option<Transactor<'_>> = None;
    while !run.is_ending.get() {
        let mut transactor = Transactor::begin(run, id.clone()).await;
        if let Some(mut zombie) = last.take().filter(|_| one_in(2)) {
            ensure!(zombie.write_late().await.is_err(), "fencing", "{id:?} has written with an old epoch");
        }
        while !run.is_ending.get()
            && let Ok(has_committed) = transactor.transact().await
            && !transactor.needs_epoch
        {
            if !transactor.is_new && !has_committed && one_in(2) {
                // Before the marker, this joins the aborted transaction. After it, nobody would end the transaction.
                let _ = transactor.write_late().await;
                break;
            }
            pause(0..=500).await;
        }
        last = Some(transactor);
    }
}

/// Why a transactor cannot continue.
pub(super) enum Stopped {
    Refused,
    Abandoned,
}

impl<'a> Transactor<'a> {
    pub async fn begin(run: &'a Run, id: TransactionalId) -> Transactor<'a> {
        let mut coordinator = Route::new(run);
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(id.clone()))
            .with_transaction_timeout_ms(TIMEOUT.as_millis() as i32);
        let Answer { response, error, unanswered } =
            coordinator.retry(4, &request, |response| response.error_code).await;
        let producer = Producer { id: response.producer_id.0, epoch: response.producer_epoch };
        let (is_new, others) = (one_in(2), Route::new(run));
        tracing::debug!("{producer:?}, new protocol: {is_new}");
        ensure!(error.is_none(), "retries succeed", "{id:?} gets no epoch: {error:?}");
        Transactor {
            run,
            id,
            is_new,
            producer,
            sequences: BTreeMap::new(),
            coordinator,
            others,
            needs_epoch: false,
            begun: (unanswered == 0).then(now),
        }
    }

    /// For transactions that stay open while brokers are down, and so may be refused at any time.
    pub fn through_outages(self) -> Transactor<'a> {
        Transactor { begun: None, ..self }
    }

    fn check<T>(&mut self, answer: Answer<T>) -> Result<T, Stopped> {
        use ResponseError::*;
        self.needs_epoch |= answer.unanswered > 0 && !self.is_new;
        let Some(error) = answer.error else { return Ok(answer.response) };
        let is_fenced = matches!(
            error,
            ProducerFenced
                | InvalidProducerEpoch
                | InvalidTxnState
                | TransactionAbortable
                | OutOfOrderSequenceNumber
        );
        ensure!(is_fenced, "retries succeed", "{:?} is refused: {error}", self.id);
        let is_early =
            self.begun.is_some_and(|begun| now() < begun + TIMEOUT) && !self.run.mix.has_stale_brokers();
        ensure!(!is_early, "transactions last", "{:?} is refused before its timeout: {error}", self.id);
        Err(Stopped::Refused)
    }

    /// One transaction. Returns whether it was committed.
    async fn transact(&mut self) -> Result<bool, Stopped> {
        self.begun = self.begun.map(|_| now());
        let transaction = self.run.records.borrow_mut().begin_transaction();
        for topic in [Topic::Plain, Topic::Mixed, Topic::Mixed].into_iter().take(number(1..=3) as usize) {
            let partition = pick(topic.partitions()).unwrap_or(Partition(topic, 0));
            self.add(partition).await?;
            self.write(partition, transaction).await?;
        }
        if one_in(2) {
            self.commit_offset(transaction).await?;
        }
        pause(if one_in(15) { 1000..=10_000 } else { 0..=200 }).await;
        if one_in(10) {
            return Err(Stopped::Abandoned);
        }
        let commits = !one_in(3);
        self.end(transaction, commits).await.map(|()| commits)
    }

    pub async fn add(&mut self, partition: Partition) -> Result<(), Stopped> {
        if self.is_new {
            return Ok(());
        }
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(name_of(partition.0))
            .with_partitions(vec![partition.1]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.id.clone())
            .with_v3_and_below_producer_id(self.producer.id.into())
            .with_v3_and_below_producer_epoch(self.producer.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let answer = self
            .coordinator
            .retry(3, &request, |it| {
                it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
            })
            .await;
        self.check(answer).map(drop)
    }

    pub async fn write(&mut self, partition: Partition, transaction: TransactionId) -> Result<(), Stopped> {
        let sequence = self.sequences.entry(partition).or_default();
        let mut batch = Batch::new(self.run, partition, self.producer, sequence, Some(transaction));
        batch.request.transactional_id = Some(self.id.clone());
        let answer =
            batch.send(self.run, &mut self.others, if self.is_new { BY_ID } else { OLD_PRODUCE }).await;
        self.check(answer).map(drop)
    }

    /// Writes outside any transaction. The sequence is unknown if the last batch was refused, so any error is right.
    async fn write_late(&mut self) -> Result<(), ResponseError> {
        let (partition, transaction) =
            (Partition(Topic::Plain, 0), self.run.records.borrow_mut().begin_transaction());
        let mut batch = Batch::new(
            self.run,
            partition,
            self.producer,
            self.sequences.entry(partition).or_default(),
            Some(transaction),
        );
        batch.request.transactional_id = Some(self.id.clone());
        batch.send(self.run, &mut self.others, OLD_PRODUCE).await.error.map_or(Ok(()), Err)
    }

    async fn commit_offset(&mut self, transaction: TransactionId) -> Result<(), Stopped> {
        let group = GroupId(text(&self.run.groups.borrow_mut().add_single_commit(Some(transaction))));
        if !self.is_new {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(self.id.clone())
                .with_producer_id(self.producer.id.into())
                .with_producer_epoch(self.producer.epoch)
                .with_group_id(group.clone());
            let answer = self.coordinator.retry(3, &request, |response| response.error_code).await;
            self.check(answer)?;
        }
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(OFFSET);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(name_of(Topic::Plain))
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(self.producer.id.into())
            .with_producer_epoch(self.producer.epoch)
            .with_group_id(group)
            .with_topics(vec![topic]);
        let answer = self
            .others
            .retry(self.version(), &request, |response| response.topics[0].partitions[0].error_code)
            .await;
        self.check(answer).map(drop)
    }

    /// Of TxnOffsetCommit and EndTxn.
    fn version(&self) -> i16 {
        if self.is_new { 5 } else { 3 }
    }

    pub async fn end(&mut self, transaction: TransactionId, commits: bool) -> Result<(), Stopped> {
        let decide =
            |run: &Run, outcome| commits.then(|| run.records.borrow_mut().decide(transaction, outcome));
        decide(self.run, Outcome::InDoubt);
        let request = EndTxnRequest::default()
            .with_transactional_id(self.id.clone())
            .with_producer_id(self.producer.id.into())
            .with_producer_epoch(self.producer.epoch)
            .with_committed(commits);
        let answer = self.coordinator.retry(self.version(), &request, |response| response.error_code).await;
        let response = self.check(answer)?;
        tracing::debug!("transaction {transaction} has ended, committed: {commits}");
        decide(self.run, Outcome::Committed);
        count_feature(Feature::Transactions);
        if self.is_new {
            self.producer = Producer { id: response.producer_id.0, epoch: response.producer_epoch };
            self.sequences.clear();
        }
        Ok(())
    }
}
