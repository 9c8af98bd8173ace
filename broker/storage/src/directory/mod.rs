//! The small files in a broker's directories.

pub mod durable;
pub mod identity;
pub mod starts;
