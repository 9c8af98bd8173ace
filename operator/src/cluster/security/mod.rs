//! What a secured cluster needs in addition: the keys of its certificate authorities (`keys`), the certificates that the brokers
//! mount (`files`, and `provided` for those of the user), the Secrets with both (`secrets`), and the broker settings for TLS,
//! authentication and authorization (`settings`).

pub(super) mod files;
mod keys;
mod provided;
pub(super) mod secrets;
pub mod settings;
#[cfg(test)]
mod tests;
