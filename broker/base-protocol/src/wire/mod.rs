//! The bytes of a connection: split into frames, checked, and decoded where the codec crate cannot.

pub mod flexible;
pub mod frame;
pub mod guard;
pub mod streams;
