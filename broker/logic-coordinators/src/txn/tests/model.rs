//! Clients that share transactional ids run random transactions, stall and crash, while the broker restarts and loses
//! answers or records that were not durable yet. The model checks what must hold in every case.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::super::*;
use super::fixture::*;

/// Transactional id and version of each client.
const CLIENTS: [(&str, TransactionVersion); 5] = [("a", V2), ("a", V2), ("a", V0), ("b", V2), ("b", V0)];

/// What happens to a request.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    Answered,
    /// The broker restarts before it answers. The request has taken effect, but the client does not know.
    AnswerLost,
    /// The broker restarts before any record of the request is durable.
    RequestLost,
}

#[derive(Clone, Debug)]
enum Request {
    /// A new instance of the client starts.
    Init,
    /// The client requests a new epoch for itself.
    Renew,
    Add(i32),
    End(bool),
}

#[derive(Clone, Debug)]
enum Op {
    Request(usize, Request, Fate),
    /// The client loses its state, or never learns that it is fenced.
    Crash(usize),
    /// One of the pending markers is written.
    Mark(usize),
    Pass(i64),
    Restart,
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let ask = prop_oneof![
        2 => Just(Request::Init),
        1 => Just(Request::Renew),
        6 => (0..3).prop_map(Request::Add),
        4 => any::<bool>().prop_map(Request::End),
    ];
    let fate =
        prop_oneof![8 => Just(Fate::Answered), 1 => Just(Fate::AnswerLost), 1 => Just(Fate::RequestLost)];
    let op = prop_oneof![
        20 => (0..CLIENTS.len(), ask, fate).prop_map(|(client, ask, fate)| Op::Request(client, ask, fate)),
        1 => (0..CLIENTS.len()).prop_map(Op::Crash),
        8 => (0usize..4).prop_map(Op::Mark),
        3 => (1i64..40_000).prop_map(Op::Pass),
        1 => Just(Op::Restart),
    ];
    proptest::collection::vec(op, 1..120)
}

/// The expected state of a transactional id.
#[derive(Clone, Debug, Default)]
struct Expected {
    /// The producer that may write, if there is one.
    current: Option<Producer>,
    /// The highest producer id and epoch that any client has received.
    highest: Option<Producer>,
    /// The partitions of the ongoing transaction.
    open: BTreeSet<i32>,
    /// The decision that is being carried out: its producer, whether it is a commit, and the partitions whose markers
    /// are pending.
    decided: Option<(Producer, bool, BTreeSet<i32>)>,
    last: Option<bool>,
    /// The producer whose transaction was aborted for it, until it or a successor has got an epoch.
    aborted_for: Option<Producer>,
}

/// Who can have decided on a transaction.
#[derive(Clone, Copy, PartialEq)]
enum Decider {
    /// With this outcome.
    EndTxn(bool),
    /// A timeout, or an InitProducerId of the producer itself.
    ForProducer,
    Successor,
}

struct Model {
    fixture: Fixture,
    known: [Option<Producer>; CLIENTS.len()],
    expected: BTreeMap<StrBytes, Expected>,
}

impl Model {
    fn new(epoch: i16) -> Model {
        let config = TxnConfig { id_expiration_ms: 1_000_000_000_000, ..TxnConfig::default() };
        let mut model =
            Model { fixture: Fixture::with(config), known: Default::default(), expected: BTreeMap::new() };
        if epoch >= 0 {
            let last = model.fixture.with_epoch("a", epoch);
            model.expected.insert(text("a"), Expected { highest: Some(last), ..Expected::default() });
        }
        model
    }

    fn expected(&mut self, id: &str) -> &mut Expected {
        self.expected.entry(text(id)).or_default()
    }

    fn run(&mut self, op: &Op) {
        match op {
            Op::Request(index, ask, fate) => self.ask(*index, ask, *fate),
            Op::Crash(index) => self.known[*index] = None,
            Op::Mark(at) => self.mark(*at),
            Op::Pass(ms) => {
                self.fixture.advance(*ms);
                self.check_markers(Decider::ForProducer);
            }
            Op::Restart => self.restart(),
        }
    }

