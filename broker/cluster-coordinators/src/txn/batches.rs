//! Requests to other brokers, in batches: while one is under way to a broker, the next requests collect, and go together.
//!
//! The other side ([`super::answers`]) answers each request when it can, and a batch as soon as there is any answer. As long as
//! some are missing, batches follow, even empty ones. So no request waits for another one that takes long.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use chronik_base_protocol::ids::{BrokerId, Uuid};
use chronik_base_threads::lock;
use chronik_cluster_peer::message::transactions::{
    TransactionAnswer, TransactionAnswers, TransactionBatch, TransactionRequest,
};
use tokio::sync::oneshot;

use super::remote::{OtherBrokers, Unanswered};

/// The partitions of all requests in a batch, unless a single request has more.
const PARTITIONS_MAX: usize = 1000;

/// The answer of the other broker, or the reason why there is none. The request may have had its effect then, now or later.
pub type Answered = Result<TransactionAnswer, Unanswered>;

/// The unanswered requests to one other broker.
struct PeerSession {
    session: Uuid,
    is_begun: bool,
    /// The number of the next request.
    next: u64,
    /// Requests for the next batch.
    waiting: VecDeque<(u64, TransactionRequest)>,
    /// Where the missing answers go, also those to requests that are still waiting.
    missing: BTreeMap<u64, oneshot::Sender<Answered>>,
}

/// Sends requests about transactions to other brokers, in batches.
#[derive(Default)]
pub struct Batches {
    /// Set when this broker can reach others.
    others: OnceLock<Arc<dyn OtherBrokers>>,
    /// A session for each broker from which answers are missing.
    sessions: Mutex<HashMap<BrokerId, PeerSession>>,
}

impl Batches {
    /// Until this is called, no request is answered.
    pub fn connect(&self, others: Arc<dyn OtherBrokers>) {
        // There is only one way to the other brokers.
        let _ = self.others.set(others);
    }

    fn sessions(&self) -> MutexGuard<'_, HashMap<BrokerId, PeerSession>> {
        lock(&self.sessions)
    }

    /// Sends a request. Requests to the same broker arrive in the order of the calls.
    pub fn ask(
        self: &Arc<Self>,
        to: BrokerId,
        request: TransactionRequest,
    ) -> impl Future<Output = Answered> + Send + use<> {
        let (answer, answered) = oneshot::channel();
        let mut all = self.sessions();
        let peer = all.entry(to).or_insert_with(|| {
            tokio::spawn(self.clone().send(to));
            PeerSession::new()
        });
        peer.waiting.push_back((peer.next, request));
        peer.missing.insert(peer.next, answer);
        peer.next += 1;
        async move { answered.await.unwrap_or(Err(Unanswered::Stopping)) }
    }

    /// Sends batches until no answer is missing.
    async fn send(self: Arc<Self>, to: BrokerId) {
        // Often, there are several requests at once.
        tokio::task::yield_now().await;
        while let Some(batch) = self.next(to) {
            let answers = match self.others.get() {
                Some(others) => others.ask(to, batch).await,
                None => Err(Unanswered::NotConnected),
            };
            if let Err(why) = &answers {
                tracing::debug!("broker {to} does not answer about transactions: {why}");
            }
            if let Some(peer) = self.sessions().get_mut(&to) {
                peer.answered(answers);
            }
        }
    }

    fn next(&self, to: BrokerId) -> Option<TransactionBatch> {
        let mut all = self.sessions();
        let batch = all.get_mut(&to)?.next_batch();
        if batch.is_none() {
            all.remove(&to);
        }
        batch
    }
}

impl PeerSession {
    fn new() -> PeerSession {
        PeerSession {
            session: Uuid::new_v4(),
            is_begun: false,
            next: 0,
            waiting: VecDeque::new(),
            missing: BTreeMap::new(),
        }
    }

    /// The next batch, which may be empty; `None` if no answer is missing.
    fn next_batch(&mut self) -> Option<TransactionBatch> {
        // Forget the requests whose client has gone.
        self.missing.retain(|_, answer| !answer.is_closed());
        self.waiting.retain(|(number, _)| self.missing.contains_key(number));
        if self.missing.is_empty() {
            return None;
        }

        let mut requests = Vec::new();
        let mut partitions = 0;
        while let Some(next) = self.waiting.pop_front_if(|(_, next)| {
            partitions += next.partitions();
            requests.is_empty() || partitions <= PARTITIONS_MAX
        }) {
            requests.push(next);
        }

        let is_first = !std::mem::replace(&mut self.is_begun, true);
        Some(TransactionBatch { session: self.session, is_first, requests })
    }

