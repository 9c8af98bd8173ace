//! Authorization: handlers check here what a client may do.
//!
//! A handler gets the body of its request only together with an [`Access`] ([`Request::open`]), unless its API is
//! listed in [`UNRESTRICTED_APIS`]. It checks the ACLs before it looks up a resource, so that a denial does not reveal
//! whether the resource exists.

mod denials;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use chronik_cluster_coordinators::group::host_of;
use chronik_logic_controller::ControllerError;
use chronik_logic_coordinators::group::Caller;
use chronik_logic_data::metadata::MetadataImage;
pub(super) use chronik_logic_data::security::acl::{Operation, Resource};
use chronik_logic_data::security::acl::{Standing, Subject};
use chronik_node_audit::{Event, Kind, Outcome};
use kafka_protocol::error::ResponseError;
use kafka_protocol::protocol::Decodable;
use serde_json::json;

use super::{ApiKey, Close, Request, RequestHead, audit};
use crate::broker::{Broker, ConnectionInfo};

/// The APIs that need no ACL in Kafka.
pub(super) const UNRESTRICTED_APIS: [ApiKey; 5] = [
    ApiKey::ApiVersions,
    ApiKey::SaslHandshake,
    ApiKey::SaslAuthenticate,
    ApiKey::GetTelemetrySubscriptions,
    ApiKey::PushTelemetry,
];

/// The rights of a request's client, by the ACLs at the request's arrival. It is empty, and costs nothing, without an
/// authorizer and for super users.
#[derive(Clone)]
#[must_use]
pub struct Access(Option<Box<Restricted>>);

#[derive(Clone)]
struct Restricted {
    subject: Subject,
    conn: Arc<ConnectionInfo>,
    head: RequestHead,
    image: Arc<MetadataImage>,
    broker: Arc<Broker>,
}

impl Restricted {
    fn report_denial(&self, operation: Operation, resource: Resource<'_>, error: ResponseError) {
        let Restricted { subject, conn, head, broker, .. } = self;
        broker.metrics.authorization_denials.inc();
        denials::log(&broker.denials, subject, head.api_key, operation, resource);

        broker.audit.record(|| {
            let actor = audit::actor(conn, head.client_id.as_deref());
            let (resource_type, resource) = resource.type_and_name();
            Event::new(Kind::Denial, actor, crate::api::name(head.api_key))
                .on(&format!("{resource_type:?}"), resource)
                .with(json!({ "operation": operation }))
                .ended(Outcome::Failed, &chronik_client::error_name(error.code()))
        });
    }
}

/// How the authorizer treats the client of a request; `None` without an authorizer. For a relayed request, the stricter
/// of the two brokers counts, because their settings differ during a rolling restart.
pub(super) fn standing(request: &Request) -> Option<Standing> {
    let own = request.broker.config.authorizer.as_ref().map(|policy| policy.standing_of(request.conn.user()));
    own.max(request.conn.standing_via)
}

impl Access {
    pub(super) fn of(request: &Request) -> Access {
        let Request { broker, conn, head, .. } = request;
        let subject =
            standing(request).and_then(|standing| Subject::new(conn.user(), conn.peer.ip(), standing));
        Access(subject.map(|subject| {
            let image = broker.metadata.image();
            Box::new(Restricted {
                subject,
                conn: conn.clone(),
                head: head.clone(),
                image,
                broker: broker.clone(),
            })
        }))
    }

    /// Switches to the ACLs of `image`, for a request that has waited.
    pub fn renew(&mut self, image: &Arc<MetadataImage>) {
        if let Some(restricted) = &mut self.0 {
            restricted.image = image.clone();
        }
    }

    /// The client, for ACL checks in the pure crates; `None` if it may do everything.
    pub fn subject(&self) -> Option<Subject> {
        self.0.as_ref().map(|restricted| restricted.subject.clone())
    }

