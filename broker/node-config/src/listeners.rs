//! Named listeners: the addresses on which the broker accepts clients, and those it advertises to them.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use chronik_cluster_peer::PEER_LISTENER;
use chronik_logic_data::metadata::{Listener as AdvertisedListener, SecurityProtocol};
use thiserror::Error;

use super::{Config, Raw, keys};

/// A host name or address, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// A name or an address; an IPv6 address without brackets. Empty: every address of the machine.
    pub host: String,
    pub port: u16,
}

/// Why a text is not `HOST:PORT`.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum AddressError {
    #[error("{0:?} has no port")]
    NoPort(String),
    #[error("{0:?} is not a port from 0 to 65535")]
    Port(String),
    #[error("{0:?} is not a host")]
    Host(String),
    #[error("write an IPv6 address as [{0}]")]
    NoBrackets(String),
}

impl HostPort {
    /// Reads `host:port`, `[v6]:port` or `:port` (every address of the machine).
    pub fn parse(text: &str) -> Result<HostPort, AddressError> {
        let (host, port) = text.rsplit_once(':').ok_or_else(|| AddressError::NoPort(text.to_string()))?;
        let port = port.parse().map_err(|_| AddressError::Port(port.to_string()))?;
        if host.chars().any(|c| c.is_whitespace() || "/,;\"'".contains(c)) || host.len() > 255 {
            return Err(AddressError::Host(host.to_string()));
        }
        let host = match host.strip_prefix('[').and_then(|h| h.strip_suffix(']')) {
            Some(v6) => v6,
            None if host.contains(':') => return Err(AddressError::NoBrackets(host.to_string())),
            None => host,
        };
        Ok(HostPort { host: host.to_string(), port })
    }

    /// Whether this is the wildcard address, to which no client could connect.
    pub fn is_wildcard(&self) -> bool {
        self.host.is_empty() || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    }

    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.as_str() {
            "" => write!(f, "0.0.0.0:{}", self.port),
            v6 if v6.contains(':') => write!(f, "[{v6}]:{}", self.port),
            host => write!(f, "{host}:{}", self.port),
        }
    }
}

/// One named listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    pub name: String,
    pub bind: HostPort,
    /// The address advertised to clients; port 0 means the port that was bound.
    pub advertised: HostPort,
}

/// Where other brokers reach this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerListener {
    pub bind: HostPort,
    /// Port 0 means the port that was bound.
    pub advertised: HostPort,
}

/// An invalid listener key, and the reason.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct InvalidKey {
    pub key: &'static str,
    pub why: String,
}

fn invalid(key: &'static str, why: impl Into<String>) -> InvalidKey {
    InvalidKey { key, why: why.into() }
}

/// Parses `NAME://host:port,…`, in order; no name may occur twice.
fn addresses(key: &'static str, text: &str) -> Result<Vec<(String, HostPort)>, InvalidKey> {
    let mut found: Vec<(String, HostPort)> = Vec::new();
    for part in text.split(',').map(str::trim).filter(|p| !p.is_empty()) {
        let (name, address) = part
            .split_once("://")
            .ok_or_else(|| invalid(key, format!("{part:?} is not NAME://HOST:PORT")))?;
        let name = name.to_uppercase();
        let fine = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_' || c == '.';
        if name.is_empty() || !name.chars().all(fine) {
            return Err(invalid(key, format!("{name:?} is not a listener name")));
        }
        let address = HostPort::parse(address).map_err(|why| invalid(key, why.to_string()))?;
        if found.iter().any(|(n, _)| *n == name) {
            return Err(invalid(key, format!("listener {name} occurs twice")));
        }
        found.push((name, address));
    }
    Ok(found)
}

/// A listener's name and the address it is bound to.
pub(super) type Bind = (String, HostPort);

