//! Why a partition's batch is rejected, and how Kafka reports it.

use bytes::Bytes;
use chronik_base_protocol::ids::Offset;
use chronik_base_protocol::record_batch::{BatchError, BatchHeader, BatchLimits, invalid_records};
use chronik_store_disk::handle::PartitionHandle;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::produce_response::{BatchIndexAndErrorMessage, PartitionProduceResponse};
use kafka_protocol::protocol::StrBytes;

use crate::api::text;

/// If the log rejects a batch, Kafka also returns the log start offset, except with these errors.
const WITHOUT_START: [ResponseError; 5] = [
    ResponseError::CorruptMessage,
    ResponseError::UnknownTopicOrPartition,
    ResponseError::NotLeaderOrFollower,
    ResponseError::MessageTooLarge,
    ResponseError::KafkaStorageError,
];
/// The number of rejected records that get their own error message. With a message for each record, a
/// response could be many times as large as its request.
const TEXTS_MAX: usize = 10;

#[derive(Clone, Debug)]
pub struct Rejection {
    pub error: ResponseError,
    pub why: String,
    log_start: Offset,
    /// The rejected records: each one's index in the batch, and its message (KIP-467).
    records: Vec<(i32, Option<StrBytes>)>,
}

impl Rejection {
    /// For errors that are found before the log is accessed.
    pub fn of_request(error: ResponseError, why: impl Into<String>) -> Rejection {
        Rejection { error, why: why.into(), log_start: -1, records: Vec::new() }
    }

    pub fn of_log(partition: &dyn PartitionHandle, error: ResponseError, why: String) -> Rejection {
        let log_start = if WITHOUT_START.contains(&error) { -1 } else { partition.offsets().log_start };
        Rejection { log_start, ..Rejection::of_request(error, why) }
    }

    pub fn of_batch(
        partition: &dyn PartitionHandle,
        cause: BatchError,
        batch: &Bytes,
        limits: &BatchLimits,
    ) -> Rejection {
        let error = cause.response_error();
        let why = cause.to_string();
        if cause.is_malformed_request() {
            return Rejection::of_request(error, why);
        }
        let rejected = match cause {
            BatchError::NoKey(_) | BatchError::Timestamp { .. } | BatchError::TimestampType => {
                invalid_records(batch, limits)
            }
            _ => Vec::new(),
        };
        let reason = |(at, (index, why)): (usize, (i32, BatchError))| {
            (index, (at < TEXTS_MAX).then(|| text(why.to_string())))
        };
        let records = rejected.into_iter().enumerate().map(reason).collect();
        Rejection { records, ..Rejection::of_log(partition, error, why) }
    }

    /// Whether clients send the batch again with its sequences. Java splits one that is too large, if it has several records.
    pub fn is_sent_again(&self, batch: &[u8]) -> bool {
        let can_be_split = || BatchHeader::parse(batch).is_ok_and(|header| header.record_count > 1);
        self.error.is_retriable() || (self.error == ResponseError::MessageTooLarge && can_be_split())
    }

    /// Fills in the response. Older versions have no fields for the records and the message, which are then
    /// omitted.
    pub fn fill(self, response: PartitionProduceResponse) -> PartitionProduceResponse {
        let records = self.records.into_iter().map(|(index, why)| {
            BatchIndexAndErrorMessage::default().with_batch_index(index).with_batch_index_error_message(why)
        });
        response
            .with_error_code(self.error.code())
            .with_base_offset(-1)
            .with_log_append_time_ms(-1)
            .with_log_start_offset(self.log_start)
            .with_record_errors(records.collect())
            .with_error_message(Some(text(self.why)))
    }
}
