//! A client's properties, as Kafka's tools take them with `--command-config`. Only those for the connection have an effect.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use chronik_client::{Opening, Plaintext, Stream, Transport};
use chronik_tls::{Role, Settings, Tls};
use tokio::net::TcpStream;

use crate::config::read_file;

#[derive(Clone, Debug, Default)]
pub struct ClientConfig {
    /// Whether the Kafka listener uses TLS.
    pub uses_tls: bool,
    /// An admin server may need it even if that listener does not, so an error counts only when it is used.
    tls: Option<Result<Arc<Tls>, String>>,
}

impl ClientConfig {
    pub fn read(path: &str) -> Result<ClientConfig, String> {
        let all: BTreeMap<String, String> = read_file(Path::new(path))?.into_iter().collect();
        let uses_tls = match all.get("security.protocol").map(|name| name.trim().to_uppercase()).as_deref() {
            None | Some("PLAINTEXT") => false,
            Some("SSL") => true,
            Some(other) => {
                return Err(format!("security.protocol={other}: only PLAINTEXT and SSL are supported"));
            }
        };
        match load(Settings::new(&all, "")) {
            Err(why) if uses_tls => Err(why),
            tls => Ok(ClientConfig { uses_tls, tls: Some(tls) }),
        }
    }

    /// How to connect to a server with or without TLS.
    pub fn transport(&self, uses_tls: bool) -> Result<Arc<dyn Transport>, String> {
        if !uses_tls {
            return Ok(Arc::new(Plaintext));
        }
        Ok(Arc::new(Encrypted(self.tls.clone().unwrap_or_else(|| load(Settings::default()))?)))
    }
}

fn load(settings: Settings) -> Result<Arc<Tls>, String> {
    Tls::new(settings, Role::Client).map(Arc::new).map_err(|e| format!("{e:#}"))
}

#[derive(Debug)]
struct Encrypted(Arc<Tls>);

impl Transport for Encrypted {
    fn open<'a>(&'a self, address: &'a str, stream: TcpStream) -> Opening<'a> {
        Box::pin(async { Ok(Box::new(self.0.connect(address, stream).await?) as Box<dyn Stream>) })
    }
}
