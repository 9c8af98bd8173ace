//! Migrates a cluster whose feature level is below the floor, in one decision.

use chronik_logic_data::feature_level::{FLOOR_LEVEL, SAFE_DEFAULTS_LEVEL};
use chronik_logic_data::metadata::config::UNCLEAN_ELECTION;
use chronik_logic_data::metadata::{ConfigResource, MetadataImage, MetadataRecord};

use crate::topics::growth::wanted_at_upgrade;

/// The records that raise the cluster to [`FLOOR_LEVEL`], and the topics on which they disable unclean elections. Both are empty
/// if the cluster has that level already.
///
/// Below [`SAFE_DEFAULTS_LEVEL`], `unclean.leader.election.enable=true` had no effect. A migration that nobody has asked for must
/// not allow a topic to lose records, so it sets that to false on each topic. It changes no other setting.
pub fn migrate(image: &MetadataImage) -> (Vec<MetadataRecord>, Vec<String>) {
    if image.feature_level() >= FLOOR_LEVEL {
        return (Vec::new(), Vec::new());
    }

    let mut records = vec![MetadataRecord::FeatureLevel { level: FLOOR_LEVEL }];
    if image.feature_level() >= SAFE_DEFAULTS_LEVEL {
        return (records, Vec::new());
    }

    let unclean = image.topics().filter(|topic| topic.config.unclean_election);
    let names: Vec<String> = unclean.map(|topic| topic.name.to_string()).collect();
    records.extend(names.iter().map(|name| MetadataRecord::Config {
        resource: ConfigResource::Topic(name.clone()),
        name: UNCLEAN_ELECTION.to_string(),
        value: Some("false".to_string()),
    }));
    records.extend(wanted_at_upgrade(image));
    (records, names)
}

#[cfg(test)]
mod tests {
    use kafka_protocol::error::ResponseError;

    use super::*;
    use crate::testing::{apply, founded_at, ids, registration, topic, with_setting, with_topics};
    use crate::{BrokerRequest, decide};

    #[test]
    fn unclean_elections_stay_as_they_were() {
        for (level, had_effect) in [(1, false), (SAFE_DEFAULTS_LEVEL - 1, false), (SAFE_DEFAULTS_LEVEL, true)]
        {
            let image =
                with_topics(&founded_at(level, &[(1, None)]), &[topic("inherits", 1), topic("safe", 1)]);
            let image = with_setting(&image, ConfigResource::BrokerDefault, UNCLEAN_ELECTION, "true");
            let image = with_setting(&image, ConfigResource::Topic("safe".into()), UNCLEAN_ELECTION, "false");

            let (records, names) = migrate(&image);
            assert_eq!(names, if had_effect { vec![] } else { vec!["inherits"] });
            let migrated = apply(&image, &records);
            assert_eq!(migrated.feature_level(), FLOOR_LEVEL);
            assert_eq!(migrated.topic("inherits").unwrap().config.unclean_election, had_effect);
            assert_eq!(migrate(&migrated), (vec![], vec![]));
        }
    }

    #[test]
    fn no_broker_registers_before_the_migration() {
        let old = founded_at(FLOOR_LEVEL - 1, &[(1, None)]);
        let register = BrokerRequest::Register(Box::new(registration(2)));
        assert_eq!(decide(&old, &register, &mut ids(1)).unwrap_err().code, ResponseError::NotController);
        decide(&old, &BrokerRequest::CatchUp, &mut ids(1)).unwrap();
        decide(&apply(&old, &migrate(&old).0), &register, &mut ids(1)).unwrap();
    }
}