    /// Checks a right without reporting a denial: to filter a list, or if another right would also suffice.
    #[must_use]
    pub fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let Some(restricted) = &self.0 else { return true };
        restricted.image.acls().allows(&restricted.subject, operation, resource)
    }

    /// Whether the client may write to at least one topic.
    #[must_use]
    pub fn allows_writing_somewhere(&self) -> bool {
        let Some(restricted) = &self.0 else { return true };
        restricted.image.acls().allows_writing_somewhere(&restricted.subject)
    }

    /// Checks a right that the request needs. A denial is counted and logged.
    ///
    /// # Errors
    /// Kafka's error for the type of the resource.
    pub fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ResponseError> {
        let Some(restricted) = &self.0 else { return Ok(()) };
        if self.allows(operation, resource) {
            return Ok(());
        }

        let error = match resource {
            Resource::Topic(_) => ResponseError::TopicAuthorizationFailed,
            Resource::Group(_) => ResponseError::GroupAuthorizationFailed,
            Resource::TransactionalId(_) => ResponseError::TransactionalIdAuthorizationFailed,
            Resource::Cluster => ResponseError::ClusterAuthorizationFailed,
        };
        restricted.report_denial(operation, resource, error);
        Err(error)
    }

    /// Like [`Access::check`], for responses with a message.
    ///
    /// # Errors
    /// As [`Access::check`]. The message does not name the resource, because the client may know only a topic's id.
    pub fn require(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ControllerError> {
        self.check(operation, resource).map_err(|code| {
            let (resource_type, _) = resource.type_and_name();
            let why = format!(
                "Authorization failed: the ACLs do not allow this client {operation:?} on the {resource_type:?}."
            );
            ControllerError::new(code, why)
        })
    }

    /// Whether the client may create a topic. Create on the cluster allows it for all topics (KIP-277).
    #[must_use]
    pub fn allows_creation(&self, topic: &str) -> bool {
        self.allows(Operation::Create, Resource::Cluster)
            || self.allows(Operation::Create, Resource::Topic(topic))
    }

    /// Like [`Access::allows_creation`], but a denial is counted and logged.
    ///
    /// # Errors
    /// As [`Access::require`].
    pub fn require_creation(&self, topic: &str) -> Result<(), ControllerError> {
        if self.allows_creation(topic) {
            return Ok(());
        }
        self.require(Operation::Create, Resource::Topic(topic))
    }

    /// The allowed operations as a bit field (KIP-430); none on a resource that the client may not describe.
    pub fn operations(&self, resource: Resource<'_>) -> i32 {
        if !self.allows(Operation::Describe, resource) {
            return 0;
        }
        let (resource_type, _) = resource.type_and_name();
        let all = resource_type.operations().iter().copied();
        all.filter(|operation| self.allows(*operation, resource)).map(|operation| 1 << operation as i32).sum()
    }
}

impl Request {
    /// Decodes the body, and returns it with the rights of the client.
    pub fn open<T: Decodable>(&mut self) -> Result<(T, Access), Close> {
        Ok((self.decode_body()?, Access::of(self)))
    }

    /// Like [`Request::open`], for a handler that parses the body itself.
    pub fn open_in_place(&self) -> (&Bytes, Access) {
        (&self.body, Access::of(self))
    }

    /// Decodes the body of an API in [`UNRESTRICTED_APIS`]. With an authorizer, it fails for all other APIs.
    pub fn decode<T: Decodable>(&mut self) -> Result<T, Close> {
        let api_key = self.head.api_key;
        if standing(self).is_some() && !UNRESTRICTED_APIS.iter().any(|key| *key as i16 == api_key) {
            return Err(Close(format!(
                "the handler of API key {api_key} does not check ACLs, so the request is rejected"
            )));
        }
        self.decode_body()
    }

    fn decode_body<T: Decodable>(&mut self) -> Result<T, Close> {
        T::decode(&mut self.body, self.head.version).map_err(|e| Close(format!("malformed request: {e}")))
    }
}

/// The sender of a request, for the description of a group member.
pub(super) fn caller_of(request: &Request, access: &Access) -> Caller {
    Caller {
        client_id: request.head.client_id.as_deref().unwrap_or_default().to_string(),
        client_host: host_of(request.conn.peer.ip()),
        subject: access.subject(),
    }
}