/// Parses the listeners, in order, and adds what is wrong with them to `invalid_keys`. Those that `controllers` names
/// (`controller.listener.names`) are left out: they are for Kafka's controllers, not for clients.
pub(super) fn binds(
    listeners: &str,
    protocols: &str,
    controllers: &str,
    invalid_keys: &mut Vec<InvalidKey>,
) -> Vec<Bind> {
    let mut reject = |key, why: String| invalid_keys.push(invalid(key, why));
    let protocols = protocol_map(protocols).map_err(|e| reject(e.key, e.why)).ok();
    let mut binds = match addresses("listeners", listeners) {
        Ok(binds) => binds,
        Err(e) => {
            reject(e.key, e.why);
            return Vec::new();
        }
    };

    let all = binds.len();
    binds.retain(|(name, _)| !is_in(name, controllers));
    if binds.is_empty() {
        let why =
            if all == 0 { "is needed" } else { "must be for clients, and not in controller.listener.names" };
        reject("listeners", format!("at least one listener {why}"));
    }

    for (at, (name, bind)) in binds.iter().enumerate() {
        // A map that cannot be parsed has been rejected above.
        if let Some(protocols) = &protocols
            && let Err(e) = check_protocol(name, protocols)
        {
            reject(e.key, e.why);
        }

        let same = |(_, other): &&Bind| bind.port != 0 && other.to_string() == bind.to_string();
        if let Some((taken, _)) = binds.iter().take(at).find(same) {
            reject("listeners", format!("{taken} and {name} have the same address {bind}"));
        }
    }
    binds
}

/// Checks that a listener has a security protocol: by the map, or else by its name.
fn check_protocol(name: &str, protocols: &BTreeMap<String, String>) -> Result<(), InvalidKey> {
    match protocols.get(name) {
        Some(other) if protocol_named(other).is_none() => Err(invalid(
            "listener.security.protocol.map",
            format!(
                "listener {name} is mapped to {other}, but the protocols are PLAINTEXT, SSL, \
                 SASL_PLAINTEXT and SASL_SSL"
            ),
        )),
        None if protocol_named(name).is_none() => Err(invalid(
            "listeners",
            format!(
                "listener {name} has no security protocol; add {name}:PLAINTEXT to \
                 listener.security.protocol.map"
            ),
        )),
        _ => Ok(()),
    }
}

impl Config {
    /// The protocol of a listener for clients. A configuration with an unknown one has been rejected.
    pub(super) fn protocol_of(&self, name: &str) -> SecurityProtocol {
        let map = protocol_map(&self.raw.protocols).unwrap_or_default();
        protocol_named(map.get(name).map_or(name, String::as_str)).unwrap_or(SecurityProtocol::Plaintext)
    }

    /// Gives the listeners of a registration their protocols.
    pub fn set_protocols(&self, listeners: &mut [AdvertisedListener]) {
        for listener in listeners {
            listener.security_protocol = match listener.name.as_str() {
                PEER_LISTENER if self.tls.peer.is_some() => SecurityProtocol::Ssl,
                name => self.protocol_of(name),
            };
        }
    }
}

fn is_in(name: &str, list: &str) -> bool {
    list.split(',').any(|listed| listed.trim().eq_ignore_ascii_case(name))
}

/// A listener named like a security protocol has that one, unless the map has another.
fn protocol_named(name: &str) -> Option<SecurityProtocol> {
    match name {
        "PLAINTEXT" => Some(SecurityProtocol::Plaintext),
        "SSL" => Some(SecurityProtocol::Ssl),
        "SASL_PLAINTEXT" => Some(SecurityProtocol::SaslPlaintext),
        "SASL_SSL" => Some(SecurityProtocol::SaslSsl),
        _ => None,
    }
}

