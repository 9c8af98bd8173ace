//! The clients of the topic whose replicas are [damaged](crate::damage), and what they must find afterwards.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::{TopicId, TopicIdPartition};
use chronik_client::Producer;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopicConfig};
use kafka_protocol::messages::{BrokerId, TransactionalId};

use super::producer::{BY_ID, Batch, new_producer};
use super::transactor::Transactor;
use super::{Route, admin, consumer, profiles, set_aside, text};
use crate::oracle::{Outcome, Partition, RecordId, Topic, TransactionId};
use crate::os::{HostId, now};
use crate::random::{number, one_in, pause, pick};
use crate::report::ensure;
use crate::run::Run;

const PARTITION: Partition = Partition(Topic::Damaged, 0);
/// Markers are smaller than the larger thresholds, so they are in the WAL and, after a later run, in a segment.
const BYPASS_BYTES: [&str; 4] = ["1", "100", "100", "1000000"];

/// What the partition must have in the end.
#[derive(Debug)]
pub struct Expected {
    /// The acknowledged records below this offset are in the log.
    pub kept_below: i64,
    /// The acknowledged records with these offsets are in the log, or are set aside.
    pub intact_offsets: BTreeSet<i64>,
    /// Markers may have been given up, so committed records may be hidden unless their coordinator vouches for them.
    pub may_hide: bool,
    pub are_coordinators_intact: bool,
}

/// The topic and the clients of a round.
#[derive(Clone, Copy)]
pub struct Shape {
    /// At most as many as there are brokers.
    pub replicas: usize,
    pub has_transactions: bool,
}

/// An idempotent producer and some transactional ones, which take turns.
pub struct Load<'a> {
    run: &'a Run,
    pub partition: TopicIdPartition,
    pub replicas: Vec<HostId>,
    /// Whether records are committed while one replica is down.
    pub can_spare_a_replica: bool,
    route: Route,
    producer: Producer,
    sequence: i32,
    last_batch: Option<Batch>,
    /// The records that were acknowledged before the accident, with their offsets.
    before_accident: BTreeMap<RecordId, i64>,
    applications: Vec<Application<'a>>,
}

struct Application<'a> {
    transactor: Transactor<'a>,
    may_abort: bool,
    transactions: Vec<TransactionId>,
    /// How many of these had ended when the brokers crashed.
    ended_before_damage: usize,
    is_open: bool,
    is_refused: bool,
}

