//! Decides how the Secrets of a secured cluster change.
//!
//! The brokers mount one Secret with all their certificates and keys. Its revision is a hash that changes with any of its
//! files.

use std::collections::BTreeMap;

use anyhow::{Result, anyhow, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::SignedDuration;
use kube::{Resource, ResourceExt};
use serde_json::json;

use super::files::{self, Files};
use super::keys::{KEY_TRUSTED, Keys, RENEWED, StepInput};
use super::provided;
use crate::certificates::{CA_CERTIFICATE, Purpose, brokers_secret, trust_secret};
use crate::cluster::desired::metadata;
use crate::cluster::interface::Target;
use crate::cluster::names::{CLUSTER_LABEL, RENEW, REPLACE_KEYS};
use crate::cluster::snapshot::Snapshot;
use crate::cluster::write::Write;
use crate::crd::ChronikCluster;
use crate::crd::cluster::DeletionPolicy;

/// The Secrets that were read, by name: each is there, is missing, or could not be read.
#[derive(Default)]
pub struct Secrets(pub BTreeMap<String, Result<Option<Secret>, String>>);

impl Secrets {
    /// The names of the Secrets that an [`update`] needs, besides that of the brokers.
    pub fn needed(cluster: &ChronikCluster) -> Vec<String> {
        let name = cluster.name_any();
        let provided =
            cluster.spec.listeners.iter().flat_map(provided::secrets_of).map(|(name, ..)| name.clone());
        let own = [Purpose::Cluster.secret(&name), Purpose::Clients.secret(&name), trust_secret(&name)];
        own.into_iter().chain(provided).collect()
    }

    pub fn get(&self, name: &str) -> Result<Option<&Secret>> {
        let Some(read) = self.0.get(name) else { return Ok(None) };
        read.as_ref().map(Option::as_ref).map_err(|why| anyhow!("cannot read Secret {name}: {why}"))
    }
}

/// The changes to the Secrets.
#[derive(Default)]
pub struct Update {
    /// To be performed up to the first failure. The brokers' Secret comes last, so that they never use a key that is not stored
    /// and published.
    pub writes: Vec<Write>,
    /// The brokers' Secret after these writes. `None` if it cannot be updated.
    pub mounted: Option<Secret>,
    /// The next step in the replacement of a certificate authority's key.
    pub key_replacement: Option<String>,
    /// Why some Secrets cannot be used.
    pub problems: Vec<String>,
    pub uncovered_names: Vec<String>,
}

/// `mounted` is the brokers' Secret. `is_in_use`: whether any pod or pod template has certificates.
pub fn update(snapshot: &Snapshot, secrets: &Secrets, mounted: Option<&Secret>, is_in_use: bool) -> Update {
    let mut planner =
        Planner { snapshot, secrets, before: content(mounted), is_in_use, update: Update::default() };
    if let Err(e) = planner.plan(mounted) {
        planner.update.problems.push(format!("{e:#}"));
    }
    planner.update
}

struct Planner<'a> {
    snapshot: &'a Snapshot,
    secrets: &'a Secrets,
    /// The files that the brokers' Secret has now.
    before: Files,
    is_in_use: bool,
    update: Update,
}

/// What a Secret holds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SecretKind {
    /// The keys of a certificate authority, which cannot be generated again.
    Authority,
    /// Files that are derived from those keys, or copied from the user's Secrets.
    Derived,
}

