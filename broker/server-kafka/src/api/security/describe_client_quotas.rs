//! DescribeClientQuotas (48): lists quotas (KIP-546).

use chronik_logic_data::security::quota::{Filter, Quotas};
use kafka_protocol::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use kafka_protocol::messages::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};

use crate::api::access::{Operation, Resource};
use crate::api::{Api, ApiKey, Close, Reply, Request, text};

pub const API: Api =
    Api { key: ApiKey::DescribeClientQuotas, min: 0, max: 1, serve: crate::api::Serve::Call(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<DescribeClientQuotasRequest>()?;
    let components = body.components.iter().map(|c| (&*c.entity_type, c.match_type, c._match.as_deref()));
    let allowed = access.require(Operation::DescribeConfigs, Resource::Cluster);
    let response = DescribeClientQuotasResponse::default();
    let response = match allowed.and_then(|()| Filter::from_wire(components, body.strict)) {
        Ok(filter) => response.with_entries(Some(entries(request.broker.metadata.image().quotas(), &filter))),
        Err(e) => {
            let (code, why) = request.broker.error_fields(API.key, Err(e));
            response.with_error_code(code).with_error_message(why).with_entries(None)
        }
    };
    request.reply(&response)
}

fn entries(quotas: &Quotas, filter: &Filter) -> Vec<EntryData> {
    let entries = quotas.iter().filter(|(entity, _)| filter.matches(entity)).map(|(entity, rates)| {
        let parts = entity.parts().map(|(entity_type, name)| {
            EntityData::default().with_entity_type(entity_type.into()).with_entity_name(name.text().map(text))
        });
        let values = rates
            .iter()
            .map(|(kind, rate)| ValueData::default().with_key(kind.key().into()).with_value(rate.get()));
        EntryData::default().with_entity(parts.collect()).with_values(values.collect())
    });
    entries.collect()
}
