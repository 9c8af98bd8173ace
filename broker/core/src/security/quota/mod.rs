//! Quotas: limits on the rates at which clients use a broker (KIP-13, 124, 599, 612).

mod entity;

pub use entity::{Entity, Kind, Name};
