//! Makes one cluster of brokers that are started with the configuration files of a KRaft cluster: the controller listener
//! becomes the peer listener, and the other voters become the seeds.

use std::path::Path;

use chronik_logic_data::metadata::SecurityProtocol;
use chronik_store_disk::directory::identity;

use super::keys::SEEDS;
use super::tls::PEER_TLS;
use super::values::Values;
use super::{Config, ConfigError, HostPort, ProcessContext, Source, default_data_dir, find, listeners};

pub(super) const VOTERS: &str = "controller.quorum.voters";
pub(super) const CONTROLLER_LISTENERS: &str = "controller.listener.names";
const OFFSETS_FACTOR: &str = "offsets.topic.replication.factor";
const ZOOKEEPER: &str = "zookeeper.connect";
const PEER_LISTENER: &str = "chronik.peer.listener";

/// A member of Kafka's controller quorum. `controller.quorum.bootstrap.servers` has no ids.
struct Voter {
    id: Option<i32>,
    address: HostPort,
}

/// Derives the keys for other brokers from those for Kafka's controllers, unless `chronik.peer.listener` is set. It is an error
/// if the broker would stay alone although its configuration names other nodes.
pub(super) fn apply(
    config: &mut Config,
    values: &mut Values,
    process: &ProcessContext,
    errors: &mut Vec<ConfigError>,
) {
    if config.raw.peer_listener.is_some() {
        return;
    }

    // Kafka's voters take precedence over its bootstrap servers. Both count as without effect until they are followed.
    let seeds = values.set.remove(SEEDS).map(|(seeds, _)| seeds);
    values.without_effect.extend(seeds.map(|seeds| (SEEDS.to_string(), seeds)));
    let list = |key: &'static str| Some((key, values.without_effect.get(key)?.clone()));
    let Some((key, text)) =
        [VOTERS, SEEDS].into_iter().filter_map(list).find(|(_, text)| !text.trim().is_empty())
    else {
        return errors.extend(zookeeper_error(values));
    };

    match derive(config, values, process, &text) {
        Ok(derived) if derived.is_empty() => {}
        Ok(derived) => {
            config.is_kraft_voter = true;
            values.without_effect.remove(key);
            values.other_names.insert(key.to_string(), PEER_LISTENER);
            for (name, value) in derived {
                set_unless_set(config, values, name, value, Source::Derived(key), errors);
            }
        }
        Err(why) => errors.push(ConfigError::CannotJoin { key, why }),
    }
}

/// Brokers cannot find each other through ZooKeeper. Its address does not say how many there are, so this looks for signs of
/// others: a replication factor above 1, or an id above 1 unless the offsets explicitly have one replica.
fn zookeeper_error(values: &Values) -> Option<ConfigError> {
    values.without_effect.get(ZOOKEEPER).filter(|address| !address.trim().is_empty())?;
    let number = |key: &str| values.set.get(key).and_then(|(value, _)| value.trim().parse::<i64>().ok());
    let mut signs = vec!["default.replication.factor", OFFSETS_FACTOR];
    if number(OFFSETS_FACTOR) != Some(1) {
        signs.push("broker.id");
    }
    let sign = signs.into_iter().find(|key| number(key) > Some(1))?;
    let why = format!(
        "{sign} suggests that there are other brokers, and Chronik does not use ZooKeeper to find them"
    );
    Some(ConfigError::CannotJoin { key: ZOOKEEPER, why })
}

fn set_unless_set(
    config: &mut Config,
    values: &mut Values,
    name: &str,
    value: String,
    origin: Source,
    errors: &mut Vec<ConfigError>,
) {
    if values.set.contains_key(name) {
        return;
    }
    match find(name).map_or(Ok(()), |key| key.apply(config, &value)) {
        Ok(()) => _ = values.set.insert(name.to_string(), (value, origin)),
        Err(allowed) => errors.push(ConfigError::BadValue { key: name.into(), value, origin, allowed }),
    }
}