impl Planner<'_> {
    fn plan(&mut self, mounted: Option<&Secret>) -> Result<()> {
        let Snapshot { now, cluster, names, facts, .. } = self.snapshot;

        // Read both authorities before either changes. Otherwise, if one is unusable, a request would be applied to the
        // other again and again.
        let (mut cluster_keys, mut clients_keys) =
            (self.keys(Purpose::Cluster)?, self.keys(Purpose::Clients)?);
        let steps = [
            self.advance(Purpose::Cluster, &mut cluster_keys)?,
            self.advance(Purpose::Clients, &mut clients_keys)?,
        ];
        self.clear_served_requests(&steps);
        self.update.key_replacement =
            cluster_keys.next_step(self.step_input()).or(clients_keys.next_step(self.step_input()));

        let name = trust_secret(&names.cluster);
        let trust = Files::from([(CA_CERTIFICATE.into(), cluster_keys.trust())]);
        self.store(&name, self.secrets.get(&name)?, &trust, SecretKind::Derived)?;

        let provided = provided::copy(self.snapshot, self.secrets, &self.before);
        (self.update.problems, self.update.uncovered_names) = (provided.problems, provided.uncovered_names);
        let (cluster_keys, clients_keys, before) = (&cluster_keys, &clients_keys, &self.before);
        let files = files::Input { cluster, names, facts, cluster_keys, clients_keys, before, now: *now }
            .complete(provided.files)?;
        let changed = files.iter().filter(|(file, text)| before.get(*file) != Some(text));
        let changed: Vec<&str> = changed.map(|(file, _)| file.as_str()).collect();

        let name = brokers_secret(&names.cluster);
        self.update.mounted = Some(self.store(&name, mounted, &files, SecretKind::Derived)?);
        if !changed.is_empty() {
            let note = format!("updated in Secret {name}: {}", changed.join(", "));
            self.update.writes.push(Write::event("CertificatesUpdated", note));
        }
        Ok(())
    }

    /// Removes the annotations that have requested one of these steps. A request stays until its step has been taken.
    fn clear_served_requests(&mut self, steps: &[Option<&'static str>]) {
        for (request, step) in [(RENEW, RENEWED), (REPLACE_KEYS, KEY_TRUSTED)] {
            if self.is_requested(request) && steps.contains(&Some(step)) {
                self.update.writes.push(Write::annotate(Target::of(&self.snapshot.cluster), request, None));
            }
        }
    }

    /// The keys of a certificate authority. One that is in use is only replaced on request: clients would not trust the new
    /// one.
    fn keys(&self, purpose: Purpose) -> Result<Keys> {
        let name = purpose.secret(&self.snapshot.names.cluster);
        match self.secrets.get(&name)? {
            Some(secret) => {
                self.check_owner(secret)?;
                let unusable = |e| anyhow!("Secret {name} cannot be used: {e:#}; restore or delete it");
                Keys::read(&content(Some(secret))).map_err(unusable)
            }
            None if self.is_in_use => {
                ensure!(
                    self.is_requested(REPLACE_KEYS),
                    "Secret {name} is missing, so no certificate is renewed: restore it, \
                     or get new keys by annotating the cluster with {REPLACE_KEYS}=true"
                );
                Ok(Keys {
                    old: self.before.get(&purpose.file()).cloned().unwrap_or_default(),
                    ..Keys::default()
                })
            }
            None => Ok(Keys::default()),
        }
    }

    /// Takes the step of a certificate authority that is due, stores its keys, and returns the reason of the Event.
    fn advance(&mut self, purpose: Purpose, keys: &mut Keys) -> Result<Option<&'static str>> {
        let security = self.snapshot.cluster.status.as_ref().and_then(|status| status.security.as_ref());
        let is_loaded = self.before.get(&purpose.file()) == Some(&keys.trust())
            && security.and_then(|status| status.loaded_revision.clone()) == files::revision(&self.before);
        let step = keys.advance(StepInput { is_loaded, ..self.step_input() })?;

        let name = purpose.secret(&self.snapshot.names.cluster);
        self.store(&name, self.secrets.get(&name)?, &keys.files(), SecretKind::Authority)?;
        if let Some((reason, note)) = step {
            self.update
                .writes
                .push(Write::event(reason, format!("the {} certificate authority {note}", purpose.name())));
        }
        Ok(step.map(|(reason, _)| reason))
    }

    /// Adds the write that gives a Secret these files, and returns the result. That write fails if the Secret has changed since
    /// it was read, so that no key is overwritten.
    fn store(
        &mut self,
        name: &str,
        found: Option<&Secret>,
        files: &Files,
        kind: SecretKind,
    ) -> Result<Secret> {
        let Snapshot { cluster, names, .. } = self.snapshot;
        let metadata = names.metadata(name.to_string());
        let mut secret =
            found.cloned().unwrap_or_else(|| Secret { metadata: metadata.clone(), ..Secret::default() });
        self.check_owner(&secret)?;

        // A certificate authority is kept as long as the volumes, so that clients also trust the cluster that adopts them.
        let is_authority = kind == SecretKind::Authority;
        let is_owned = !is_authority || cluster.spec.deletion_policy == DeletionPolicy::Delete;
        secret.metadata.owner_references = metadata.owner_references.filter(|_| is_owned);
        metadata::add(&mut secret.metadata, &cluster.spec.secret_metadata);
        if is_authority {
            metadata::protect(&mut secret.metadata);
        }
        secret.data = Some(
            files.iter().map(|(file, text)| (file.clone(), ByteString(text.clone().into_bytes()))).collect(),
        );

        match found {
            Some(found) if *found == secret => (),
            Some(_) => self.update.writes.push(Write::Replace(Target::of(&secret), json!(secret))),
            None => self.update.writes.push(Write::Create(Target::of(&secret), json!(secret))),
        }
        Ok(secret)
    }

    fn check_owner(&self, secret: &Secret) -> Result<()> {
        let is_ours = secret.labels().get(CLUSTER_LABEL) == Some(&self.snapshot.names.cluster)
            && secret.owner_references().iter().all(|owner| owner.kind == ChronikCluster::kind(&()));
        ensure!(
            is_ours,
            "Secret {} already exists, and does not belong to this cluster: rename the Secret or the cluster",
            secret.name_any()
        );
        Ok(())
    }

    fn is_requested(&self, annotation: &str) -> bool {
        self.snapshot.cluster.annotations().get(annotation).is_some_and(|value| value == "true")
    }

    fn step_input(&self) -> StepInput {
        let spec = &self.snapshot.cluster.spec;
        StepInput {
            now: self.snapshot.now,
            overlap: SignedDuration::from_secs(
                spec.certificates.unwrap_or_default().key_overlap_seconds.into(),
            ),
            renewal_requested: self.is_requested(RENEW),
            replacement_requested: self.is_requested(REPLACE_KEYS),
            is_loaded: false,
            is_paused: spec.paused,
        }
    }
}

/// The files of a Secret.
pub fn content(secret: Option<&Secret>) -> Files {
    let data = secret.into_iter().flat_map(|secret| secret.data.iter().flatten());
    data.map(|(file, bytes)| (file.clone(), String::from_utf8_lossy(&bytes.0).into_owned())).collect()
}
