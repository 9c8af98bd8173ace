//! Releases the answers and effects of a slot's steps once their records are committed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use chronik_logic_coordinators::coordinator::Subject;
use chronik_logic_data::simulated_bug;
use chronik_store_disk::partition::waiting::Confirmation;
use kafka_protocol::error::ResponseError;
use tokio::sync::mpsc;

use super::machine::AnswerSender;
use super::uncommitted::Uncommitted;
use super::{Machine, Setup, Term};

/// The answers and effects of a step, which are released when its append and all earlier ones are committed.
pub struct Release<M: Machine> {
    pub committed: Option<Confirmation>,
    pub changed: Vec<Subject>,
    /// The deadline until which the step's requests wait for other replicas.
    pub until: Instant,
    pub answers: Vec<(AnswerSender<M::Answer>, M::Answer)>,
    pub effects: Vec<M::Effect>,
}

impl<M: Machine> Release<M> {
    /// Waits until it is known whether the step's records are committed.
    async fn is_committed(&mut self) -> bool {
        simulated_bug!(AnswerBeforeDurable => return true);
        match &mut self.committed {
            Some(committed) => committed.await.is_ok(),
            None => true,
        }
    }

    fn waits_for_others(&self) -> bool {
        self.committed.as_ref().is_some_and(Confirmation::waits_for_others)
    }

    fn refuse(&mut self, error: ResponseError) {
        for (sender, _) in self.answers.drain(..) {
            // Fails if the request was cancelled.
            let _ = sender.send(Err(error));
        }
    }
}

/// Releases answers and effects in the order of steps, when their records are committed. Effects follow from what is in the
/// log, so they are carried out even if the slot was closed meanwhile, or the answer came too late. A step whose records were
/// not committed takes all later ones with it: they were decided on a state that the log does not have.
pub async fn release_in_order<M: Machine>(
    term: Term,
    setup: Arc<Setup<M>>,
    uncommitted: Arc<Uncommitted>,
    mut released: mpsc::UnboundedReceiver<Release<M>>,
) {
    // The steps that are not committed yet. The first `late` of them have timed out, and their requests were refused.
    let mut steps: VecDeque<Release<M>> = VecDeque::new();
    let mut late = 0;
    let mut are_all_committed = true;

    loop {
        let next_late = steps.get(late).map(|step| step.until);
        let Some(first) = steps.front_mut() else {
            match released.recv().await {
                Some(step) => steps.push_back(step),
                None => return,
            }
            continue;
        };

        // Only a wait for other replicas times out. The clients of such a step try again, while the step stays in the queue.
        let waits_for_others = first.waits_for_others();
        let too_long = tokio::time::sleep_until(next_late.unwrap_or_else(Instant::now).into());
        tokio::select! {
            biased;
            is_committed = first.is_committed() => {
                are_all_committed &= is_committed;
                late = late.saturating_sub(1);
                let Some(mut step) = steps.pop_front() else { continue };
                if !are_all_committed {
                    // If the log has failed, the broker is shutting down. The error is Kafka's for a storage error.
                    step.refuse(ResponseError::NotCoordinator);
                    continue;
                }

                uncommitted.remove(step.changed);
                for (sender, answer) in step.answers {
                    let _ = sender.send(Ok(answer));
                }
                for effect in step.effects {
                    (setup.effects)(term, effect);
                }
            }
            () = too_long, if waits_for_others && next_late.is_some() => {
                steps[late].refuse(ResponseError::CoordinatorNotAvailable);
                late += 1;
            }
            // Later steps have later deadlines, so another is needed only when all in the queue have timed out.
            Some(step) = released.recv(), if next_late.is_none() => steps.push_back(step),
        }
    }
}