/// The keys that the list of voters stands for; none if this broker is the only voter. The error says why the list is
/// not followed.
fn derive(
    config: &Config,
    values: &Values,
    process: &ProcessContext,
    text: &str,
) -> Result<Vec<(&'static str, String)>, String> {
    let voters = parse(text)?;
    let names = values.without_effect.get(CONTROLLER_LISTENERS).map_or("", String::as_str);
    let listener = listeners::first_of(&config.raw.listeners, names);

    let is_this = |voter: &&Voter| match voter.id {
        Some(id) => id == config.broker_id.0,
        None => listener.as_ref().is_some_and(|(_, bind)| is_own(&voter.address, bind, config, process)),
    };
    let this = voters.iter().find(is_this);
    // A single voter needs no peers if it is this broker. A loopback address without an id is taken to be this broker, too.
    if let [only] = &voters[..]
        && (this.is_some() || only.id.is_none() && only.address.is_loopback())
    {
        return Ok(Vec::new());
    }
    let this = this.ok_or("it does not name this broker")?;
    let (name, bind) = listener.ok_or_else(|| format!("no listener is in {CONTROLLER_LISTENERS}"))?;

    // The peer port gives access to all records, so it is less protected than the file asks for only on request.
    if config.protocol_of(&name) != SecurityProtocol::Plaintext && !values.set.contains_key(PEER_TLS) {
        return Err(format!("listener {name} is secured, which needs {PEER_TLS}=required"));
    }
    // Brokers whose directories have each founded a cluster of their own cannot be merged into one.
    let data_dir = config.raw.data_dir.clone().or_else(|| default_data_dir(process));
    if let Some(dir) = data_dir.filter(|dir| has_own_cluster(dir)) {
        return Err(format!("{} holds a cluster that was created without these voters", dir.display()));
    }

    let others = voters.iter().filter(|voter| voter.address != this.address);
    let seeds: Vec<String> = others.map(|voter| voter.address.to_string()).collect();
    // Without a host, the listener accepts IPv4 and IPv6.
    let bind = if bind.host.is_empty() { format!(":{}", bind.port) } else { bind.to_string() };
    Ok(vec![
        (PEER_LISTENER, bind),
        ("chronik.peer.advertised", this.address.to_string()),
        (SEEDS, seeds.join(",")),
        ("chronik.expected.brokers", voters.len().to_string()),
    ])
}

/// Reads `ID@HOST:PORT,…` or `HOST:PORT,…`.
fn parse(text: &str) -> Result<Vec<Voter>, String> {
    let voter = |entry: &str| {
        let (id, address) = match entry.split_once('@') {
            Some((id, address)) => {
                (Some(id.parse().map_err(|_| format!("{id:?} is not a node id"))?), address)
            }
            None => (None, entry),
        };
        Ok(Voter { id, address: HostPort::parse(address).map_err(|why| why.to_string())? })
    };
    text.split(',').map(str::trim).filter(|entry| !entry.is_empty()).map(voter).collect()
}

/// Whether `address` leads to this broker's controller listener, which is bound to `bind`.
fn is_own(address: &HostPort, bind: &HostPort, config: &Config, process: &ProcessContext) -> bool {
    let advertised = listeners::hosts_of(&config.raw.advertised);
    let is_own_name =
        || advertised.contains(&address.host) || process.host_name.as_ref() == Some(&address.host);
    address.port == bind.port
        && (address.host == bind.host || bind.is_wildcard() && (is_own_name() || address.is_loopback()))
}

/// Earlier versions ignored the voters. Their directories hold separate clusters, which cannot be merged.
fn has_own_cluster(data_dir: &Path) -> bool {
    let found = identity::load(data_dir).ok().flatten();
    found.is_some_and(|identity| identity.bootstrapped && !identity.is_kraft_voter)
}
