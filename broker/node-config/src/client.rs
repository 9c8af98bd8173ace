//! A client's properties, as Kafka's tools take them with `--command-config`, and cluster links for their source. Only the keys
//! for the connection and `isolation.level` have an effect.

use std::collections::BTreeMap;
use std::path::{Component, Path};
use std::sync::Arc;

use chronik_base_tls::{KEYS, Role, Settings, Tls};
use chronik_client::{Login, Opening, Plaintext, Stream, Transport};
use chronik_logic_data::link::CREDENTIALS_DIR_KEY;
use chronik_logic_data::security::users::jaas;
use chronik_node_sasl::OAUTHBEARER;
use chronik_node_sasl::password_login::PasswordLogin;
use chronik_node_sasl::token_login::TokenLogin;
use tokio::net::TcpStream;

use super::read_file;

const TOKEN_URL: &str = "sasl.oauthbearer.token.endpoint.url";
/// These files only decide whom to trust, and give no access to anything.
const TRUST_FILES: [&str; 2] = ["ssl.truststore.location", "ssl.ca.location"];

#[derive(Clone, Debug, Default)]
pub struct ClientConfig {
    /// The servers that the properties name, separated by commas.
    pub bootstrap: Option<String>,
    /// The value of `isolation.level`, which only a consumer checks.
    pub isolation_level: Option<String>,
    /// Whether the Kafka listener uses TLS.
    pub uses_tls: bool,
    /// An admin server may need it even if that listener does not, so an error counts only when it is used.
    tls: Option<Result<Arc<Tls>, String>>,
    login: Option<Credentials>,
}

#[derive(Clone, Debug)]
enum Credentials {
    Password(PasswordLogin),
    Token(TokenLogin),
}

impl ClientConfig {
    pub fn read(path: &str) -> Result<ClientConfig, String> {
        ClientConfig::new(&ClientConfig::read_properties(Path::new(path))?)
    }

    /// All properties in a file, also those that do not concern the connection.
    pub fn read_properties(path: &Path) -> Result<BTreeMap<String, String>, String> {
        Ok(read_file(path)?.into_iter().collect())
    }

    pub fn new(all: &BTreeMap<String, String>) -> Result<ClientConfig, String> {
        check_credential_files(all)?;
        let (uses_tls, login) =
            match all.get("security.protocol").map(|name| name.trim().to_uppercase()).as_deref() {
                None | Some("PLAINTEXT") => (false, None),
                Some("SSL") => (true, None),
                Some("SASL_PLAINTEXT") => (false, Some(login(all)?)),
                Some("SASL_SSL") => (true, Some(login(all)?)),
                // The value is not shown: after a stray backslash, it has the next line, which may be a password.
                Some(_) => {
                    return Err(
                        "security.protocol must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL".to_owned()
                    );
                }
            };

        // The second is librdkafka's other name for it.
        let bootstrap = all.get("bootstrap.servers").or(all.get("metadata.broker.list")).cloned();
        let isolation_level = all.get("isolation.level").cloned();
        match load(Settings::new(all, "")) {
            Err(why) if uses_tls => Err(why),
            tls => Ok(ClientConfig { bootstrap, isolation_level, uses_tls, tls: Some(tls), login }),
        }
    }

    /// How to connect to a server with or without TLS.
    pub fn transport(&self, uses_tls: bool) -> Result<Arc<dyn Transport>, String> {
        Ok(Arc::new(Configured { tls: self.tls(uses_tls)?, login: self.login.clone() }))
    }

    /// The TLS for a server, if that uses it.
    pub fn tls(&self, uses_tls: bool) -> Result<Option<Arc<Tls>>, String> {
        uses_tls.then(|| self.tls.clone().unwrap_or_else(|| load(Settings::default()))).transpose()
    }
}

/// Enforces [`CREDENTIALS_DIR_KEY`]. A token is sent to the server as it is, and a key would lend the broker's identity.
fn check_credential_files(all: &BTreeMap<String, String>) -> Result<(), String> {
    let Some(dir) = all.get(CREDENTIALS_DIR_KEY).map(|dir| dir.trim()) else { return Ok(()) };
    let is_identity_file = |name: &str| {
        let mut files = KEYS.into_iter().flatten().filter(|key| key.ends_with(".location"));
        files.any(|key| !TRUST_FILES.contains(key) && key.eq_ignore_ascii_case(name))
    };

    // The options have the TLS keys for a token's issuer. If they are invalid, nothing uses them.
    let options = all.get("sasl.jaas.config").and_then(|text| jaas::options(text).ok()).unwrap_or_default();
    for (name, value) in all.iter().chain(&options) {
        let value = value.trim();
        let file = if name == TOKEN_URL {
            value.strip_prefix("file://").or(value.strip_prefix("file:"))
        } else {
            // PEM text may stand in the place of its file.
            (is_identity_file(name) && !value.is_empty() && !value.contains("-----")).then_some(value)
        };

        let is_inside =
            |path: &Path| path.starts_with(dir) && path.components().all(|part| part != Component::ParentDir);
        if file.is_some_and(|file| !is_inside(Path::new(file))) {
            return Err(format!("{name} may only name a file in {dir}"));
        }
    }
    Ok(())
}

