//! Changes of partitions: their in-sync replicas, their leaders, and their state in the tier.

pub(crate) mod comparison;
pub(crate) mod elections;
pub(crate) mod isr;
pub(crate) mod tier;
pub(crate) mod unclean;
pub(crate) mod withdrawal;
