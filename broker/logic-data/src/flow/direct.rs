//! Which writes to segments are *direct*: they do not go through the page cache, which costs most of a saturated broker's processor
//! time, and then holds only seconds of records anyway. ADR 0022 has the reasons.

/// A partition's records go through the page cache for this long after a read from its segments, since that reader will need them.
pub const KEEP_CACHED_FOR_US: u64 = 10_000_000;

/// `chronik.segment.direct.writes`
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DirectMode {
    #[default]
    Auto,
    Always,
    Never,
}

/// What a partition knows when it writes.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// See [`HIGH_BYTES_PER_SECOND`](super::HIGH_BYTES_PER_SECOND).
    pub has_high_rate: bool,
    pub has_lagging_reader: bool,
}

/// Whether a large write is direct.
pub fn is_direct(mode: DirectMode, conditions: Conditions) -> bool {
    match mode {
        DirectMode::Auto => conditions.has_high_rate && !conditions.has_lagging_reader,
        DirectMode::Always => true,
        DirectMode::Never => false,
    }
}
