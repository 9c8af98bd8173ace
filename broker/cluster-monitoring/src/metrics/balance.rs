//! What balancing advises, and what it has moved. Only the active controller has values.

use chronik_logic_data::balance::{BalancePlan, Goal};
use chronik_store_disk::metrics::Labels;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub struct BalanceMetrics {
    advised_moves: Gauge,
    advice_waiting_seconds: Gauge,
    stalled_moves: Gauge,
    unmet_goals: Family<Labels, Gauge>,
    pub moves: Counter,
    pub moved_bytes: Counter,
    pub leader_changes: Counter,
}

impl BalanceMetrics {
    pub(super) fn register(registry: &mut Registry) -> BalanceMetrics {
        let all = BalanceMetrics::default();
        registry.register(
            "balance_advised_moves",
            "Partitions that balancing advises to change",
            all.advised_moves.clone(),
        );
        registry.register(
            "balance_advice_waiting_seconds",
            "How long advised moves have been waiting",
            all.advice_waiting_seconds.clone(),
        );
        registry.register(
            "balance_stalled_moves",
            "Reassignments that make no progress",
            all.stalled_moves.clone(),
        );
        registry.register(
            "balance_unmet_goals",
            "1 for a goal that balancing cannot meet",
            all.unmet_goals.clone(),
        );

        registry.register("balance_moves", "Moves of replicas that balancing has started", all.moves.clone());
        registry.register(
            "balance_moved_bytes",
            "The sizes of the replicas that balancing has moved",
            all.moved_bytes.clone(),
        );
        registry.register(
            "balance_leader_changes",
            "Preferred leaders that balancing has changed",
            all.leader_changes.clone(),
        );

        // Creates the series of each goal.
        all.show(None);
        all
    }

    pub fn show(&self, advice: Option<&BalancePlan>) {
        self.advised_moves.set(advice.map_or(0, |advice| advice.move_count as i64));
        self.advice_waiting_seconds.set(advice.map_or(0, |advice| advice.waiting_seconds as i64));
        self.stalled_moves.set(advice.map_or(0, |advice| advice.stalled as i64));
        for goal in Goal::ALL {
            let is_unmet = advice.is_some_and(|advice| advice.unmet_goals.contains(&goal));
            self.unmet_goals.get_or_create(&vec![("goal", goal.name().to_string())]).set(i64::from(is_unmet));
        }
    }
}
