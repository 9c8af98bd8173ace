//! UnregisterBroker (64): removes a broker that has stopped from the cluster.

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_controller::{Completion, unregister_broker};
use kafka_protocol::messages::{UnregisterBrokerRequest, UnregisterBrokerResponse};

use super::alter_configs::CHANGE_MS;
use crate::api::access::{Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request};

pub const API: Api =
    Api { key: ApiKey::UnregisterBroker, min: 0, max: 0, serve: crate::api::Serve::Controller(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<UnregisterBrokerRequest>()?;
    if let Err(e) = access.require(Operation::Alter, Resource::Cluster) {
        let (code, message) = request.broker.error_fields(API.key, Err(e));
        return request
            .reply(&UnregisterBrokerResponse::default().with_error_code(code).with_error_message(message));
    }

    let id = BrokerId(body.broker_id.0);
    let broker = request.broker.clone();
    request.later(async move {
        let response = UnregisterBrokerResponse::default();
        let removed = loop {
            let change = broker.change(CHANGE_MS, move |image| match unregister_broker(image, id) {
                Ok((records, completion)) => (records, Ok(completion)),
                Err(e) => (Vec::new(), Err(e)),
            });
            match change.await.and_then(|decided| decided) {
                // A broker with many partitions is removed in several metadata changes.
                Ok(Completion::Partial) => {}
                Ok(Completion::Done) => break Ok(()),
                Err(e) => break Err(e),
            }
        };

        let (code, message) = broker.error_fields(API.key, removed);
        response.with_error_code(code).with_error_message(message)
    })
}

#[cfg(test)]
mod tests {
    use kafka_protocol::error::ResponseError;

    use super::*;
    use crate::api::testing::Fixture;

    #[tokio::test]
    async fn only_a_broker_that_has_stopped_can_be_unregistered() {
        let fixture = Fixture::new().await;
        fixture.register_broker(2, true).await;
        let unknown = ResponseError::BrokerIdNotRegistered.code();
        for (id, code) in [(7, unknown), (1, ResponseError::InvalidRequest.code()), (2, 0), (2, unknown)] {
            let request = UnregisterBrokerRequest::default().with_broker_id(id.into());
            let response: UnregisterBrokerResponse = fixture.call(0, &request).await;
            assert_eq!((response.error_code, response.error_message.is_none()), (code, code == 0));
        }
        assert_eq!(fixture.broker.metadata.image().brokers().keys().collect::<Vec<_>>(), [&BrokerId(1)]);
    }
}
