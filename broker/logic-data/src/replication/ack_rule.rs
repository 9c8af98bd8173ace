//! Decides which [`AckRule`] a leader uses for `acks=all`, and when it asks the controller to record another one (ADR 0012).
//!
//! Elections depend on the recorded rule. So a weaker one is used only after it is recorded, and a stronger one is
//! recorded only after the ISR has flushed what was acknowledged before.

use chronik_base_protocol::ids::{Offset, PartitionEpoch};

use crate::log::PartitionLog;
use crate::metadata::{AckRule, PartitionImage};
use crate::reports::AckChange;

#[derive(Clone, Debug)]
pub(super) struct AckRules {
    wanted: AckRule,
    recorded: AckRule,
    has_former: bool,
    partition_epoch: PartitionEpoch,
    /// Below this offset, records were acknowledged before the last change of the partition, or of the wanted rule.
    changed_at: Offset,
}

impl AckRules {
    /// For a new leader, whose predecessor may have acknowledged all of `log`.
    pub fn new(partition: &PartitionImage, log: &PartitionLog) -> AckRules {
        AckRules {
            wanted: AckRule::Durable,
            recorded: partition.early_acks.rule,
            has_former: !partition.early_acks.former.is_empty(),
            partition_epoch: partition.partition_epoch,
            changed_at: log.log_end(),
        }
    }

    pub fn update(&mut self, wanted: AckRule, partition: &PartitionImage, log: &PartitionLog) {
        if (wanted, partition.partition_epoch) != (self.wanted, self.partition_epoch) {
            let changed_at = self.changed_at.max(log.acknowledged_end());
            *self = AckRules { wanted, changed_at, ..AckRules::new(partition, log) };
        }
    }

    /// The strongest of the wanted, recorded and proposed rules: a proposal may be recorded before the leader learns of it.
    pub fn in_effect(&self, proposed: Option<AckChange>) -> AckRule {
        self.wanted.min(self.recorded).min(proposed.map_or(self.wanted, |change| change.rule))
    }

    /// Whether there is something to record, as soon as the ISR has flushed enough.
    pub fn is_unsettled(&self) -> bool {
        self.wanted != self.recorded || self.has_former
    }

    /// What to propose, if the whole ISR has flushed up to `flushed`.
    pub fn change(&self, flushed: Offset, log: &PartitionLog) -> Option<AckChange> {
        let are_committed = log.high_watermark() >= self.changed_at;
        // Otherwise the ELR is lost. Only a stronger rule is worth that: it may need fewer replicas in sync, and lets a
        // reassignment finish.
        let is_due = self.is_unsettled() && (are_committed || self.wanted < self.recorded);
        (is_due && flushed >= self.changed_at).then_some(AckChange { rule: self.wanted, are_committed })
    }
}
