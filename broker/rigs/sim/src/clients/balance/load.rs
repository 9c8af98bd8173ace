//! A topic whose partitions differ widely in size and traffic, under a steady load. Its records are not checked.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use chronik_base_clock::now_ms;
use chronik_client::{BatchBuilder, NewRecord};
use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use uuid::Uuid;

use super::view::REPLICAS;
use crate::clients::admin::create_topic;
use crate::clients::producer::{BY_ID, produce_request, result_of};
use crate::clients::{Route, text};
use crate::report::ensure;
use crate::run::Run;

pub const TOPIC: &str = "skewed";
/// For each partition: how many large records it gets at first, and the size of those that follow. The rates are so far apart that
/// no two sums of them are nearly equal: with such a tie, any change of the leaders could be undone by noise.
const PARTITIONS: [(usize, usize); 5] = [(2, 1620), (4, 540), (8, 180), (16, 60), (32, 20)];
const LARGE_BYTES: usize = 16 << 10;
const WRITE_EVERY: Duration = Duration::from_millis(500);
/// All records stay on the brokers' disks, in few segments.
const SETTINGS: [(&str, &str); 3] =
    [("retention.ms", "-1"), ("remote.storage.enable", "false"), ("segment.ms", "3600000")];

/// The bytes of each partition's acknowledged values.
pub type Sizes = [u64; PARTITIONS.len()];

pub struct Load {
    topic_id: Uuid,
    sizes: [Rc<Cell<u64>>; PARTITIONS.len()],
    /// They end when this is dropped.
    _producers: JoinSet<()>,
}

impl Load {
    pub(super) async fn start(run: &Run) -> Load {
        let setting = |(name, value)| {
            CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
        };
        let topic = CreatableTopic::default()
            .with_name(TopicName(text(TOPIC)))
            .with_num_partitions(PARTITIONS.len() as i32)
            .with_replication_factor(REPLICAS as i16)
            .with_configs(SETTINGS.map(setting).into());
        let topic_id = create_topic(&mut Route::new(run), topic).await;
        let (sizes, mut producers) = (PARTITIONS.map(|_| Rc::new(Cell::new(0))), JoinSet::new());
        for (index, size) in sizes.iter().enumerate() {
            producers.spawn_local(produce(Route::new(run), topic_id, index, size.clone()));
        }
        Load { topic_id, sizes, _producers: producers }
    }

    /// Returns the topic's id, and what it holds at least.
    pub(super) fn stop(self) -> (Uuid, Sizes) {
        (self.topic_id, self.sizes.map(|size| size.get()))
    }
}

async fn produce(mut route: Route, topic_id: Uuid, index: usize, size: Rc<Cell<u64>>) {
    let ((large, steady_bytes), mut ticks) = (PARTITIONS[index], interval(WRITE_EVERY));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for written in 0_usize.. {
        if written >= large {
            ticks.tick().await;
        }
        let value = vec![b'v'; if written < large { LARGE_BYTES } else { steady_bytes }];
        let mut batch = BatchBuilder::new();
        batch.push(NewRecord { timestamp: now_ms(), key: None, value: Some(&value), headers: &[] });
        let request = produce_request(topic_id, index as i32, batch.build());
        let answer = route.retry(BY_ID, &request, |response| result_of(response).error_code).await;
        ensure!(answer.error.is_none(), "retries succeed", "{TOPIC} refuses a batch: {:?}", answer.error);
        size.set(size.get() + value.len() as u64);
    }
}
