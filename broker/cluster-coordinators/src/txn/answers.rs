//! Answers the [batches](super::batches) of other brokers. Each request begins when it arrives, and is answered when it can be,
//! by the next answer to a batch.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chronik_base_protocol::ids::{BrokerId, Uuid};
use chronik_base_threads::{BoxFuture, lock};
use chronik_cluster_peer::message::transactions::{
    TransactionAnswer, TransactionAnswers, TransactionBatch, TransactionRequest,
};
use tokio::task::{JoinSet, yield_now};
use tokio::time::timeout;

use super::remote::Unanswered;

/// How long a batch waits for an answer to any request. New ones collect meanwhile.
const WAIT_MAX: Duration = Duration::from_millis(50);

/// The requests of another broker that are not answered yet.
#[derive(Default)]
struct Session {
    id: Uuid,
    begun: JoinSet<(u64, TransactionAnswer)>,
}

#[derive(Default)]
pub struct Sessions(Mutex<HashMap<BrokerId, Arc<tokio::sync::Mutex<Session>>>>);

impl Sessions {
    /// Begins all requests of a batch, then waits until at least one of the session is answered, but not for long.
    ///
    /// # Errors
    /// When answers were lost. The other broker has to ask again.
    pub async fn answer(
        &self,
        from: BrokerId,
        batch: TransactionBatch,
        begin: impl Fn(TransactionRequest) -> BoxFuture<'static, TransactionAnswer>,
    ) -> Result<TransactionAnswers, Unanswered> {
        let session = lock(&self.0).entry(from).or_default().clone();
        let mut session = session.lock().await;
        if batch.is_first {
            *session = Session { id: batch.session, begun: JoinSet::new() };
        } else if session.id != batch.session {
            return Err(Unanswered::UnknownSession);
        }

        // All begin before the first wait, so that what they write shares a flush.
        let begun: Vec<_> =
            batch.requests.into_iter().map(|(number, request)| (number, begin(request))).collect();
        for (number, answer) in begun {
            session.begun.spawn(async move { (number, answer.await) });
        }

        let Ok(Some(first)) = timeout(WAIT_MAX, session.begun.join_next()).await else {
            return Ok(Vec::new());
        };
        // One flush answers many.
        yield_now().await;
        let mut answers = vec![first.map_err(|_| Unanswered::Stopping)?];
        while let Some(next) = session.begun.try_join_next() {
            answers.push(next.map_err(|_| Unanswered::Stopping)?);
        }
        Ok(answers)
    }
}

#[cfg(test)]
mod tests {
    use chronik_logic_coordinators::txn::Producer;
    use tokio::sync::Semaphore;

    use super::*;

    const FROM: BrokerId = BrokerId(2);

    fn batch(session: u128, is_first: bool, numbers: &[u64]) -> TransactionBatch {
        let request = |number: &u64| {
            let (transactional_id, producer) = (String::new(), Producer::new(*number as i64, 0));
            let partitions = Vec::new();
            (*number, TransactionRequest::Include { transactional_id, producer, partitions, add: false })
        };
        TransactionBatch {
            session: Uuid::from_u128(session),
            is_first,
            requests: numbers.iter().map(request).collect(),
        }
    }

    #[tokio::test]
    async fn each_request_is_answered_when_it_can_be() {
        let (sessions, slow) = (Sessions::default(), Arc::new(Semaphore::new(0)));
        let answer = TransactionAnswer::Include(Ok(Vec::new()));
        let answer_to = async |batch: TransactionBatch| {
            let begin = |request: TransactionRequest| -> BoxFuture<'static, TransactionAnswer> {
                let TransactionRequest::Include { producer, .. } = request else { panic!("{request:?}") };
                let (slow, answer) = (slow.clone(), answer.clone());
                Box::pin(async move {
                    if producer.id.0 % 2 == 1 {
                        slow.acquire().await.unwrap().forget();
                    }
                    answer
                })
            };
            let answers = sessions.answer(FROM, batch, begin).await;
            answers.map(|answers| answers.into_iter().map(|(number, _)| number).collect::<Vec<_>>())
        };
        assert_eq!(answer_to(batch(1, true, &[1, 2, 3, 4])).await, Ok(vec![2, 4]));
        assert_eq!(answer_to(batch(1, false, &[6])).await, Ok(vec![6]));
        assert_eq!(answer_to(batch(1, false, &[])).await, Ok(vec![]), "it does not wait for ever");
        slow.add_permits(2);
        assert_eq!(answer_to(batch(1, false, &[])).await, Ok(vec![1, 3]));

        assert_eq!(answer_to(batch(2, true, &[1])).await, Ok(vec![]));
        assert!(answer_to(batch(1, false, &[])).await.is_err(), "another session has begun");
        assert_eq!(answer_to(batch(2, false, &[2])).await, Ok(vec![2]));
    }
}
