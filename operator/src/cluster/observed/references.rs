//! Whether the Secrets and ConfigMaps exist that a pod cannot start without. Kubernetes creates such a pod nevertheless.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ConfigMap, KeyToPath, PodSpec, Secret};
use kube::Error;

use crate::certificates::brokers_secret;
use crate::cluster::interface::Kubernetes;
use crate::cluster::names::Names;

/// How the result of [`why_missing`] begins.
pub const NEEDS: &str = "it needs ";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    ConfigMap,
    Secret,
}

/// An object, and the keys that it has to have.
type Reference<'a> = (Kind, &'a str, Vec<&'a str>);

/// The first object or key that a pod needs and that is missing, with the remedy.
pub async fn why_missing(
    kubernetes: &impl Kubernetes,
    names: &Names,
    pod: &PodSpec,
) -> Result<Option<String>, Error> {
    // The operator creates these itself. A CSI driver may create a Secret only when a pod mounts its volume.
    let own = [names.config(), names.token(), brokers_secret(&names.cluster)];
    let has_csi_volume = pod.volumes.iter().flatten().any(|volume| volume.csi.is_some());

    for (kind, name, keys) in required(pod) {
        if own.iter().any(|own| own == name) || (kind == Kind::Secret && has_csi_volume) {
            continue;
        }
        let found = match keys_of(kubernetes, kind, name).await {
            Err(Error::Api(status)) if status.is_forbidden() => continue,
            found => found?,
        };
        let missing = match found {
            None => Some(format!("{kind:?} {name}")),
            Some(found) => keys
                .iter()
                .find(|key| !found.contains(**key))
                .map(|key| format!("the key {key} of {kind:?} {name}")),
        };
        if let Some(missing) = missing {
            return Ok(Some(format!(
                "{NEEDS}{missing}, which does not exist; create that, or correct the spec"
            )));
        }
    }
    Ok(None)
}

/// `None` if the object does not exist.
async fn keys_of(
    kubernetes: &impl Kubernetes,
    kind: Kind,
    name: &str,
) -> Result<Option<BTreeSet<String>>, Error> {
    Ok(match kind {
        Kind::Secret => kubernetes
            .get::<Secret>(name)
            .await?
            .map(|found| found.data.unwrap_or_default().into_keys().collect()),
        Kind::ConfigMap => kubernetes.get::<ConfigMap>(name).await?.map(|found| {
            let texts = found.data.unwrap_or_default().into_keys();
            texts.chain(found.binary_data.unwrap_or_default().into_keys()).collect()
        }),
    })
}

/// What the volumes and the environments of all containers refer to, unless it is optional.
fn required(pod: &PodSpec) -> BTreeSet<Reference<'_>> {
    let mut all: Vec<(Reference<'_>, Option<bool>)> = Vec::new();
    for volume in pod.volumes.iter().flatten() {
        if let Some(of) = &volume.secret {
            all.extend(
                of.secret_name.as_deref().map(|name| ((Kind::Secret, name, keys(&of.items)), of.optional)),
            );
        }
        all.extend(
            volume.config_map.iter().map(|of| ((Kind::ConfigMap, &*of.name, keys(&of.items)), of.optional)),
        );
        for source in volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten()) {
            all.extend(
                source.secret.iter().map(|of| ((Kind::Secret, &*of.name, keys(&of.items)), of.optional)),
            );
            all.extend(
                source
                    .config_map
                    .iter()
                    .map(|of| ((Kind::ConfigMap, &*of.name, keys(&of.items)), of.optional)),
            );
        }
    }

    for container in pod.containers.iter().chain(pod.init_containers.iter().flatten()) {
        for source in container.env_from.iter().flatten() {
            all.extend(
                source.secret_ref.iter().map(|of| ((Kind::Secret, &*of.name, Vec::new()), of.optional)),
            );
            all.extend(
                source
                    .config_map_ref
                    .iter()
                    .map(|of| ((Kind::ConfigMap, &*of.name, Vec::new()), of.optional)),
            );
        }
        for source in container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref()) {
            all.extend(
                source
                    .secret_key_ref
                    .iter()
                    .map(|of| ((Kind::Secret, &*of.name, vec![&*of.key]), of.optional)),
            );
            all.extend(
                source
                    .config_map_key_ref
                    .iter()
                    .map(|of| ((Kind::ConfigMap, &*of.name, vec![&*of.key]), of.optional)),
            );
        }
    }
    all.into_iter().filter(|(_, optional)| *optional != Some(true)).map(|(reference, _)| reference).collect()
}

fn keys(items: &Option<Vec<KeyToPath>>) -> Vec<&str> {
    items.iter().flatten().map(|item| item.key.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn volumes_and_environments_of_all_containers_count_unless_they_are_optional() {
        let pod: PodSpec = from_value(json!({
            "volumes": [
                {"name": "a", "secret": {"secretName": "a", "items": [{"key": "k", "path": "p"}]}},
                {"name": "b", "projected": {"sources": [{"configMap": {"name": "b"}}]}},
                {"name": "c", "configMap": {"name": "c", "optional": true}},
            ],
            "containers": [{"name": "broker", "envFrom": [{"secretRef": {"name": "d"}}]}],
            "initContainers": [{"name": "agent", "env": [{"name": "E", "valueFrom": {"configMapKeyRef": {"name": "e", "key": "k"}}}]}],
        }))
        .unwrap();
        let expected = [
            (Kind::ConfigMap, "b", vec![]),
            (Kind::ConfigMap, "e", vec!["k"]),
            (Kind::Secret, "a", vec!["k"]),
            (Kind::Secret, "d", vec![]),
        ];
        assert_eq!(required(&pod), expected.into());
    }
}