/// Assigns each listener its advertised address, and adds what is wrong to `invalid_keys`. The address is the one in
/// `advertised` (`NAME://HOST:PORT,…`), or else the one it is bound to. As in Kafka, `this_host`, the name of the machine,
/// stands for a host that is left out. `controllers` names Kafka's controller listeners, whose entries in `advertised` are
/// ignored.
pub(super) fn advertise(
    binds: Vec<Bind>,
    advertised: &str,
    controllers: &str,
    this_host: Option<&str>,
    invalid_keys: &mut Vec<InvalidKey>,
) -> Vec<Listener> {
    let mut reject = |key, why: String| invalid_keys.push(invalid(key, why));
    let advertised = addresses("advertised.listeners", advertised);
    let is_readable = advertised.is_ok();
    let mut advertised: BTreeMap<String, HostPort> = match advertised {
        Ok(advertised) => advertised.into_iter().filter(|(name, _)| !is_in(name, controllers)).collect(),
        Err(e) => {
            reject(e.key, e.why);
            BTreeMap::new()
        }
    };

    let mut resolved: Vec<Listener> = Vec::new();
    for (name, bind) in binds {
        let given = advertised.remove(&name);
        let is_given = given.is_some();
        let mut address = given.unwrap_or_else(|| bind.clone());
        if let Some(host) = this_host.filter(|_| address.host.is_empty()) {
            address.host = host.to_string();
        }

        // Clients cannot connect to a wildcard address. If `advertised` cannot be parsed, a listener may lack its entry
        // only because of that, and gets no second error.
        if address.is_wildcard() && is_given {
            let why = format!(
                "no client can connect to {address}; advertise an address of this machine for listener {name}"
            );
            reject("advertised.listeners", why);
        } else if address.is_wildcard() && is_readable {
            let why = format!(
                "listener {name} is bound to the wildcard address {bind}, so advertised.listeners must \
                 name an address for clients, such as {name}://broker.example:{}",
                bind.port
            );
            reject("listeners", why);
        }
        resolved.push(Listener { name, bind, advertised: address });
    }

    // What is left is advertised for a listener that does not exist. If there are no listeners at all, `binds` has already
    // reported that, and this error would only be its consequence.
    if let Some(name) = advertised.keys().next().filter(|_| !resolved.is_empty()) {
        reject("advertised.listeners", format!("there is no listener {name}"));
    }
    resolved
}

/// The listener for other brokers, if there is one, and the addresses of the others. `this_host` is the name of the machine.
pub(super) fn peers(
    raw: &Raw,
    clients: &[Listener],
    this_host: Option<&str>,
) -> Result<(Option<PeerListener>, Vec<HostPort>), InvalidKey> {
    let Some(bind) = raw.peer_listener.clone() else { return Ok((None, Vec::new())) };
    let key = "chronik.peer.listener";
    if clients.iter().any(|l| l.name == PEER_LISTENER) {
        let why = format!("the name {PEER_LISTENER} is reserved for {key}; give this listener another one");
        return Err(invalid("listeners", why));
    }
    if let Some(taken) = clients.iter().find(|l| bind.port != 0 && l.bind == bind) {
        return Err(invalid(key, format!("listener {} has the same address", taken.name)));
    }

    let mut advertised = raw.peer_advertised.clone().unwrap_or_else(|| bind.clone());
    if let Some(host) = this_host.filter(|_| advertised.host.is_empty()) {
        advertised.host = host.to_string();
    }
    if advertised.is_wildcard() {
        let why = format!(
            "no broker can connect to {advertised}; set chronik.peer.advertised to an address that others \
             reach"
        );
        return Err(invalid(key, why));
    }

    // All brokers may have the same seeds, so each leaves itself out.
    let seeds = raw.seeds.split(',').map(str::trim).filter(|seed| !seed.is_empty());
    let seeds: Result<Vec<HostPort>, AddressError> = seeds.map(HostPort::parse).collect();
    let seeds = seeds.map_err(|why| invalid(keys::SEEDS, why.to_string()))?;

    let listener = PeerListener { bind, advertised };
    let others = seeds.into_iter().filter(|seed| !listener.is_reached_at(seed, this_host)).collect();
    Ok((Some(listener), others))
}

impl PeerListener {
    /// Whether an address leads to this listener, on the machine with the name `this_host`.
    fn is_reached_at(&self, address: &HostPort, this_host: Option<&str>) -> bool {
        let bind = &self.bind;
        if *address == self.advertised || address == bind {
            return true;
        }

        let is_here = |address: &HostPort| {
            address.is_loopback()
                || this_host == Some(&address.host)
                || address.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
        };
        // Loopback has many addresses: several brokers on one machine can use the same port.
        let is_other_ip = match (address.host.parse::<IpAddr>(), bind.host.parse::<IpAddr>()) {
            (Ok(ip), Ok(bound)) => ip != bound && !ip.is_unspecified() && !bound.is_unspecified(),
            _ => false,
        };
        let is_bound_here = bind.host.is_empty() || is_here(bind);
        address.port == bind.port && is_here(address) && !is_other_ip && is_bound_here
    }
}

