//! Puts requests to `/v1` into the audit log: those that are refused, and all whose method may change something.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use chronik_node_audit::{Actor, Event, Kind, Outcome};
use serde_json::Value;

use super::{Admin, Failure, LISTENER};

/// The route that changes nothing, and uses POST only because it has a body.
const CHANGES_NOTHING: &str = "/v1/config/check";

/// Details of a change for the audit log, which a handler attaches to its response. Neither the query nor the body of a request
/// is recorded, since they may contain secrets.
#[derive(Clone)]
pub struct Details(pub Value);

/// The middleware that writes the audit log. It wraps the access check, so that it also sees denials.
pub async fn record(
    State(admin): State<Arc<Admin>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    if !admin.audit.is_on() {
        return next.run(request).await;
    }

    let method = request.method().clone();
    let path = request.uri().path().to_owned();
    let is_change = !method.is_safe() && path != CHANGES_NOTHING;
    if is_change && let Err(full) = admin.audit.check_room() {
        return Failure::new(StatusCode::SERVICE_UNAVAILABLE, full.to_string()).into_response();
    }

    let work = async move {
        let response = next.run(request).await;
        let kind = match response.status() {
            StatusCode::UNAUTHORIZED => Kind::Authentication,
            StatusCode::FORBIDDEN => Kind::Denial,
            _ if is_change => Kind::Change,
            _ => return response,
        };

        // A client whose token was refused has not proved who it is.
        let principal = if admin.access.token_file.is_some() { "AdminToken" } else { "User:ANONYMOUS" };
        let principal = (kind != Kind::Authentication).then(|| principal.to_owned());
        let actor = Actor { principal, ..Actor::at(peer.ip(), LISTENER) };
        let event = Event::new(kind, actor, &format!("{:.16}", method.as_str())).on("Path", &path);
        admin.audit.record(|| with_result(event, &response));
        response
    };

    // A change continues, and is recorded, even if its client disconnects.
    let response = if is_change { tokio::spawn(work).await } else { Ok(work.await) };
    response
        .unwrap_or_else(|e| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, e.to_string()).into_response())
}

fn with_result(event: Event, response: &Response) -> Event {
    let event =
        event.with(response.extensions().get().map_or(Value::Null, |Details(details)| details.clone()));
    match response.status() {
        status if status.is_success() => event,
        status if status.is_server_error() => event.ended(Outcome::Unknown, &status.to_string()),
        status => event.ended(Outcome::Failed, &status.to_string()),
    }
}
