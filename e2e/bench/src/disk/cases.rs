//! The loads of the benchmark on limited disks.

use clap::ValueEnum;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Case {
    /// 1,000 producers saturate 1,000 partitions with batches of 16 KiB
    Partitions,
    /// 128 producers with one batch of 16 KiB each saturate 64 partitions
    Small,
    /// The same on three brokers, with three replicas; all records are read back
    SmallReplicas,
    /// Batches of 256 KiB saturate 6 partitions, with 4 MiB in flight
    Large,
    /// The same with 80 MiB in flight
    Deep,
    /// The same to 100 partitions
    Wide,
    /// The same to 6 partitions on three brokers, with three replicas; all records are read back
    Replicas,
    /// A replica catches up with 6 partitions on an idle broker
    Rebuild,
    /// A Java producer with `batch.size=262144` saturates 6 partitions
    Java,
    /// kcat saturates 6 partitions, with the defaults of librdkafka
    Librdkafka,
    /// One producer sends a batch of 256 KiB at a time
    Lone,
    /// As `large`, while batches of 16 KiB saturate the same partitions
    Mixed,
    /// Batches of 16 KiB to 100 partitions, at 30% of the disk's bandwidth
    Steady,
    /// The same, right after 100,000 single records, `kill -9` and a start; Kafka keeps running
    Crash,
    /// 900 producers saturate 300 partitions on three brokers, with three replicas; all records are read back
    Cluster,
    /// 1,000 single records of 256 bytes a second, to 100 partitions
    Light,
}

impl Case {
    pub fn brokers(self) -> usize {
        if matches!(self, Case::Cluster | Case::Replicas | Case::SmallReplicas | Case::Rebuild) {
            3
        } else {
            1
        }
    }

    pub fn partitions(self) -> u32 {
        match self {
            Case::Partitions => 1000,
            Case::Small | Case::SmallReplicas => 64,
            Case::Large
            | Case::Deep
            | Case::Replicas
            | Case::Rebuild
            | Case::Lone
            | Case::Mixed
            | Case::Java
            | Case::Librdkafka => 6,
            Case::Wide | Case::Steady | Case::Crash | Case::Light => 100,
            Case::Cluster => 300,
        }
    }

    /// Whether it also runs on the machine's own disk, which has no modelled limit.
    pub fn runs_on_own_disk(self) -> bool {
        matches!(self, Case::Partitions | Case::Large | Case::Deep | Case::Wide | Case::Lone | Case::Mixed)
    }

    /// The length of the measurement on the slow disk.
    pub fn seconds(self) -> f64 {
        match self {
            Case::Partitions | Case::Large | Case::Deep | Case::Wide | Case::Replicas | Case::Mixed => 50.0,
            Case::Steady | Case::Crash => 130.0,
            Case::Cluster => 120.0,
            Case::Small | Case::SmallReplicas => 25.0,
            Case::Rebuild | Case::Java | Case::Librdkafka | Case::Lone | Case::Light => 25.0,
        }
    }

    /// A saturating load first has to fill the caches.
    pub fn warmup_seconds(self) -> f64 {
        match self {
            Case::Steady | Case::Crash | Case::Light => 3.0,
            // The brokers lower the threshold of the bypass one after the other.
            Case::SmallReplicas => 20.0,
            _ => 12.0,
        }
    }

    /// The options of each `chronik bench`, for a disk with this bandwidth. The first one's latency is reported.
    pub fn loads(self, bytes_per_second: f64) -> Vec<String> {
        let batches = |producers: u32, in_flight: u32, kib: u32| {
            format!(
                "--producers {producers} --in-flight {in_flight} --record-bytes 1024 --records-per-batch {kib}"
            )
        };
        let load = match self {
            Case::Rebuild | Case::Java | Case::Librdkafka => return Vec::new(),
            Case::Mixed => return vec![batches(1, 16, 256), batches(4, 16, 16)],
            Case::Partitions => batches(1000, 5, 16),
            Case::Small => batches(128, 1, 16),
            Case::SmallReplicas => format!("{} --verify", batches(128, 1, 16)),
            Case::Large => batches(1, 16, 256),
            Case::Deep | Case::Wide => batches(64, 5, 256),
            Case::Replicas => format!("{} --verify", batches(12, 5, 256)),
            Case::Lone => batches(1, 1, 256),
            Case::Steady | Case::Crash => {
                format!("{} --rate {:.0}", batches(4, 64, 16), 0.3 * bytes_per_second / 1024.0)
            }
            Case::Cluster => format!("{} --verify", batches(900, 5, 16)),
            Case::Light => "--producers 64 --in-flight 64 --rate 1000".to_owned(),
        };
        vec![load]
    }
}
