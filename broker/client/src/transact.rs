//! Producing in transactions (KIP-98).

use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, TransactionalId,
};
use kafka_protocol::protocol::StrBytes;

use super::batch::Producer;
use super::cluster::{Client, Target, topic_name};
use super::connection::RequestVersion;
use super::error::{ClientError, check};
use super::records::Acks;

/// After this time, the coordinator aborts a transaction.
const TRANSACTION_TIMEOUT_MS: i32 = 60_000;
/// The pause while the previous transaction is being ended.
const RETRY_DELAY: Duration = Duration::from_millis(20);

fn transactional_id(id: &str) -> TransactionalId {
    TransactionalId(StrBytes::from_string(id.to_owned()))
}

impl Client {
    /// Becomes the only producer of a transactional id. An open transaction of an earlier one is aborted.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn init_transactions(&mut self, id: &str) -> Result<Producer, ClientError> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(transactional_id(id)))
            .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS);
        let response =
            self.transact(id, "get a producer id", &request, |response| response.error_code).await?;
        Ok(Producer { id: response.producer_id.0, epoch: response.producer_epoch })
    }

    /// Adds a partition to the producer's transaction, and produces a [transactional](crate::BatchBuilder::transactional) batch.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects a request.
    pub async fn produce_in_transaction(
        &mut self,
        id: &str,
        producer: Producer,
        (topic, partition): (&str, i32),
        batch: Bytes,
    ) -> Result<(), ClientError> {
        let added =
            AddPartitionsToTxnTopic::default().with_name(topic_name(topic)).with_partitions(vec![partition]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(transactional_id(id))
            .with_v3_and_below_producer_id(producer.id.into())
            .with_v3_and_below_producer_epoch(producer.epoch)
            .with_v3_and_below_topics(vec![added]);
        self.transact(id, "add a partition", &request, |response| {
            let mut results =
                response.results_by_topic_v3_and_below.iter().flat_map(|topic| &topic.results_by_partition);
            results
                .next()
                .map_or(ResponseError::UnknownServerError.code(), |result| result.partition_error_code)
        })
        .await?;
        self.produce_as(Some(transactional_id(id)), (topic, partition), Acks::All, batch).await.map(drop)
    }

    /// Commits or aborts the producer's transaction.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn end_transaction(
        &mut self,
        id: &str,
        producer: Producer,
        commit: bool,
    ) -> Result<(), ClientError> {
        let request = EndTxnRequest::default()
            .with_transactional_id(transactional_id(id))
            .with_producer_id(producer.id.into())
            .with_producer_epoch(producer.epoch)
            .with_committed(commit);
        self.transact(id, "end the transaction", &request, |response| response.error_code).await.map(drop)
    }

    /// Calls the coordinator, and again while it writes the markers of the previous transaction.
    async fn transact<R: RequestVersion>(
        &mut self,
        id: &str,
        what: &str,
        request: &R,
        code: impl Fn(&R::Response) -> i16 + Copy,
    ) -> Result<R::Response, ClientError> {
        let deadline = Instant::now() + self.timeout();
        loop {
            let response = self.call(Target::Transaction(id), request, code).await?;
            if code(&response) != ResponseError::ConcurrentTransactions.code() || Instant::now() >= deadline {
                check(code(&response), None, || format!("{what} for the transactional id {id}"))?;
                return Ok(response);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}
