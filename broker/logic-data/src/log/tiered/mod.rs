//! What a log knows of its records in the tier: the [`manifest`] of its objects, and its [`state`] in the metadata.

pub(crate) mod manifest;
pub(crate) mod state;
