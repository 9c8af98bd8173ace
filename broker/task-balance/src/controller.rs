//! The active controller collects the brokers' reports, keeps its advice current, and with `chronik.balance=auto` follows it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use chronik_base_clock::steady_ms;
use chronik_base_protocol::ids::BrokerId;
use chronik_base_threads::lock;
use chronik_cluster_peer::message::balance::{BalanceRequest, BalanceResponse};
use chronik_logic_controller::{
    Balancer, ControllerError, ManualPartitions, balance_interval_ms, requested_plan, stalled_moves,
    start_moves, why_replicas_do_not_fit, with_throttle,
};
use chronik_logic_data::balance::{BalancePlan, PlannedMove, Usage};
use chronik_logic_data::metadata::MetadataImage;
use chronik_logic_data::metadata::config::{BalanceMode, settings};
use chronik_logic_data::units::readable;
use futures::future::join_all;
use tokio::task::spawn_blocking;

use super::{Balance, REPORT_LIMIT, unavailable};

/// How often a broker checks whether it is the active controller, and a round is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// While the controller has moves to make, rounds are this many times as frequent, so that the next ones start soon.
const BUSY_SPEED_UP: i64 = 6;
/// Reports and plans take at most about this fraction of the time.
const DUTY_DIVISOR: i64 = 5;
/// Reports of this age serve a request, so that callers that poll cause few of them.
const FRESH_MS: i64 = 1000;
/// The most moves in the advice that is kept for the status page.
const ADVICE_MOVES_MAX: usize = 100;

#[derive(Default)]
pub struct State {
    /// Until when the reports count as fresh. Held while they are collected.
    fresh_until_ms: tokio::sync::Mutex<Option<i64>>,
    advice: Mutex<Option<BalancePlan>>,
    /// Held while a requested plan is made, so that many requests take one thread.
    planning: Arc<tokio::sync::Mutex<()>>,
}

/// What the loop keeps during one term as the active controller.
struct Term {
    number: u64,
    balancer: Balancer,
    last_round: Option<Round>,
}

struct Round {
    image: Arc<MetadataImage>,
    began_ms: i64,
    ended_ms: i64,
    pace: Pace,
}

/// How soon a round should be followed by the next.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pace {
    Normal,
    /// It has left moves to make.
    Busy,
}

impl Round {
    fn is_next_due(&self, image: &MetadataImage, now_ms: i64) -> bool {
        let mode = settings::BALANCE;
        let is_outdated = image.brokers() != self.image.brokers() || mode.get(image) != mode.get(&self.image);
        let pause_ms = if is_outdated {
            FRESH_MS.min(balance_interval_ms(image))
        } else if self.pace == Pace::Busy {
            balance_interval_ms(image) / BUSY_SPEED_UP
        } else {
            balance_interval_ms(image)
        };
        now_ms - self.ended_ms >= pause_ms.max(DUTY_DIVISOR * (self.ended_ms - self.began_ms))
    }
}

