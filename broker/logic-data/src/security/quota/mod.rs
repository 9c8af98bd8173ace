//! Quotas: limits on the rates at which clients use a broker (KIP-13, 124, 599, 612).

mod entity;
mod filter;
mod ledger;
mod table;
#[cfg(test)]
mod tests;

pub use entity::{Entity, Kind, Name};
pub use filter::Filter;
pub use ledger::{Ledger, Limit, PAUSE_MAX, Windows};
pub use table::{Quotas, Rate};
