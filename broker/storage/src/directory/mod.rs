//! A broker's directories: their small files, and their space.

pub mod capacity;
pub mod durable;
pub mod identity;
pub mod starts;
