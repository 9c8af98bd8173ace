//! Reads and writes the Secrets of a secured cluster, and makes sure that the brokers load them.
//!
//! The brokers mount one Secret with all their certificates and keys. Its revision is a hash that changes with any of its
//! files.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow, ensure};
use chronik_base_tls::{Role, Settings, Tls};
use futures::future::join_all;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::api::{Api, PostParams};
use kube::runtime::events::EventType;
use kube::{Resource, ResourceExt};
use serde_json::json;

use crate::broker::tls::OperatorTls;
use crate::certificates::{self, CA_CERTIFICATE, Purpose, brokers_secret, trust_secret};
use crate::cluster::apply;
use crate::cluster::blocker::Blocker;
use crate::cluster::desired::metadata;
use crate::cluster::names::{CLUSTER_LABEL, Names, RELOAD, RENEW, REPLACE_KEYS};
use crate::cluster::observed::facts::{Facts, PodFacts};
use crate::cluster::observed::fetch;
use crate::cluster::observed::peer_tls::{PeerTls, uses_operator_listener};
use crate::cluster::security::files;
use crate::cluster::security::files::{ADMIN, Files, issuer_file, listener_file};
use crate::cluster::security::keys::{KEY_TRUSTED, Keys, RENEWED, StepInput};
use crate::context::Context;
use crate::crd::ChronikCluster;
use crate::crd::cluster::{Authentication, DeletionPolicy, SecurityStatus};

/// How often a pod is touched while it has old files. The kubelet may learn of the pod's change before the Secret's.
const TOUCH_SECONDS: i64 = 5;

#[derive(Default)]
pub struct Outcome {
    /// `None` if the cluster is not secured.
    pub status: Option<SecurityStatus>,
    pub blocker: Option<Blocker>,
    /// The pods that have not loaded the newest files.
    pub behind: BTreeSet<String>,
}

/// Brings the Secrets up to date, and sets `facts.tls`. If the certificates are in use, this continues while a cluster
/// is paused or its spec is invalid, since they expire then, too.
///
/// A Secret that cannot be updated or used is reported as the `blocker` of the outcome. `Err` means that the brokers'
/// Secret could not be read, or that a pod could not be annotated.
pub async fn maintain(
    ctx: &Context,
    cluster: &ChronikCluster,
    names: &Names,
    facts: &mut Facts,
) -> Result<Outcome, kube::Error> {
    // Whether any pod or pod template has certificates, even if the spec no longer asks for them.
    let is_in_use = PeerTls::present(facts).any(PeerTls::is_on);
    if !is_in_use && (cluster.spec.paused || !cluster.spec.is_secured()) {
        return Ok(Outcome::default());
    }

    let mut secrets = Secrets {
        ctx,
        cluster,
        names,
        api: fetch::api(&ctx.client, names),
        now: Timestamp::now(),
        status: cluster.status.as_ref().and_then(|status| status.security.clone()).unwrap_or_default(),
        problems: Vec::new(),
    };
    let mut mounted = secrets.api.get_opt(&brokers_secret(&names.cluster)).await?;
    match secrets.update(facts, mounted.as_ref(), is_in_use).await {
        Ok(written) => mounted = Some(written),
        // The reconciliation continues even if Kubernetes refuses a Secret: new pods still need their addresses.
        Err(e) => secrets.problems.push(format!("{e:#}")),
    }

    // The operator calls the brokers with a certificate from the same Secret.
    let files = content(mounted.as_ref());
    match mounted.as_ref().map(OperatorTls::new).transpose() {
        Ok(tls) => facts.tls = tls.map(Arc::new),
        Err(why) => secrets.problems.push(why),
    }

    // A revision only counts as loaded when no pod is `behind`, that is, still has older files. The replacement of a
    // certificate authority's key waits for that before it takes its next step.
    let mut behind = BTreeSet::new();
    if facts.tls.is_some() && secrets.status.loaded_revision != files::revision(&files) {
        behind = secrets.deliver(facts, &files).await?;
        secrets.status.loaded_revision = files::revision(&files).filter(|_| behind.is_empty());
    }

    // `key_replacement` describes the next step of such a replacement. The pods that delay it are added to that text.
    let Secrets { mut status, problems, .. } = secrets;
    if let Some(step) = status.key_replacement.as_mut().filter(|_| problems.is_empty() && !behind.is_empty())
    {
        let pods: Vec<&str> = behind.iter().map(String::as_str).collect();
        *step += &format!("; waiting for {}", pods.join(", "));
    }
    // The `.pem` files hold the certificates that have a private key here, as opposed to those that are only trusted.
    let own = files.iter().filter(|(file, _)| file.ends_with(".pem"));
    status.certificates_expire_at = own.filter_map(|(_, text)| certificates::expiry(text)).min().map(Time);
    // TLS between brokers is turned on in stages, and the status shows the lowest stage of any pod or pod template.
    status.peer_tls = PeerTls::present(facts).min().unwrap_or(PeerTls::Required).name().to_string();
    status.uses_operator_listener = uses_operator_listener(cluster, facts);

    let blocker =
        (!problems.is_empty()).then(|| Blocker { reason: "SecretUnusable", message: problems.join("; ") });
    Ok(Outcome { status: Some(status), blocker, behind })
}

