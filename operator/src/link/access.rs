//! What the brokers need to reach a source: a file with its client properties, and a rule that admits them past its
//! NetworkPolicy.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Pod, Secret};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::{Api, Resource, ResourceExt};
use serde_json::{Value, json};

use super::Failure;
use super::source::Source;
use crate::cluster::names::{LINKS_DIR, Names};
use crate::context::{Context, merge_params, scoped};
use crate::crd::{ChronikCluster, ChronikLink, FIELD_MANAGER};
use crate::dependent::{Reason, Verdict};

/// On pods: changed so that the kubelet updates the files now, and not within a minute.
const RELOAD: &str = "chronik.io/reload-link-sources";
/// On a NetworkPolicy: the link that it is for.
const LINK: &str = "chronik.io/link";

pub struct Access<'a> {
    ctx: &'a Context,
    names: Names,
    link: String,
}

impl<'a> Access<'a> {
    pub fn new(ctx: &'a Context, cluster: &ChronikCluster, object: &ChronikLink) -> Access<'a> {
        Access { ctx, names: Names::of(cluster, &ctx.options.cluster_domain), link: object.name_any() }
    }

    /// Returns the path of the client properties, if the source needs any.
    pub async fn grant(&self, source: &Source, pods: &[Pod]) -> Result<Option<String>, Failure> {
        self.set_policy(self.policy(source).await?).await?;
        // Brokers may use an old file until the link is defined without it.
        let Some(properties) = &source.properties else { return Ok(None) };

        if self.set_file(Some(ByteString(properties.clone()))).await? {
            self.trigger_reload(pods).await?;
        }
        Ok(Some(self.path()))
    }

    pub async fn revoke(&self) -> Result<(), Failure> {
        self.set_policy(None).await?;
        self.set_file(None).await.map(drop)
    }

    /// Whether a refusal says that a broker does not have the file yet.
    pub fn is_file_missing(&self, refusal: &str) -> bool {
        refusal.contains(&self.path()) && refusal.contains("(os error 2)")
    }

    pub async fn trigger_reload(&self, pods: &[Pod]) -> Result<Verdict, kube::Error> {
        let api = self.api::<Pod>();
        let patch = json!({"metadata": {"annotations": {RELOAD: Timestamp::now().to_string()}}});
        for pod in pods {
            match api.patch_metadata(&pod.name_any(), &merge_params(), &Patch::Merge(&patch)).await {
                // The next pod starts with the new files.
                Err(kube::Error::Api(status)) if status.is_not_found() => (),
                patched => _ = patched?,
            }
        }
        Ok(Verdict::new(
            Reason::Applying,
            "waiting until the source's Secret is mounted in the brokers' pods",
        ))
    }

    fn api<K: Resource<Scope = kube::core::NamespaceResourceScope, DynamicType = ()>>(&self) -> Api<K> {
        scoped(&self.ctx.client, Some(&self.names.namespace))
    }

    fn key(&self) -> String {
        format!("{}.properties", self.link)
    }

    fn path(&self) -> String {
        format!("{LINKS_DIR}/{}", self.key())
    }

    /// Sets or removes this link's file in the shared Secret, and returns whether it has changed. The other keys belong to
    /// other links.
    async fn set_file(&self, content: Option<ByteString>) -> Result<bool, Failure> {
        let api = self.api::<Secret>();
        let name = self.names.link_sources();
        let key = self.key();
        let stored = api.get_opt(&name).await?;
        if stored.as_ref().and_then(|secret| secret.data.as_ref()?.get(&key)) == content.as_ref() {
            return Ok(false);
        }

        let metadata = self.names.metadata(name.clone());
        let Some(stored) = stored else {
            let secret =
                Secret { metadata, data: content.map(|file| [(key, file)].into()), ..Secret::default() };
            api.create(&Default::default(), &secret).await?;
            return Ok(true);
        };

        let is_ours =
            self.names.selector().iter().all(|(label, value)| stored.labels().get(label) == Some(value));
        if !is_ours {
            // The operator has written nothing there, so a deletion has nothing to wait for.
            if content.is_none() {
                return Ok(false);
            }
            let why =
                format!("the Secret {name} was not made by the operator, which needs that name. Rename it");
            return Err(Verdict::new(Reason::SecretTaken, why).into());
        }

        let patch =
            json!({"metadata": {"ownerReferences": metadata.owner_references}, "data": {key: content}});
        api.patch(&name, &merge_params(), &Patch::Merge(patch)).await?;
        Ok(true)
    }

    fn policy_name(&self) -> String {
        format!("{}-link", self.link)
    }

    /// The NetworkPolicy that lets this cluster's brokers reach the source. `None` if no policy of the operator blocks them.
    async fn policy(&self, source: &Source) -> Result<Option<Value>, kube::Error> {
        let closed =
            source.cluster.as_ref().filter(|(_, listener)| !listener.network_policy_peers.is_empty());
        let Some((cluster, listener)) = closed else { return Ok(None) };
        let source = Names::of(cluster, &self.names.domain);
        let Some(own) = self.api::<NetworkPolicy>().get_opt(&source.brokers()).await? else {
            return Ok(None);
        };
        Ok(Some(json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            // Alone, this policy would close all other ports. So it must not outlive the source's own policy.
            "metadata": {"name": self.policy_name(), "annotations": {LINK: self.link}, "ownerReferences": [own.owner_ref(&())]},
            "spec": {
                "podSelector": {"matchLabels": source.selector()},
                "policyTypes": ["Ingress"],
                "ingress": [{
                    "from": [{"podSelector": {"matchLabels": self.names.selector()}}],
                    "ports": [{"port": listener.port, "protocol": "TCP"}],
                }],
            },
        })))
    }

    async fn set_policy(&self, wanted: Option<Value>) -> Result<(), Failure> {
        let api = self.api::<NetworkPolicy>();
        let name = self.policy_name();
        let is_own =
            api.get_opt(&name).await?.map(|stored| stored.annotations().get(LINK) == Some(&self.link));
        match (wanted, is_own) {
            (Some(_), Some(false)) => {
                let why = format!(
                    "the NetworkPolicy {name} was not made by the operator, which needs that name. Rename it"
                );
                return Err(Verdict::new(Reason::Conflict, why).into());
            }
            (Some(policy), _) => drop(
                api.patch(&name, &PatchParams::apply(FIELD_MANAGER).force(), &Patch::Apply(policy)).await?,
            ),
            (None, Some(true)) => drop(api.delete(&name, &Default::default()).await?),
            (None, _) => {}
        }
        Ok(())
    }
}
