//! Which ports use TLS, and with which certificates.
//!
//! The `ssl.*` keys are not in the table of keys: they may contain a private key, and so are in no response and no message.
//! Those that were altered at run time are in the metadata (`api/listener_tls`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_base_tls::{KEYS, Role, Settings, Tls};
use chronik_cluster_peer::{PEER_LISTENER, PeerTls, TlsMode};
use chronik_logic_data::metadata::SecurityProtocol;

use super::values::Values;
use super::{Config, ConfigError, HostPort, Listener, authentication, kafka};

/// The admin server's name in `listener.name.NAME.ssl.*`.
const ADMIN: &str = "ADMIN";

pub(super) const PEER_TLS: &str = "chronik.peer.tls";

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
    let unused = values.tls.keys().map(String::as_str).collect();
    let mut loader = Loader { config, keys: &values.tls, unused, errors };
    let mut ports = TlsPorts::default();

    for Listener { name, .. } in &config.listeners {
        if matches!(config.protocol_of(name), SecurityProtocol::Ssl | SecurityProtocol::SaslSsl)
            && let Some(tls) = loader.load(name, Role::Server)
        {
            ports.clients.insert(name.clone(), tls);
        }
    }
    if let Some(mode) = config.raw.peer_tls
        && config.peer_listener.is_some()
    {
        ports.peer = loader.load(PEER_LISTENER, Role::Peer).map(|tls| PeerTls { mode, tls });
    }
    if config.raw.admin_tls && config.admin_listen.is_some() {
        ports.admin = loader.load(ADMIN, Role::Server);
    }

    values.without_effect.extend(loader.unused.into_iter().map(|name| (name.to_string(), String::new())));
    ports
}

/// Reads the certificates of one port after another.
struct Loader<'a> {
    config: &'a Config,
    /// The `ssl.*` keys, also those of one listener.
    keys: &'a BTreeMap<String, String>,
    /// Those that no port has used so far.
    unused: BTreeSet<&'a str>,
    errors: &'a mut Vec<ConfigError>,
}

impl Loader<'_> {
    /// `None` after an error, which is added to the others.
    fn load(&mut self, listener: &str, role: Role) -> Option<Arc<Tls>> {
        match self.try_load(listener, role) {
            Ok(tls) => Some(Arc::new(tls)),
            Err(why) => {
                self.errors.push(ConfigError::Tls { listener: listener.to_string(), why });
                None
            }
        }
    }

    fn try_load(&mut self, listener: &str, role: Role) -> Result<Tls, String> {
        let config = self.config;
        let prefix = prefix_of(listener);
        let mut keys = self.keys.clone();
        // As in Kafka (KIP-684), a listener with SASL asks for certificates only by a key of its own.
        if config.protocol_of(listener) == SecurityProtocol::SaslSsl {
            keys.remove("ssl.client.auth");
        }
        let settings = Settings::new(&keys, &prefix);
        for name in settings.names() {
            self.unused.remove(name);
        }

        // Otherwise each client with a certificate could act as a broker.
        if matches!(role, Role::Peer) && !settings.has_own_trust() {
            return Err(format!(
                "set {prefix}ssl.truststore.location to an authority that signs only the brokers of this \
                 cluster"
            ));
        }
        let has_two_admins = config.raw.admin_tls && config.listeners.iter().any(|other| other.name == ADMIN);
        if listener == ADMIN && has_two_admins {
            return Err(format!(
                "the keys {prefix}* are those of the admin server; give the listener another name"
            ));
        }

        Tls::new(settings, role).map_err(|e| format!("{e:#}"))
    }
}

/// If clients are checked, the port between brokers may stay open only on request: `chronik.peer.tls` must be set, to any value.
pub(super) fn check_peer_port(config: &mut Config, values: &Values, errors: &mut Vec<ConfigError>) {
    let Some(peer) = &config.peer_listener else { return };
    let is_secured = |name: &str| config.protocol_of(name) != SecurityProtocol::Plaintext;
    let asks_for_protection = config.authorizer.is_some() || is_secured(PEER_LISTENER);
    if !asks_for_protection && !config.listeners.iter().any(|listener| is_secured(&listener.name)) {
        return;
    }

    // Without ACLs, whoever reaches the peer port may already do everything through a plaintext listener on the same address.
    let is_beside_peer_port = |bind: &HostPort| bind.is_wildcard() || bind.host == peer.bind.host;
    let is_open_anyway = !asks_for_protection
        && config
            .listeners
            .iter()
            .any(|listener| !is_secured(&listener.name) && is_beside_peer_port(&listener.bind));

    if !is_open_anyway && !values.set.contains_key(PEER_TLS) {
        errors.push(ConfigError::OpenPeerPort(peer.bind.to_string()));
    } else if config.raw.peer_tls != Some(TlsMode::Required) {
        config.warnings.push(format!(
            "whoever reaches {} can act as a broker and read all records, until {PEER_TLS} is required",
            peer.bind
        ));
    }
}