impl<'a> Load<'a> {
    /// Creates the topic.
    pub async fn begin(run: &'a Run, shape: Shape) -> Load<'a> {
        let mut route = Route::new(run);
        super::create_coordinators_topics(&mut route).await;
        profiles::set_for_brokers(&mut route, "chronik.wal.bypass", "always").await;
        profiles::set_for_brokers(&mut route, "chronik.wal.bypass.bytes", pick(BYPASS_BYTES).unwrap_or("1"))
            .await;

        let mut replicas: Vec<HostId> = run.cluster.brokers().collect();
        let first = number(0..=replicas.len() as u64 - 1);
        replicas.rotate_left(first as usize);
        replicas.truncate(shape.replicas);
        let min_in_sync = number(1..=replicas.len().min(2) as u64) as usize;
        let topic_id = create_topic(run, &mut route, &replicas, min_in_sync).await;
        run.cluster.wait_until_well().await;

        let mut applications = Vec::new();
        for may_abort in [false, true, true].into_iter().filter(|_| shape.has_transactions) {
            let id = TransactionalId(text(&format!("damaged-{}", now().as_nanos())));
            let transactor = Transactor::begin(run, id).await.through_outages();
            let transactions = Vec::new();
            applications.push(Application {
                transactor,
                may_abort,
                transactions,
                ended_before_damage: 0,
                is_open: false,
                is_refused: false,
            });
        }
        Load {
            run,
            partition: TopicIdPartition { topic_id, partition: PARTITION.1 },
            can_spare_a_replica: min_in_sync < replicas.len(),
            replicas,
            producer: new_producer(&mut route).await,
            route,
            sequence: 0,
            last_batch: None,
            before_accident: BTreeMap::new(),
            applications,
        }
    }

    /// The offset after the last acknowledged record.
    pub fn end(&self) -> i64 {
        self.run.records.borrow().damaged.values().max().map_or(0, |offset| offset + 1)
    }

    /// Writes some batches, and may leave transactions open.
    pub async fn write(&mut self) {
        for _ in 0..number(4..=16) {
            if let Some(application) = pick(&mut self.applications).filter(|_| !one_in(4)) {
                application.take_step(self.run).await;
            } else {
                let batch = Batch::new(self.run, PARTITION, self.producer, &mut self.sequence, None);
                batch.send(self.run, &mut self.route, BY_ID).await;
                self.last_batch = Some(batch);
            }
            pause(0..=10).await;
        }
        if one_in(2) {
            self.write_together().await;
        }
    }

    /// Lets several new producers send batches at the same time, so that these share groups of the WAL.
    pub async fn write_together(&self) {
        let mut route = Route::new(self.run);
        let mut producers = [self.producer; 4];
        for producer in &mut producers {
            *producer = new_producer(&mut route).await;
        }
        let [a, b, c, d] = producers.map(|producer| async move {
            let (mut route, mut sequence) = (Route::new(self.run), 0);
            for _ in 0..2 {
                Batch::new(self.run, PARTITION, producer, &mut sequence, None)
                    .send(self.run, &mut route, BY_ID)
                    .await;
            }
        });
        tokio::join!(a, b, c, d);
    }

    pub async fn set_election_wait(&mut self, ms: u64) {
        profiles::set_for_brokers(&mut self.route, "chronik.election.wait.ms", &ms.to_string()).await;
    }

    /// Only the records that have been acknowledged so far may be lost, and their offsets used again.
    pub fn note_accident(&mut self) {
        self.before_accident = std::mem::take(&mut self.run.records.borrow_mut().damaged);
    }

    /// Continues after the damage, checks all replicas, and deletes the topic.
    pub async fn finish(mut self, expected: Expected) {
        let mut required = self.before_accident.clone();
        required.retain(|_, offset| *offset < expected.kept_below);
        if let Some(retry) = &self.last_batch {
            retry.send(self.run, &mut self.route, BY_ID).await;
        }
        // A later commit would also expose the records of an earlier transaction whose abort is forgotten.
        for application in &mut self.applications {
            application.ended_before_damage =
                application.transactions.len() - usize::from(application.is_open);
            application.end(!application.may_abort || one_in(2)).await;
            application.write(self.run).await;
            application.end(true).await;
        }
        required.append(&mut self.run.records.borrow_mut().damaged);

        let reads = consumer::read_when_equal(self.run, PARTITION, || 0).await;
        for read in &reads {
            ensure!(
                read.records == reads[0].records,
                "replicas agree",
                "{PARTITION} differs on broker {}",
                read.broker
            );
        }
        self.check(&reads[0].records, &required, &expected).await;
        self.check_intact_records(&expected).await;
        admin::delete_topic(&mut self.route, self.partition.topic_id.0).await;
    }

    async fn check(
        &self,
        visible: &BTreeMap<i64, RecordId>,
        required: &BTreeMap<RecordId, i64>,
        expected: &Expected,
    ) {
        let outcome_of = |id: RecordId| self.run.records.borrow().outcome_of(id);
        let mut seen = BTreeSet::new();
        for (offset, id) in visible {
            ensure!(seen.insert(*id), "no duplicates", "{PARTITION} has record {id} again at {offset}");
            let is_aborted = outcome_of(*id) == Outcome::Uncommitted;
            ensure!(!is_aborted, "nothing aborted", "{PARTITION} shows record {id} at {offset}");
        }

        for (id, offset) in required.iter().filter(|(id, offset)| visible.get(offset) != Some(id)) {
            let is_stored = consumer::stored_at(self.run, PARTITION, *offset).await == Some(*id);
            ensure!(is_stored, "no loss", "{PARTITION} lacks record {id} at {offset}: {expected:?}");
            let is_hidden = outcome_of(*id) == Outcome::Committed && !self.may_hide(*id, expected);
            ensure!(
                !is_hidden,
                "no loss",
                "{PARTITION} hides the committed record {id} at {offset}: {expected:?}"
            );
        }
    }

    /// Checks that each acknowledged record that was intact on some disk is in the log, or comes to be set aside.
    async fn check_intact_records(&self, expected: &Expected) {
        let mut removed = BTreeSet::new();
        let is_doubtful =
            |offset: i64| offset >= expected.kept_below && expected.intact_offsets.contains(&offset);
        for (id, offset) in self.before_accident.iter().filter(|(_, offset)| is_doubtful(**offset)) {
            if consumer::stored_at(self.run, PARTITION, *offset).await != Some(*id) {
                removed.insert(*id);
            }
        }
        set_aside::wait_until_saved(self.run, PARTITION, removed).await;
    }

    /// A coordinator vouches only for a producer that has aborted nothing.
    fn may_hide(&self, id: RecordId, expected: &Expected) -> bool {
        let records = self.run.records.borrow();
        let Some(transaction) = records.transaction_of(id).filter(|_| expected.may_hide) else {
            return false;
        };
        // A later commit must fail instead.
        let has_ended =
            |it: &&Application<'_>| it.transactions[..it.ended_before_damage].contains(&transaction);
        let Some(own) = self.applications.iter().find(has_ended) else { return false };
        let has_aborted = own.transactions.iter().any(|it| records.outcome(*it) != Outcome::Committed);
        has_aborted || !expected.are_coordinators_intact
    }
}

async fn create_topic(run: &Run, route: &mut Route, replicas: &[HostId], min_in_sync: usize) -> TopicId {
    let brokers = replicas.iter().map(|id| BrokerId(*id as i32)).collect();
    let mut topic = admin::definition(run, PARTITION.0)
        .with_num_partitions(-1)
        .with_assignments(vec![CreatableReplicaAssignment::default().with_broker_ids(brokers)]);
    let setting = CreatableTopicConfig::default().with_name(text("min.insync.replicas"));
    topic.configs.push(setting.with_value(Some(text(&min_in_sync.to_string()))));

    let id = admin::create_topic(route, topic).await;
    let mut records = run.records.borrow_mut();
    records.topic_ids.insert(PARTITION.0, id);
    records.damaged.clear();
    TopicId(id)
}

impl Application<'_> {
    async fn take_step(&mut self, run: &Run) {
        if self.is_open && !one_in(3) {
            self.end(!self.may_abort || one_in(2)).await;
        } else {
            self.write(run).await;
        }
    }

    async fn write(&mut self, run: &Run) {
        if self.is_refused {
            return;
        }
        if !std::mem::replace(&mut self.is_open, true) {
            self.transactions.push(run.records.borrow_mut().begin_transaction());
        }
        let transaction = self.transactions[self.transactions.len() - 1];
        self.is_refused = self.transactor.add(PARTITION).await.is_err()
            || self.transactor.write(PARTITION, transaction).await.is_err();
    }

    async fn end(&mut self, commits: bool) {
        if let Some(transaction) = self.transactions.last().filter(|_| self.is_open && !self.is_refused) {
            self.is_refused =
                self.transactor.end(*transaction, commits).await.is_err() || self.transactor.needs_epoch;
            self.is_open = false;
        }
    }
}
