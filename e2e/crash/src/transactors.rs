//! Transactional producers: each writes one record to some partitions, often commits an offset of its own group, and
//! ends the transaction. After each crash, a new incarnation takes over. What is read back must be complete
//! transactions: all that were confirmed, none that were aborted, and nothing from a fenced producer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};
use chronik_faultfs::seed::Seed;

use crate::coordinators::TransactionalProducer;
use crate::journal::{Problem, Verdict};
use crate::kafka::{Connection, error};
use crate::load::Signals;

/// The topic that they write to.
pub const TOPIC: &str = "crash-transactions";
const PARTITIONS: i32 = 3;
/// Their number; every other one uses transactions version 2.
const TRANSACTORS: usize = 4;

/// What a producer knows of its transaction.
#[derive(Clone, Debug)]
struct Transaction {
    /// The partitions that it wrote to, or tried to.
    partitions: BTreeSet<i32>,
    offsets: bool,
    /// Whether its producer has requested a commit (`true`) or an abort, if either.
    commit_requested: Option<bool>,
    /// Whether it is committed, as confirmed by a response or found by a check.
    committed: Option<bool>,
}

/// The producer of one transactional id, through all rounds.
#[derive(Debug)]
struct Transactor {
    number: usize,
    transactions_v2: bool,
    random: Seed,
    /// Its previous incarnation, which must be fenced.
    zombie: Option<TransactionalProducer>,
    transactions: Vec<Transaction>,
    violations: Vec<String>,
}

/// All of them.
#[derive(Debug)]
pub struct Transactors {
    all: Vec<Transactor>,
    /// Transactions by their outcome, and those whose outcome was unknown before a check.
    pub committed: u64,
    pub aborted: u64,
    pub in_doubt: u64,
    pub zombies_rejected: u64,
}

impl Transactors {
    pub fn new(seed: u64) -> Self {
        let all = (0..TRANSACTORS).map(|number| Transactor {
            number,
            transactions_v2: number % 2 == 0,
            random: Seed::new(seed).fork(0x7a05 + number as u64),
            zombie: None,
            transactions: Vec::new(),
            violations: Vec::new(),
        });
        Self { all: all.collect(), committed: 0, aborted: 0, in_doubt: 0, zombies_rejected: 0 }
    }

    /// # Errors
    /// When the broker refuses.
    pub fn create_topic(broker: &mut Connection) -> Result<()> {
        broker.create_topic(TOPIC, PARTITIONS, &[("segment.bytes", "1048576")])
    }

