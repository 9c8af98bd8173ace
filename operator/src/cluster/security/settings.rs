//! The broker settings of a secured cluster.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;

use super::files::{ADMIN, OPERATOR_NAME, PEER, issuer_file, listener_file};
use crate::broker::kafka::{OPERATOR_LISTENER, OPERATOR_PORT};
use crate::certificates::{Authority, OPERATOR_USER, Purpose, Usage};
use crate::cluster::names::{ISSUER_TOKEN_DIR, PEER_PORT, TLS_DIR, TOKEN_KEY};
use crate::crd::ChronikClusterSpec;
use crate::crd::cluster::{AuthenticationType, Listener};

const KEYSTORE: &str = "ssl.keystore.location";
const TRUSTSTORE: &str = "ssl.truststore.location";
const OAUTH_MODULE: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule";
/// The keys for TLS and SASL that may be set in `spec.config`, because no other field determines them.
const TUNABLE: [&str; 5] = [
    "ssl.cipher.suites",
    "ssl.enabled.protocols",
    "sasl.server.max.receive.size",
    "sasl.oauthbearer.clock.skew.seconds",
    "sasl.oauthbearer.jwks.endpoint.refresh.ms",
];

/// Adds the security settings to the settings that every cluster has.
pub fn add(settings: &mut BTreeMap<String, String>, spec: &ChronikClusterSpec) {
    let own = OPERATOR_LISTENER.to_uppercase();
    *settings.entry("listeners".into()).or_default() += &format!(",{own}://0.0.0.0:{OPERATOR_PORT}");
    *settings.entry("listener.security.protocol.map".into()).or_default() += &format!(",{own}:SSL");

    if let Some(authorization) = &spec.authorization {
        let users = [&[format!("User:{OPERATOR_USER}")], &authorization.super_users[..]].concat();
        settings.insert(
            "authorizer.class.name".into(),
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer".into(),
        );
        settings.insert("super.users".into(), users.join(";"));
    }

    add_own_listeners(settings);
    for listener in &spec.listeners {
        add_listener(settings, listener);
    }
}

/// Where the brokers find a file of their Secret.
fn path(file: &str) -> String {
    format!("{TLS_DIR}/{file}")
}

/// TLS for the admin port, between the brokers, and for the operator.
fn add_own_listeners(settings: &mut BTreeMap<String, String>) {
    let mut set = |listener: &str, key: &str, value: &str| {
        settings.insert(format!("listener.name.{listener}.{key}"), value.to_string());
    };

    set("admin", KEYSTORE, &path(ADMIN));
    for listener in ["peer", OPERATOR_LISTENER] {
        set(listener, KEYSTORE, &path(PEER));
        set(listener, TRUSTSTORE, &path(&Purpose::Cluster.file()));
    }

    // Only the operator's certificate maps to its user.
    set(OPERATOR_LISTENER, "ssl.client.auth", "required");
    set(
        OPERATOR_LISTENER,
        "ssl.principal.mapping.rules",
        &format!("RULE:^CN={OPERATOR_NAME}$/{OPERATOR_USER}/"),
    );
}

/// TLS and authentication for a listener of the spec.
fn add_listener(settings: &mut BTreeMap<String, String>, listener: &Listener) {
    let mut set = |key: &str, value: &str| {
        settings.insert(format!("listener.name.{}.{key}", listener.name), value.to_string());
    };
    if listener.tls.is_some() {
        set(KEYSTORE, &path(&listener_file(listener)));
    }

    let Some(authentication) = &listener.authentication else { return };
    if let Some(mechanism) = listener.mechanism() {
        set("sasl.enabled.mechanisms", mechanism);
    } else {
        // Without SASL, clients authenticate by their certificates.
        set("ssl.client.auth", "required");
        let given = authentication.issuer_secret().map(|_| issuer_file(listener));
        set(TRUSTSTORE, &path(&given.unwrap_or_else(|| Purpose::Clients.file())));
    }

    let Some(oauth) = &authentication.oauth else { return };
    set("sasl.oauthbearer.jwks.endpoint.url", &oauth.jwks_url);
    if oauth.service_account_token {
        set("chronik.oauthbearer.jwks.token.file", &format!("{ISSUER_TOKEN_DIR}/{TOKEN_KEY}"));
    }
    set("sasl.oauthbearer.expected.issuer", &oauth.issuer);
    set("sasl.oauthbearer.expected.audience", &oauth.audience);
    set("sasl.oauthbearer.sub.claim.name", oauth.user_claim.as_deref().unwrap_or("sub"));
    if oauth.ca_secret_name.is_some() {
        let trusted = path(&issuer_file(listener));
        set("sasl.jaas.config", &format!("{OAUTH_MODULE} required {TRUSTSTORE}=\"{trusted}\";"));
    }
}

/// A `broker.yaml` for a running broker to check, which may not have the files yet. A throwaway certificate replaces all of them.
pub fn without_files(config: &str) -> anyhow::Result<String> {
    if !config.contains(TLS_DIR) {
        return Ok(config.to_string());
    }
    let mut settings: BTreeMap<String, String> = serde_yaml::from_str(config)?;
    let now = Timestamp::now();
    let usage = Usage::Server(&[]);
    let authority = Authority::new(now)?;
    let issued = authority.issue("check", usage, 1, now)?;
    let trust = authority.own().certificate.replace('\n', " ");
    for login in settings.values_mut().filter(|value| value.starts_with(OAUTH_MODULE)) {
        *login = format!("{OAUTH_MODULE} required ssl.truststore.certificates=\"{trust}\";");
    }
    settings.retain(|_, value| !value.contains(TLS_DIR));
    settings.insert("ssl.keystore.key".into(), issued.key);
    settings.insert("ssl.keystore.certificate.chain".into(), issued.certificate);
    settings.insert("ssl.truststore.certificates".into(), trust);
    Ok(serde_yaml::to_string(&settings)?)
}

/// What a spec must not have while its cluster is secured.
pub fn problems(spec: &ChronikClusterSpec) -> Vec<String> {
    let mut problems = Vec::new();
    for key in spec.config.keys().filter(|key| is_derived(key)) {
        problems.push(format!(
            "remove {key} from spec.config: in a secured cluster, \
             the operator derives it from spec.listeners and spec.authorization"
        ));
    }

    for listener in &spec.listeners {
        let name = &listener.name;
        if ["peer", OPERATOR_LISTENER].contains(&&**name)
            || [PEER_PORT, OPERATOR_PORT].contains(&listener.port)
        {
            problems.push(format!(
                "the name or port of listener {name} is reserved in a secured cluster: change it"
            ));
        }
        // Without TLS, the listener would accept every client.
        if listener.tls.is_none()
            && listener.authentication.as_ref().is_some_and(|by| by.kind == AuthenticationType::Tls)
        {
            problems.push(format!(
                "listener {name} requires client certificates, but has no TLS: add `tls: {{}}` to it"
            ));
        }
    }
    problems
}

/// Whether a key of `spec.config` is a security setting that the operator derives, for all listeners or for one.
fn is_derived(key: &str) -> bool {
    let key = key.trim().to_lowercase();
    let of_listener = key.strip_prefix("listener.name.").and_then(|rest| rest.split_once('.'));
    let key = of_listener.map_or(&*key, |(_, key)| key);
    key == "super.users"
        || (key.split('.').any(|part| matches!(part, "ssl" | "sasl" | "oauthbearer"))
            && !TUNABLE.contains(&key))
}
