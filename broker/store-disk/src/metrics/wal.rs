//! The metrics of the write-ahead log, and of the stages of produce requests.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{Histogram, Labels};

type Histograms = Family<Labels, Histogram, fn() -> Histogram>;

/// The metrics of one write-ahead log. Times are in microseconds, sizes in bytes.
#[derive(Clone, Debug)]
pub struct WalMetrics {
    /// The number of groups written and flushed.
    pub groups: Counter,
    /// Those of the groups that went through io_uring, and their size.
    pub io_uring_groups: Counter,
    pub io_uring_bytes: Counter,
    pub group_records: Histogram,
    pub group_bytes: Histogram,
    /// Zeros written to fill the last block of each group.
    pub padding_bytes: Counter,
    /// The time from sending a group to the device until it is durable.
    pub flush: Histogram,
    /// Groups that the adaptive policy has kept open, for each of its reasons.
    pub delayed_for_workers: Counter,
    pub delayed_for_producers: Counter,
    pub delayed_for_operations: Counter,
}

/// The metrics of one WAL profile.
#[derive(Debug)]
pub struct ProfileMetrics {
    pub stages: ProduceStages,
    /// The time from reading a produce request to its response, in microseconds.
    pub produce: Histogram,
    /// The profile's records in each group that has any of its entries.
    pub group_records: Histogram,
    /// Records waiting to be written.
    pub queue_records: Gauge,
    pub queue_bytes: Gauge,
    pub appended_records: Counter,
    pub appended_bytes: Counter,
    /// The part of `appended_bytes` that was written only to segments.
    pub bypassed_bytes: Counter,
    /// Acknowledgements sent before the flush (`ack: buffered`).
    pub buffered_acks: Counter,
    /// Batches that `ack: quorum` or `ack: replicated` was in effect for.
    pub early_acks: Counter,
}

/// The time that produce requests spend in each stage, in microseconds.
#[derive(Debug)]
pub struct ProduceStages {
    /// Checking and decoding the request.
    pub decode: Histogram,
    /// Waiting for room in the profile's queue.
    pub admission: Histogram,
    /// Validating the records, assigning offsets, and submitting them to the WAL.
    pub append: Histogram,
    /// Waiting in the WAL's queue for a group.
    pub queue: Histogram,
    /// Writing and flushing the group.
    pub flush: Histogram,
    /// Encoding the response.
    pub respond: Histogram,
}

#[derive(Debug)]
pub(super) struct Families {
    groups: Family<Labels, Counter>,
    io_uring_groups: Family<Labels, Counter>,
    io_uring_bytes: Family<Labels, Counter>,
    delayed_groups: Family<Labels, Counter>,
    group_records: Histograms,
    group_bytes: Histograms,
    padding_bytes: Family<Labels, Counter>,
    flush: Histograms,
    stages: Histograms,
    produce: Histograms,
    profile_group_records: Histograms,
    queue_records: Family<Labels, Gauge>,
    queue_bytes: Family<Labels, Gauge>,
    appended_records: Family<Labels, Counter>,
    appended_bytes: Family<Labels, Counter>,
    bypassed_bytes: Family<Labels, Counter>,
    buffered_acks: Family<Labels, Counter>,
    early_acks: Family<Labels, Counter>,
}

impl Families {
    fn new() -> Families {
        Families {
            groups: Family::default(),
            io_uring_groups: Family::default(),
            io_uring_bytes: Family::default(),
            delayed_groups: Family::default(),
            group_records: Family::new_with_constructor(Histogram::counts),
            group_bytes: Family::new_with_constructor(Histogram::bytes),
            padding_bytes: Family::default(),
            flush: Family::new_with_constructor(Histogram::micros),
            stages: Family::new_with_constructor(Histogram::micros),
            produce: Family::new_with_constructor(Histogram::micros),
            profile_group_records: Family::new_with_constructor(Histogram::counts),
            queue_records: Family::default(),
            queue_bytes: Family::default(),
            appended_records: Family::default(),
            appended_bytes: Family::default(),
            bypassed_bytes: Family::default(),
            buffered_acks: Family::default(),
            early_acks: Family::default(),
        }
    }

