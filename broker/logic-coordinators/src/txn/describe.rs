//! DescribeTransactions and ListTransactions.

use chronik_logic_data::clock::Now;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_transactions_response::{TopicData, TransactionState as Described};
use kafka_protocol::messages::list_transactions_response::TransactionState as Listed;
use kafka_protocol::messages::{ProducerId, TopicName, TransactionalId};
use kafka_protocol::protocol::StrBytes;

use super::{State, Transactions};

pub(super) fn describe(transactions: &Transactions, id: StrBytes) -> Described {
    let if_unknown =
        if id.is_empty() { ResponseError::InvalidRequest } else { ResponseError::TransactionalIdNotFound };
    let known = transactions.get(&id).ok_or(if_unknown);
    let described = Described::default().with_transactional_id(TransactionalId(id));
    match known {
        Err(error) => described.with_error_code(error.code()),
        Ok(transaction) => {
            let topics = transaction.partitions.0.iter().map(|(topic, partitions)| {
                TopicData::default()
                    .with_topic(TopicName(topic.clone()))
                    .with_partitions(partitions.iter().copied().collect())
            });
            described
                .with_transaction_state(StrBytes::from_static_str(transaction.state.name()))
                .with_transaction_timeout_ms(transaction.timeout_ms)
                .with_transaction_start_time_ms(transaction.started_ms.unwrap_or(-1))
                .with_producer_id(ProducerId(transaction.producer.id.0))
                .with_producer_epoch(transaction.producer.epoch.0)
                .with_topics(topics.collect())
        }
    }
}

pub(super) fn list(
    transactions: &Transactions,
    states: &[State],
    producer_ids: &[i64],
    duration_ms: i64,
    now: &Now,
) -> Vec<Listed> {
    let mut listed = Vec::new();
    for (id, transaction) in transactions.iter() {
        let name = transaction.state.name();
        let producer_id = transaction.producer.id.0;
        let running_ms = transaction.started_ms.map_or(i64::MAX, |started_ms| now.age_ms(started_ms));
        if states.contains(&transaction.state)
            && (producer_ids.is_empty() || producer_ids.binary_search(&producer_id).is_ok())
            && (duration_ms < 0 || running_ms > duration_ms)
        {
            let transaction = Listed::default()
                .with_transactional_id(TransactionalId(id.clone()))
                .with_producer_id(ProducerId(producer_id))
                .with_transaction_state(StrBytes::from_static_str(name));
            listed.push(transaction);
        }
    }
    listed
}
