//! This release runs beside older brokers only from the floor of feature levels on (ADR 0025). Below it, the brokers keep their
//! image until the operator has raised the level. A single broker needs none of this: it migrates its cluster when it starts.

use chronik_logic_data::feature_level::{FLOOR_LEVEL, PREVIOUS_RELEASE};

use crate::cluster::names::{self, Names};
use crate::cluster::observed::facts::{Facts, PodFacts};
use crate::crd::ChronikCluster;

/// The cluster's feature level, if it has several brokers and is below the floor.
pub fn level_below_floor(facts: &Facts) -> Option<u16> {
    let view = facts.view().filter(|view| view.brokers.len() > 1)?;
    Some(view.feature_level).filter(|level| *level < FLOOR_LEVEL)
}

/// The newest feature level that all responding brokers support.
pub fn supported_level(facts: &Facts) -> Option<u16> {
    let identities = facts.answers.values().filter_map(|answers| answers.identity.as_ref());
    identities.map(|identity| identity.supported_feature_level).min()
}

/// The image that the brokers keep instead of `wanted`, until the cluster has reached the floor.
pub fn kept_image(cluster: &ChronikCluster, names: &Names, facts: &Facts, wanted: &str) -> Option<String> {
    level_below_floor(facts)?;

    // Brokers that cannot reach the floor have to be upgraded to the previous release first, which the user does by `spec.image`.
    if supported_level(facts)? < FLOOR_LEVEL && cluster.spec.image.is_some() {
        return None;
    }

    let running = names::brokers(cluster).into_iter().filter_map(|(id, pool)| {
        let identity = facts.answers.get(&id)?.identity.as_ref()?;
        let image = PodFacts::of(facts.pods.get(&names.pod(&pool.name, id))?).image?;
        Some((identity.supported_feature_level, image))
    });
    let running: Vec<(u16, String)> = running.collect();
    // An image with which a broker responds at this level is not too new for it.
    if running.iter().any(|(_, image)| image == wanted) {
        return None;
    }
    running.into_iter().max().map(|(_, image)| image)
}

/// Why the spec or the brokers' version keeps the operator from raising the level to the floor.
pub fn obstacle(cluster: &ChronikCluster, facts: &Facts) -> Option<String> {
    if let Some(level) = supported_level(facts).filter(|level| *level < FLOOR_LEVEL) {
        return Some(format!(
            "the brokers support only feature level {level}. Set spec.image to the image of {PREVIOUS_RELEASE} first, \
             and remove it when they have restarted"
        ));
    }
    cluster.spec.hold_feature_level.then(|| "spec.holdFeatureLevel holds the level".to_string())
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;
    use crate::broker::admin::{Cluster, ClusterBroker};
    use crate::cluster::build::tests::small;

    /// Brokers at this feature level. Each supports the given level, and runs the image that is named after it.
    pub fn brokers_supporting(feature_level: u16, supported: &[u16]) -> Facts {
        let mut facts = Facts::default();
        let brokers = vec![ClusterBroker::default(); supported.len()];
        for (id, level) in (0..).zip(supported) {
            let answers = facts.answers.entry(id).or_default();
            answers.identity.get_or_insert_default().supported_feature_level = *level;
            answers.cluster = Some(Cluster { feature_level, brokers: brokers.clone(), ..Cluster::default() });
            let pod = json!({"metadata": {"annotations": {names::IMAGE: format!("level-{level}")}}});
            facts.pods.insert(format!("demo-main-{id}"), serde_json::from_value(pod).unwrap());
        }
        facts
    }

    fn kept(level: u16, supported: &[u16], spec_image: Option<&str>) -> Option<String> {
        let mut cluster = small();
        cluster.spec.pools[0].replicas = supported.len() as i32;
        cluster.spec.image = spec_image.map(str::to_string);
        let names = Names::of(&cluster, "cluster.local");
        kept_image(&cluster, &names, &brokers_supporting(level, supported), spec_image.unwrap_or("default"))
    }

    #[test]
    fn several_brokers_keep_their_image_until_the_floor() {
        for spec_image in [None, Some("new")] {
            assert_eq!(kept(13, &[14, 14, 14], spec_image).as_deref(), Some("level-14"));
            assert_eq!(kept(FLOOR_LEVEL, &[14, 14, 14], spec_image), None);
            assert_eq!(kept(13, &[14], spec_image), None, "a single broker migrates by itself");
        }
    }

    #[test]
    fn brokers_that_cannot_reach_the_floor_change_their_image_only_on_request() {
        assert_eq!(kept(13, &[13, 13, 13], None).as_deref(), Some("level-13"));
        let why = obstacle(&small(), &brokers_supporting(13, &[13, 13, 13])).unwrap();
        assert!(why.contains("spec.image") && why.contains(PREVIOUS_RELEASE), "{why}");

        for supported in [[13, 13, 13], [14, 13, 13], [14, 14, 14]] {
            assert_eq!(kept(13, &supported, Some("level-14")), None);
        }
    }
}
