//! Settings that are known only once the broker runs on a certain machine: its advertised addresses, its rack, and whether
//! it may start with an empty disk. They are read from a directory of files (`chronik.placement.dir`) written by whatever
//! deployed the broker; on Kubernetes, the operator provides them through annotations of the pod.
//!
//! This module interprets the files; [`watch`](mod@watch) reads them, at startup and whenever they change; [`last`] keeps
//! them for a start at which they are missing.

mod last;
mod watch;

use std::path::{Path, PathBuf};

use chronik_logic_data::metadata::{Listener as AdvertisedListener, SecurityProtocol};
use thiserror::Error;

use chronik_node_config::{AddressError, Config, HostPort, Listener};

pub use watch::{PlacementWatcher, read_expected_brokers, read_peers, seeds_in, wait, watch};

const LISTENERS: &str = "advertised-listeners";
const RACK: &str = "rack";
const BOOTSTRAP: &str = "bootstrap";
const EXPECTED_BROKERS: &str = "expected-brokers";
const PEERS: &str = "peers";

/// The contents of the files, without surrounding white space. A missing file counts as empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// In the format of `advertised.listeners`.
    pub listeners: String,
    pub rack: String,
    /// Whether the broker may start with an empty disk: `allowed`; `join HOST:PORT,…` if only to join the cluster of these
    /// seeds; or `forbidden` if it has had a disk before.
    pub bootstrap: String,
}

/// Why the file `bootstrap` names no valid seeds.
#[derive(Debug, Error)]
pub enum SeedsError {
    #[error("{0:?} is not allowed, forbidden, or join HOST:PORT,…")]
    NotJoin(String),
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error("no broker can connect to {0}")]
    Unreachable(HostPort),
}

impl Files {
    /// The seeds that `bootstrap` names, at least one.
    ///
    /// # Errors
    /// When it is not a valid `join`.
    pub fn seeds(&self) -> Result<Vec<String>, SeedsError> {
        let Some(("join", seeds)) = self.bootstrap.split_once(char::is_whitespace) else {
            return Err(SeedsError::NotJoin(self.bootstrap.clone()));
        };
        let one = |text: &str| match HostPort::parse(text.trim())? {
            seed if seed.is_wildcard() || seed.port == 0 => Err(SeedsError::Unreachable(seed)),
            seed => Ok(seed.to_string()),
        };
        seeds.split(',').map(one).collect()
    }
}

/// The settings read from the files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    pub listeners: Vec<Listener>,
    pub rack: Option<String>,
}

/// Why the files do not provide a placement.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum NotPlaced {
    #[error("waiting for {file} in {}", dir.display())]
    Missing { file: &'static str, dir: PathBuf },
    #[error("waiting for a valid {file} in {}: {why}", dir.display())]
    Invalid { file: &'static str, dir: PathBuf, why: String },
    #[error(
        "the data directory {} holds no data, but this broker has had a disk before ({}: forbidden), \
         which was replaced or lost. Nothing was written to the new disk. Restore the old disk; or, to \
         discard its data, allow the broker to start with an empty one (on Kubernetes: remove the \
         annotation chronik.io/disk-uuid from the volume claim), and start it again. In a cluster, it then \
         replicates its partitions from the other brokers; a single broker loses its records",
        data_dir.display(),
        file.display()
    )]
    DiskLost { data_dir: PathBuf, file: PathBuf },
    #[error("{} says to join a cluster, which needs a listener for other brokers: set \
             chronik.peer.listener", file.display())]
    NoPeerListener { file: PathBuf },
}

impl NotPlaced {
    /// Whether the files may still become valid, so that waiting makes sense.
    pub fn is_temporary(&self) -> bool {
        !matches!(self, NotPlaced::DiskLost { .. } | NotPlaced::NoPeerListener { .. })
    }
}

impl Placement {
    /// Interprets the `files` of the directory `dir`. `is_used` is whether the data directory holds data; if so, the file
    /// `bootstrap` is not needed.
    ///
    /// # Errors
    /// When a file is missing or invalid. A lost disk is reported before anything else.
    pub fn of(dir: &Path, files: &Files, config: &Config, is_used: bool) -> Result<Placement, NotPlaced> {
        let missing = |file| NotPlaced::Missing { file, dir: dir.to_path_buf() };
        let invalid = |file, why| NotPlaced::Invalid { file, dir: dir.to_path_buf(), why };

        match files.bootstrap.as_str() {
            "allowed" => {}
            "forbidden" if is_used => {}
            "forbidden" => {
                let data_dir = config.data_dir.clone();
                let file = dir.join(BOOTSTRAP);
                return Err(NotPlaced::DiskLost { data_dir, file });
            }
            "" if is_used => {}
            "" => return Err(missing(BOOTSTRAP)),
            _ => {
                files.seeds().map_err(|why| invalid(BOOTSTRAP, why.to_string()))?;
                if !is_used && config.peer_listener.is_none() {
                    return Err(NotPlaced::NoPeerListener { file: dir.join(BOOTSTRAP) });
                }
            }
        }

        if files.listeners.is_empty() {
            return Err(missing(LISTENERS));
        }
        let listeners = config.advertise(&files.listeners).map_err(|why| invalid(LISTENERS, why))?;

        if files.rack.chars().any(char::is_control) {
            return Err(invalid(RACK, format!("{:?} is not one line of text", files.rack)));
        }
        let rack = (!files.rack.is_empty()).then(|| files.rack.clone());
        Ok(Placement { listeners, rack })
    }
}

