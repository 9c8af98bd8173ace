//! The inside of the program `chronik`, not a stable interface: the object store of the tier, the layout of its keys, and
//! reading from it. Formats and decisions are in `chronik_logic_data::tier`. It knows nothing of partitions on a broker.

// For readable functions: see CONTRIBUTING.md.
#![cfg_attr(not(test), warn(clippy::too_many_lines, clippy::fn_params_excessive_bools, clippy::match_bool))]
#![cfg_attr(not(test), warn(clippy::needless_for_each))]

mod adoption;
mod backups;
mod cache;
mod clusters;
mod connect;
mod error;
mod garbage;
mod keys;
mod metrics;
mod owners;
mod progress;
mod rate;
mod reader;
mod retention;
mod settings;
mod store;
#[cfg(test)]
mod tests;

pub use adoption::{Adopter, Adoption, Adoptions};
pub use backups::{BackupKey, expired_backups};
pub use clusters::{StoredCluster, latest_clusters};
pub use error::TierError;
pub use garbage::{Garbage, Ownership};
pub use keys::{Directory, backups_key, copies_key, owners_key, topic_key, topics_key};
pub use metrics::StoreMetrics;
pub use owners::{Owners, adopter_key};
pub use progress::UPLOADS_MAX;
pub use rate::RateLimit;
pub use reader::{Located, Reader};
pub use retention::Expiry;
pub use settings::{Credentials, Location, Settings};
pub use store::Store;
