//! A replica that leads after an unclean election or an accepted loss may lack the markers of its open transactions. It asks their coordinators
//! before it accepts any record, since a later marker of the same producer would decide them wrongly (ADR 0021).

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_base_protocol::record_batch::EndMarker;
use chronik_base_threads::BoxFuture;
use chronik_logic_data::log::{Hidden, NotAborted, Transactor};

use super::Assignment;
use crate::partition::{Partition, State};

/// The transaction coordinators of the cluster.
pub trait Coordinators: Send + Sync {
    /// Those of the producers of which a coordinator knows that they have aborted nothing, in a partition of `topic`.
    ///
    /// # Errors
    /// If a coordinator that might know one of them does not answer.
    fn not_aborted(
        self: Arc<Self>,
        topic: Arc<str>,
        partition: i32,
        producers: Vec<Transactor>,
    ) -> BoxFuture<'static, Result<BTreeMap<Transactor, NotAborted>, String>>;
}

/// What the coordinators have answered in the current leader epoch. `None` for a transaction that may have been aborted.
pub(super) type Answers = BTreeMap<Transactor, Option<NotAborted>>;

impl Assignment {
    /// The transactions about which this replica has to ask before it leads.
    pub(super) fn to_inquire(&self, state: &State) -> Vec<Transactor> {
        let is_elected =
            self.image.leader == self.queues.me && state.log.leading() != Some(self.image.leader_epoch);
        let lost_in = self.image.unclean_epoch.filter(|_| is_elected);
        let open = lost_in.map(|epoch| state.log.transactions_from_before(epoch)).unwrap_or_default();
        let transactors = open.into_iter().map(|(abort, _)| (abort.producer_id, abort.producer_epoch));
        transactors.filter(|transactor| !self.answers.contains_key(transactor)).collect()
    }

    /// Appends the markers for the answers. To be called under the lock that makes this replica the leader.
    pub(super) fn end_inquired_transactions(&mut self, partition: &Partition, state: &mut State) {
        let is_leading = state.log.leading() == Some(self.image.leader_epoch);
        let Some(epoch) = self.image.unclean_epoch.filter(|_| is_leading && !self.answers.is_empty()) else {
            return;
        };

        let answers = std::mem::take(&mut self.answers);
        let mut markers = Vec::new();
        for (abort, start) in state.log.transactions_from_before(epoch) {
            match answers.get(&(abort.producer_id, abort.producer_epoch)) {
                Some(Some(NotAborted::Committed)) => markers.push(EndMarker { commit: true, ..abort }),
                Some(None) => {
                    let hidden =
                        Hidden { producer_id: abort.producer_id, offsets: start..state.log.log_end() };
                    tracing::warn!(partition = partition.name(), "{hidden}");
                    markers.push(abort);
                }
                Some(Some(NotAborted::Open)) | None => {}
            }
        }
        partition.appender().append_markers(state, markers);
    }
}

/// Asks the coordinators, if the partition waits for that, and lets it lead.
pub async fn inquire_pending(partition: &Partition, coordinators: Arc<dyn Coordinators>) {
    let pending =
        |assignment: &Assignment| (assignment.image.leader_epoch, assignment.to_inquire(&partition.state()));
    let Some((epoch, producers)) = partition.assignment().as_ref().map(pending) else { return };
    if producers.is_empty() {
        return;
    }
    let asked =
        coordinators.not_aborted(partition.topic.clone(), partition.id.partition, producers.clone()).await;

    let mut assignment = partition.assignment();
    let Some(assignment) = assignment.as_mut().filter(|now| now.image.leader_epoch == epoch) else { return };
    match asked {
        Ok(known) => {
            assignment
                .answers
                .extend(producers.into_iter().map(|producer| (producer, known.get(&producer).copied())));
            partition.replication().take_role(assignment);
        }
        Err(why) => {
            tracing::warn!(
                partition = partition.name(),
                "cannot lead yet: transaction markers may be lost, and their coordinator does not answer: {why}"
            );
            assignment.queues.inquiries.add_later(partition.id);
        }
    }
}
