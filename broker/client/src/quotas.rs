//! Lists and changes quotas (KIP-546).

use std::collections::BTreeMap;

use chronik_logic_data::security::quota::{Entity, Kind, Name};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use kafka_protocol::protocol::StrBytes;

use super::cluster::{Client, Target};
use super::error::{ClientError, Refusal, check};
use super::retry::first_error;

impl Client {
    /// The quotas of all entities that have the parts of `filter`, and maybe others. An empty entity selects all.
    ///
    /// # Errors
    /// [`ClientError`], with Kafka's error name if the server rejects the request.
    pub async fn quotas(
        &mut self,
        filter: &Entity,
    ) -> Result<BTreeMap<Entity, BTreeMap<Kind, f64>>, ClientError> {
        let components = filter.parts().map(|(entity_type, name)| {
            ComponentData::default()
                .with_entity_type(entity_type.into())
                .with_match_type(i8::from(*name == Name::Default))
                .with_match(encoded(name))
        });
        let request = DescribeClientQuotasRequest::default().with_components(components.collect());

        // Other brokers may not have the latest changes yet.
        let response = self.call(Target::Controller, &request, |r| r.error_code).await?;
        let what = || "list quotas".to_owned();
        check(response.error_code, response.error_message.as_deref(), what)?;

        // A newer server may have kinds of entities or quotas that this client cannot represent.
        let unknown = |why| Refusal {
            what: what(),
            code: ResponseError::UnsupportedVersion.code(),
            message: Some(why),
        };
        let mut quotas = BTreeMap::<Entity, BTreeMap<Kind, f64>>::new();
        for entry in response.entries.unwrap_or_default() {
            let parts = entry.entity.iter().map(|part| (&*part.entity_type, part.entity_name.as_deref()));
            let values = quotas.entry(Entity::from_wire(parts).map_err(unknown)?).or_default();
            for value in &entry.values {
                let kind = Kind::of_key(&value.key)
                    .ok_or_else(|| unknown(format!("this client does not know the quota {}", value.key)))?;
                values.insert(kind, value.value);
            }
        }
        Ok(quotas)
    }

    /// The quotas that are set for exactly this entity.
    ///
    /// # Errors
    /// As [`Client::quotas`].
    pub async fn quotas_of(&mut self, entity: &Entity) -> Result<BTreeMap<Kind, f64>, ClientError> {
        Ok(self.quotas(entity).await?.remove(entity).unwrap_or_default())
    }

    /// Sets quotas of an entity and removes those without a value, together. Removing one that is not set is no error.
    ///
    /// # Errors
    /// [`ClientError`]; `INVALID_REQUEST` if a value is not positive, or a rate of bytes or connections not whole.
    pub async fn alter_quotas(
        &mut self,
        entity: &Entity,
        changes: &[(Kind, Option<f64>)],
    ) -> Result<(), ClientError> {
        let parts = entity.parts().map(|(entity_type, name)| {
            EntityData::default().with_entity_type(entity_type.into()).with_entity_name(encoded(name))
        });
        let ops = changes.iter().map(|(kind, value)| {
            OpData::default()
                .with_key(kind.key().into())
                .with_value(value.unwrap_or_default())
                .with_remove(value.is_none())
        });
        let entry = EntryData::default().with_entity(parts.collect()).with_ops(ops.collect());
        let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);

        let response = self
            .call(Target::Controller, &request, |r| {
                first_error(r.entries.iter().map(|entry| entry.error_code))
            })
            .await?;
        for result in response.entries {
            check(result.error_code, result.error_message.as_deref(), || {
                format!("change the quotas of {entity}")
            })?;
        }
        Ok(())
    }
}

fn encoded(name: &Name) -> Option<StrBytes> {
    name.text().map(|name| name.to_owned().into())
}
