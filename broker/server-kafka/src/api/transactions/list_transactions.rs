//! ListTransactions (66): lists the transactional ids that this broker coordinates (KIP-664), optionally by
//! state, producer, duration of the transaction (KIP-994) and pattern (KIP-1152).

use chronik_cluster_coordinators::coordinator;
use chronik_logic_coordinators::txn::{Answer, Call, State};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ListTransactionsRequest, ListTransactionsResponse};

use crate::api::access::{Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request};

pub const API: Api =
    Api { key: ApiKey::ListTransactions, min: 0, max: 2, serve: crate::api::Serve::Call(serve) };

/// Asks all of this broker's shards of the transaction coordinator, which filter by state, producer and duration. The
/// pattern and the client's rights are applied here.
fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<ListTransactionsRequest>()?;
    let pattern = body.transactional_id_pattern.filter(|pattern| !pattern.is_empty());
    let Ok(pattern) = pattern.map(|pattern| chronik_logic_data::pattern::compile_re2(&pattern)).transpose()
    else {
        let code = ResponseError::InvalidRegularExpression.code();
        request.broker.metrics.error(API.key as i16, code);
        return request.reply(&ListTransactionsResponse::default().with_error_code(code));
    };

    let unknown_states = body.state_filters.iter().filter(|name| !State::is_name(name)).cloned().collect();
    let mut producer_ids: Vec<i64> = body.producer_id_filters.into_iter().map(|id| id.0).collect();
    producer_ids.sort_unstable();
    let call = Call::List {
        states: State::matching(&body.state_filters),
        producer_ids: producer_ids.into(),
        duration_ms: body.duration_filter,
    };
    let pending = request.broker.txn.coordinator().call_all(&call);

    let broker = request.broker.clone();
    request.later(async move {
        let listed = coordinator::gather(pending, |answer| match answer {
            Answer::List(listed) => Some(listed),
            _ => None,
        });

        match listed.await {
            Ok(mut states) => {
                let matches_pattern = |id: &str| pattern.as_ref().is_none_or(|pattern| pattern.is_match(id));
                states.retain(|state| matches_pattern(&state.transactional_id));
                states.retain(|state| {
                    access.allows(Operation::Describe, Resource::TransactionalId(&state.transactional_id))
                });
                ListTransactionsResponse::default()
                    .with_unknown_state_filters(unknown_states)
                    .with_transaction_states(states)
            }
            Err(e) => {
                broker.metrics.error(API.key as i16, e.code());
                ListTransactionsResponse::default().with_error_code(e.code())
            }
        }
    })
}
