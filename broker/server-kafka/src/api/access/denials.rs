//! Logs each distinct denial at most once a minute. Clients choose the names, so the number and the length of the lines
//! are limited.

use chronik_base_logging::LineLimit;
use chronik_logic_data::security::acl::{Operation, Resource, Subject};

use crate::api;

const NAME_CHARS_MAX: usize = 256;

pub(super) fn log(
    limit: &LineLimit,
    subject: &Subject,
    api_key: i16,
    operation: Operation,
    resource: Resource<'_>,
) {
    let line = || {
        let short = |text: &str| text.chars().take(NAME_CHARS_MAX).collect::<String>();
        let (resource_type, name) = resource.type_and_name();
        let name = short(name);
        let principal = short(&subject.principal);
        let address = subject.address;
        let api = api::name(api_key);
        format!("denied {operation:?} on {resource_type:?} {name:?} to {principal:?} from {address} in {api}")
    };
    if let Some(line) = limit.admit(line) {
        tracing::info!("{line}");
    }
}
