//! Finds the address of a link's source, and makes the client properties for it from Secrets.

use chronik_logic_data::link::CREDENTIALS_DIR_KEY;
use chronik_logic_data::properties::{decode, parse};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client, ResourceExt};

use super::Failure;
use crate::certificates::{CA_CERTIFICATE, listener_trust, read, text};
use crate::crd::cluster::Listener;
use crate::crd::link::LinkSource;
use crate::crd::{ChronikCluster, ChronikLink};
use crate::dependent::{Reason, Verdict};
use crate::properties;

/// The keys of a certificate and its private key in a Secret: Strimzi's, and those of Kubernetes.
const CERTIFICATE_KEYS: [[&str; 2]; 2] = [["user.crt", "user.key"], ["tls.crt", "tls.key"]];
/// The only SCRAM mechanism that Strimzi supports.
const DEFAULT_MECHANISM: &str = "SCRAM-SHA-512";
/// The only directory of the brokers' pods in which a link may name tokens and keys. The owner of the cluster mounts them there.
const CREDENTIALS_DIR: &str = "/etc/chronik/link-files";

pub struct Source {
    pub address: String,
    /// `None`: plaintext, without a login.
    pub properties: Option<Vec<u8>>,
    /// The source and its listener, if the source is a ChronikCluster.
    pub cluster: Option<(ChronikCluster, Listener)>,
}

/// Reads the Secrets and the cluster that the source of a link refers to, and returns how to connect to it. `target` is
/// the cluster that the link copies to. The Secrets are read from its namespace, which is also that of the link.
pub async fn resolve(
    client: &Client,
    object: &ChronikLink,
    target: &ChronikCluster,
) -> Result<Source, Failure> {
    let spec = &object.spec.source;
    let mut source = Source {
        address: spec.bootstrap_servers.clone().unwrap_or_default(),
        properties: None,
        cluster: None,
    };

    // The certificate authorities to trust, as PEM: `None` without TLS, and empty for those of the system.
    let mut trust = spec.tls.as_ref().map(|_| String::new());
    if let Some(name) = spec.tls.as_ref().and_then(|tls| tls.ca_secret_name.as_ref()) {
        trust = Some(authorities(&required_secret(client, target, name).await?)?);
    }

    // For a ChronikCluster, its listener determines the address and the authorities.
    if let Some(reference) = &spec.cluster_ref {
        let missing = |what: &str| source_missing(&reference.name, what);
        let clusters: Api<ChronikCluster> =
            Api::namespaced(client.clone(), &object.namespace().unwrap_or_default());
        let cluster = clusters.get_opt(&reference.name).await?.ok_or_else(|| {
            missing("does not exist in this namespace. If it is lost, set spec.promotion.force")
        })?;
        let (listener, address) = listener_with_address(spec, &cluster).map_err(|what| missing(&what))?;
        source.address = address;
        if listener.tls.is_some() {
            trust = Some(
                listener_trust(client, &cluster, &listener)
                    .await?
                    .ok_or_else(|| missing("has no certificate yet"))?,
            );
        }
        source.cluster = Some((cluster, listener));
    }

    let credentials = match &spec.secret_name {
        Some(name) => Some(required_secret(client, target, name).await?),
        None => None,
    };
    source.properties = client_properties(credentials.as_ref(), trust.as_deref())?;
    Ok(source)
}

/// A Secret in the namespace of the cluster `target`.
async fn required_secret(client: &Client, target: &ChronikCluster, name: &str) -> Result<Secret, Failure> {
    let missing =
        || Verdict::new(Reason::SecretMissing, format!("the Secret {name} does not exist in this namespace"));
    Ok(read(client, target, name).await?.ok_or_else(missing)?)
}

fn source_missing(cluster: &str, what: &str) -> Verdict {
    Verdict::new(Reason::SourceMissing, format!("the source, ChronikCluster {cluster}, {what}"))
}

/// The listener that the spec names, or else the first one, and its bootstrap address. The error says what the cluster lacks.
fn listener_with_address(spec: &LinkSource, cluster: &ChronikCluster) -> Result<(Listener, String), String> {
    let is_chosen = |listener: &&Listener| spec.listener.as_ref().is_none_or(|name| *name == listener.name);
    let Some(listener) = cluster.spec.listeners.iter().find(is_chosen) else {
        return Err(format!("has no listener {}", spec.listener.as_deref().unwrap_or_default()));
    };

    let reported = cluster.status.iter().flat_map(|status| &status.listeners);
    let address =
        reported.filter(|status| status.name == listener.name).find_map(|status| status.bootstrap.clone());
    Ok((listener.clone(), address.ok_or("has no address yet")?))
}

