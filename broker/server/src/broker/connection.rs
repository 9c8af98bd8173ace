//! What the broker knows of a client's connection.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use chronik_core::security::ANONYMOUS;
use chronik_core::security::acl::Standing;
use chronik_protocol::ids::BrokerId;
use kafka_protocol::protocol::StrBytes;

use crate::broker::throttler::ConnectionQuotas;

/// The connection on which a request was received.
#[derive(Debug)]
pub struct ConnectionInfo {
    /// No other connection of this process has it.
    pub id: u64,
    pub peer: SocketAddr,
    /// The name of the listener. Responses contain the brokers' addresses on this listener.
    pub listener: Arc<str>,
    /// The client's name and version, if it has sent them (KIP-511).
    pub software: OnceLock<(StrBytes, StrBytes)>,
    /// The broker that the client is connected to, if it is another one, which has sent the request on.
    pub via: Option<BrokerId>,
    /// How that broker's authorizer judges the client, if it has one.
    pub standing_via: Option<Standing>,
    /// The name that the client has proved, by its certificate or by SASL. It never changes.
    pub authenticated: OnceLock<String>,
    pub quotas: ConnectionQuotas,
}

impl ConnectionInfo {
    pub fn new(peer: SocketAddr, listener: Arc<str>) -> ConnectionInfo {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        ConnectionInfo {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            peer,
            listener,
            software: OnceLock::new(),
            via: None,
            standing_via: None,
            authenticated: OnceLock::new(),
            quotas: ConnectionQuotas::default(),
        }
    }

    /// The name in the principal `User:NAME`.
    pub fn user(&self) -> &str {
        self.authenticated.get().map_or(ANONYMOUS, String::as_str)
    }
}