impl Balance {
    /// Does the active controller's part whenever this broker is that. Runs until it is dropped.
    pub async fn run(self: Arc<Self>) {
        let mut term: Option<Term> = None;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let image = self.metadata.image();
            let is_useful = image.brokers().len() > 1;
            let leading = self.metadata.leading_term().filter(|_| is_useful);

            // What was measured and planned in another term is out of date.
            if term.as_ref().map(|term| term.number) != leading {
                self.metadata.set_usage(Usage::of([]));
                self.publish(None);
                term = leading.map(|number| Term { number, balancer: Balancer::default(), last_round: None });
            }

            let began_ms = steady_ms();
            if let Some(term) = &mut term
                && term.last_round.as_ref().is_none_or(|last| last.is_next_due(&image, began_ms))
            {
                let pace = self.round(&mut term.balancer).await;
                term.last_round = Some(Round { image, began_ms, ended_ms: steady_ms(), pace });
            }
        }
    }

    /// Collects the reports, renews the advice, and with `auto` starts its first moves.
    async fn round(self: &Arc<Self>, kept: &mut Balancer) -> Pace {
        // Also with `off`: new partitions and decommissions use the reports.
        let image = self.collect().await;
        let mode = settings::BALANCE.get(&image);
        if mode == BalanceMode::Off {
            *kept = Balancer::default();
            // People and the operator still start moves.
            let stalled = spawn_blocking(move || stalled_moves(&image)).await.unwrap_or(0);
            self.publish(Some(BalancePlan { mode: "off".to_string(), stalled, ..BalancePlan::default() }));
            return Pace::Normal;
        }

        // Planning may take long, so the balancer goes to a thread that may block, and comes back with the result.
        let mut balancer = std::mem::take(kept);
        let planned_on = image.clone();
        let is_auto = mode == BalanceMode::Auto;
        let planned = spawn_blocking(move || {
            let advice = balancer.advise(&planned_on, steady_ms());
            let is_due = is_auto && advice.move_count > 0;
            let moves = if is_due { balancer.next_moves(&planned_on, steady_ms()) } else { Vec::new() };
            (balancer, advice, moves)
        });
        let Ok((balancer, advice, moves)) = planned.await else { return Pace::Normal };
        *kept = balancer;

        let pace = if is_auto && advice.move_count > 0 { Pace::Busy } else { Pace::Normal };
        self.publish(Some(advice));

        if !moves.is_empty() {
            match self.metadata.change(|now| start_moves(now, &image, &moves)).await {
                Ok(started) => {
                    kept.started(&image, &started, steady_ms());
                    self.log_started(&started);
                }
                Err(e) => tracing::info!("balancing cannot start its moves now: {}", e.message),
            }
        }
        pace
    }

    fn publish(&self, mut advice: Option<BalancePlan>) {
        self.metrics.show(advice.as_ref());
        if let Some(advice) = &mut advice {
            advice.moves.truncate(ADVICE_MOVES_MAX);
        }
        *lock(&self.controller.advice) = advice;
    }

    fn log_started(&self, started: &[PlannedMove]) {
        let ids = |ids: &[BrokerId]| ids.iter().map(BrokerId::to_string).collect::<Vec<_>>().join(",");
        let mut reorders = 0;
        for one @ PlannedMove { topic, partition, from, to, bytes_to_copy, goal } in started {
            let from = ids(from);
            let to = ids(to);
            let goal = goal.name();
            if one.is_withdrawal() {
                tracing::warn!(
                    goal,
                    "balancing withdraws the move of {topic}-{partition}, whose target is gone or full. \
                     It stays on the brokers {to}"
                );
            } else if one.adds_replicas() {
                let size = readable(*bytes_to_copy);
                tracing::info!(
                    goal,
                    "balancing moves {topic}-{partition} ({size}) from the brokers {from} to {to}"
                );
                self.metrics.moves.inc();
                self.metrics.moved_bytes.inc_by(*bytes_to_copy);
            } else {
                reorders += 1;
            }
        }

        if reorders > 0 {
            tracing::info!(partitions = reorders, "balancing changes preferred leaders");
            self.metrics.leader_changes.inc_by(reorders);
        }
    }

    /// Asks the running brokers for their reports, unless these are fresh. Returns the image with them.
    async fn collect(self: &Arc<Self>) -> Arc<MetadataImage> {
        let mut fresh_until_ms = self.controller.fresh_until_ms.lock().await;
        let image = self.metadata.image_with_usage();
        let began_ms = steady_ms();
        let running: Vec<BrokerId> = image
            .brokers()
            .values()
            .filter(|broker| broker.is_active())
            .map(|broker| broker.broker_id)
            .collect();
        let is_complete = running.iter().all(|id| image.usage().has_report(*id));
        if is_complete && fresh_until_ms.is_some_and(|until_ms| began_ms < until_ms) {
            return image;
        }

        let report = |id: BrokerId| async move {
            match self.call(id, BalanceRequest::Load, REPORT_LIMIT).await {
                Ok(BalanceResponse::Load(report)) => Some((id, report)),
                _ => None,
            }
        };
        let reports = join_all(running.into_iter().map(report)).await;
        if let Ok(usage) = spawn_blocking(move || Usage::of(reports.into_iter().flatten())).await {
            self.metadata.set_usage(usage);
        }

        // Reports that took long to collect serve for longer.
        let fresh_ms = FRESH_MS
            .min(balance_interval_ms(&image) / BUSY_SPEED_UP)
            .max(DUTY_DIVISOR * (steady_ms() - began_ms));
        *fresh_until_ms = Some(began_ms + fresh_ms);
        self.metadata.image_with_usage()
    }

    fn require_controller(&self) -> Result<(), ControllerError> {
        self.metadata
            .leading_term()
            .map(drop)
            .ok_or_else(|| unavailable("This broker is not the active controller"))
    }

    /// The advice of the last round; `None` before the first, and for a single broker. With `off`, it only counts the
    /// stalled moves.
    pub(super) fn advice(&self) -> Result<Option<BalancePlan>, ControllerError> {
        self.require_controller().map(|()| lock(&self.controller.advice).clone())
    }

    /// Calls `decide` with the current metadata and fresh reports, on a thread that may block.
    async fn with_reports<T: Send + 'static>(
        self: &Arc<Self>,
        decide: impl FnOnce(&MetadataImage) -> T + Send + 'static,
    ) -> Result<T, ControllerError> {
        self.require_controller()?;
        let turn = self.controller.planning.clone().lock_owned().await;
        let image = self.collect().await;
        let deciding = spawn_blocking(move || {
            let decided = decide(&image);
            // The thread holds the lock, since it continues if the caller stops waiting.
            drop(turn);
            decided
        });
        deciding.await.map_err(unavailable)
    }

    pub(super) async fn plan(
        self: &Arc<Self>,
        includes_manual: bool,
        throttle: Option<u64>,
    ) -> Result<BalancePlan, ControllerError> {
        let manual = if includes_manual { ManualPartitions::Included } else { ManualPartitions::Excluded };
        let plan = move |image: &MetadataImage| match throttle {
            Some(throttle) => Ok(requested_plan(&with_throttle(image, throttle)?, manual)),
            None => Ok(requested_plan(image, manual)),
        };
        self.with_reports(plan).await?
    }

    pub(super) async fn shortage(
        self: &Arc<Self>,
        leaving: BrokerId,
    ) -> Result<Option<String>, ControllerError> {
        self.with_reports(move |image| why_replicas_do_not_fit(image, leaving)).await
    }
}
