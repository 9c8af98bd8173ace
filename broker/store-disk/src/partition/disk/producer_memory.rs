//! Counts the idempotent producers of all partitions against their budget.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use chronik_base_threads::lock;
use chronik_logic_data::log::{ProducerBudget, ProducerCounts, TooManyProducers};

use crate::metrics::ProducerMetrics;

pub struct ProducerMemory {
    pub budget: ProducerBudget,
    /// The gauge of known producers is also the count that decisions use.
    pub metrics: ProducerMetrics,
    /// A partition has come near its own limit since idle producers were last forgotten.
    has_crowded_partition: AtomicBool,
    refusal: Mutex<Option<TooManyProducers>>,
}

impl ProducerMemory {
    pub fn new(budget: ProducerBudget, metrics: ProducerMetrics) -> ProducerMemory {
        ProducerMemory {
            budget,
            metrics,
            has_crowded_partition: AtomicBool::new(false),
            refusal: Mutex::default(),
        }
    }

    #[inline]
    pub(crate) fn counts(&self, in_partition: usize) -> ProducerCounts {
        ProducerCounts { on_broker: self.metrics.known.get().max(0) as usize, in_partition }
    }

    /// Notes that the number of producers in a partition has changed.
    pub(in crate::partition) fn update(&self, before: usize, after: usize) {
        self.metrics.known.inc_by(after as i64 - before as i64);
        if self.budget.is_nearly_full(ProducerCounts { on_broker: 0, in_partition: after }) {
            self.has_crowded_partition.store(true, Ordering::Relaxed);
        }
    }

    pub(in crate::partition) fn note_refusal(&self, why: TooManyProducers) {
        self.metrics.refused.inc();
        self.has_crowded_partition.fetch_or(why == TooManyProducers::InPartition, Ordering::Relaxed);
        *lock(&self.refusal) = Some(why);
    }

    /// The reason of the last refusal since the previous call, for the log.
    pub fn take_refusal(&self) -> Option<TooManyProducers> {
        lock(&self.refusal).take()
    }

    pub(crate) fn clear_crowded_partition(&self) {
        self.has_crowded_partition.store(false, Ordering::Relaxed);
    }

    /// Whether the broker or one of its partitions will soon have to refuse new producers.
    pub fn is_nearly_full(&self) -> bool {
        self.budget.is_nearly_full(self.counts(0)) || self.has_crowded_partition.load(Ordering::Relaxed)
    }

    pub fn is_above_hard_limit(&self) -> bool {
        self.budget.is_above_hard_limit(self.counts(0).on_broker)
    }
}
