//! Selects entities for DescribeClientQuotas.

use kafka_protocol::error::ResponseError;

use super::Entity;
use super::entity::type_index;
use crate::controller_error::ControllerError;

/// Matches the part with this name.
const EXACT: i8 = 0;
/// Matches the default.
const DEFAULT: i8 = 1;
/// Matches every name, and the default.
const ANY: i8 = 2;

/// The parts that an entity must have.
#[derive(Debug)]
pub struct Filter {
    required: [bool; 3],
    /// The required parts whose name is given.
    named: Entity,
    /// The entity must have no other parts.
    strict: bool,
}

impl Filter {
    /// Reads the entity type, the match type and the name of each component.
    ///
    /// # Errors
    /// Kafka's error for an invalid filter.
    pub fn from_wire<'a>(
        components: impl IntoIterator<Item = (&'a str, i8, Option<&'a str>)>,
        strict: bool,
    ) -> Result<Filter, ControllerError> {
        let invalid = |why: String| ControllerError::new(ResponseError::InvalidRequest, why);
        let mut required = [false; 3];
        let mut named = Vec::new();
        for (entity_type, match_type, name) in components {
            let at = type_index(entity_type).map_err(|why| match entity_type {
                "" => invalid(why),
                _ => ControllerError::new(ResponseError::UnsupportedVersion, why),
            })?;
            if std::mem::replace(&mut required[at], true) {
                return Err(invalid(format!("The filter has the entity type {entity_type} twice.")));
            }

            match (match_type, name) {
                (EXACT, Some(_)) | (DEFAULT, None) => named.push((entity_type, name)),
                (ANY, None) => {}
                _ => {
                    return Err(invalid(
                        "The match type must be 0 with a name, or 1 or 2 without one.".into(),
                    ));
                }
            }
        }

        let [has_user, has_client_id, has_ip] = required;
        if has_ip && (has_user || has_client_id) {
            return Err(invalid(
                "A filter cannot combine ip with user or client-id. Use separate requests.".into(),
            ));
        }
        Ok(Filter { required, named: Entity::from_wire(named).map_err(invalid)?, strict })
    }

    pub fn matches(&self, entity: &Entity) -> bool {
        let mut parts = entity.names().into_iter().zip(self.named.names()).zip(self.required);
        parts.all(|((name, wanted), required)| match name {
            Some(name) if required => wanted.is_none_or(|wanted| wanted == name),
            Some(_) => !self.strict,
            None => !required,
        })
    }
}