    fn restart(&mut self) {
        self.fixture.restart();
        self.check_markers(Decider::ForProducer);
    }

    fn ask(&mut self, index: usize, ask: &Request, fate: Fate) {
        if fate == Fate::RequestLost {
            let (records, markers) = (self.fixture.records.len(), self.fixture.markers.clone());
            let expected = self.expected.clone();
            let _ = self.send(index, ask);
            self.fixture.records.truncate(records);
            self.fixture.markers = markers;
            self.expected = expected;
            return self.restart();
        }
        let response = self.send(index, ask);
        if fate == Fate::AnswerLost {
            return self.restart();
        }
        match response {
            Some(Ok(producer)) => self.known[index] = Some(producer),
            Some(Err(Error::ProducerFenced | Error::InvalidProducerIdMapping)) => self.known[index] = None,
            _ => {}
        }
    }

    /// Sends a request and checks its effects. `None` if the client has no producer id to send it with.
    fn send(&mut self, index: usize, ask: &Request) -> Option<Result<Producer, Error>> {
        let (id, version) = CLIENTS[index];
        let known = self.known[index];
        let before = self.expected(id).clone();
        Some(match ask {
            Request::Init => self.init(id, None, &before),
            Request::Renew => self.init(id, Some(known?), &before),
            Request::Add(partition) => {
                let producer = known?;
                let added = self.fixture.add_as(id, producer, &[("t", *partition)], version);
                let may = before.current == Some(producer) && before.decided.is_none();
                assert_eq!(added.is_ok(), may, "{producer:?} of {before:?}");
                if may {
                    self.expected(id).open.insert(*partition);
                }
                added.map(|()| producer)
            }
            Request::End(commit) => self.end(id, version, known?, *commit, &before),
        })
    }

    fn init(&mut self, id: &str, expected: Option<Producer>, before: &Expected) -> Result<Producer, Error> {
        let result = self.fixture.try_init(id, expected);
        self.check_markers(if expected.is_some() { Decider::ForProducer } else { Decider::Successor });
        match result {
            Ok(producer) => {
                assert!(before.open.is_empty() && before.decided.is_none(), "{before:?} is not complete");
                let again = expected.is_some() && Some(producer) == before.current;
                assert!(again || Some(producer) > before.highest, "{producer:?} is not above {before:?}");
                let expected = self.expected(id);
                expected.current = Some(producer);
                expected.highest = expected.highest.max(Some(producer));
                expected.last = None;
                expected.aborted_for = None;
            }
            Err(Error::ConcurrentTransactions) => {
                assert!(!before.open.is_empty() || before.decided.is_some())
            }
            Err(Error::ProducerFenced) => {
                assert!(expected.is_some() && expected != before.current && expected != before.aborted_for)
            }
            Err(other) => panic!("{other:?}"),
        }
        result
    }

    fn end(
        &mut self,
        id: &str,
        version: TransactionVersion,
        producer: Producer,
        commit: bool,
        before: &Expected,
    ) -> Result<Producer, Error> {
        let result = self.fixture.end_as(id, producer, commit, version);
        self.check_markers(Decider::EndTxn(commit));
        let decided = self.expected(id).decided.clone();
        match result {
            Ok(next) => {
                assert!(before.decided.is_none());
                if before.current == Some(producer) && !before.open.is_empty() {
                    let partitions = decided.map(|(_, commit, partitions)| (commit, partitions));
                    assert_eq!(partitions, Some((commit, before.open.clone())));
                } else if before.aborted_for == Some(producer) {
                    assert!(!commit && Some(next) > before.highest, "{producer:?} continues as {next:?}");
                    self.expected(id).last = Some(false);
                } else if before.current == Some(producer) && next != producer {
                    assert!(!commit, "an abort of nothing");
                    self.expected(id).last = Some(false);
                } else {
                    assert_eq!(
                        before.last,
                        Some(commit),
                        "{producer:?} gets a repeated answer for {before:?}"
                    );
                    assert_eq!(Some(next), before.current);
                }
                let expected = self.expected(id);
                expected.current = Some(next);
                expected.highest = expected.highest.max(Some(next));
                expected.aborted_for = None;
            }
            Err(error) => {
                let ongoing = before.current == Some(producer) && !before.open.is_empty();
                assert!(!ongoing, "{producer:?} ends {before:?}: {error:?}");
                let may_abort =
                    version == V2 && before.aborted_for == Some(producer) && before.decided.is_none();
                assert!(commit || !may_abort, "{producer:?} aborts {before:?}: {error:?}");
            }
        }
        result
    }

