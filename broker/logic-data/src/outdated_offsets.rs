//! Lets tools that only show a group's offsets work during an outage.

/// With this tagged field, which is empty, OffsetFetch and DescribeShareGroupOffsets are answered without a check that the
/// coordinator still leads.
pub const OUTDATED_OFFSETS_TAG: i32 = 10_000;
