//! The persistent state of a data disk: how far each partition is in synced segments ([`checkpoint`]), and what the
//! write-ahead log adds to that after a restart ([`replay`]).

pub mod bypass_item;
pub mod checkpoint;
pub mod damaged_group;
pub mod replay;
#[cfg(test)]
mod tests;