    /// Checks the pending markers. They must belong to a decision that is already known, or to one that was just
    /// made by `decider`.
    fn check_markers(&mut self, decider: Decider) {
        for markers in self.fixture.markers.clone() {
            let Markers { transactional_id, producer, commit, partitions, .. } = markers;
            let expected = self.expected.entry(transactional_id).or_default();
            let partitions: BTreeSet<i32> = partitions.iter().map(|(_, partition)| *partition).collect();
            match &expected.decided {
                Some(decided) => assert_eq!(*decided, (producer, commit, partitions), "decided twice"),
                None => {
                    assert_eq!(expected.open, partitions);
                    assert_eq!(decider == Decider::EndTxn(true), commit);
                    assert!(Some(producer) >= expected.current);
                    if !matches!(decider, Decider::EndTxn(_)) {
                        assert!(
                            Some(producer) > expected.current,
                            "{producer:?} does not fence {expected:?}"
                        );
                        expected.aborted_for =
                            expected.current.take().filter(|_| decider == Decider::ForProducer);
                    }
                    expected.open.clear();
                    expected.decided = Some((producer, commit, partitions));
                }
            }
        }
    }

    fn mark(&mut self, at: usize) {
        if self.fixture.markers.is_empty() {
            return;
        }
        let at = at % self.fixture.markers.len();
        let Markers { transactional_id, producer, .. } = self.fixture.markers.remove(at);
        let expected = self.expected.entry(transactional_id.clone()).or_default();
        expected.last = expected.decided.take().map(|(_, commit, _)| commit);
        // A fenced producer cannot retry EndTxn.
        expected.last = expected.last.filter(|_| expected.current.is_some());
        self.fixture.call(Call::MarkersWritten { transactional_id, producer });
    }

    /// Loading the log must restore all relevant state.
    fn check_log(&self) {
        let loaded = self.fixture.replayed();
        assert_eq!(*loaded.transactions, *self.fixture.shard.transactions);
        for (id, expected) in &self.expected {
            let decided =
                loaded.transactions.get(id).and_then(|transaction| transaction.state.pending_outcome());
            assert_eq!(decided, expected.decided.as_ref().map(|(_, commit, _)| *commit));
        }
    }

    /// Without further failures, each client in turn completes a transaction.
    fn settle(&mut self) {
        for (index, (id, version)) in CLIENTS.into_iter().enumerate() {
            self.known[index] = None;
            for _ in 0..2 {
                while !self.fixture.markers.is_empty() {
                    self.mark(0);
                }
                self.ask(index, &Request::Init, Fate::Answered);
            }
            assert!(self.known[index].is_some(), "{id} cannot begin");
            self.ask(index, &Request::Add(1), Fate::Answered);
            self.ask(index, &Request::End(true), Fate::Answered);
            assert_eq!(self.fixture.markers.len(), 1, "{id} cannot end with {version:?}");
            self.mark(0);
        }
    }
}

proptest! {
    #[test]
    fn each_transaction_ends_exactly_once(ops in ops(), epoch in -1i16..5) {
        let mut model = Model::new(if epoch < 0 { -1 } else { i16::MAX - 6 + epoch });
        for op in &ops {
            model.run(op);
            model.check_log();
        }
        model.settle();
        model.check_log();
    }
}
