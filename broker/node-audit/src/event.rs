//! The fields of an audit log line. Clients choose most of its texts, so these are truncated and escaped.

use std::net::IpAddr;

use serde::Serialize;
use serde_json::{Value, json};

pub const TEXT_CHARS_MAX: usize = 512;
const DETAILS_BYTES_MAX: usize = 64 << 10;
/// The details of a failure have a lower limit, because any client can cause one.
const FAILURE_DETAILS_BYTES_MAX: usize = 1 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Authentication,
    Denial,
    Change,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Ok,
    Failed,
    /// The change may take effect, although the client got an error.
    Unknown,
}

/// Who has sent a request, and from where.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Actor {
    /// `None` if the client has failed to prove who it is.
    pub principal: Option<String>,
    pub address: IpAddr,
    pub listener: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
}

impl Actor {
    /// A client of which only the address is known.
    pub fn at(address: IpAddr, listener: &str) -> Actor {
        Actor {
            principal: None,
            address: address.to_canonical(),
            listener: listener.to_owned(),
            client_id: None,
        }
    }
}

/// One line. No field may contain a password, a key or a token.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Event {
    event: Kind,
    #[serde(flatten)]
    pub(super) actor: Actor,
    action: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    resource_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    resource: Option<String>,
    #[serde(skip_serializing_if = "Value::is_null")]
    details: Value,
    pub(super) result: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl Event {
    /// An action that has succeeded, unless [`Event::ended`] says otherwise.
    pub fn new(event: Kind, actor: Actor, action: &str) -> Event {
        Event {
            event,
            actor,
            action: action.to_owned(),
            resource_type: None,
            resource: None,
            details: Value::Null,
            result: Outcome::Ok,
            error: None,
        }
    }

    pub fn on(self, resource_type: &str, resource: &str) -> Event {
        Event { resource_type: Some(resource_type.to_owned()), resource: Some(resource.to_owned()), ..self }
    }

    pub fn with(self, details: Value) -> Event {
        Event { details, ..self }
    }

    pub fn ended(self, result: Outcome, error: &str) -> Event {
        Event { result, error: Some(error.to_owned()), ..self }
    }

    pub(super) fn encode(mut self) -> String {
        let Event { actor: Actor { principal, client_id, .. }, resource, error, .. } = &mut self;
        for text in [principal, client_id, resource, error].into_iter().flatten() {
            if let Some((end, _)) = text.char_indices().nth(TEXT_CHARS_MAX) {
                text.replace_range(end.., "...");
            }
        }

        let limit =
            if self.result == Outcome::Failed { FAILURE_DETAILS_BYTES_MAX } else { DETAILS_BYTES_MAX };
        let details = encode(&self.details);
        if details.len() > limit {
            self.details = json!({ "truncated": &details[..details.floor_char_boundary(limit / 2)] });
        }
        encode(&self)
    }
}

/// The members of a JSON object, without its braces. Beyond what JSON demands, all characters are escaped that a terminal
/// or a viewer would take for a command, a line break or a change of direction.
pub(super) fn encode(object: &impl Serialize) -> String {
    let json = serde_json::to_string(object).unwrap_or_default();
    let members = json.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).unwrap_or(&json);
    let mut escaped = String::with_capacity(members.len());
    for c in members.chars() {
        match c {
            '\u{7f}'..='\u{9f}'
            | '\u{61c}'
            | '\u{200b}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2066}'..='\u{2069}' => {
                escaped.push_str(&format!("\\u{:04x}", u32::from(c)));
            }
            _ => escaped.push(c),
        }
    }
    escaped
}
