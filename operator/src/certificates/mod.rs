//! The operator's certificate authorities, and the Secrets that they are kept in.

mod authority;

use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client, ResourceExt};

use crate::crd::ChronikCluster;
use crate::crd::cluster::Listener;
pub use authority::{Authority, Issued, Usage, covers, der, expiry};

/// The operator's user. The subject of a certificate cannot look like this.
pub const OPERATOR_USER: &str = "chronik:operator";
/// The operator's certificate and key, in the brokers' Secret.
pub const OPERATOR_FILE: &str = "operator.pem";
pub const CA_CERTIFICATE: &str = "ca.crt";
pub const CA_KEY: &str = "ca.key";

/// Each cluster has two authorities, so that no user's certificate is accepted from a broker or the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Cluster,
    Clients,
}

impl Purpose {
    pub fn name(self) -> &'static str {
        match self {
            Purpose::Cluster => "cluster",
            Purpose::Clients => "clients",
        }
    }

    /// The file with the authority's certificates, in the brokers' Secret.
    pub fn file(self) -> String {
        format!("{}-ca.crt", self.name())
    }

    /// The Secret with the authority's key.
    pub fn secret(self, cluster: &str) -> String {
        format!("{cluster}-{}-ca", self.name())
    }
}

/// The Secret with the certificates that clients trust. It has no keys.
pub fn trust_secret(cluster: &str) -> String {
    format!("{cluster}-trust")
}

/// The Secret with the files of the brokers and the operator.
pub fn brokers_secret(cluster: &str) -> String {
    format!("{cluster}-certificates")
}

/// The file in the brokers' Secret with the `ca.crt` that the user has provided for a listener. It matches the certificate
/// that the brokers have accepted.
pub fn provided_trust_file(listener: &Listener) -> String {
    format!("listener-{}.crt", listener.name)
}

/// The authority that signs the users of a cluster. `None` while it has none.
pub async fn clients_authority(
    client: &Client,
    cluster: &ChronikCluster,
) -> Result<Option<Authority>, kube::Error> {
    let secret = read(client, cluster, &Purpose::Clients.secret(&cluster.name_any())).await?;
    Ok(secret.and_then(|secret| Authority::load(text(&secret, CA_CERTIFICATE)?, text(&secret, CA_KEY)?).ok()))
}

/// The authorities that the clients of a listener trust, as PEM. Empty if it has no TLS, or if its clients must rely on the
/// system's authorities. `None` while it has no certificate.
pub async fn listener_trust(
    client: &Client,
    cluster: &ChronikCluster,
    listener: &Listener,
) -> Result<Option<String>, kube::Error> {
    let Some(tls) = &listener.tls else { return Ok(Some(String::new())) };
    let (name, key) = match tls.secret_name {
        Some(_) => (brokers_secret(&cluster.name_any()), provided_trust_file(listener)),
        None => (trust_secret(&cluster.name_any()), CA_CERTIFICATE.to_string()),
    };
    let found = read(client, cluster, &name).await?.and_then(|secret| secret.data?.remove(&key));
    Ok(found.map(|text| String::from_utf8_lossy(&text.0).into_owned()))
}

/// A Secret in the namespace of a cluster.
pub async fn read(
    client: &Client,
    cluster: &ChronikCluster,
    name: &str,
) -> Result<Option<Secret>, kube::Error> {
    Api::namespaced(client.clone(), &cluster.namespace().unwrap_or_default()).get_opt(name).await
}

/// The value of a key, unless it is empty.
pub fn text<'a>(secret: &'a Secret, key: &str) -> Option<&'a str> {
    str::from_utf8(&secret.data.as_ref()?.get(key)?.0).ok().filter(|text| !text.is_empty())
}
