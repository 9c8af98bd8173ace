//! Checks new values of `listener.name.NAME.ssl.*` before they are stored. Only the broker that they are for can read
//! the files that they name, so it checks them before the request goes to the controller. `run/certificates` applies
//! them.

use std::collections::BTreeSet;

use chronik_base_protocol::config_op::AlterOp;
use chronik_logic_controller::ControllerError;
use chronik_logic_controller::resource_type::BROKER;
use chronik_logic_data::metadata::ConfigResource;
use chronik_logic_data::metadata::config::tls::TlsKey;
use chronik_logic_data::metadata::image::ConfigMap;
use chronik_node_config::altered_tls;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{AlterConfigsRequest, IncrementalAlterConfigsRequest};
use kafka_protocol::protocol::{Decodable, StrBytes};

use crate::api::ApiKey;
use crate::api::Request;
use crate::api::access::{Access, Operation, Resource};
use crate::broker::Broker;

/// Checks this broker's TLS settings in an AlterConfigs or IncrementalAlterConfigs request whose body has not been
/// decoded yet. Other requests pass.
pub(crate) fn check(request: &Request) -> impl Future<Output = Result<(), ControllerError>> + use<> {
    let broker = request.broker.clone();
    let altered = altered(request);
    async move {
        let Some(altered) = altered else { return Ok(()) };
        let checked = tokio::task::spawn_blocking(move || altered.check_files(&broker)).await;
        let checked = checked.unwrap_or_else(|e| Err(e.to_string()));
        checked.map_err(|why| ControllerError::new(ResponseError::InvalidRequest, why))
    }
}

/// What a request would make of this broker's TLS settings.
struct Altered {
    /// All dynamic settings of this broker after the request.
    dynamic: ConfigMap,
    /// The listeners whose TLS settings it changes.
    listeners: BTreeSet<String>,
}

impl Altered {
    /// Blocks, because it reads the files that the settings name.
    fn check_files(&self, broker: &Broker) -> Result<(), String> {
        for listener in &self.listeners {
            let found = broker.config.tls.clients.iter().find(|(name, _)| name.to_lowercase() == *listener);
            let Some((_, tls)) = found else {
                return Err(format!(
                    "This broker has no listener for clients that uses TLS and is named {listener:?} \
                     (write the name in lower case)"
                ));
            };
            let checked = tls.check(&altered_tls(&self.dynamic, listener));
            checked.map_err(|e| format!("Listener {listener} cannot use these ssl.* settings: {e:#}"))?;
        }
        Ok(())
    }
}

/// `None` if there is nothing to check.
fn altered(request: &Request) -> Option<Altered> {
    // A relayed request was checked by the broker that it is for.
    if request.conn.via.is_some() {
        return None;
    }
    let (mut dynamic, edits) = own_edits(request)?;

    let mut listeners = BTreeSet::new();
    for (name, value) in edits {
        let Some(TlsKey { listener: Some(listener), kind: Some(_) }) = TlsKey::parse(&name) else { continue };
        // The settings of a listener that no longer exists can be removed.
        let exists = request.broker.config.tls.clients.keys().any(|name| name.to_lowercase() == listener);
        if exists || value.is_some() {
            listeners.insert(listener.to_string());
        }
        match value {
            Some(value) => dynamic.insert(name.to_string(), value.to_string()),
            None => dynamic.remove(name.as_str()),
        };
    }

    // No file is read for a client that will be denied.
    let is_allowed = Access::of(request).allows(Operation::AlterConfigs, Resource::Cluster);
    (is_allowed && !listeners.is_empty()).then_some(Altered { dynamic, listeners })
}

/// A setting's name, and its new value; `None` removes it.
type Edit = (StrBytes, Option<StrBytes>);

/// The settings of this broker that the request starts from, and its edits of them. `None` if it does not alter them.
fn own_edits(request: &Request) -> Option<(ConfigMap, Vec<Edit>)> {
    let id = request.broker.config.broker_id;
    let version = request.head.version;
    let is_own = |resource_type: i8, name: &StrBytes| resource_type == BROKER && name.parse() == Ok(id.0);
    let mut body = request.body.clone();

    match ApiKey::try_from(request.head.api_key).ok()? {
        ApiKey::AlterConfigs => {
            let all = AlterConfigsRequest::decode(&mut body, version).ok()?.resources;
            let own = all.into_iter().find(|r| is_own(r.resource_type, &r.resource_name))?;
            // This API replaces all settings.
            Some((ConfigMap::new(), own.configs.into_iter().map(|c| (c.name, c.value)).collect()))
        }
        ApiKey::IncrementalAlterConfigs => {
            let all = IncrementalAlterConfigsRequest::decode(&mut body, version).ok()?.resources;
            let own = all.into_iter().find(|r| is_own(r.resource_type, &r.resource_name))?;
            let edits = own.configs.into_iter().map(|config| {
                let is_deletion = config.config_operation == AlterOp::Delete as i8;
                (config.name, if is_deletion { None } else { config.value })
            });
            let current = request.broker.metadata.image().config(&ConfigResource::Broker(id)).cloned();
            Some((current.unwrap_or_default(), edits.collect()))
        }
        _ => None,
    }
}
