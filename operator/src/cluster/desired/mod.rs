//! Derives from the spec and the observed state what the cluster should have: broker settings, advertised addresses and
//! their IP families, the placement of pods, volume sizes, extra labels and annotations, and which pods may keep an older
//! template. Pure functions.

pub(crate) mod address;
pub(crate) mod floor;
pub(crate) mod ip_families;
pub mod metadata;
pub(crate) mod placement;
pub(crate) mod settings;
pub(crate) mod storage;
pub(crate) mod template;
pub(crate) mod tier;
