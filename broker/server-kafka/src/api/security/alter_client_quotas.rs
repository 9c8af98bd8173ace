//! AlterClientQuotas (49): sets and removes quotas (KIP-546).

use chronik_logic_controller::Intent;
use chronik_logic_controller::security::quotas::{Change, alter};
use kafka_protocol::messages::alter_client_quotas_request::EntryData as Entry;
use kafka_protocol::messages::alter_client_quotas_response::{EntityData, EntryData};
use kafka_protocol::messages::{AlterClientQuotasRequest, AlterClientQuotasResponse};

use crate::api::access::{Operation, Resource};
use crate::api::admin::alter_configs::CHANGE_MS;
use crate::api::{Api, ApiKey, Close, Reply, Request, text};

pub const API: Api =
    Api { key: ApiKey::AlterClientQuotas, min: 0, max: 1, serve: crate::api::Serve::Controller(serve) };

fn serve(mut request: Request) -> Result<Reply, Close> {
    let (body, access) = request.open::<AlterClientQuotasRequest>()?;
    let broker = request.broker.clone();
    let allowed = access.require(Operation::AlterConfigs, Resource::Cluster);

    request.later(async move {
        let changes: Vec<Change> = body.entries.iter().map(change).collect();
        let intent = Intent::from_validate_only(body.validate_only);
        let decided = match allowed {
            Ok(()) => broker.change(CHANGE_MS, move |image| alter(image.quotas(), &changes, intent)).await,
            Err(e) => Err(e),
        };

        let results = decided.unwrap_or_else(|e| {
            body.entries.iter().map(|entry| (change(entry).entity, Err(e.clone()))).collect()
        });
        let entries = results.into_iter().map(|(entity, result)| {
            let (code, why) = broker.error_fields(API.key, result);
            let parts = entity.into_iter().map(|(entity_type, name)| {
                EntityData::default().with_entity_type(text(entity_type)).with_entity_name(name.map(text))
            });
            EntryData::default().with_error_code(code).with_error_message(why).with_entity(parts.collect())
        });
        AlterClientQuotasResponse::default().with_entries(entries.collect())
    })
}

fn change(entry: &Entry) -> Change {
    let parts = entry
        .entity
        .iter()
        .map(|part| (part.entity_type.to_string(), part.entity_name.as_deref().map(str::to_owned)));
    let values = entry.ops.iter().map(|op| (op.key.to_string(), (!op.remove).then_some(op.value)));
    Change { entity: parts.collect(), values: values.collect() }
}
