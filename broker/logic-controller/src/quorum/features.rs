//! Raises the cluster's feature level, which decides what may be written to the metadata log and sent between brokers.
//!
//! A new version keeps the level of the previous release at first, so that each broker can go back to that release. The active
//! controller raises the level after a waiting time, or an administrator does so at once. It is never lowered.

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::metadata::config::settings::FEATURE_LEVEL_WAIT_MS;
use chronik_logic_data::metadata::{MetadataImage, MetadataRecord};
use chronik_logic_data::simulated_bug;
use kafka_protocol::error::ResponseError;

use crate::ControllerError;

/// Raises the level. `supported` returns the newest level of another broker, if that is running.
///
/// # Errors
/// If the level is lower than the current one, or if a registered broker is not known to support it.
pub fn raise_level(
    image: &MetadataImage,
    level: u16,
    supported: impl Fn(BrokerId) -> Option<u16>,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let refuse = |why: String| Err(ControllerError::new(ResponseError::InvalidUpdateVersion, why));
    let current = image.feature_level();
    if level == current {
        return Ok(Vec::new());
    }
    if level < current {
        return refuse(format!("The cluster has feature level {current}, and a level cannot be lowered."));
    }

    for (id, newest) in newest_levels(image, supported) {
        match newest {
            Some(newest) if newest >= level => {}
            Some(newest) => {
                return refuse(format!("Broker {id} supports only up to level {newest}. Upgrade it first."));
            }
            None => {
                return refuse(format!(
                    "Broker {id} sends no heartbeats, so its version is unknown. Start it, or unregister it."
                ));
            }
        }
    }
    Ok(vec![MetadataRecord::FeatureLevel { level }])
}

/// The newest level that each registered broker supports; `None` if it is not running.
fn newest_levels(
    image: &MetadataImage,
    supported: impl Fn(BrokerId) -> Option<u16>,
) -> impl Iterator<Item = (BrokerId, Option<u16>)> {
    let local = image.local();
    let newest =
        move |id: BrokerId| if id == local.broker_id { Some(local.newest_level()) } else { supported(id) };
    image.brokers().keys().map(move |id| (*id, newest(*id)))
}

/// Measures for how long all brokers have supported the newest level. The active controller has one for each of its terms.
#[derive(Debug, Default)]
pub struct LevelTimer {
    /// When all brokers were first seen to support the level, by a monotonic clock.
    since_ms: Option<i64>,
}

impl LevelTimer {
    /// The record that raises the level to this broker's newest one, once `chronik.feature.level.wait.ms` has passed.
    /// `supported` is as for [`raise_level`].
    ///
    /// A broker with an older version restarts the wait. A broker that is not running only delays the record until it is back:
    /// otherwise a cluster whose brokers are restarted daily would never get the new level.
    pub fn raise_if_due(
        &mut self,
        image: &MetadataImage,
        supported: impl Fn(BrokerId) -> Option<u16>,
        now_ms: i64,
    ) -> Option<MetadataRecord> {
        let level = image.local().newest_level();
        if image.feature_level() >= level {
            return None;
        }

        let mut levels: Vec<Option<u16>> =
            newest_levels(image, supported).map(|(_, newest)| newest).collect();
        simulated_bug!(LevelRaisedForOlderBroker => levels.retain(|newest| *newest >= Some(level)));
        if levels.iter().flatten().any(|newest| *newest < level) {
            self.since_ms = None;
            return None;
        }
        if levels.contains(&None) {
            return None;
        }

        let waited_ms = now_ms - *self.since_ms.get_or_insert(now_ms);
        // A negative wait holds the level.
        let is_due = (0..=waited_ms).contains(&FEATURE_LEVEL_WAIT_MS.get(image));
        is_due.then_some(MetadataRecord::FeatureLevel { level })
    }
}

#[cfg(test)]
mod tests {
    use chronik_logic_data::feature_level::{FEATURE_LEVEL, FLOOR_LEVEL};
    use chronik_logic_data::metadata::ConfigResource;
    use chronik_logic_data::metadata::config::LEVEL_WAIT;

    use super::*;
    use crate::require_level;
    use crate::testing::{apply, founded_at, with_setting};

    const DAY_MS: i64 = 24 * 3_600_000;
    const NEW: Option<u16> = Some(FEATURE_LEVEL);
    const OLD: Option<u16> = Some(FLOOR_LEVEL);

    fn at_the_floor() -> MetadataImage {
        founded_at(FLOOR_LEVEL, &[(1, None), (2, None)])
    }

    /// The first of these times at which the level is raised. Each has the level that broker 2 supports then.
    fn raised_at(image: &MetadataImage, observations: &[(i64, Option<u16>)]) -> Option<i64> {
        let mut timer = LevelTimer::default();
        let mut due = observations
            .iter()
            .filter(|(now_ms, level)| timer.raise_if_due(image, |_| *level, *now_ms).is_some());
        due.next().map(|(now_ms, _)| *now_ms)
    }

    #[test]
    fn a_level_needs_all_brokers_and_is_never_lowered() {
        let image = at_the_floor();
        for (level, supported, words) in [
            (FEATURE_LEVEL, OLD, "Broker 2 supports only up to level"),
            (FEATURE_LEVEL, None, "Broker 2 sends no heartbeats"),
            (FEATURE_LEVEL + 1, Some(99), "Broker 1 supports only"),
            (FLOOR_LEVEL - 1, NEW, "cannot be lowered"),
        ] {
            let e = raise_level(&image, level, |_| supported).unwrap_err();
            assert!(e.message.contains(words), "{e}");
        }
        assert_eq!(raise_level(&image, FLOOR_LEVEL, |_| None), Ok(Vec::new()));
        assert!(
            require_level(&image, FEATURE_LEVEL, "It")
                .unwrap_err()
                .message
                .contains("chronik cluster upgrade")
        );
        let raised = apply(&image, &raise_level(&image, FEATURE_LEVEL, |_| NEW).unwrap());
        assert_eq!(require_level(&raised, FEATURE_LEVEL, "It"), Ok(()));
        assert_eq!(raised_at(&raised, &[(0, NEW), (DAY_MS, NEW)]), None);
    }

    #[test]
    fn the_level_rises_a_day_after_the_last_broker_was_upgraded() {
        let observations = [(0, OLD), (5, None), (7, NEW), (DAY_MS + 6, NEW), (DAY_MS + 7, NEW)];
        assert_eq!(raised_at(&at_the_floor(), &observations), Some(DAY_MS + 7));
    }

    #[test]
    fn going_back_restarts_the_day_and_a_restart_does_not() {
        let end = [(DAY_MS, None), (DAY_MS + 1, NEW), (DAY_MS + 9, NEW)];
        for (in_between, expected) in [(OLD, DAY_MS + 9), (None, DAY_MS + 1)] {
            let observations = [[(0, NEW), (8, in_between), (9, NEW)], end].concat();
            assert_eq!(raised_at(&at_the_floor(), &observations), Some(expected));
        }
    }

    #[test]
    fn a_held_level_stays() {
        let held = with_setting(&at_the_floor(), ConfigResource::BrokerDefault, LEVEL_WAIT, "-1");
        assert_eq!(raised_at(&held, &[(0, NEW), (100 * DAY_MS, NEW)]), None);
    }
}
