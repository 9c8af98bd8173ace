//! Finds the address of a link's source, and makes the client properties for it from Secrets.

use chronik_core::link::CREDENTIALS_DIR_KEY;
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client, ResourceExt};

use super::Failure;
use crate::certificates::{CA_CERTIFICATE, listener_trust, read, text};
use crate::crd::cluster::Listener;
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

pub async fn resolve(
    client: &Client,
    object: &ChronikLink,
    target: &ChronikCluster,
) -> Result<Source, Failure> {
    let spec = &object.spec.source;
    let secret = async |name: &String| -> Result<Secret, Failure> {
        let missing = || {
            Verdict::new(Reason::SecretMissing, format!("the Secret {name} does not exist in this namespace"))
        };
        Ok(read(client, target, name).await?.ok_or_else(missing)?)
    };
    let mut source = Source {
        address: spec.bootstrap_servers.clone().unwrap_or_default(),
        properties: None,
        cluster: None,
    };
    let mut trust = spec.tls.as_ref().map(|_| String::new());
    if let Some(name) = spec.tls.as_ref().and_then(|tls| tls.ca_secret_name.as_ref()) {
        trust = Some(authorities(&secret(name).await?)?);
    }
    if let Some(reference) = &spec.cluster_ref {
        let missing = |what: &str| {
            Verdict::new(
                Reason::SourceMissing,
                format!("the source, ChronikCluster {}, {what}", reference.name),
            )
        };
        let clusters: Api<ChronikCluster> =
            Api::namespaced(client.clone(), &object.namespace().unwrap_or_default());
        let cluster = clusters.get_opt(&reference.name).await?.ok_or_else(|| {
            missing("does not exist in this namespace. If it is lost, set spec.promotion.force")
        })?;
        let listener = (cluster.spec.listeners.iter())
            .find(|listener| spec.listener.as_ref().is_none_or(|name| *name == listener.name))
            .ok_or_else(|| {
                missing(&format!("has no listener {}", spec.listener.as_deref().unwrap_or_default()))
            })?
            .clone();
        let addresses = cluster.status.iter().flat_map(|status| &status.listeners);
        source.address =
            (addresses.filter(|of| of.name == listener.name).find_map(|of| of.bootstrap.clone()))
                .ok_or_else(|| missing("has no address yet"))?;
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
        Some(name) => Some(secret(name).await?),
        None => None,
    };
    source.properties = client_properties(credentials.as_ref(), trust.as_deref())?;
    Ok(source)
}

/// While Strimzi replaces an authority, it keeps the old one in `ca-DATE.crt`.
pub(super) fn authorities(secret: &Secret) -> Result<String, Verdict> {
    let keys = secret
        .data
        .iter()
        .flatten()
        .map(|(key, _)| key)
        .filter(|key| key.starts_with("ca") && key.ends_with(".crt"));
    let all = Vec::from_iter(keys.filter_map(|key| text(secret, key))).join("\n");
    match all.is_empty() {
        true => Err(Verdict::new(
            Reason::SecretMissing,
            format!("the Secret {} has no key {CA_CERTIFICATE}", secret.name_any()),
        )),
        false => Ok(all),
    }
}

/// `trust`: `None` without TLS, and empty for the system's authorities. The `ca.crt` of `credentials` is not trusted: in Strimzi's
/// Secrets it is the authority of the clients.
pub(super) fn client_properties(
    credentials: Option<&Secret>,
    trust: Option<&str>,
) -> Result<Option<Vec<u8>>, Verdict> {
    let value = |key: &str| credentials.and_then(|secret| text(secret, key));
    let mut settings = Vec::new();
    if let Some(trust) = trust.filter(|trust| !trust.is_empty()) {
        settings.extend([("ssl.truststore.type", "PEM"), ("ssl.truststore.certificates", trust)]);
    }
    if let Some(given) = credentials.and_then(|secret| secret.data.as_ref()?.get("client.properties")) {
        if String::from_utf8_lossy(&given.0).contains("ssl.truststore.") {
            settings.clear();
        }
        // The last value of a key counts, and the empty line ends a continued one, so the given text cannot override this.
        settings.push((CREDENTIALS_DIR_KEY, CREDENTIALS_DIR));
        let added = format!("\n\n{}", properties::file(&settings));
        return Ok(Some([&given.0, added.as_bytes()].concat()));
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
    // A file that was made into a Secret usually ends with a line break.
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
    let protocol = match (jaas.is_some(), trust.is_some() || certificate.is_some(), credentials) {
        (false, _, Some(secret)) if certificate.is_none() => {
            let why = format!(
                "the Secret {} has no credentials. It needs client.properties, sasl.jaas.config, username and password, or tls.crt and tls.key",
                secret.name_any()
            );
            return Err(Verdict::new(Reason::SecretMissing, why));
        }
        (false, false, _) => return Ok(None),
        (false, true, _) => "SSL",
        (true, false, _) => "SASL_PLAINTEXT",
        (true, true, _) => "SASL_SSL",
    };
    settings.push(("security.protocol", protocol));
    Ok(Some(properties::file(&settings).into_bytes()))
}
