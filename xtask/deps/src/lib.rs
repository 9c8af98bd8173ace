//! Cargo chooses the features of a dependency by the packages that a command selects, and compiles everything again for each
//! choice. This crate asks for the features of the whole workspace, and is a development dependency of the others. So
//! `cargo test -p CRATE` uses what `cargo test` and `cargo run --bin PROGRAM` have compiled.
//!
//! `cargo hakari generate` writes its manifest. A test of `xtask` says when that is needed.
