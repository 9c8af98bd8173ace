//! The records that dead-letter topics get (KIP-1191).

use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::BatchBuilder;

use super::config::ShareConfig;

/// An upper bound for the bytes of a batch beside its records, and for those of a record beside its key, value and header values.
const OVERHEAD_BYTES: usize = 256;

/// A batch of dead letters from one share-partition.
pub struct DeadLetterBatch<'a> {
    group: &'a str,
    topic: &'a str,
    partition: String,
    deliveries_max: i16,
    now_ms: i64,
    bytes_left: usize,
    builder: BatchBuilder,
    is_empty: bool,
    needs_keys: bool,
}

impl<'a> DeadLetterBatch<'a> {
    pub fn new(
        group: &'a str,
        (topic, partition): (&'a str, i32),
        config: &ShareConfig,
        bytes_max: usize,
        needs_keys: bool,
        now_ms: i64,
    ) -> DeadLetterBatch<'a> {
        DeadLetterBatch {
            group,
            topic,
            partition: partition.to_string(),
            deliveries_max: config.deliveries_max,
            now_ms,
            bytes_left: bytes_max.saturating_sub(OVERHEAD_BYTES),
            builder: BatchBuilder::new(),
            is_empty: true,
            needs_keys,
        }
    }

    /// Adds a dead letter, and returns false if the batch is full. A record that is too large for any batch loses its
    /// key and value. The arguments describe the original record; `deliveries` is how often it was given to a consumer.
    pub fn add(&mut self, offset: Offset, deliveries: i16, key: Option<&[u8]>, value: Option<&[u8]>) -> bool {
        // Kafka's words, which applications may compare.
        let message = if deliveries >= self.deliveries_max {
            "Offset delivery count exceeded the threshold."
        } else {
            "Offset rejected by client."
        };
        let offset = offset.to_string();
        let deliveries = deliveries.to_string();
        let headers = [
            ("__dlq.errors.topic", self.topic),
            ("__dlq.errors.partition", &self.partition),
            ("__dlq.errors.offset", &offset),
            ("__dlq.errors.group", self.group),
            ("__dlq.errors.delivery.count", &deliveries),
            ("__dlq.errors.message", message),
        ];
        let headers = headers.map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())));

        // If the topic needs keys, a record without one gets a key that no other dead letter has.
        let own_key =
            self.needs_keys.then(|| format!("{}:{}:{offset}:{}", self.topic, self.partition, self.group));
        let own_key = own_key.as_ref().map(String::as_bytes);
        let mut key = key;
        let mut value = value;
        let parts = headers.iter().map(|(_, value)| *value).chain([key.or(own_key), value]);
        let bytes = OVERHEAD_BYTES + parts.flatten().map(<[u8]>::len).sum::<usize>();
        if bytes > self.bytes_left {
            // The record may fit into the next batch. If even an empty batch is too small, it never will.
            if !self.is_empty {
                return false;
            }
            key = None;
            value = None;
        }

        if key.is_none() && self.needs_keys {
            // Without a value, it would be a tombstone.
            key = own_key;
            value = value.or(Some(&[]));
        }

        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.is_empty = false;
        self.builder =
            std::mem::take(&mut self.builder).record_with_headers(self.now_ms, key, value, &headers);
        true
    }

    pub fn finish(self) -> Vec<u8> {
        self.builder.build()
    }
}
