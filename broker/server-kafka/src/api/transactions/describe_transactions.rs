//! DescribeTransactions (65): describes transactional ids, with their producers and transactions (KIP-664).

use chronik_cluster_coordinators::coordinator;
use chronik_logic_coordinators::txn::{Answer, Call};
use kafka_protocol::messages::describe_transactions_response::TransactionState;
use kafka_protocol::messages::{DescribeTransactionsRequest, DescribeTransactionsResponse};

use crate::api::access::{Operation, Resource};
use crate::api::repeats::limit_repeats;
use crate::api::{Api, ApiKey, Close, Reply, Request};

pub const API: Api =
    Api { key: ApiKey::DescribeTransactions, min: 0, max: 0, serve: crate::api::Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DescribeTransactionsRequest>()?;

    // All calls are made before the first answer is waited for.
    let mut calls = Vec::with_capacity(body.transactional_ids.len());
    for id in limit_repeats(body.transactional_ids) {
        let pending = match access.check(Operation::Describe, Resource::TransactionalId(&id)) {
            Ok(()) => request.broker.txn.coordinator().call(&id, Call::Describe(id.0.clone())),
            Err(e) => coordinator::refused(e),
        };
        calls.push((id, pending));
    }

    let broker = request.broker.clone();
    request.later(async move {
        let mut states = Vec::with_capacity(calls.len());
        for (id, pending) in calls {
            let described = coordinator::answer(pending, |answer| match answer {
                Answer::Describe(described) => Some(described),
                _ => None,
            });
            let mut state = described.await.unwrap_or_else(|e| {
                TransactionState::default().with_transactional_id(id).with_error_code(e.code())
            });

            state.topics.retain(|topic| access.allows(Operation::Describe, Resource::Topic(&topic.topic)));
            broker.metrics.error(API.key as i16, state.error_code);
            states.push(state);
        }
        DescribeTransactionsResponse::default().with_transaction_states(states)
    })
}
