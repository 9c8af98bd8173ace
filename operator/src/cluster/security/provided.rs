//! The certificates that the user has provided in Secrets. They are copied into the brokers' Secret, so that an invalid or
//! deleted one cannot prevent a broker from starting, and a copy that works is never replaced by one that does not.

use anyhow::{Context as _, Result, bail};
use chronik_base_tls::{Role, Settings, Tls};
use k8s_openapi::api::core::v1::{Node, Secret};

use super::files::{Files, issuer_file, listener_file};
use super::secrets::Secrets;
use crate::certificates::{self, CA_CERTIFICATE};
use crate::cluster::desired::address;
use crate::cluster::names;
use crate::cluster::observed::facts::PodFacts;
use crate::cluster::snapshot::Snapshot;
use crate::crd::cluster::{Authentication, Listener};

#[derive(Default)]
pub struct Provided {
    pub files: Files,
    /// Why some Secrets cannot be used. The brokers keep their last copy that worked.
    pub problems: Vec<String>,
    /// Which advertised names the certificates in use lack. Clients that do not check host names work with these.
    pub uncovered_names: Vec<String>,
}

/// The Secrets that a listener names, each with its file in the brokers' Secret.
pub fn secrets_of(listener: &Listener) -> impl Iterator<Item = (&String, String, Role)> {
    let own = listener.tls.as_ref().and_then(|tls| tls.secret_name.as_ref());
    let issuer = listener.authentication.as_ref().and_then(Authentication::issuer_secret);
    let all = [(own, listener_file(listener), Role::Server), (issuer, issuer_file(listener), Role::Client)];
    all.into_iter().filter_map(|(name, file, role)| Some((name?, file, role)))
}

/// `before` are the files that the brokers' Secret has now.
pub fn copy(snapshot: &Snapshot, secrets: &Secrets, before: &Files) -> Provided {
    let mut provided = Provided::default();
    for listener in &snapshot.cluster.spec.listeners {
        for (name, file, role) in secrets_of(listener) {
            let trust_file = (role == Role::Server).then(|| certificates::provided_trust_file(listener));
            let hosts = if role == Role::Server { advertised_hosts(snapshot, listener) } else { Vec::new() };
            let read = secrets.get(name).and_then(|secret| {
                let text = checked(secret, role)?;
                let lacking = lacking_host(&text, before.get(&file), &hosts)?;
                let trust = secret.and_then(|secret| certificates::text(secret, CA_CERTIFICATE));
                Ok((text, trust.unwrap_or_default().to_string(), lacking))
            });

            match read {
                Ok((text, trust, lacking)) => {
                    provided.files.insert(file, text);
                    provided.files.extend(trust_file.map(|file| (file, trust)));
                    provided.uncovered_names.extend(lacking.map(|host| {
                        format!(
                            "the certificate in Secret {name} is not valid for {host}, which listener {} advertises: \
                             add that name to it",
                            listener.name
                        )
                    }));
                }
                Err(e) => {
                    provided.problems.push(format!(
                        "listener {} cannot use Secret {name}: {e:#}; create or correct it, or name another one",
                        listener.name
                    ));
                    let kept = |file: String| before.get(&file).cloned().map(|text| (file, text));
                    provided.files.extend([file].into_iter().chain(trust_file).filter_map(kept));
                }
            }
        }
    }
    provided
}

/// The hosts that the brokers advertise for a listener, as far as they are known yet.
fn advertised_hosts(Snapshot { cluster, names, facts, .. }: &Snapshot, listener: &Listener) -> Vec<String> {
    let unknown = Node::default();
    let hosts = names::brokers(cluster).into_iter().filter_map(|(id, pool)| {
        let pod = facts.pods.get(&names.pod(&pool.name, id));
        let node = pod.and_then(|pod| facts.nodes.get(&PodFacts::of(pod).node?));
        let address = address::advertised(names, facts, listener, pool, id, node.unwrap_or(&unknown)).ok()?;
        address::host(&address).map(str::to_string)
    });
    hosts.collect()
}

/// The first host for which a certificate is not valid. Fails if the certificate in use is valid for one of those.
fn lacking_host<'a>(
    certificate: &str,
    in_use: Option<&String>,
    hosts: &'a [String],
) -> Result<Option<&'a String>> {
    let mut lacking = hosts.iter().filter(|host| !certificates::covers(certificate, host));
    let is_served = |host: &&String| in_use.is_some_and(|text| certificates::covers(text, host));
    if let Some(host) = lacking.clone().find(is_served) {
        bail!("its certificate is not valid for {host}, so the brokers keep the previous one");
    }
    Ok(lacking.next())
}

/// The PEM text of a Secret, if a broker can load it: certificate and key for a server, certificate authorities for a client.
pub(super) fn checked(secret: Option<&Secret>, role: Role) -> Result<String> {
    let secret = secret.context("it does not exist")?;
    let parts: &[_] = match role {
        Role::Client => &[(CA_CERTIFICATE, "ssl.truststore.certificates")],
        _ => &[("tls.crt", "ssl.keystore.certificate.chain"), ("tls.key", "ssl.keystore.key")],
    };
    let mut settings = Files::new();
    for (key, setting) in parts {
        let text = certificates::text(secret, key).filter(|text| text.contains("-----BEGIN "));
        settings.insert(
            setting.to_string(),
            format!("{}\n", text.with_context(|| format!("it has no {key} in PEM"))?.trim()),
        );
    }
    Tls::new(Settings::new(&settings, ""), role)?;
    Ok(settings.into_values().collect())
}
