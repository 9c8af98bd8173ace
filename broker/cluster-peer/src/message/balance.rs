//! What brokers ask each other for balancing.

use chronik_base_protocol::ids::BrokerId;
use chronik_logic_data::balance::{BalancePlan, LoadReport};
use serde::{Deserialize, Serialize};

/// All but `Load` are for the active controller.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum BalanceRequest {
    Load,
    /// The advice that the controller has, without planning.
    Advice,
    /// A new plan, on fresh reports.
    Plan {
        includes_manual: bool,
        /// The throttle to plan with instead of the cluster's, in bytes per second.
        #[serde(default)]
        throttle: Option<u64>,
    },
    /// Why the replicas of this broker do not fit on the others, on fresh reports.
    Shortage(BrokerId),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum BalanceResponse {
    Load(LoadReport),
    Advice(Option<BalancePlan>),
    Plan(BalancePlan),
    Shortage(Option<String>),
}
