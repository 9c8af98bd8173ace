//! Code that the fuzz targets share.

#[path = "../../../base-protocol/tests/every_request/mod.rs"]
pub mod every_request;
pub mod seeds;
