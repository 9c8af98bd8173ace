//! The small files in a broker's directories, and the mounts and file systems below them.

pub mod durable;
pub mod filesystem;
pub mod identity;
pub mod mounts;
pub mod starts;
