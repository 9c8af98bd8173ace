//! What follows from the spec and the observed state: settings, addresses, volumes and metadata. Pure functions.

pub(crate) mod address;
pub mod metadata;
pub(crate) mod placement;
pub(crate) mod settings;
pub(crate) mod storage;
pub(crate) mod template;
pub(crate) mod tier;