/// While Strimzi replaces an authority, it keeps the old one in `ca-DATE.crt`.
pub(super) fn authorities(secret: &Secret) -> Result<String, Verdict> {
    let keys = secret
        .data
        .iter()
        .flatten()
        .map(|(key, _)| key)
        .filter(|key| key.starts_with("ca") && key.ends_with(".crt"));
    let all = keys.filter_map(|key| text(secret, key)).collect::<Vec<_>>().join("\n");
    if all.is_empty() {
        return Err(Verdict::new(
            Reason::SecretMissing,
            format!("the Secret {} has no key {CA_CERTIFICATE}", secret.name_any()),
        ));
    }
    Ok(all)
}

/// The content of the file with which the brokers connect to the source; `None` for plaintext without a login.
///
/// `trust`: `None` without TLS, and empty for the system's authorities. The `ca.crt` of `credentials` is not trusted:
/// in Strimzi's Secrets it is the authority of the clients.
///
/// Fails if the Secret `credentials` has neither such a file, nor a login, nor a certificate with its key.
pub(super) fn client_properties(
    credentials: Option<&Secret>,
    trust: Option<&str>,
) -> Result<Option<Vec<u8>>, Verdict> {
    let value = |key: &str| credentials.and_then(|secret| text(secret, key));
    let mut settings = Vec::new();
    if let Some(trust) = trust.filter(|trust| !trust.is_empty()) {
        settings.extend([("ssl.truststore.type", "PEM"), ("ssl.truststore.certificates", trust)]);
    }

    // A complete file from the user takes precedence over all other keys of the Secret.
    if let Some(given) = credentials.and_then(|secret| secret.data.as_ref()?.get("client.properties")) {
        return Ok(Some(complete_given_file(&given.0, trust.map(|_| settings))));
    }

    let certificate =
        CERTIFICATE_KEYS.iter().find_map(|[certificate, key]| value(certificate).zip(value(key)));
    if let Some((chain, key)) = certificate {
        settings.extend([
            ("ssl.keystore.type", "PEM"),
            ("ssl.keystore.certificate.chain", chain),
            ("ssl.keystore.key", key),
        ]);
    }

    // The SASL login is a given JAAS configuration, or else one made from the user name and the password. Line breaks
    // at the end of these values are dropped, since a file that was made into a Secret usually ends with one.
    let line = |key: &str| value(key).map(|text| text.trim_end_matches(['\r', '\n']));
    let login =
        line("username").zip(line("password")).map(|(user, password)| properties::jaas(user, password));
    let jaas = line("sasl.jaas.config").or(login.as_deref());
    if let Some(jaas) = jaas {
        settings.extend([
            ("sasl.mechanism", line("sasl.mechanism").unwrap_or(DEFAULT_MECHANISM)),
            ("sasl.jaas.config", jaas),
        ]);
    }

    if let Some(secret) = credentials
        && jaas.is_none()
        && certificate.is_none()
    {
        let why = format!(
            "the Secret {} has no credentials. It needs client.properties, sasl.jaas.config, \
             username and password, or tls.crt and tls.key",
            secret.name_any()
        );
        return Err(Verdict::new(Reason::SecretMissing, why));
    }

    let uses_tls = trust.is_some() || certificate.is_some();
    let protocol = match (jaas, uses_tls) {
        (None, false) => return Ok(None),
        (None, true) => "SSL",
        (Some(_), false) => "SASL_PLAINTEXT",
        (Some(_), true) => "SASL_SSL",
    };
    settings.push(("security.protocol", protocol));
    Ok(Some(properties::file(&settings).into_bytes()))
}

/// The user's own `client.properties`, with TLS turned on if the link asks for it.
///
/// `truststore` is `None` without TLS, and empty for the system's authorities. A truststore in the file takes precedence.
fn complete_given_file(given: &[u8], truststore: Option<Vec<(&str, &str)>>) -> Vec<u8> {
    let mut settings = Vec::new();
    if let Some(truststore) = truststore {
        // The brokers report a file that cannot be parsed.
        let pairs = parse(&decode(given)).unwrap_or_default();

        let protocol = pairs.iter().find(|(key, _)| key == "security.protocol");
        let has_login = protocol.is_some_and(|(_, value)| value.to_ascii_uppercase().contains("SASL"));
        settings.push(("security.protocol", if has_login { "SASL_SSL" } else { "SSL" }));
        if !pairs.iter().any(|(key, _)| key.starts_with("ssl.truststore.")) {
            settings.extend(truststore);
        }
    }

    // The last value of a key counts, and the empty line ends a continued one, so the given text cannot override these.
    settings.push((CREDENTIALS_DIR_KEY, CREDENTIALS_DIR));
    let added = format!("\n\n{}", properties::file(&settings));
    [given, added.as_bytes()].concat()
}
