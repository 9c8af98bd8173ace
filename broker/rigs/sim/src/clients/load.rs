//! The clients of a [load](crate::loads). They never retry, and note only when each request was sent and answered.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use chronik_base_clock::now_ms;
use chronik_client::{BatchBuilder, NewRecord};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{ProduceRequest, TopicName};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::spawn_local;
use tokio::time::{interval, sleep};

use super::offsets::{commit, commit_request};
use super::producer::{BY_ID, produce_request, result_of};
use super::route::{encode_request, read_response};
use super::{Route, admin, create_coordinators_topics, text};
use crate::cluster::CLIENT_PORT;
use crate::os::{HostId, address_of, now};
use crate::report::ensure;

/// As in Kafka's clients.
const IN_FLIGHT: usize = 5;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const COMMIT_EVERY: Duration = Duration::from_millis(100);

/// A topic, and how it is written.
#[derive(Clone, Copy)]
pub struct Traffic {
    pub topic: &'static str,
    pub profile: &'static str,
    pub partitions: i32,
    pub acks: i16,
    pub batch_bytes: usize,
    pub pace: Pace,
}

#[derive(Clone, Copy)]
pub enum Pace {
    /// This many connections to each leader send as fast as they get responses.
    Saturating { connections: usize, in_flight: usize },
    /// One connection to each leader sends at this interval, whether it gets responses or not.
    Every(Duration),
}

impl Pace {
    pub const fn connections(connections: usize) -> Pace {
        Pace::Saturating { connections, in_flight: IN_FLIGHT }
    }
}

#[derive(Clone)]
pub struct Request {
    pub sent: Duration,
    pub answered: Cell<Option<Duration>>,
}

/// The requests of one topic's producers, or of one consumer, in the order in which they were sent.
#[derive(Clone, Default)]
pub struct History(pub Rc<RefCell<Vec<Request>>>);

impl History {
    /// Returns the request's index.
    fn note_sent(&self) -> usize {
        let mut requests = self.0.borrow_mut();
        requests.push(Request { sent: now(), answered: Cell::new(None) });
        requests.len() - 1
    }

    fn note_answered(&self, index: usize) {
        self.0.borrow()[index].answered.set(Some(now()));
    }
}

/// Creates the topics, each with a replica on every broker, and those of the coordinators.
pub async fn create_topics(brokers: usize, all: &[Traffic]) {
    let mut route = Route::to_any_of(brokers);
    for traffic in all {
        let profile = CreatableTopicConfig::default()
            .with_name(text("chronik.wal.profile"))
            .with_value(Some(text(traffic.profile)));
        let topic = CreatableTopic::default()
            .with_name(TopicName(text(traffic.topic)))
            .with_num_partitions(traffic.partitions)
            .with_replication_factor(brokers as i16)
            .with_configs(vec![profile]);
        admin::create_topic(&mut route, topic).await;
    }
    create_coordinators_topics(&mut route).await;
}

/// Starts the producers of a topic. They run until the process ends.
pub fn start_producers(traffic: Traffic, topic: &MetadataResponseTopic) -> History {
    // The simulated file system does not store blocks of zeros.
    let value = vec![0; traffic.batch_bytes];
    let mut batch = BatchBuilder::new();
    batch.push(NewRecord { timestamp: now_ms(), key: None, value: Some(&value), headers: &[] });
    let batch = batch.build();

    let mut frames_by_leader: BTreeMap<HostId, Vec<BytesMut>> = BTreeMap::new();
    for partition in &topic.partitions {
        let request = produce_request(topic.topic_id, partition.partition_index, batch.clone())
            .with_acks(traffic.acks)
            .with_timeout_ms(REQUEST_TIMEOUT.as_millis() as i32);
        let frames = frames_by_leader.entry(partition.leader_id.0 as HostId).or_default();
        frames.push(encode_request(BY_ID, &request));
    }

    let history = History::default();
    let connections = match traffic.pace {
        Pace::Saturating { connections, .. } => connections,
        Pace::Every(_) => 1,
    };
    for (leader, frames) in frames_by_leader {
        let frames: Rc<[BytesMut]> = frames.into();
        for connection in 0..connections {
            let first = connection * frames.len() / connections;
            spawn_local(produce(leader, traffic, frames.clone(), first, history.clone()));
        }
    }
    history
}

/// Sends the frames on one connection in rotation, from the index `first` on.
async fn produce(leader: HostId, traffic: Traffic, frames: Rc<[BytesMut]>, first: usize, history: History) {
    let stream = TcpStream::connect((address_of(leader), CLIENT_PORT)).await.expect("a running broker");
    let (mut reader, mut writer) = stream.into_split();
    let unanswered = RefCell::new(VecDeque::new());
    let (in_flight, mut ticks) = match traffic.pace {
        Pace::Saturating { in_flight, .. } => (in_flight, None),
        Pace::Every(period) => (u16::MAX.into(), Some(interval(period))),
    };
    let slots = Semaphore::new(in_flight);

    let send = async {
        for frame in frames.iter().cycle().skip(first) {
            slots.acquire().await.expect("it is never closed").forget();
            if let Some(ticks) = &mut ticks {
                ticks.tick().await;
            }
            unanswered.borrow_mut().push_back(history.note_sent());
            writer.write_all(frame).await.expect("an open connection");
        }
    };
    let receive = async {
        loop {
            let response = read_response::<ProduceRequest>(BY_ID, &mut reader).await;
            let code = response.as_ref().ok().map(|response| result_of(response).error_code);
            ensure!(code == Some(0), "no error", "a batch of {} has got {response:?}", traffic.topic);
            history.note_answered(unanswered.borrow_mut().pop_front().expect("a request for each response"));
            slots.add_permits(1);
        }
    };
    tokio::join!(send, receive);
}

/// Starts a consumer that commits an offset of this topic again and again. Returns after its first commit, which loads the coordinator.
pub async fn start_commits(brokers: usize, topic: &str) -> History {
    let mut route = Route::to_any_of(brokers);
    route.patience = REQUEST_TIMEOUT;
    let request = commit_request("readers", topic, 0);
    commit(&mut route, &request).await;

    let history = History::default();
    let noted = history.clone();
    spawn_local(async move {
        loop {
            let index = noted.note_sent();
            let error = commit(&mut route, &request).await.error;
            ensure!(error.is_none(), "no error", "a commit has got {error:?}");
            noted.note_answered(index);
            sleep(COMMIT_EVERY).await;
        }
    });
    history
}
