//! Which ports use TLS, and with which certificates.
//!
//! The `ssl.*` keys are not in the table of keys: they may contain a private key, and so are in no response and no message.
//! Those that were altered at run time are in the metadata (`api/listener_tls`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_core::metadata::SecurityProtocol;
use chronik_peer::{PEER_LISTENER, PeerTls, TlsMode};
use chronik_tls::{KEYS, Role, Settings, Tls};

use super::values::Values;
use super::{Config, ConfigError, authentication, kafka};

/// The admin server's name in `listener.name.NAME.ssl.*`.
const ADMIN: &str = "ADMIN";

/// The ports with TLS.
#[derive(Clone, Debug, Default)]
pub struct TlsPorts {
    /// By the name of the listener.
    pub clients: BTreeMap<String, Arc<Tls>>,
    pub peer: Option<PeerTls>,
    pub admin: Option<Arc<Tls>>,
}

impl TlsPorts {
    /// The ports that are not for Kafka's clients, with their names. They are needed before the metadata is known, so their
    /// keys cannot be altered.
    pub fn fixed(&self) -> impl Iterator<Item = (&str, &Arc<Tls>)> {
        let peer = self.peer.iter().map(|peer| (PEER_LISTENER, &peer.tls));
        peer.chain(self.admin.iter().map(|tls| (ADMIN, tls)))
    }
}

/// The keys of a listener among the dynamic settings of a broker.
pub fn altered_tls(dynamic: &BTreeMap<String, String>, listener: &str) -> Settings {
    Settings::new(dynamic, &prefix_of(listener))
}

fn prefix_of(listener: &str) -> String {
    format!("listener.name.{}.", listener.to_lowercase())
}

/// Whether this is a key for TLS, of all listeners or of one.
pub(super) fn is_key(name: &str) -> bool {
    let key = kafka::of_listener(name).map_or(name, |(_, key)| key);
    KEYS.iter().any(|group| group.contains(&key))
}

/// The environment variables for the keys of all listeners, also of their authentication, and those keys.
pub(super) fn variables() -> impl Iterator<Item = (String, &'static str)> {
    KEYS.into_iter().flatten().chain(&authentication::KEYS).map(|key| (super::keys::env_name(key), *key))
}

/// Reads the certificates of all ports. Keys that none of them uses have no effect.
pub(super) fn load(config: &Config, values: &mut Values, errors: &mut Vec<ConfigError>) -> TlsPorts {
    let mut unused: BTreeSet<&str> = values.tls.keys().map(String::as_str).collect();
    let has_two_admins = config.raw.admin_tls && config.listeners.iter().any(|l| l.name == ADMIN);
    let mut load = |listener: &str, role: Role| {
        let prefix = prefix_of(listener);
        let mut all = values.tls.clone();
        // As in Kafka (KIP-684), a listener with SASL asks for certificates only by a key of its own.
        if config.protocol_of(listener) == SecurityProtocol::SaslSsl {
            all.remove("ssl.client.auth");
        }
        let settings = Settings::new(&all, &prefix);
        settings.names().for_each(|name| _ = unused.remove(name));
        let loaded = match role {
            // Otherwise each client with a certificate could act as a broker.
            Role::Peer if !settings.has_own_trust() => Err(format!(
                "set {prefix}ssl.truststore.location to an authority that signs only the brokers of this cluster"
            )),
            _ if listener == ADMIN && has_two_admins => Err(format!(
                "the keys {prefix}* are those of the admin server; give the listener another name"
            )),
            _ => Tls::new(settings, role).map_err(|e| format!("{e:#}")),
        };
        loaded
            .map(Arc::new)
            .map_err(|why| errors.push(ConfigError::Tls { listener: listener.to_string(), why }))
            .ok()
    };
    let encrypted = config
        .listeners
        .iter()
        .filter(|l| matches!(config.protocol_of(&l.name), SecurityProtocol::Ssl | SecurityProtocol::SaslSsl));
    let clients = encrypted.filter_map(|l| Some((l.name.clone(), load(&l.name, Role::Server)?))).collect();
    let mode = config.raw.peer_tls.filter(|_| config.peer_listener.is_some());
    let peer = mode.and_then(|mode| Some(PeerTls { mode, tls: load(PEER_LISTENER, Role::Peer)? }));
    let admin =
        config.admin_listen.as_ref().filter(|_| config.raw.admin_tls).and_then(|_| load(ADMIN, Role::Server));
    values.without_effect.extend(unused.into_iter().map(|name| (name.to_string(), String::new())));
    TlsPorts { clients, peer, admin }
}

/// A warning if clients are checked, but whoever reaches the port between brokers is not.
pub(super) fn open_peer_port(config: &Config) -> Option<String> {
    let mut names = config.listeners.iter().map(|l| l.name.as_str()).chain([PEER_LISTENER]);
    let is_secured = config.authorizer.is_some()
        || names.any(|name| config.protocol_of(name) != SecurityProtocol::Plaintext);
    let peer = config.peer_listener.as_ref()?;
    (is_secured && config.raw.peer_tls != Some(TlsMode::Required)).then(|| {
        format!(
            "whoever reaches {} can act as a broker and read all records, until chronik.peer.tls is required",
            peer.bind
        )
    })
}