/// Reads the SASL credentials, from the keys of Java's clients or from those of librdkafka.
fn login(all: &BTreeMap<String, String>) -> Result<Credentials, String> {
    let options = all.get("sasl.jaas.config").map(|text| jaas::options(text)).transpose();
    let options = options.map_err(|why| format!("sasl.jaas.config {why}"))?.unwrap_or_default();
    let get = |name: &str| options.get(name).or(all.get(&format!("sasl.{name}"))).map_or("", String::as_str);

    let mechanism = all.get("sasl.mechanism").map_or(get("mechanisms"), String::as_str).trim().to_uppercase();
    if mechanism == OAUTHBEARER {
        return TokenLogin::new(all, &options).map(Credentials::Token).map_err(|e| format!("{e:#}"));
    }

    let user = get("username");
    let password = get("password");
    let login = PasswordLogin::new(&mechanism, user, password)
        .ok_or("set sasl.mechanism to PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER")?;
    if user.is_empty() || password.is_empty() {
        return Err(
            "set username and password in sasl.jaas.config, or sasl.username and sasl.password".to_owned()
        );
    }
    Ok(Credentials::Password(login))
}

fn load(settings: Settings) -> Result<Arc<Tls>, String> {
    Tls::new(settings, Role::Client).map(Arc::new).map_err(|e| format!("{e:#}"))
}

#[derive(Debug)]
struct Configured {
    tls: Option<Arc<Tls>>,
    login: Option<Credentials>,
}

impl Transport for Configured {
    fn open<'a>(&'a self, address: &'a str, stream: TcpStream) -> Opening<'a> {
        let Some(tls) = &self.tls else { return Plaintext.open(address, stream) };
        Box::pin(async { Ok(Box::new(tls.connect(address, stream).await?) as Box<dyn Stream>) })
    }

    fn login(&self) -> Option<Box<dyn Login>> {
        Some(match self.login.clone()? {
            Credentials::Password(login) => Box::new(login),
            Credentials::Token(login) => Box::new(login),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MODULE: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule";
    const TOKEN: &str =
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url=";

    /// Reads properties in which `DIR` stands for a temporary directory.
    fn read(text: &str) -> Result<ClientConfig, String> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("source.properties");
        std::fs::write(&path, text.replace("DIR", dir.path().to_str().unwrap())).unwrap();
        ClientConfig::read(path.to_str().unwrap())
    }

    /// With the line that the operator appends.
    fn confined(text: &str) -> Result<ClientConfig, String> {
        read(&format!("{text}\n\n{CREDENTIALS_DIR_KEY}=DIR/open\n"))
    }

    #[test]
    fn tokens_and_keys_come_only_from_the_directory_for_credentials() {
        for text in [
            format!("{TOKEN}file:DIR/token"),
            format!("{TOKEN} file://DIR/open/../token"),
            format!("{TOKEN}file:DIR/opened/token"),
            format!("{TOKEN}file:token"),
            format!("{TOKEN}file:DIR/token\n{CREDENTIALS_DIR_KEY}=DIR"),
            format!("{TOKEN}file:DIR/token\ncontinued=\\"),
            "ssl.keystore.location=DIR/peer.pem".to_string(),
            "SSL.Key.location=DIR/peer.pem".to_string(),
            "ssl.certificate.location=DIR/peer.pem".to_string(),
            format!("sasl.jaas.config={MODULE} required ssl.keystore.location=\"DIR/peer.pem\";"),
        ] {
            assert!(confined(&text).is_err_and(|why| why.contains("may only name a file in")), "{text}");
        }
        for text in [
            format!("{TOKEN}file:DIR/open/token"),
            format!("{TOKEN}file://DIR/open/more/token"),
            "ssl.keystore.location=DIR/open/link.pem\nssl.truststore.location=DIR/ca.crt".to_string(),
        ] {
            assert_eq!(confined(&text).err(), None, "{text}");
        }
        assert_eq!(
            read(&format!("{TOKEN}file:DIR/token")).err(),
            None,
            "an administrator's file is not confined"
        );
    }
}
