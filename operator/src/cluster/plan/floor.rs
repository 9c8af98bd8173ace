//! Raises the feature level of a cluster to the floor, which its brokers need before they can be upgraded one by one.

use chronik_logic_data::feature_level::FLOOR_LEVEL;

use super::{Action, Decision, Input};
use crate::crd::cluster::{OperationKind, Step};

/// The level is raised even if no new image waits for it, since lower levels have known bugs. An obstacle is reported only if it
/// delays a new image.
pub fn decide(input: &Input<'_>) -> Decision {
    let (Some(floor), Some(first)) = (&input.floor, input.brokers.first()) else { return Decision::Nothing };
    let unready = input.brokers.iter().find(|broker| broker.member.is_some() && !broker.is_ready());

    let (step, why) = match (&floor.obstacle, unready) {
        (Ok(Some(obstacle)), _) => (Step::Blocked, obstacle.clone()),
        (Err(why), _) => (Step::Pending, why.clone()),
        (Ok(None), Some(broker)) => (Step::Pending, format!("broker {} is not ready", broker.id)),
        (Ok(None), None) => {
            return input.act(
                OperationKind::Roll,
                first.id,
                Step::Pending,
                Action::RaiseFeatureLevel(FLOOR_LEVEL),
            );
        }
    };
    if !floor.keeps_image {
        return Decision::Nothing;
    }

    let why =
        format!("the brokers keep their image until the cluster has feature level {FLOOR_LEVEL}, but {why}");
    input.wait(OperationKind::Roll, first.id, step, vec![why])
}
