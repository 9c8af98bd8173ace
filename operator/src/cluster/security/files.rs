//! Decides on the files that the brokers mount. They are in one Secret, so they change together: a broker whose admin port shows
//! the newest certificate has them all.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;

use super::keys::Keys;
use crate::certificates::{self, OPERATOR_FILE, Purpose, Usage};
use crate::cluster::desired::address;
use crate::cluster::names::{self, ADVERTISED, CONFIG_FILE, Names, TLS_DIR};
use crate::cluster::observed::facts::{Facts, PodFacts};
use crate::crd::ChronikCluster;
use crate::crd::cluster::{Listener, ListenerType};

/// The content of a Secret.
pub type Files = BTreeMap<String, String>;

pub const ADMIN: &str = "admin.pem";
pub const PEER: &str = "peer.pem";
/// The common name in the operator's certificate.
pub const OPERATOR_NAME: &str = "operator";

pub fn listener_file(listener: &Listener) -> String {
    format!("listener-{}.pem", listener.name)
}

/// The file with the certificate authorities that the user has provided for a listener: for its clients' certificates, or
/// for its OAuth issuer.
pub fn issuer_file(listener: &Listener) -> String {
    format!("issuer-{}.crt", listener.name)
}

/// A hash that changes whenever any of the files does.
pub fn revision(files: &Files) -> Option<String> {
    Some(format!("{:016x}", crate::context::fnv(&certificates::der(files.get(ADMIN)?)?)))
}

pub struct Input<'a> {
    pub cluster: &'a ChronikCluster,
    pub names: &'a Names,
    pub facts: &'a Facts,
    pub cluster_keys: &'a Keys,
    pub clients_keys: &'a Keys,
    /// The files that the brokers' Secret has now.
    pub before: &'a Files,
    pub now: Timestamp,
}

impl Input<'_> {
    /// Returns the new content of the brokers' Secret: `files`, which come from the user's Secrets, and all that the
    /// operator generates. Certificates from `before` are reused until they are due for renewal.
    pub fn complete(&self, mut files: Files) -> Result<Files> {
        let trust = Purpose::Cluster.file();
        // For tools in a broker's pod.
        let properties = format!(
            "security.protocol=SSL\n\
             ssl.keystore.location={TLS_DIR}/{OPERATOR_FILE}\n\
             ssl.truststore.location={TLS_DIR}/{trust}\n"
        );
        files.insert("operator.properties".into(), properties);
        files.insert(trust, self.cluster_keys.trust());
        files.insert(Purpose::Clients.file(), self.clients_keys.trust());

        // A broker shows the same certificate when it connects to a peer and when it accepts one.
        let own = [self.any_pod(), "localhost".into(), "127.0.0.1".into()];
        files.insert(PEER.into(), self.certificate(self.before.get(PEER), "broker", Usage::Peer(&own))?);
        files.insert(
            OPERATOR_FILE.into(),
            self.certificate(self.before.get(OPERATOR_FILE), OPERATOR_NAME, Usage::Client)?,
        );

        for listener in &self.cluster.spec.listeners {
            let file = listener_file(listener);
            // The operator issues the certificate of a TLS listener if the user names no Secret for it, or if the user's
            // certificate has expired. With an expired one, a broker would not start, not even for its other listeners.
            let expiry = files.get(&file).and_then(|given| certificates::expiry(given));
            if listener.tls.as_ref().is_some_and(|tls| tls.secret_name.is_none())
                || expiry.is_some_and(|end| end <= self.now)
            {
                let hosts = self.hosts(listener);
                let text = self.certificate(self.before.get(&file), &listener.name, Usage::Server(&hosts))?;
                files.insert(file, text);
            }
        }

        // Old files stay while a broker may still need them. This includes the admin certificate, so the comparison below
        // finds no difference unless another file has changed.
        for (file, text) in self.before.iter().filter(|(file, _)| self.may_be_in_use(file)) {
            files.entry(file.clone()).or_insert_with(|| text.clone());
        }

        // The admin port gets a new certificate whenever any other file changes: it shows which files a broker has loaded.
        let admin = self.before.get(ADMIN).filter(|_| files == *self.before);
        files.insert(ADMIN.into(), self.certificate(admin, "admin", Usage::Server(&own))?);
        Ok(files)
    }

    /// A certificate with its key: the present one, or a new one if that is due.
    fn certificate(&self, present: Option<&String>, name: &str, usage: Usage<'_>) -> Result<String> {
        let Keys { signer, next, .. } = self.cluster_keys;
        let is_good = |text: &&String| match signer {
            Some(signer) => {
                !signer.is_due(text, name, self.now)
                    && usage.hosts().iter().all(|host| certificates::covers(text, host))
            }
            // Not everybody trusts the next key yet.
            None => certificates::expiry(text) > Some(self.now),
        };
        if let Some(text) = present.filter(is_good) {
            return Ok(text.clone());
        }
        let days = self.cluster.spec.certificates.unwrap_or_default().validity_days;
        let issued = signer
            .as_ref()
            .or(next.as_ref())
            .context("the certificate authority has no key")?
            .issue(name, usage, days, self.now)?;
        Ok(issued.certificate + &issued.key)
    }

    /// Brokers need the files of an earlier spec until they have restarted.
    fn may_be_in_use(&self, file: &str) -> bool {
        let config = self.facts.config_map.as_ref().and_then(|map| map.data.as_ref()?.get(CONFIG_FILE));
        let Some(config) = config else { return true };
        let hash = crate::cluster::desired::settings::config_hash(config);
        file == ADMIN
            || config.contains(file)
            || self.facts.pods.values().any(|pod| PodFacts::of(pod).config_hash.as_ref() != Some(&hash))
    }

    /// With a wildcard, a new broker needs no new certificate.
    fn any_pod(&self) -> String {
        format!("*.{}", self.names.service_host(&self.names.brokers()))
    }

    /// All hosts by which clients reach a listener.
    fn hosts(&self, listener: &Listener) -> Vec<String> {
        let Input { cluster, names, facts, .. } = *self;
        let mut hosts: BTreeSet<String> =
            listener.tls.iter().flat_map(|tls| tls.extra_names.clone()).collect();
        let service = if listener.kind == ListenerType::Internal {
            hosts.insert(self.any_pod());
            names.bootstrap()
        } else {
            names.listener_bootstrap(&listener.name)
        };
        let short = format!("{service}.{}", names.namespace);
        hosts.extend([names.service_host(&service), format!("{short}.svc"), short, service]);

        let mut addresses: Vec<String> =
            address::bootstrap(cluster, names, facts, listener).into_iter().collect();
        let prefix = format!("{}://", listener.name.to_uppercase());
        for (id, pool) in names::brokers(cluster) {
            let Some(pod) = facts.pods.get(&names.pod(&pool.name, id)) else { continue };
            let node = PodFacts::of(pod).node.and_then(|node| facts.nodes.get(&node));
            addresses.extend(
                node.and_then(|node| address::advertised(names, facts, listener, pool, id, node).ok()),
            );
            // The broker may advertise the address of an earlier spec until it restarts.
            let present = pod.annotations().get(ADVERTISED).into_iter().flat_map(|all| all.split(','));
            addresses.extend(present.filter_map(|one| one.strip_prefix(&prefix)).map(str::to_string));
        }

        let addresses = addresses.iter().flat_map(|list| list.split(','));
        hosts.extend(addresses.filter_map(address::host).map(str::to_string));
        hosts.into_iter().map(|host| host.trim_end_matches('.').to_string()).collect()
    }
}
