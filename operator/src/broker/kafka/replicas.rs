//! Plans, begins and watches moves of replicas.

use chronik_client::{Move, Placement, Plan};

use super::{CHANGE_TIMEOUT, Kafka, KafkaError, READ_TIMEOUT, SURVEY_TIMEOUT, call};

impl Kafka {
    /// The moves that spread all replicas and preferred leaders evenly, and give the named topics at least that many replicas, as
    /// far as there are brokers. Moves in progress count as done. All brokers must be running.
    pub async fn plan_spread(&mut self, internal_factors: &[(&str, usize)]) -> Result<Vec<Move>, KafkaError> {
        let placement = self.placement().await?;
        match placement.stopped.first() {
            Some(id) => Err(KafkaError::Unreachable(format!("broker {id} is not running"))),
            None => Ok(new_moves(placement.spread(internal_factors))),
        }
    }

    /// Begins moves. If one is rejected, the others have begun.
    pub async fn reassign(&mut self, moves: &[Move]) -> Result<(), KafkaError> {
        if moves.is_empty() {
            return Ok(());
        }
        call(&self.metrics, "reassign", CHANGE_TIMEOUT, self.client.reassign(moves)).await
    }

    /// How many partitions are being moved, and the bytes that are left to copy.
    pub async fn moving(&mut self) -> Result<(usize, u64), KafkaError> {
        let moving =
            call(&self.metrics, "reassignments", SURVEY_TIMEOUT, self.client.left_to_copy(|_| true)).await?;
        Ok((moving.len(), moving.iter().map(|(_, bytes)| bytes).sum()))
    }

    /// The topic with the most replicas once the moves in progress are complete; a user's topic if several have as many.
    pub async fn widest_topic(&mut self) -> Result<Option<(String, usize)>, KafkaError> {
        let partitions = call(&self.metrics, "metadata", READ_TIMEOUT, self.client.placed(None)).await?;
        let widest = partitions.into_iter().map(|p| (p.replicas.len(), !p.is_internal, p.topic)).max();
        Ok(widest.map(|(factor, _, topic)| (topic, factor)))
    }

    async fn placement(&mut self) -> Result<Placement, KafkaError> {
        call(&self.metrics, "placement", SURVEY_TIMEOUT, self.client.placement()).await
    }
}

/// The moves of a plan that have not begun yet, those of internal topics first.
fn new_moves(mut plan: Plan<'_>) -> Vec<Move> {
    plan.sort_by_key(|(p, _)| !p.is_internal);
    plan.iter().filter(|(p, target)| p.replicas != *target).map(|(p, target)| p.move_to(target)).collect()
}
