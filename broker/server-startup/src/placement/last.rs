//! The last placement that was in effect, kept in the data directory. With it, a broker that comes back on the same
//! machine starts also while nobody is there to write the placement files.
//!
//! The files always win: the last placement only counts if they are not complete some seconds after the start, and until
//! they are. It counts for the same machine (`chronik.placement.node`), because another one has other addresses, and for the
//! same `listeners`, because their ports are part of the addresses.

use std::io;
use std::path::Path;

use chronik_node_config::Config;
use chronik_store_disk::directory::durable;
use serde::{Deserialize, Serialize};

use super::Files;

const FILE: &str = "chronik.placement.json";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Last {
    node: String,
    /// The listeners that the addresses are for, as `NAME://HOST:PORT`.
    listeners: Vec<String>,
    advertised_listeners: String,
    rack: String,
}

impl Last {
    /// `None` if the machine has no name: then a placement is valid for one start only.
    fn of(config: &Config, files: &Files) -> Option<Last> {
        Some(Last {
            node: config.placement_node.clone()?,
            listeners: config.listeners.iter().map(|l| format!("{}://{}", l.name, l.bind)).collect(),
            advertised_listeners: files.listeners.clone(),
            rack: files.rack.clone(),
        })
    }
}

/// The placement files as they were last in effect here. A file that cannot be read counts as missing: the broker then
/// waits for the placement files, as at its first start.
pub fn load(config: &Config) -> Option<Files> {
    let bytes = read(&config.data_dir)?;
    let last: Last = serde_json::from_slice(&bytes).ok()?;
    let files =
        Files { listeners: last.advertised_listeners.clone(), rack: last.rack.clone(), ..Files::default() };
    (Last::of(config, &files)? == last).then_some(files)
}

/// Keeps the contents of the placement files for the next start.
pub fn store(config: &Config, files: &Files) -> io::Result<()> {
    let Some(last) = Last::of(config, files) else { return Ok(()) };
    let bytes = serde_json::to_vec_pretty(&last)?;
    if read(&config.data_dir).is_some_and(|stored| stored == bytes) {
        return Ok(());
    }
    durable::replace(&config.data_dir, FILE, &bytes)
}

fn read(data_dir: &Path) -> Option<Vec<u8>> {
    durable::read(data_dir, FILE).ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_placement_counts_on_the_same_machine_with_the_same_listeners() {
        let data = tempfile::tempdir().unwrap();
        let config = |node: &str, port: u16| {
            let mut settings = vec![
                ("listeners".to_string(), format!("INTERNAL://0.0.0.0:{port}")),
                ("listener.security.protocol.map".to_string(), "INTERNAL:PLAINTEXT".to_string()),
                ("chronik.placement.dir".to_string(), "/placement".to_string()),
                ("chronik.data.dir".to_string(), data.path().display().to_string()),
            ];
            if !node.is_empty() {
                settings.push(("chronik.placement.node".to_string(), node.to_string()));
            }
            let settings: Vec<(&str, &str)> =
                settings.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
            Config::of(&settings).unwrap()
        };
        let files =
            Files { listeners: "INTERNAL://a:9092".into(), rack: "z".into(), bootstrap: "allowed".into() };
        store(&config("", 9092), &files).unwrap();
        assert_eq!(std::fs::read_dir(data.path()).unwrap().count(), 0, "nothing is kept without a node");

        assert_eq!(load(&config("n1", 9092)), None);
        store(&config("n1", 9092), &files).unwrap();
        assert_eq!(load(&config("n1", 9092)), Some(Files { bootstrap: String::new(), ..files }));
        for other in [config("n2", 9092), config("", 9092), config("n1", 9192)] {
            assert_eq!(load(&other), None);
        }
        std::fs::write(data.path().join(FILE), "{").unwrap();
        assert_eq!(load(&config("n1", 9092)), None);
    }
}
