//! How the clients of each listener prove who they are.
//!
//! Like those of TLS, these keys are not in the table of keys: they may contain passwords, so no message has their values.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use chronik_base_tls::Settings;
use chronik_logic_data::metadata::SecurityProtocol;
use chronik_logic_data::security::users::claims::Expected;
use chronik_logic_data::security::users::mapping::MappingRules;
use chronik_logic_data::security::users::{ScramMechanism, jaas};
use chronik_node_sasl::key_set::KeySet;
use chronik_node_sasl::oauth::OAuth;
use chronik_node_sasl::{Mechanism, OAUTHBEARER, PLAIN, Sasl, Verifier};

use super::values::{Values, has_placeholder};
use super::{Config, ConfigError, kafka};

const MECHANISMS: &str = "sasl.enabled.mechanisms";
const JAAS: &str = "sasl.jaas.config";
const SESSION: &str = "connections.max.reauth.ms";
const DELAY: &str = "connection.failed.authentication.delay.ms";
const FRAME: &str = "sasl.server.max.receive.size";
const KEY_SET: &str = "sasl.oauthbearer.jwks.endpoint.url";
const REFRESH: &str = "sasl.oauthbearer.jwks.endpoint.refresh.ms";
const TOKEN_FILE: &str = "chronik.oauthbearer.jwks.token.file";
const ISSUER: &str = "sasl.oauthbearer.expected.issuer";
const AUDIENCE: &str = "sasl.oauthbearer.expected.audience";
const SKEW: &str = "sasl.oauthbearer.clock.skew.seconds";
const USER_CLAIM: &str = "sasl.oauthbearer.sub.claim.name";
const RULES: &str = "ssl.principal.mapping.rules";
const BUILDER: &str = "principal.builder.class";
const ENGINE: &str = "ssl.engine.factory.class";
const HANDLER: &str = "sasl.server.callback.handler.class";
const VALIDATOR: &str = "sasl.oauthbearer.jwt.validator.class";

pub(super) const KEYS: [&str; 17] = [
    MECHANISMS, JAAS, SESSION, DELAY, FRAME, KEY_SET, REFRESH, TOKEN_FILE, ISSUER, AUDIENCE, SKEW,
    USER_CLAIM, RULES, BUILDER, ENGINE, HANDLER, VALIDATOR,
];

/// Kafka's own classes that do what this broker does.
const CLASSES: [&str; 8] = [
    "authenticator.DefaultKafkaPrincipalBuilder",
    "ssl.DefaultSslEngineFactory",
    "plain.internals.PlainServerCallbackHandler",
    "scram.internals.ScramServerCallbackHandler",
    "oauthbearer.OAuthBearerValidatorCallbackHandler",
    "oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
    "oauthbearer.DefaultJwtValidator",
    "oauthbearer.BrokerJwtValidator",
];
const SUPPORTED: &str = "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER";

/// The authentication of each listener, by its name.
#[derive(Clone, Debug, Default)]
pub struct Authentication {
    pub sasl: BTreeMap<String, Arc<Sasl>>,
    /// The rules that map certificates to users, for listeners with the protocol SSL.
    pub certificates: BTreeMap<String, MappingRules>,
}

impl Authentication {
    /// Whether a listener takes its users from the metadata.
    pub fn has_stored_users(&self) -> bool {
        let mut mechanisms = self.sasl.values().flat_map(|sasl| &sasl.mechanisms);
        mechanisms.any(|mechanism| matches!(mechanism.verifier, Verifier::Scram(_) | Verifier::PlainStored))
    }
}

/// Whether this is one of the keys, for all listeners, for one, or for one mechanism of it.
pub(super) fn is_key(name: &str) -> bool {
    let Some((_, key)) = kafka::of_listener(name) else { return KEYS.contains(&name) };
    KEYS.contains(&key) || key.split_once('.').is_some_and(|(_, key)| KEYS.contains(&key))
}

/// Sets [`Config::authentication`]. Keys that no listener uses have no effect.
pub(super) fn load(config: &mut Config, values: &mut Values, errors: &mut Vec<ConfigError>) {
    let all = &values.authentication;
    let mut keys = Keys { all, unused: all.keys().collect(), prefixes: Vec::new(), warnings: Vec::new() };
    let mut found = Authentication::default();
    for name in config.listeners.iter().map(|listener| &listener.name) {
        if let Err(e) = keys.listener(name, config.protocol_of(name), &mut found) {
            errors.push(ConfigError::Authentication { listener: name.clone(), why: format!("{e:#}") });
        }
    }
    config.authentication = found;
    config.warnings.extend(keys.warnings);
    values.without_effect.extend(keys.unused.into_iter().map(|name| (name.clone(), String::new())));
}

struct Keys<'a> {
    all: &'a BTreeMap<String, String>,
    unused: BTreeSet<&'a String>,
    /// The prefixes under which keys are looked up. The last one under which a key is set wins.
    prefixes: Vec<String>,
    warnings: Vec<String>,
}

