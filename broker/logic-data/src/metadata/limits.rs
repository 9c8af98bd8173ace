//! Sizes of the metadata log.

/// They are not settings: only the simulator lowers them, so that its short runs reach them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetadataLimits {
    /// Large enough for the largest batch of metadata records: the registration of a broker that leads some hundred thousand
    /// partitions.
    pub file_bytes: u64,
    /// A snapshot is taken after this many records, or after two for each partition if that is more.
    pub snapshot_every: u64,
}

impl MetadataLimits {
    pub const DEFAULT: MetadataLimits = MetadataLimits { file_bytes: 16 << 20, snapshot_every: 10_000 };
}

impl Default for MetadataLimits {
    fn default() -> MetadataLimits {
        MetadataLimits::DEFAULT
    }
}