    /// One thread for each, until the broker is gone.
    pub fn run<'scope>(
        &'scope mut self,
        scope: &'scope std::thread::Scope<'scope, '_>,
        address: &'scope str,
        signals: &'scope Signals,
    ) {
        for transactor in &mut self.all {
            // It ends when its connection fails.
            scope.spawn(|| transactor.run(address, signals));
        }
    }

    /// Responses that no correct broker sends.
    pub fn violations(&self) -> impl Iterator<Item = &String> {
        self.all.iter().flat_map(|transactor| &transactor.violations)
    }

    /// Aborts open transactions, and checks the records and offsets of all.
    ///
    /// # Errors
    /// When the broker does not answer.
    pub fn verify(&mut self, broker: &mut Connection, verdict: &mut Verdict) -> Result<()> {
        for transactor in &mut self.all {
            let next = broker.init_transactions(&transactor.id(), transactor.transactions_v2)?;
            if let Some(zombie) = transactor.zombie.replace(next) {
                self.zombies_rejected += u64::from(check_rejected(broker, &zombie, verdict)?);
            }
        }
        let mut found: BTreeMap<(usize, usize), BTreeSet<i32>> = BTreeMap::new();
        for partition in 0..PARTITIONS {
            let decided = broker.read_committed(TOPIC, partition)?;
            if decided.last_stable_offset != decided.high_watermark {
                let what = format!(
                    "{TOPIC}-{partition}: a transaction is still open: the last stable offset is {}",
                    decided.last_stable_offset
                );
                verdict.add(Problem::Wrong(what));
            }
            verdict.read += decided.values.len() as u64;
            for (offset, value) in decided.values {
                match transaction_of(&value) {
                    Some(id) if self.exists(id) => {
                        if !found.entry(id).or_default().insert(partition) {
                            let what = format!("{TOPIC}-{partition}@{offset}: {id:?} was read before");
                            verdict.add(Problem::Duplicate(what));
                        }
                    }
                    _ => {
                        let value = String::from_utf8_lossy(&value);
                        verdict.add(Problem::Wrong(format!(
                            "{TOPIC}-{partition}@{offset}: a record that no transaction wrote: {value}"
                        )));
                    }
                }
            }
        }
        for number in 0..self.all.len() {
            self.check_outcomes(number, &found, verdict);
            let transactor = &self.all[number];
            let with_offsets = transactor.transactions.iter().enumerate().rev();
            let last = with_offsets.into_iter().find(|(_, t)| t.offsets && t.committed == Some(true));
            let expected = last.map_or(-1, |(number, _)| number as i64);
            let committed = broker.committed(&transactor.group(), TOPIC)?;
            if committed != expected {
                let what = format!("{}: {committed} is committed, {expected} expected", transactor.group());
                verdict.add(Problem::Lost(1, what));
            }
        }
        Ok(())
    }

    fn exists(&self, (transactor, transaction): (usize, usize)) -> bool {
        self.all.get(transactor).is_some_and(|t| transaction < t.transactions.len())
    }

    fn check_outcomes(
        &mut self,
        number: usize,
        found: &BTreeMap<(usize, usize), BTreeSet<i32>>,
        verdict: &mut Verdict,
    ) {
        let none = BTreeSet::new();
        for (at, transaction) in self.all[number].transactions.iter_mut().enumerate() {
            let found_in = found.get(&(number, at)).unwrap_or(&none);
            let is_complete = *found_in == transaction.partitions;
            let what = || {
                format!(
                    "transaction {at} of producer {number}, {transaction:?}, is in partitions {found_in:?}"
                )
            };
            match (transaction.committed, transaction.commit_requested) {
                (Some(true), _) if !is_complete => verdict.add(Problem::Lost(1, what())),
                (None, Some(true)) if !is_complete && !found_in.is_empty() => {
                    verdict.add(Problem::Wrong(what()))
                }
                (Some(false), _) | (None, Some(false) | None) if !found_in.is_empty() => {
                    verdict.add(Problem::Wrong(what()));
                }
                _ => {}
            }
            if transaction.committed.is_none() {
                self.in_doubt += u64::from(transaction.commit_requested == Some(true));
                // This outcome must not change any more.
                transaction.committed = Some(transaction.commit_requested == Some(true) && is_complete);
            }
        }
        let count = |commit| {
            let all = self.all.iter().flat_map(|transactor| &transactor.transactions);
            all.filter(|transaction| transaction.committed == Some(commit)).count() as u64
        };
        (self.committed, self.aborted) = (count(true), count(false));
    }
}

/// Checks that a fenced producer is rejected.
fn check_rejected(
    broker: &mut Connection,
    zombie: &TransactionalProducer,
    verdict: &mut Verdict,
) -> Result<bool> {
    let value = format!("zombie of {}", zombie.id).into_bytes();
    let code = match zombie.transactions_v2 {
        true => broker.write_in_transaction(zombie, (TOPIC, 0), 0, value, 0)?,
        false => broker.add_partition(zombie, TOPIC, 0)?,
    };
    let refused = [error::INVALID_PRODUCER_EPOCH, error::PRODUCER_FENCED].contains(&code);
    if !refused {
        verdict.add(Problem::Wrong(format!("{zombie:?} is fenced, but gets error {code}")));
    }
    Ok(refused)
}

/// The numbers of the producer and the transaction that a record contains.
fn transaction_of(value: &[u8]) -> Option<(usize, usize)> {
    let (transactor, transaction) = std::str::from_utf8(value).ok()?.split_once('/')?;
    Some((transactor.parse().ok()?, transaction.parse().ok()?))
}

impl Transactor {
    fn id(&self) -> String {
        format!("crash-transactor-{}", self.number)
    }

    fn group(&self) -> String {
        format!("crash-group-of-{}", self.number)
    }

    fn run(&mut self, address: &str, signals: &Signals) {
        let connected = Connection::open(address);
        let Ok(mut broker) = connected else { return };
        // The connection fails when the broker is killed.
        while !signals.stop.load(Ordering::SeqCst) && self.violations.is_empty() {
            if self.run_incarnation(&mut broker, signals).is_err() {
                return;
            }
        }
    }