    fn answered(&mut self, answers: Result<TransactionAnswers, Unanswered>) {
        // Sending an answer fails if the client has gone.
        match answers {
            Ok(answers) => {
                for (number, answer) in answers {
                    if let Some(to) = self.missing.remove(&number) {
                        let _ = to.send(Ok(answer));
                    }
                }
            }
            Err(why) => {
                // The requests that were sent fail. The others go into a new session.
                let first_unsent = self.waiting.front().map_or(self.next, |(number, _)| *number);
                let unsent = self.missing.split_off(&first_unsent);
                for to in std::mem::replace(&mut self.missing, unsent).into_values() {
                    let _ = to.send(Err(why.clone()));
                }
                self.session = Uuid::new_v4();
                self.is_begun = false;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_threads::BoxFuture;
    use chronik_logic_coordinators::txn::Producer;
    use tokio::sync::mpsc;

    use super::*;

    /// A batch that has arrived, and where its answer goes.
    type Arrived = (BrokerId, TransactionBatch, oneshot::Sender<Result<TransactionAnswers, Unanswered>>);

    struct Channel(mpsc::UnboundedSender<Arrived>);

    impl OtherBrokers for Channel {
        fn ask(
            &self,
            to: BrokerId,
            batch: TransactionBatch,
        ) -> BoxFuture<'_, Result<TransactionAnswers, Unanswered>> {
            let (answer, answered) = oneshot::channel();
            self.0.send((to, batch, answer)).unwrap();
            Box::pin(async { answered.await.unwrap() })
        }
    }

    fn connected() -> (Arc<Batches>, mpsc::UnboundedReceiver<Arrived>) {
        let (sender, arrived) = mpsc::unbounded_channel();
        let batches = Arc::new(Batches::default());
        batches.connect(Arc::new(Channel(sender)));
        (batches, arrived)
    }

    fn request(name: i64, partitions: i32) -> TransactionRequest {
        let partitions = (0..partitions).map(|index| ("t".to_string(), index)).collect();
        let (transactional_id, producer) = (name.to_string(), Producer::new(name, 0));
        TransactionRequest::Include { transactional_id, producer, partitions, add: true }
    }

    /// The producers of a batch.
    fn names(batch: &TransactionBatch) -> Vec<i64> {
        let name = |(_, request): &(u64, TransactionRequest)| match request {
            TransactionRequest::Include { producer, .. } => producer.id.0,
            TransactionRequest::End { marker, .. } => marker.producer_id.0,
            other => panic!("{other:?}"),
        };
        batch.requests.iter().map(name).collect()
    }

    fn answer(name: i16) -> TransactionAnswer {
        TransactionAnswer::Include(Err(name))
    }

    /// Answers these requests of a batch.
    fn answers(batch: &TransactionBatch, answered: &[i64]) -> Result<TransactionAnswers, Unanswered> {
        let numbers = batch.requests.iter().map(|(number, _)| *number);
        let all = numbers.zip(names(batch)).filter(|(_, name)| answered.contains(name));
        Ok(all.map(|(number, name)| (number, answer(name as i16))).collect())
    }

    #[tokio::test]
    async fn what_collects_during_a_batch_is_the_next_one() {
        let (batches, mut arrived) = connected();
        let ask = |name: i64| batches.ask(BrokerId(2), request(name, 1));
        let (first, second) = (ask(1), ask(2));
        let (_, batch, reply) = arrived.recv().await.unwrap();
        assert_eq!((names(&batch), batch.is_first), (vec![1, 2], true));
        let other = batches.ask(BrokerId(3), request(6, 1));
        let (to, elsewhere, at_once) = arrived.recv().await.unwrap();
        assert_eq!((to, names(&elsewhere)), (BrokerId(3), vec![6]), "other brokers do not wait");
        at_once.send(answers(&elsewhere, &[6])).unwrap();
        assert_eq!(other.await, Ok(answer(6)));

        let third = ask(3);
        drop(ask(4));
        reply.send(answers(&batch, &[2])).unwrap();
        assert_eq!(second.await, Ok(answer(2)), "although the first one has no answer yet");
        let (_, next, reply) = arrived.recv().await.unwrap();
        assert_eq!((names(&next), next.is_first), (vec![3], false), "nobody waits for the fourth");
        let late = [answers(&batch, &[1]).unwrap(), answers(&next, &[3]).unwrap()].concat();
        reply.send(Ok(late)).unwrap();
        assert_eq!((first.await, third.await), (Ok(answer(1)), Ok(answer(3))));
        while !batches.sessions().is_empty() {
            tokio::task::yield_now().await;
        }
        assert!(arrived.try_recv().is_err(), "there is nothing left to ask");
    }

    #[tokio::test]
    async fn batches_are_bounded() {
        let (batches, mut arrived) = connected();
        let sizes = [400, 600, 1, 5000, 999, 1];
        let all: Vec<_> =
            (1..).zip(sizes).map(|(name, size)| batches.ask(BrokerId(2), request(name, size))).collect();
        for expected in [vec![1, 2], vec![3], vec![4], vec![5, 6]] {
            let (_, batch, reply) = arrived.recv().await.unwrap();
            assert_eq!(names(&batch), expected);
            reply.send(answers(&batch, &expected)).unwrap();
        }
        for (name, answered) in (1..).zip(all) {
            assert_eq!(answered.await, Ok(answer(name)));
        }
    }

    #[tokio::test]
    async fn a_failure_concerns_what_was_sent() {
        let (batches, mut arrived) = connected();
        let first = batches.ask(BrokerId(2), request(1, 1));
        let (_, before, reply) = arrived.recv().await.unwrap();
        let second = batches.ask(BrokerId(2), request(2, 1));
        reply.send(Err(Unanswered::Stopping)).unwrap();
        assert_eq!(first.await, Err(Unanswered::Stopping));
        let (_, after, reply) = arrived.recv().await.unwrap();
        assert_eq!((names(&after), after.is_first), (vec![2], true));
        assert_ne!(before.session, after.session);
        reply.send(answers(&after, &[2])).unwrap();
        assert_eq!(second.await, Ok(answer(2)));
    }
}
