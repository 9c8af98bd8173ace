//! What a secured cluster needs in addition: the keys of its certificate authorities (`keys`), the certificates that
//! the brokers mount (`files`), and the broker settings for TLS, authentication and authorization (`settings`).
//! `apply::secrets` stores the keys and certificates.

pub(super) mod files;
pub(super) mod keys;
pub mod settings;
#[cfg(test)]
mod tests;