/// The listeners in the form in which they are registered. `bound` are their actual ports, in order, for those that
/// advertise port 0.
pub fn advertised(listeners: &[Listener], bound: &[u16]) -> Vec<AdvertisedListener> {
    let one = |(listener, bound): (&Listener, &u16)| AdvertisedListener {
        name: listener.name.clone(),
        host: listener.advertised.host.clone(),
        port: if listener.advertised.port == 0 { *bound } else { listener.advertised.port },
        security_protocol: SecurityProtocol::Plaintext,
    };
    listeners.iter().zip(bound).map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: &str = "/etc/chronik/placement";

    fn config() -> Config {
        Config::of(&[
            ("listeners", "INTERNAL://0.0.0.0:9092,OUTSIDE://0.0.0.0:9094"),
            ("listener.security.protocol.map", "INTERNAL:PLAINTEXT,OUTSIDE:PLAINTEXT"),
            ("chronik.placement.dir", DIR),
            ("chronik.data.dir", "/data"),
        ])
        .unwrap()
    }

    fn files(listeners: &str, rack: &str, bootstrap: &str) -> Files {
        Files { listeners: listeners.into(), rack: rack.into(), bootstrap: bootstrap.into() }
    }

    const BOTH: &str = "INTERNAL://c-p-0.c-brokers.ns.svc.cluster.local:9092,OUTSIDE://10.89.0.11:31234";

    fn of(files: &Files, is_used: bool) -> Result<Placement, NotPlaced> {
        Placement::of(Path::new(DIR), files, &config(), is_used)
    }

    #[test]
    fn files_provide_addresses_and_rack() {
        let placement = of(&files(BOTH, "zone-a", "allowed"), false).unwrap();
        assert_eq!(placement.rack.as_deref(), Some("zone-a"));
        let registered = advertised(&placement.listeners, &[9092, 9094]);
        let shown: Vec<_> =
            registered.iter().map(|l| format!("{}://{}:{}", l.name, l.host, l.port)).collect();
        assert_eq!(shown.join(","), BOTH);
        assert_eq!(of(&files(BOTH, "", "forbidden"), true).unwrap().rack, None);
        let any_port = of(&files("INTERNAL://a:0,OUTSIDE://b:0", "", ""), true).unwrap();
        let ports: Vec<u16> = advertised(&any_port.listeners, &[1, 2]).iter().map(|l| l.port).collect();
        assert_eq!(ports, [1, 2]);
    }

    #[test]
    fn missing_and_invalid_files_are_waited_for_and_named() {
        for (files, is_used, words) in [
            (Files::default(), true, "waiting for advertised-listeners in /etc/chronik/placement"),
            (Files::default(), false, "waiting for bootstrap in"),
            (files(BOTH, "", ""), false, "waiting for bootstrap in"),
            (files("", "zone-a", "allowed"), false, "waiting for advertised-listeners in"),
            (
                files(BOTH, "", "perhaps"),
                true,
                "waiting for a valid bootstrap in /etc/chronik/placement: \"perhaps\"",
            ),
            (
                files("INTERNAL://a:1", "", "allowed"),
                false,
                "listener OUTSIDE is bound to the wildcard address",
            ),
            (files(BOTH, "", "join"), false, "or join HOST:PORT"),
            (files(BOTH, "", "join a:1,b"), false, "has no port"),
            (files(BOTH, "", "join :1"), false, "no broker can connect"),
            (files("OTHER://a:1", "", "allowed"), false, "advertised.listeners"),
            (files("INTERNAL://a:1,OUTSIDE://b:port", "", "allowed"), false, "not a port"),
            (files("INTERNAL://a:1,OUTSIDE://b:2,MORE://c:3", "", "allowed"), false, "no listener MORE"),
            (files("INTERNAL://0.0.0.0:1,OUTSIDE://b:2", "", "allowed"), false, "no client can connect"),
            (files(BOTH, "a\nb", "allowed"), false, "not one line"),
        ] {
            let why = of(&files, is_used).unwrap_err();
            assert!(why.is_temporary() && why.to_string().contains(words), "{files:?}: {why}");
        }
    }

    #[test]
    fn only_an_empty_disk_needs_a_peer_listener_to_join() {
        let files = files(BOTH, "", "join a:1, [::1]:2");
        assert_eq!(files.seeds().unwrap(), ["a:1", "[::1]:2"]);
        assert!(of(&files, true).is_ok());
        let why = of(&files, false).unwrap_err();
        assert!(!why.is_temporary() && why.to_string().contains("set chronik.peer.listener"), "{why}");
    }

    #[test]
    fn an_empty_disk_is_refused_if_the_broker_has_had_another() {
        for listeners in [BOTH, "", "nonsense"] {
            let why = of(&files(listeners, "", "forbidden"), false).unwrap_err();
            assert!(!why.is_temporary());
            let line = why.to_string();
            assert!(
                line.starts_with("the data directory /data holds no data") && !line.contains('\n'),
                "{line}"
            );
            assert!(line.contains("chronik.io/disk-uuid"), "{line}");
        }
    }
}