    pub(super) fn register(registry: &mut Registry) -> Families {
        let families = Families::new();

        for (name, help, counter) in [
            ("wal_groups", "Groups of entries written and flushed", &families.groups),
            ("wal_io_uring_groups", "Groups written through io_uring", &families.io_uring_groups),
            ("wal_io_uring_bytes", "Bytes of the groups written through io_uring", &families.io_uring_bytes),
            (
                "wal_delayed_groups",
                "Groups that the adaptive policy has kept open, by reason",
                &families.delayed_groups,
            ),
            ("wal_padding_bytes", "Bytes written to fill the last blocks of groups", &families.padding_bytes),
            ("wal_appended_records", "Records appended, by profile", &families.appended_records),
            ("wal_appended_bytes", "Bytes appended, by profile", &families.appended_bytes),
            (
                "wal_bypassed_bytes",
                "Bytes appended that were written only to segments, by profile",
                &families.bypassed_bytes,
            ),
            (
                "wal_buffered_acks",
                "Acknowledgements sent before the flush, by profile",
                &families.buffered_acks,
            ),
            (
                "wal_early_acks",
                "Batches with acks=all that need not wait for all disks, by profile",
                &families.early_acks,
            ),
        ] {
            registry.register(name, help, counter.clone());
        }

        for (name, help, gauge) in [
            ("wal_queue_records", "Records waiting to be written, by profile", &families.queue_records),
            ("wal_queue_bytes", "Bytes waiting to be written, by profile", &families.queue_bytes),
        ] {
            registry.register(name, help, gauge.clone());
        }

        for (name, help, histogram) in [
            ("wal_group_records", "Records per group", &families.group_records),
            ("wal_group_bytes", "Bytes per group", &families.group_bytes),
            ("wal_flush_seconds", "Time to write and flush a group", &families.flush),
            ("produce_stage_seconds", "Time that produce requests spend in each stage", &families.stages),
            (
                "produce_seconds",
                "Time from reading a produce request to its response, by profile",
                &families.produce,
            ),
            ("wal_profile_group_records", "Records of a profile per group", &families.profile_group_records),
        ] {
            registry.register(name, help, histogram.clone());
        }
        families
    }

    pub(super) fn of_wal(&self, wal: &str) -> WalMetrics {
        let labels = vec![("wal", wal.to_string())];
        let delayed = |reason: &str| {
            self.delayed_groups
                .get_or_create_owned(&vec![("wal", wal.to_string()), ("reason", reason.to_string())])
        };
        WalMetrics {
            delayed_for_workers: delayed("workers"),
            delayed_for_producers: delayed("producers"),
            delayed_for_operations: delayed("operations"),
            groups: self.groups.get_or_create_owned(&labels),
            io_uring_groups: self.io_uring_groups.get_or_create_owned(&labels),
            io_uring_bytes: self.io_uring_bytes.get_or_create_owned(&labels),
            group_records: self.group_records.get_or_create_owned(&labels),
            group_bytes: self.group_bytes.get_or_create_owned(&labels),
            padding_bytes: self.padding_bytes.get_or_create_owned(&labels),
            flush: self.flush.get_or_create_owned(&labels),
        }
    }

    pub(super) fn of_profile(&self, name: &str) -> ProfileMetrics {
        let stage = |stage: &str| {
            let labels = vec![("stage", stage.to_string()), ("profile", name.to_string())];
            self.stages.get_or_create_owned(&labels)
        };
        let labels = vec![("profile", name.to_string())];
        ProfileMetrics {
            stages: ProduceStages {
                decode: stage("decode"),
                admission: stage("admission"),
                append: stage("append"),
                queue: stage("queue"),
                flush: stage("flush"),
                respond: stage("respond"),
            },
            produce: self.produce.get_or_create_owned(&labels),
            group_records: self.profile_group_records.get_or_create_owned(&labels),
            queue_records: self.queue_records.get_or_create_owned(&labels),
            queue_bytes: self.queue_bytes.get_or_create_owned(&labels),
            appended_records: self.appended_records.get_or_create_owned(&labels),
            appended_bytes: self.appended_bytes.get_or_create_owned(&labels),
            bypassed_bytes: self.bypassed_bytes.get_or_create_owned(&labels),
            buffered_acks: self.buffered_acks.get_or_create_owned(&labels),
            early_acks: self.early_acks.get_or_create_owned(&labels),
        }
    }
}
