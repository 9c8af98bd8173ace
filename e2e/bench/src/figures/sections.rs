//! The sections of the page. Each runs a benchmark with the sizes that the page describes, and makes tables of it.

mod clients;
mod fast_disk;
mod footprint;
mod limited_disk;
mod producers;
mod tail_latency;
mod write_path;

use std::fmt;
use std::path::Path;

use anyhow::Result;
use clap::ValueEnum;

use super::table::Table;
use crate::Testbed;
use crate::rounds::Rounds;

const DEFAULT_BATCHES: &str = "batches of 16 KiB";

/// The loads and columns that the README takes from the tables.
pub const MANY_PRODUCERS: &str = "128 producers";
pub const ONE_PRODUCER: &str = "one producer";
pub const BULK_LOAD: &str = "batches of 256 KiB";
pub const CACHED_BACKLOG: &str = "a backlog in the page cache";
pub const MANY_CONSUMERS: &str = "200 consumers";
pub const BESIDE_BACKFILL: &str = "beside a backfill";
pub const MEGABYTES: &str = "MB/s";
pub const CPU_PER_MEGABYTE: &str = "CPU us per MB";
pub const CPU_SHARE: &str = "% of a CPU";
pub const RATE: &str = "records/s";
pub const P50: &str = "p50 ms";
pub const P99: &str = "p99 ms";
pub const IDLE_MEMORY: &str = "idle memory, MiB";
pub const NEW_START: &str = "first start, s";

/// Its name is that of its block in the page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Section {
    OneBroker,
    ThreeBrokers,
    TailLatency,
    WritePath,
    FastDisk,
    LimitedDisk,
    Throughput,
    Compression,
    Security,
    Coordinators,
    MemoryAndStart,
    Partitions,
}

/// What a section is measured with.
pub struct Workplace<'a> {
    /// The root directory of the workspace.
    pub root: &'a Path,
    pub(crate) bed: Testbed<'a>,
    /// The program of the previous release, which runs beside the loads of the README.
    pub previous: Option<&'a Path>,
    /// The file for the plot.
    pub plot: &'a Path,
    pub quick: bool,
}

impl Section {
    pub fn all() -> &'static [Section] {
        Section::value_variants()
    }

    /// # Errors
    /// When a server does not start, a run fails, or a record is missing.
    pub fn measure(self, place: &Workplace<'_>) -> Result<Vec<Table>> {
        match self {
            Section::OneBroker => producers::one_broker(place),
            Section::ThreeBrokers => producers::three_brokers(place),
            Section::TailLatency => tail_latency::measure(place),
            Section::WritePath => write_path::measure(place),
            Section::FastDisk => fast_disk::measure(place),
            Section::LimitedDisk => limited_disk::measure(place),
            Section::Throughput => clients::throughput(place),
            Section::Compression => clients::compression(place),
            Section::Security => producers::security(place),
            Section::Coordinators => clients::coordinators(place),
            Section::MemoryAndStart => footprint::memory_and_start(place),
            Section::Partitions => footprint::partitions(place),
        }
    }
}

impl fmt::Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

impl Workplace<'_> {
    /// `full`, or `quick` in a quick trial.
    fn size<T>(&self, full: T, quick: T) -> T {
        if self.quick { quick } else { full }
    }

    /// `full`, or a single round without warm-up in a quick trial.
    fn rounds(&self, full: Rounds) -> Rounds {
        self.size(full, Rounds { warm_up: 0, counted: 1 })
    }
}
