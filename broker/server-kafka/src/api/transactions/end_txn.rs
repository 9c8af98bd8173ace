//! EndTxn (26): commits or aborts a producer's transaction (KIP-98). From version 5 on, the response contains
//! the epoch for the next transaction (KIP-890).

use chronik_logic_coordinators::txn::{Producer, TransactionVersion};
use kafka_protocol::messages::{EndTxnRequest, EndTxnResponse, ProducerId};

use crate::api::access::{Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, fenced_error_for_version};

pub const API: Api = Api { key: ApiKey::EndTxn, min: 0, max: 5, serve: crate::api::Serve::Call(serve) };

/// From this version on, clients know PRODUCER_FENCED (KIP-588).
const FENCED_FROM: i16 = 2;
/// From this version on, each transaction raises the producer's epoch.
const RAISED_FROM: i16 = 5;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<EndTxnRequest>()?;
    let version = request.head.version;
    let client = if version < RAISED_FROM { TransactionVersion::V0 } else { TransactionVersion::V2 };
    let broker = request.broker.clone();
    request.later(async move {
        let producer = Producer::new(body.producer_id.0, body.producer_epoch);
        let ended = match access.check(Operation::Write, Resource::TransactionalId(&body.transactional_id)) {
            Ok(()) => broker.txn.end(&body.transactional_id, producer, body.committed, client).await,
            Err(e) => Err(e),
        };
        let code =
            ended.err().map_or(0, |error| fenced_error_for_version(FENCED_FROM, version, error).code());
        broker.metrics.error(API.key as i16, code);
        let response = EndTxnResponse::default().with_error_code(code);
        match ended {
            Ok(next) if version >= RAISED_FROM => {
                response.with_producer_id(ProducerId(next.id.0)).with_producer_epoch(next.epoch.0)
            }
            _ => response,
        }
    })
}
