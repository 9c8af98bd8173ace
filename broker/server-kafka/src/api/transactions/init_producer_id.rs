//! InitProducerId (22): assigns an id to an idempotent producer (KIP-98, KIP-360). A transactional producer
//! keeps the id of its transactional id, with a higher epoch than its earlier instances.

use chronik_logic_coordinators::txn::Producer;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};

use crate::api::access::{Access, Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, fenced_error_for_version};
use crate::broker::Broker;

pub const API: Api =
    Api { key: ApiKey::InitProducerId, min: 0, max: 5, serve: crate::api::Serve::Call(serve) };

/// From this version on, clients know PRODUCER_FENCED (KIP-588).
const FENCED_FROM: i16 = 4;

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<InitProducerIdRequest>()?;
    let version = request.head.version;
    let broker = request.broker.clone();
    request.later(async move {
        match init(&broker, &access, &body).await {
            Ok(producer) => InitProducerIdResponse::default()
                .with_producer_id(ProducerId(producer.id.0))
                .with_producer_epoch(producer.epoch.0),
            Err(error) => {
                let code = fenced_error_for_version(FENCED_FROM, version, error).code();
                broker.metrics.error(API.key as i16, code);
                InitProducerIdResponse::default()
                    .with_error_code(code)
                    .with_producer_id(ProducerId(-1))
                    .with_producer_epoch(-1)
            }
        }
    })
}

async fn init(
    broker: &Broker,
    access: &Access,
    body: &InitProducerIdRequest,
) -> Result<Producer, ResponseError> {
    match &body.transactional_id {
        Some(id) => access.check(Operation::Write, Resource::TransactionalId(id))?,
        None if access.allows_writing_somewhere() => {}
        None => access.check(Operation::IdempotentWrite, Resource::Cluster)?,
    }

    // A producer sends both its id and its epoch, or neither.
    let current = Producer::new(body.producer_id.0, body.producer_epoch);
    if (current.id.0 == -1) != (current.epoch.0 == -1) {
        return Err(ResponseError::InvalidRequest);
    }

    let Some(id) = &body.transactional_id else {
        // There is no fencing without a transactional id. As in Kafka, a producer that already has an id gets
        // a new one. If it only needs a higher epoch, it raises it itself.
        let fresh = broker.txn.fresh_producer_id().await?;
        return Ok(Producer::new(fresh.0, 0));
    };

    if id.is_empty() {
        return Err(ResponseError::InvalidRequest);
    }
    let expected = (current.id.0 != -1).then_some(current);
    broker.txn.init_producer_id(id, body.transaction_timeout_ms, expected).await
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use kafka_protocol::messages::TransactionalId;

    use super::*;
    use crate::api::testing::Fixture;
    use crate::api::text;

    fn plain() -> InitProducerIdRequest {
        InitProducerIdRequest::default()
            .with_transactional_id(None)
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1)
    }

    #[tokio::test]
    async fn every_producer_gets_an_id_of_its_own() {
        let fixture = Fixture::new().await;
        let mut ids = BTreeSet::new();
        for version in 0..=5 {
            let response: InitProducerIdResponse = fixture.call(version, &plain()).await;
            assert_eq!((response.error_code, response.producer_epoch), (0, 0));
            assert!(ids.insert(response.producer_id.0) && response.producer_id.0 >= 0);
        }
        let known = plain().with_producer_id(ProducerId(*ids.first().unwrap())).with_producer_epoch(4);
        let response: InitProducerIdResponse = fixture.call(3, &known).await;
        assert_eq!((response.error_code, response.producer_epoch), (0, 0));
        assert!(ids.insert(response.producer_id.0));
    }

    #[tokio::test]
    async fn errors_have_kafkas_codes() {
        let fixture = Fixture::new().await;
        let transactional = |id: &str| plain().with_transactional_id(Some(TransactionalId(text(id))));
        for (request, code) in [
            (plain().with_producer_id(ProducerId(3)), 42),
            (plain().with_producer_epoch(3), 42),
            (transactional(""), 42),
            (transactional("tx"), 16),
        ] {
            let response: InitProducerIdResponse = fixture.call(5, &request).await;
            assert_eq!(
                (response.error_code, response.producer_id.0, response.producer_epoch),
                (code, -1, -1)
            );
        }
    }
}
