//! The small files in a broker's directories, and the mounts below them.

pub mod durable;
pub mod identity;
pub mod mounts;
pub mod starts;
