//! The bytes of a connection: split into frames, and checked before the codec crate decodes them.

pub mod frame;
pub mod guard;
pub mod streams;