impl<'a> Keys<'a> {
    /// Adds how the clients of one listener authenticate to `found`.
    fn listener(&mut self, name: &str, protocol: SecurityProtocol, found: &mut Authentication) -> Result<()> {
        if protocol == SecurityProtocol::Plaintext {
            return Ok(());
        }

        let prefix = format!("listener.name.{}.", name.to_lowercase());
        self.prefixes = vec![String::new(), prefix.clone()];
        self.check_class(BUILDER)?;
        if protocol != SecurityProtocol::SaslPlaintext {
            self.check_class(ENGINE)?;
        }

        if protocol == SecurityProtocol::Ssl {
            let rules = MappingRules::parse(self.get(RULES)?.unwrap_or("DEFAULT"));
            found.certificates.insert(name.to_owned(), rules.map_err(|why| anyhow!("{RULES}: {why}"))?);
            return Ok(());
        }

        // A key for one mechanism of the listener overrides the others.
        let mut mechanisms = Vec::new();
        for mechanism in self.list(MECHANISMS)? {
            self.prefixes.push(format!("{prefix}{}.", mechanism.to_lowercase()));
            mechanisms.push(self.mechanism(mechanism.to_uppercase())?);
            self.prefixes.pop();
        }
        ensure!(!mechanisms.is_empty(), "set {MECHANISMS} to some of {SUPPORTED}");

        let sasl = Sasl {
            mechanisms,
            failure_delay: Duration::from_millis(self.number(DELAY, 100, 0..=5000)?),
            frame_bytes_max: self.number(FRAME, 64 << 10, 1024..=1 << 20)? as usize,
        };
        found.sasl.insert(name.to_owned(), Arc::new(sasl));
        Ok(())
    }

    /// Reads the keys of one SASL mechanism of the current listener.
    fn mechanism(&mut self, name: String) -> Result<Mechanism> {
        let scram = ScramMechanism::named(&name);
        ensure!(
            scram.is_some() || name == PLAIN || name == OAUTHBEARER,
            "remove {name} from {MECHANISMS}: only {SUPPORTED} are supported"
        );
        self.check_class(HANDLER)?;

        let options = self.get(JAAS)?.map(jaas::options).transpose();
        let options = options.map_err(|why| anyhow!("{JAAS} for {name} {why}"))?.unwrap_or_default();
        let verifier = match scram {
            Some(scram) => Verifier::Scram(scram),
            None if name == PLAIN => {
                // As in Kafka, each option `user_NAME` has a password. Without any, the users in the metadata count.
                let user = |(option, password): (String, String)| {
                    Some((option.strip_prefix("user_")?.to_owned(), password))
                };
                let passwords: HashMap<String, String> = options.into_iter().filter_map(user).collect();
                if passwords.is_empty() { Verifier::PlainStored } else { Verifier::Plain(passwords) }
            }
            None => Verifier::OAuth(Arc::new(self.oauth(&options)?)),
        };

        let session_ms = self.number(SESSION, 0, 0..=u64::MAX)?;
        Ok(Mechanism {
            name,
            verifier,
            session_max: (session_ms > 0).then(|| Duration::from_millis(session_ms)),
        })
    }

    /// As in Kafka, the `options` of the login module have the `ssl.*` keys for the issuer's server.
    fn oauth(&mut self, options: &BTreeMap<String, String>) -> Result<OAuth> {
        self.check_class(VALIDATOR)?;
        let url = self.get(KEY_SET)?.with_context(|| format!("set {KEY_SET}: tokens must be signed"))?;
        if url.starts_with("http:") {
            self.warnings.push(format!(
                "{KEY_SET} does not use HTTPS: anyone who can tamper with its response can act as any user"
            ));
        }

        let expected = Expected {
            issuer: self
                .get(ISSUER)?
                .with_context(|| format!("set {ISSUER} to the claim iss of the tokens"))?
                .to_owned(),
            audiences: self.list(AUDIENCE)?,
            skew_ms: self.number(SKEW, 30, 0..=86_400)? as i64 * 1000,
            user_claim: self.get(USER_CLAIM)?.unwrap_or("sub").to_owned(),
        };

        let interval = Duration::from_millis(self.number(REFRESH, 3_600_000, 0..=u64::MAX)?);
        let token_file = self.get(TOKEN_FILE)?.map(Into::into);
        let keys = KeySet::new(url, Settings::new(options, ""), token_file, interval).context(KEY_SET)?;
        Ok(OAuth { keys, expected })
    }

    /// The value of a key, unless it is empty.
    fn get(&mut self, key: &str) -> Result<Option<&'a str>> {
        let found =
            self.prefixes.iter().rev().find_map(|prefix| self.all.get_key_value(&format!("{prefix}{key}")));
        let Some((name, value)) = found else { return Ok(None) };
        self.unused.remove(name);
        // The placeholder itself would be the password.
        ensure!(!has_placeholder(value), "{name}: write the value itself: config.providers have no effect");
        Ok(Some(value.trim()).filter(|value| !value.is_empty()))
    }

    fn list(&mut self, key: &str) -> Result<Vec<String>> {
        let items = self.get(key)?.unwrap_or_default().split(',').map(str::trim);
        Ok(items.filter(|item| !item.is_empty()).map(str::to_owned).collect())
    }

    fn number(&mut self, key: &str, default: u64, range: RangeInclusive<u64>) -> Result<u64> {
        match self.get(key)?.map_or(Ok(default), str::parse) {
            Ok(number) if range.contains(&number) => Ok(number),
            _ => bail!("{key} must be a whole number from {} to {}", range.start(), range.end()),
        }
    }

    fn check_class(&mut self, key: &str) -> Result<()> {
        let Some(class) = self.get(key)? else { return Ok(()) };
        let own = class.strip_prefix("org.apache.kafka.common.security.");
        ensure!(
            own.is_some_and(|name| CLASSES.contains(&name)),
            "{key}={class}: Java classes cannot be loaded; remove the key"
        );
        Ok(())
    }
}