struct Secrets<'a> {
    ctx: &'a Context,
    cluster: &'a ChronikCluster,
    names: &'a Names,
    api: Api<Secret>,
    now: Timestamp,
    status: SecurityStatus,
    problems: Vec<String>,
}

/// A certificate authority, and the Secret that it was read from.
struct Stored {
    purpose: Purpose,
    secret: Option<Secret>,
    keys: Keys,
}

/// What a Secret holds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SecretKind {
    /// The keys of a certificate authority, which cannot be generated again.
    Authority,
    /// Files that are derived from those keys, or copied from the user's Secrets.
    Derived,
}

impl Secrets<'_> {
    /// Returns the brokers' Secret. It is written last, so that they never use a key that is not stored and published.
    async fn update(&mut self, facts: &Facts, mounted: Option<&Secret>, is_in_use: bool) -> Result<Secret> {
        let Secrets { cluster, names, now, .. } = *self;
        let before = &content(mounted);

        // Read both authorities before either changes. Otherwise, if one is unusable, a request would be applied to the
        // other again and again.
        let mut of_cluster = self.authority(Purpose::Cluster, before, is_in_use).await?;
        let mut of_clients = self.authority(Purpose::Clients, before, is_in_use).await?;
        let steps =
            [self.advance(&mut of_cluster, before).await?, self.advance(&mut of_clients, before).await?];
        let cluster_keys = &of_cluster.keys;
        let clients_keys = &of_clients.keys;
        self.clear_served_requests(&steps).await?;
        self.status.key_replacement =
            cluster_keys.next_step(self.step_input()).or(clients_keys.next_step(self.step_input()));

        let name = trust_secret(&names.cluster);
        let trust = Files::from([(CA_CERTIFICATE.into(), cluster_keys.trust())]);
        self.write(&name, self.read(&name).await?.as_ref(), &trust, SecretKind::Derived).await?;

        let given = self.provided_files(before).await;
        let files = files::Input { cluster, names, facts, cluster_keys, clients_keys, before, now }
            .complete(given)?;
        let name = brokers_secret(&names.cluster);
        let written = self.write(&name, mounted, &files, SecretKind::Derived).await?;

        let changed: Vec<&str> = files
            .iter()
            .filter(|(file, text)| before.get(*file) != Some(text))
            .map(|(file, _)| file.as_str())
            .collect();
        if !changed.is_empty() {
            self.event("CertificatesUpdated", format!("updated in Secret {name}: {}", changed.join(", ")))
                .await;
        }
        Ok(written)
    }

    /// Removes the annotations that have requested one of these steps. A request stays until its step has been taken.
    async fn clear_served_requests(&self, steps: &[Option<&'static str>]) -> Result<()> {
        let mut removals = serde_json::Map::new();
        for (request, step) in [(RENEW, RENEWED), (REPLACE_KEYS, KEY_TRUSTED)] {
            if self.is_requested(request) && steps.contains(&Some(step)) {
                removals.insert(request.to_string(), serde_json::Value::Null);
            }
        }

        if !removals.is_empty() {
            let clusters: Api<ChronikCluster> = fetch::api(&self.ctx.client, self.names);
            let uid = self.cluster.uid().unwrap_or_default();
            apply::annotate(&clusters, &self.names.cluster, &uid, removals.into()).await?;
        }
        Ok(())
    }

    /// Reads the keys of a certificate authority. One that is in use is only replaced on request: clients would not trust
    /// the new one.
    async fn authority(&self, purpose: Purpose, mounted: &Files, is_in_use: bool) -> Result<Stored> {
        let name = purpose.secret(&self.names.cluster);
        let found = self.read(&name).await?;
        let trusted = mounted.get(&purpose.file());

        let keys = match &found {
            Some(secret) => {
                self.check_owner(secret)?;
                let unusable = |e| anyhow!("Secret {name} cannot be used: {e:#}; restore or delete it");
                Keys::read(&content(Some(secret))).map_err(unusable)?
            }
            None if is_in_use => {
                ensure!(
                    self.is_requested(REPLACE_KEYS),
                    "Secret {name} is missing, so no certificate is renewed: restore it, \
                     or get new keys by annotating the cluster with {REPLACE_KEYS}=true"
                );
                Keys { old: trusted.cloned().unwrap_or_default(), ..Keys::default() }
            }
            None => Keys::default(),
        };
        Ok(Stored { purpose, secret: found, keys })
    }

    /// Takes the step of a certificate authority that is due, stores its keys, and returns the reason of the Event.
    async fn advance(&self, authority: &mut Stored, mounted: &Files) -> Result<Option<&'static str>> {
        let Stored { purpose, secret, keys } = authority;
        let is_loaded = mounted.get(&purpose.file()) == Some(&keys.trust())
            && self.status.loaded_revision == files::revision(mounted);
        let step = keys.advance(StepInput { is_loaded, ..self.step_input() })?;

        self.write(
            &purpose.secret(&self.names.cluster),
            secret.as_ref(),
            &keys.files(),
            SecretKind::Authority,
        )
        .await?;
        if let Some((reason, note)) = step {
            self.event(reason, format!("the {} certificate authority {note}", purpose.name())).await;
        }
        Ok(step.map(|(reason, _)| reason))
    }

    /// The files from the user's Secrets. They are copied, so that an invalid or deleted Secret cannot prevent a broker from
    /// starting.
    async fn provided_files(&mut self, before: &Files) -> Files {
        let mut files = Files::new();
        for listener in &self.cluster.spec.listeners {
            let own = listener.tls.as_ref().and_then(|tls| tls.secret_name.as_ref());
            let issuer = listener.authentication.as_ref().and_then(Authentication::issuer_secret);
            for (name, file, role) in
                [(own, listener_file(listener), Role::Server), (issuer, issuer_file(listener), Role::Client)]
            {
                let Some(name) = name else { continue };
                let trust_file = (role == Role::Server).then(|| certificates::provided_trust_file(listener));

                match self.read(name).await.and_then(|found| Ok((checked(found.as_ref(), role)?, found))) {
                    Ok((text, found)) => {
                        let trust =
                            found.as_ref().and_then(|secret| certificates::text(secret, CA_CERTIFICATE));
                        files.insert(file, text);
                        files.extend(trust_file.map(|file| (file, trust.unwrap_or_default().to_string())));
                    }
                    Err(e) => {
                        self.problems.push(format!(
                            "listener {} cannot use Secret {name}: {e:#}; create or correct it, \
                             or name another one",
                            listener.name
                        ));
                        // The brokers keep the last copy that worked.
                        let kept = |file: String| before.get(&file).cloned().map(|text| (file, text));
                        files.extend([file].into_iter().chain(trust_file).filter_map(kept));
                    }
                }
            }
        }
        files
    }

    /// Returns the pods that have not loaded these files, and annotates them: that makes the kubelet update the files now,
    /// not in a minute.
    async fn deliver(&self, facts: &Facts, files: &Files) -> Result<BTreeSet<String>, kube::Error> {
        let wanted = files.get(ADMIN).and_then(|text| certificates::der(text));
        let has_files = |pod: PodFacts| pod.peer_tls.is_on() && pod.node.is_some() && !pod.terminating;
        let pods: Vec<&Pod> = facts.pods.values().filter(|pod| has_files(PodFacts::of(pod))).collect();
        let served = join_all(
            pods.iter().map(|pod| async { fetch::admin(&self.ctx.metrics, pod, facts)?.certificate().await }),
        )
        .await;

        let revision = files::revision(files).unwrap_or_default();
        let api = fetch::api::<Pod>(&self.ctx.client, self.names);
        let mut behind = BTreeSet::new();
        for (pod, served) in pods.iter().zip(served) {
            if served == wanted {
                continue;
            }

            // A container may be down for a long time, so its pod is annotated only once per revision.
            let period = if PodFacts::of(pod).not_running.is_some() {
                0
            } else {
                self.now.as_second() / TOUCH_SECONDS
            };
            let mark = format!("{revision}-{period}");
            if pod.annotations().get(RELOAD) != Some(&mark) {
                apply::annotate(&api, &pod.name_any(), &pod.uid().unwrap_or_default(), json!({RELOAD: mark}))
                    .await?;
            }
            behind.insert(pod.name_any());
        }
        Ok(behind)
    }

    async fn read(&self, name: &str) -> Result<Option<Secret>> {
        self.api
            .get_opt(name)
            .await
            .map_err(|e| anyhow!("cannot read Secret {name}: {}", apply::error_message(&e)))
    }

    /// Fails if the Secret has changed since it was read, so that no key is overwritten.
    async fn write(
        &self,
        name: &str,
        found: Option<&Secret>,
        files: &Files,
        kind: SecretKind,
    ) -> Result<Secret> {
        let metadata = self.names.metadata(name.to_string());
        let mut secret =
            found.cloned().unwrap_or_else(|| Secret { metadata: metadata.clone(), ..Secret::default() });
        self.check_owner(&secret)?;

        // A certificate authority is kept as long as the volumes, so that clients also trust the cluster that adopts them.
        let is_authority = kind == SecretKind::Authority;
        let is_owned = !is_authority || self.cluster.spec.deletion_policy == DeletionPolicy::Delete;
        secret.metadata.owner_references = metadata.owner_references.filter(|_| is_owned);
        metadata::add(&mut secret.metadata, &self.cluster.spec.secret_metadata);
        if is_authority {
            metadata::protect(&mut secret.metadata);
        }
        secret.data = Some(
            files.iter().map(|(file, text)| (file.clone(), ByteString(text.clone().into_bytes()))).collect(),
        );

        let written = match found {
            Some(found) if *found == secret => Ok(secret),
            Some(_) => self.api.replace(name, &PostParams::default(), &secret).await,
            None => self.api.create(&PostParams::default(), &secret).await,
        };
        written.map_err(|e| anyhow!("cannot write Secret {name}: {}", apply::error_message(&e)))
    }

    fn check_owner(&self, secret: &Secret) -> Result<()> {
        let is_ours = secret.labels().get(CLUSTER_LABEL) == Some(&self.names.cluster)
            && secret.owner_references().iter().all(|owner| owner.kind == ChronikCluster::kind(&()));
        ensure!(
            is_ours,
            "Secret {} already exists, and does not belong to this cluster: rename the Secret or the cluster",
            secret.name_any()
        );
        Ok(())
    }

    fn is_requested(&self, annotation: &str) -> bool {
        self.cluster.annotations().get(annotation).is_some_and(|value| value == "true")
    }

    fn step_input(&self) -> StepInput {
        let spec = &self.cluster.spec;
        StepInput {
            now: self.now,
            overlap: SignedDuration::from_secs(
                spec.certificates.unwrap_or_default().key_overlap_seconds.into(),
            ),
            renewal_requested: self.is_requested(RENEW),
            replacement_requested: self.is_requested(REPLACE_KEYS),
            is_loaded: false,
            is_paused: spec.paused,
        }
    }

    async fn event(&self, reason: &str, note: String) {
        self.ctx.event(&self.cluster.object_ref(&()), EventType::Normal, reason, note).await;
    }
}

fn content(secret: Option<&Secret>) -> Files {
    let data = secret.into_iter().flat_map(|secret| secret.data.iter().flatten());
    data.map(|(file, bytes)| (file.clone(), String::from_utf8_lossy(&bytes.0).into_owned())).collect()
}

/// The PEM text of a Secret, if a broker can load it: certificate and key for a server, certificate authorities for a client.
pub(crate) fn checked(secret: Option<&Secret>, role: Role) -> Result<String> {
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
