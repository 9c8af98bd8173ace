//! Asks the brokers whether they would start with the new configuration, and Kubernetes whether it would create the new pods. A
//! working configuration is never replaced by one that is certain to fail.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::ResourceExt;
use serde_json::json;

use crate::cluster::build::Objects;
use crate::cluster::desired::storage;
use crate::cluster::execute::contains;
use crate::cluster::interface::{Brokers, Kubernetes};
use crate::cluster::names::without_config_file;
use crate::cluster::observed::facts::{Facts, PodFacts};
use crate::cluster::observed::replacement;
use crate::cluster::plan::ConfigVerdict;
use crate::cluster::security;
use crate::cluster::snapshot::Snapshot;

/// What is known about the objects of the spec before they are applied.
#[derive(Default)]
pub struct Checked {
    /// The hash of the configuration that was checked.
    pub config_hash: String,
    pub config_verdict: ConfigVerdict,
    /// Why Kubernetes would not create the next pods of some brokers.
    pub refused: BTreeMap<i32, String>,
    /// Whether a pod template would change although Kubernetes refuses its pods.
    pub template_withheld: bool,
    pub volumes: storage::Plan,
}

impl Checked {
    /// Whether to leave ConfigMap and StatefulSets as they are: if the new configuration is invalid or, while a broker
    /// serves, if it could not be checked, or Kubernetes would not create a pod of a changed template. Otherwise a
    /// broker that restarts by itself, or whose node is drained, would not come back.
    pub fn withholds_config(&self, snapshot: &Snapshot) -> bool {
        match &self.config_verdict {
            ConfigVerdict::Invalid(_) => true,
            ConfigVerdict::Unknown(_) => snapshot.has_ready_broker(),
            ConfigVerdict::NotNeeded | ConfigVerdict::Valid => {
                self.template_withheld && snapshot.has_ready_broker()
            }
        }
    }
}

pub async fn run(
    kubernetes: &impl Kubernetes,
    brokers: &impl Brokers,
    snapshot: &Snapshot,
    objects: &Objects,
) -> Result<Checked, kube::Error> {
    let Snapshot { cluster, names, facts, .. } = snapshot;
    let config_verdict = check_config(brokers, snapshot, objects).await;
    let sets = &objects.stateful_sets;
    let refused = replacement::refusals(kubernetes, cluster, names, facts, sets).await?;
    Ok(Checked {
        config_hash: objects.config_hash.clone(),
        config_verdict,
        template_withheld: !refused.is_empty() && !sets.iter().all(|set| has_template(facts, set)),
        refused,
        volumes: storage::plan(cluster, names, facts),
    })
}

/// Whether a StatefulSet already has the wanted pod template.
fn has_template(facts: &Facts, wanted: &StatefulSet) -> bool {
    let template = |set: &StatefulSet| Some(json!(set.spec.as_ref()?.template));
    let live = facts.stateful_sets.get(&wanted.name_any()).and_then(template);
    live.zip(template(wanted)).is_some_and(|(live, wanted)| contains(&live, &wanted))
}

/// If any broker runs with another configuration, asks a broker with the wanted image whether it would start with the new one.
async fn check_config(brokers: &impl Brokers, snapshot: &Snapshot, objects: &Objects) -> ConfigVerdict {
    let facts = &snapshot.facts;
    let mut pods: Vec<_> = facts.pods.values().map(|pod| (pod, PodFacts::of(pod))).collect();
    pods.sort_by_key(|(_, pod)| !pod.ready);
    let outdated = pods.iter().any(|(_, pod)| pod.config_hash.as_ref() != Some(&objects.config_hash));
    if !outdated && facts.applied_config() == Some(objects.config.as_str()) {
        return ConfigVerdict::NotNeeded;
    }

    let config = match security::settings::without_files(&objects.config) {
        Ok(config) => config,
        Err(e) => return ConfigVerdict::Unknown(format!("{e:#}")),
    };

    let mut verdict = ConfigVerdict::NotNeeded;
    for (pod, found) in &pods {
        // A broker that is still starting cannot answer, and must not prevent a corrected configuration from reaching
        // the others.
        let is_behind = !found.ready && snapshot.has_ready_broker();
        if found.image != Some(snapshot.image()) || found.terminating || is_behind {
            continue;
        }

        let Some(endpoint) = facts.endpoint(pod) else { continue };
        verdict = match brokers.check_config(&endpoint, &config).await {
            Ok(answer) if answer.valid => return ConfigVerdict::Valid,
            Ok(answer) => {
                return ConfigVerdict::Invalid(
                    answer.errors.iter().map(|e| without_config_file(e)).collect(),
                );
            }
            Err(e) => ConfigVerdict::Unknown(e.to_string()),
        };
    }
    verdict
}
