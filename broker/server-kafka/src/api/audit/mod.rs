//! Puts the changes that clients request into the audit log.
//!
//! The broker that the client is connected to reads the changes from the request and its response. So handlers need no
//! audit code, and a relayed request is recorded once, whichever version the controller runs.

mod changes;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::Result;
use bytes::{Buf, Bytes};
use chronik_client::error_name;
use chronik_logic_controller::{BrokerAnswer, ControllerError};
use chronik_node_audit::{Actor, AuditLog, Event, Kind, Outcome, TEXT_CHARS_MAX};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ResponseHeader;
use kafka_protocol::protocol::{Decodable, HeaderVersion};
use serde_json::Value;

use super::{ApiKey, Frame, Reply, Request, RequestHead};
use crate::broker::ConnectionInfo;

/// Errors after which the controller or the replicas may still carry out the change.
const UNDECIDED: [ResponseError; 3] =
    [ResponseError::RequestTimedOut, ResponseError::NotController, ResponseError::UnknownServerError];

/// The client of a request.
pub(super) fn actor(conn: &ConnectionInfo, client_id: Option<&str>) -> Actor {
    let principal = Some(format!("User:{}", conn.user()));
    let client_id = client_id.map(str::to_owned);
    Actor { principal, client_id, ..Actor::at(conn.peer.ip(), &conn.listener) }
}

/// Cuts a name to the length that an audit line shows, plus one character so that the line marks it as cut. A request
/// may repeat a name for each partition.
fn shortened(name: &str) -> &str {
    name.char_indices().nth(TEXT_CHARS_MAX + 1).map_or(name, |(end, _)| &name[..end])
}

/// The changes of one request. Only as many are kept as would fit into the audit log's queue; `more` counts the rest.
#[derive(Default)]
struct Changes {
    first: Vec<Change>,
    more: usize,
}

impl Changes {
    const MAX: usize = 100_000;

    fn one(change: Change) -> Changes {
        Changes { first: vec![change], more: 0 }
    }

    fn push(&mut self, change: Change) {
        if self.first.len() < Changes::MAX { self.first.push(change) } else { self.more += 1 }
    }

    fn extend(&mut self, changes: impl IntoIterator<Item = Change>) {
        for change in changes {
            self.push(change);
        }
    }
}

impl FromIterator<Change> for Changes {
    fn from_iter<I: IntoIterator<Item = Change>>(all: I) -> Changes {
        let mut changes = Changes::default();
        changes.extend(all);
        changes
    }
}

/// What a client has requested for one resource, and the error code that it got.
struct Change {
    resource_type: &'static str,
    resource: String,
    details: Value,
    code: i16,
}

impl Change {
    fn new(resource_type: &'static str, resource: &str, details: Value, code: i16) -> Change {
        Change { resource_type, resource: shortened(resource).to_owned(), details, code }
    }

    fn event(self, actor: &Actor, api: ApiKey) -> Event {
        let event = Event::new(Kind::Change, actor.clone(), super::name(api as i16));
        let event = event.on(self.resource_type, &self.resource).with(self.details);
        match ResponseError::try_from_code(self.code) {
            None => event,
            Some(error) if UNDECIDED.contains(&error) => {
                event.ended(Outcome::Unknown, &error_name(self.code))
            }
            Some(_) => event.ended(Outcome::Failed, &error_name(self.code)),
        }
    }
}

/// Records the topics that a Metadata request or a streams group has tried to create.
pub(super) fn created_automatically(
    log: &AuditLog,
    (actor, api): (&Actor, ApiKey),
    names: &[String],
    answer: &Result<BrokerAnswer, ControllerError>,
) {
    let (failed, code_of_others) = match answer {
        Ok(BrokerAnswer::NotCreated(failed)) => (&failed[..], 0),
        Ok(_) => (&[][..], 0),
        Err(e) => (&[][..], e.code.code()),
    };
    let failed: HashMap<_, _> = failed.iter().map(|(name, why)| (name, why.code.code())).collect();
    for name in names {
        let code = failed.get(name).copied().unwrap_or(code_of_others);
        log.record(|| Change::new("Topic", name, Value::Null, code).event(actor, api));
    }
}

/// A request and its response, both encoded.
struct Exchange {
    version: i16,
    request: Bytes,
    response: Bytes,
}

type Describe = fn(Exchange) -> Result<Changes>;

impl Exchange {
    fn read<Q: Decodable, R: Decodable + HeaderVersion>(
        mut self,
        describe: fn(Q, R) -> Changes,
    ) -> Result<Changes> {
        let _size = self.response.try_get_i32()?;
        ResponseHeader::decode(&mut self.response, R::header_version(self.version))?;
        let response = R::decode(&mut self.response, self.version)?;
        Ok(describe(Q::decode(&mut self.request, self.version)?, response))
    }
}

/// A request that is recorded when its response is ready.
pub(super) struct Pending {
    log: AuditLog,
    api: ApiKey,
    describe: Describe,
    conn: Arc<ConnectionInfo>,
    head: RequestHead,
    body: Bytes,
}

impl Pending {
    /// `None` if there is no audit log, or the API changes nothing that belongs in it.
    pub fn of(request: &Request, api: ApiKey) -> Option<Box<Pending>> {
        let Request { broker, conn, head, body, .. } = request;
        if !broker.audit.is_on() {
            return None;
        }
        let describe = changes::of(api)?;
        Some(Box::new(Pending {
            log: broker.audit.clone(),
            api,
            describe,
            conn: conn.clone(),
            head: head.clone(),
            body: body.clone(),
        }))
    }

    pub fn watch(self: Box<Self>, reply: Reply) -> Reply {
        match reply {
            Reply::None => Reply::None,
            Reply::Now(frame) => {
                self.record(Some(&frame));
                Reply::Now(frame)
            }
            Reply::Later(response) => {
                // In a task of its own, because a change continues after its client has disconnected.
                let work = tokio::spawn(async move {
                    let response = response.await;
                    self.record(response.as_ref().ok());
                    response
                });
                Reply::of_task(work)
            }
        }
    }

    fn record(&self, response: Option<&Frame>) {
        let actor = actor(&self.conn, self.head.client_id.as_deref());
        let unknown_outcome = |why: &str| {
            Event::new(Kind::Change, actor.clone(), super::name(self.api as i16)).ended(Outcome::Unknown, why)
        };

        let response = response.map(|frame| frame.pieces.concat().into()).unwrap_or_default();
        let exchange = Exchange { version: self.head.version, request: self.body.clone(), response };
        let Ok(Changes { first, more }) = (self.describe)(exchange) else {
            self.log.record(|| unknown_outcome("no readable response"));
            return;
        };

        if more > 0 {
            self.log.record(|| unknown_outcome(&format!("{more} changes of this request are not listed")));
        }
        for change in first {
            self.log.record(|| change.event(&actor, self.api));
        }
    }
}
