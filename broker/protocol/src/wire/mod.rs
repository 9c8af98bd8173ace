//! The bytes of a connection before they are decoded: split into frames, and checked.

pub mod frame;
pub mod guard;