/// The listener with the first of the `names`, which are separated by commas. [`binds`] reports invalid `listeners`.
pub(super) fn first_of(listeners: &str, names: &str) -> Option<Bind> {
    let first = names.split(',').next()?;
    addresses("listeners", listeners).ok()?.into_iter().find(|(name, _)| is_in(name, first))
}

/// The hosts in `advertised.listeners`. [`advertise`] reports an invalid value.
pub(super) fn hosts_of(advertised: &str) -> Vec<String> {
    let addresses = addresses("advertised.listeners", advertised).unwrap_or_default();
    addresses.into_iter().map(|(_, address)| address.host).collect()
}

fn protocol_map(text: &str) -> Result<BTreeMap<String, String>, InvalidKey> {
    let key = "listener.security.protocol.map";
    let mut map = BTreeMap::new();
    for part in text.split(',').map(str::trim).filter(|p| !p.is_empty()) {
        let (name, protocol) =
            part.split_once(':').ok_or_else(|| invalid(key, format!("{part:?} is not NAME:PROTOCOL")))?;
        map.insert(name.trim().to_uppercase(), protocol.trim().to_uppercase());
    }
    Ok(map)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(listeners: &str, advertised: &str, protocols: &str) -> Result<Vec<Listener>, InvalidKey> {
        let mut wrong = Vec::new();
        let binds = binds(listeners, protocols, "CONTROLLER", &mut wrong);
        let resolved = advertise(binds, advertised, "CONTROLLER", None, &mut wrong);
        if wrong.is_empty() { Ok(resolved) } else { Err(wrong.remove(0)) }
    }

    const MAP: &str = "PLAINTEXT:PLAINTEXT,IN:PLAINTEXT,SECURE:TLS";

    fn refused(listeners: &str, advertised: &str) -> String {
        resolve(listeners, advertised, MAP).unwrap_err().why
    }

    #[test]
    fn addresses_are_assigned_by_listener_name() {
        let got = resolve("PLAINTEXT://127.0.0.1:0, in://[::1]:9093", "IN://b1.example:19093", MAP).unwrap();
        assert_eq!(got[0].advertised, HostPort { host: "127.0.0.1".into(), port: 0 });
        assert_eq!((got[1].name.as_str(), got[1].bind.to_string().as_str()), ("IN", "[::1]:9093"));
        assert_eq!(got[1].advertised.to_string(), "b1.example:19093");
    }

    #[test]
    fn a_wildcard_needs_an_advertised_address() {
        for wildcard in ["PLAINTEXT://0.0.0.0:9092", "PLAINTEXT://:9092", "PLAINTEXT://[::]:9092"] {
            assert!(refused(wildcard, "").contains("advertised.listeners"), "{wildcard}");
            assert!(resolve(wildcard, "PLAINTEXT://b1:9092", MAP).is_ok());
        }
        assert!(refused("PLAINTEXT://b1:9092", "PLAINTEXT://0.0.0.0:9092").contains("no client"));
    }

    #[test]
    fn a_host_that_is_left_out_is_this_machine() {
        let mut wrong = Vec::new();
        let binds = binds("PLAINTEXT://:9092,IN://:9093,OUT://0.0.0.0:9094", MAP, "", &mut wrong);
        let got = advertise(binds, "IN://:19093,OUT://b1:9094", "", Some("this"), &mut wrong);
        let got: Vec<_> = got.iter().map(|l| format!("{} {}", l.bind, l.advertised)).collect();
        assert_eq!(got, ["0.0.0.0:9092 this:9092", "0.0.0.0:9093 this:19093", "0.0.0.0:9094 b1:9094"]);
        assert_eq!(
            wrong,
            [invalid(
                "listeners",
                "listener OUT has no security protocol; add OUT:PLAINTEXT to listener.security.protocol.map"
            )]
        );
    }

    #[test]
    fn listeners_of_kafkas_controller_are_not_served() {
        let both = "PLAINTEXT://b1:9092,CONTROLLER://:9093";
        let got = resolve(both, "PLAINTEXT://b1:9092,CONTROLLER://b1:9093", "CONTROLLER:SSL").unwrap();
        assert_eq!(got.iter().map(|l| &*l.name).collect::<Vec<_>>(), ["PLAINTEXT"]);
        assert!(refused("CONTROLLER://b1:9093", "").contains("controller.listener.names"));
    }

    #[test]
    fn seeds_are_other_brokers() {
        let of = |settings: &[(&str, &str)]| crate::Config::of(settings);
        let seeds = |listener: &str, advertised: &str, seeds: &str| {
            let config = of(&[
                ("chronik.peer.listener", listener),
                ("chronik.peer.advertised", advertised),
                ("controller.quorum.bootstrap.servers", seeds),
            ]);
            config.unwrap().seeds.iter().map(HostPort::to_string).collect::<Vec<_>>()
        };
        assert_eq!(seeds("127.0.0.1:9095", "", "localhost:9095"), [""; 0]);
        assert_eq!(seeds("127.0.0.1:9095", "", "localhost:9096, b2:9095"), ["localhost:9096", "b2:9095"]);
        assert_eq!(seeds("127.0.0.2:9095", "", "127.0.0.1:9095,127.0.0.2:9095"), ["127.0.0.1:9095"]);
        assert_eq!(seeds("0.0.0.0:9095", "b1:9095", "127.0.0.1:9095"), [""; 0]);
        assert_eq!(seeds("0.0.0.0:9095", "b1:9095", "b1:9095,b2:9095,b3:9095"), ["b2:9095", "b3:9095"]);
        // Without a peer listener, the key is one of Kafka, which has no effect if it names only this broker.
        let alone = of(&[("controller.quorum.bootstrap.servers", "localhost:9093")]).unwrap();
        assert!(alone.seeds.is_empty() && alone.peer_listener.is_none() && alone.set_keys.is_empty());
        for (settings, word) in [
            ([("chronik.peer.listener", "0.0.0.0:1"), ("broker.id", "1")], "set chronik.peer.advertised"),
            ([("chronik.peer.listener", "127.0.0.1:9092"), ("broker.id", "1")], "the same address"),
            ([("chronik.peer.listener", "b1"), ("broker.id", "1")], "no port"),
            ([("chronik.peer.listener", "PLAINTEXT://b1:1"), ("broker.id", "1")], "not a host"),
            (
                [("chronik.peer.listener", "b1:1"), ("controller.quorum.bootstrap.servers", "b2:1;b3:1")],
                "not a host",
            ),
            ([("chronik.peer.listener", "b1:1"), ("controller.quorum.bootstrap.servers", "b2")], "no port"),
            ([("chronik.peer.listener", "b1:1"), ("listeners", "PEER://b1:2")], "reserved"),
        ] {
            let why = of(&settings).unwrap_err().to_string();
            assert!(why.contains(word), "{why}");
        }
    }

    #[test]
    fn all_errors_are_found_at_once() {
        let mut wrong = Vec::new();
        let binds = binds("SASL://b1:1,SECURE://:2,IN://:3", MAP, "", &mut wrong);
        advertise(binds, "SASL://b1:1,SECURE://b1:2,OUT://b1:4", "", None, &mut wrong);
        let found: Vec<_> = wrong.iter().map(|w| (w.key, w.why.split(' ').nth(1).unwrap())).collect();
        let map = "listener.security.protocol.map";
        assert_eq!(
            found,
            [("listeners", "SASL"), (map, "SECURE"), ("listeners", "IN"), ("advertised.listeners", "is")]
        );
    }

    #[test]
    fn errors_say_what_is_wrong() {
        for (listeners, advertised, word) in [
            ("", "", "at least one"),
            ("127.0.0.1:9092", "", "NAME://HOST:PORT"),
            ("PLAINTEXT://127.0.0.1", "", "no port"),
            ("PLAINTEXT://127.0.0.1:70000", "", "not a port"),
            ("PLAINTEXT://::1:9092", "", "write an IPv6 address"),
            ("SECURE://b1:9092", "", "the protocols are"),
            ("OTHER://b1:9092", "", "no security protocol"),
            ("IN://b1:1,IN://b1:2", "", "twice"),
            ("PLAINTEXT://b1:1,IN://b1:1", "", "same address"),
            ("IN://b1:1", "OUT://b1:1", "no listener OUT"),
        ] {
            let why = refused(listeners, advertised);
            assert!(why.contains(word), "{listeners} {advertised}: {why}");
        }
    }
}