    /// Runs one incarnation of the producer.
    fn run_incarnation(&mut self, broker: &mut Connection, signals: &Signals) -> Result<()> {
        broker.find_coordinator(&self.id(), 1)?;
        broker.find_coordinator(&self.group(), 0)?;
        let mut me = broker.init_transactions(&self.id(), self.transactions_v2)?;
        if let Some(zombie) = self.zombie.replace(me.clone())
            && self.random.one_in(3)
        {
            let mut verdict = Verdict::default();
            check_rejected(broker, &zombie, &mut verdict)?;
            self.violations.extend(verdict.problems.iter().map(ToString::to_string));
        }
        let mut sequences = BTreeMap::new();
        while !signals.stop.load(Ordering::SeqCst) {
            let epoch = me.epoch;
            let is_finished = self.transact(broker, &mut me, &mut sequences)?;
            if !is_finished {
                // It abandons the transaction; a new incarnation takes over.
                return Ok(());
            }
            if me.epoch != epoch {
                sequences.clear();
            }
            self.zombie = Some(me.clone());
            std::thread::sleep(Duration::from_millis(self.random.between(0, 10)));
        }
        Ok(())
    }

    /// Runs one transaction; false when it was left open.
    fn transact(
        &mut self,
        broker: &mut Connection,
        me: &mut TransactionalProducer,
        sequences: &mut BTreeMap<i32, i32>,
    ) -> Result<bool> {
        let number = self.transactions.len();
        let count = self.random.between(1, PARTITIONS as u64) as i32;
        let first = self.random.below(PARTITIONS as u64) as i32;
        let offsets = self.random.one_in(2);
        let fresh =
            Transaction { partitions: BTreeSet::new(), offsets, commit_requested: None, committed: None };
        self.transactions.push(fresh);
        for partition in (first..first + count).map(|partition| partition % PARTITIONS) {
            self.transactions[number].partitions.insert(partition);
            if !me.transactions_v2 {
                self.expect(broker.add_partition(me, TOPIC, partition)?, "AddPartitionsToTxn")?;
            }
            let sequence = sequences.entry(partition).or_insert(0);
            let value = format!("{}/{number}", self.number).into_bytes();
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            let place = (TOPIC, partition);
            let code = broker.write_in_transaction(me, place, *sequence, value, now.as_millis() as i64)?;
            *sequence += 1;
            self.expect(code, "Produce")?;
        }
        if offsets {
            let code = broker.commit_in_transaction(me, &self.group(), TOPIC, number as i64)?;
            self.expect(code, "TxnOffsetCommit")?;
        }
        if self.random.one_in(12) {
            return Ok(false);
        }
        let commit = !self.random.one_in(4);
        self.transactions[number].commit_requested = Some(commit);
        let code = broker.end_transaction(me, commit)?;
        self.expect(code, "EndTxn")?;
        self.transactions[number].committed = Some(commit);
        Ok(true)
    }

    fn expect(&mut self, code: i16, what: &str) -> Result<()> {
        if code != 0 {
            self.violations.push(format!("producer {}: {what}: error {code}", self.number));
        }
        ensure!(code == 0, "{what}: error {code}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transactors(transaction: Transaction) -> Transactors {
        let mut all = Transactors::new(1);
        all.all[2].transactions = vec![transaction];
        all
    }

    fn judged(
        committed: Option<bool>,
        commit_requested: Option<bool>,
        found_in: &[i32],
    ) -> (u64, u64, Option<bool>) {
        let partitions = BTreeSet::from([0, 2]);
        let mut all = transactors(Transaction { partitions, offsets: false, commit_requested, committed });
        let found = BTreeMap::from([((2, 0), found_in.iter().copied().collect())]);
        let mut verdict = Verdict::default();
        all.check_outcomes(2, &found, &mut verdict);
        (verdict.lost, verdict.wrong, all.all[2].transactions[0].committed)
    }

    #[test]
    fn transactions_are_whole_or_nothing() {
        assert_eq!(judged(Some(true), Some(true), &[0, 2]), (0, 0, Some(true)));
        assert_eq!(judged(Some(true), Some(true), &[0]), (1, 0, Some(true)));
        assert_eq!(judged(Some(true), Some(true), &[]), (1, 0, Some(true)));
        assert_eq!(judged(None, Some(true), &[0, 2]), (0, 0, Some(true)), "in doubt, and committed");
        assert_eq!(judged(None, Some(true), &[]), (0, 0, Some(false)), "in doubt, and not committed");
        assert_eq!(judged(None, Some(true), &[2]).1, 1);
        for commit_requested in [Some(false), None] {
            assert_eq!(judged(None, commit_requested, &[]), (0, 0, Some(false)));
            assert_eq!(judged(None, commit_requested, &[0, 2]).1, 1, "no commit was requested");
        }
        assert_eq!(judged(Some(false), Some(true), &[0, 2]).1, 1, "an aborted transaction is read");
    }

    #[test]
    fn records_name_their_transaction() {
        assert_eq!(transaction_of(b"2/71"), Some((2, 71)));
        assert_eq!(transaction_of(b"zombie of crash-transactor-2"), None);
    }
}
