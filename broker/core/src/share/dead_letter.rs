//! Dead-letter topics (KIP-1191): which topics may be one, and the records that they get.

use super::config::ShareConfig;
use crate::controller::NewTopic;
use crate::ids::Offset;
use crate::metadata::{ConfigResource, MetadataImage, TopicImage};
use crate::record_batch::BatchBuilder;
use crate::setting;

/// The topic setting that allows dead letters.
const ENABLE: &str = "errors.deadletterqueue.group.enable";
/// No fewer than a batch has beside its records, and a record beside its key, its value and the values of its headers.
const OVERHEAD_BYTES: usize = 256;

/// # Errors
/// Why no dead-letter topic may have this name.
pub fn check_name(image: &MetadataImage, name: &str) -> Result<(), String> {
    let prefix = setting!("errors.deadletterqueue.topic.name.prefix").value(image);
    match name.starts_with(prefix) {
        true => Ok(()),
        false => {
            Err(format!("its name must begin with {prefix:?} (errors.deadletterqueue.topic.name.prefix)"))
        }
    }
}

/// The dead-letter topic of this name; `None` if it is to be created.
///
/// # Errors
/// Why it cannot be used.
pub fn topic<'a>(image: &'a MetadataImage, name: &str) -> Result<Option<&'a TopicImage>, String> {
    check_name(image, name)?;
    let Some(topic) = image.topic(name) else {
        let may_create = setting!("errors.deadletterqueue.auto.create.topics.enable").value(image) == "true";
        return if may_create {
            Ok(None)
        } else {
            Err(format!("it does not exist; create it with {ENABLE}=true"))
        };
    };
    let settings = image.config(&ConfigResource::Topic(name.to_owned()));
    if topic.is_internal || settings.and_then(|own| own.get(ENABLE)).is_none_or(|value| value != "true") {
        return Err(format!("it needs the setting {ENABLE}=true"));
    }
    topic.mirror().map_or(Ok(Some(topic)), |linked| Err(linked.refusal()))
}

/// The definition of a dead-letter topic that is created automatically.
pub fn new_topic(name: &str) -> NewTopic {
    let configs = vec![(ENABLE.to_owned(), Some("true".to_owned()))];
    NewTopic {
        name: name.to_owned(),
        num_partitions: -1,
        replication_factor: -1,
        configs,
        ..NewTopic::default()
    }
}

/// A batch of dead letters from one share-partition.
pub struct Letters<'a> {
    group: &'a str,
    topic: &'a str,
    partition: String,
    deliveries_max: i16,
    now_ms: i64,
    bytes_left: usize,
    builder: BatchBuilder,
    is_empty: bool,
}

impl<'a> Letters<'a> {
    pub fn new(
        group: &'a str,
        (topic, partition): (&'a str, i32),
        config: &ShareConfig,
        bytes_max: usize,
        now_ms: i64,
    ) -> Letters<'a> {
        Letters {
            group,
            topic,
            partition: partition.to_string(),
            deliveries_max: config.deliveries_max,
            now_ms,
            bytes_left: bytes_max.saturating_sub(OVERHEAD_BYTES),
            builder: BatchBuilder::new(),
            is_empty: true,
        }
    }

    /// Adds a letter, unless the batch is full. A record that no batch has room for gets a letter without key and value.
    pub fn add(
        &mut self,
        offset: Offset,
        deliveries: i16,
        mut key: Option<&[u8]>,
        mut value: Option<&[u8]>,
    ) -> bool {
        // Kafka's words, which applications may compare.
        let message = match deliveries >= self.deliveries_max {
            true => "Offset delivery count exceeded the threshold.",
            false => "Offset rejected by client.",
        };
        let (offset, deliveries) = (offset.to_string(), deliveries.to_string());
        let headers = [
            ("__dlq.errors.topic", self.topic),
            ("__dlq.errors.partition", &self.partition),
            ("__dlq.errors.offset", &offset),
            ("__dlq.errors.group", self.group),
            ("__dlq.errors.delivery.count", &deliveries),
            ("__dlq.errors.message", message),
        ];
        let headers = headers.map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())));
        let parts = headers.iter().map(|(_, value)| *value).chain([key, value]);
        let bytes = OVERHEAD_BYTES + parts.flatten().map(<[u8]>::len).sum::<usize>();
        if bytes > self.bytes_left {
            if !self.is_empty {
                return false;
            }
            (key, value) = (None, None);
        }
        (self.bytes_left, self.is_empty) = (self.bytes_left.saturating_sub(bytes), false);
        self.builder =
            std::mem::take(&mut self.builder).record_with_headers(self.now_ms, key, value, &headers);
        true
    }

    pub fn finish(self) -> Vec<u8> {
        self.builder.build()
    }
}
