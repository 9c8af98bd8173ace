//! The tier: records on an object store (ADR 0013).
//!
//! A partition's leader uploads ranges of offsets as [objects](object), each of which lists the earlier ones in its
//! [`Manifest`]. The metadata has only the [`TierState`] of each partition, which names the newest. A [`Backup`] of the
//! metadata allows restoring the cluster from the store alone.

mod backup;
mod losses;
pub mod object;
mod recovery_points;
mod sealed;
#[cfg(test)]
mod tests;

pub use backup::{Backup, BackupDetails};
pub use losses::{Loss, LossKind, losses};
pub use object::{Chunk, Footer, ObjectBuilder};
pub use recovery_points::RecoveryPoints;
pub use sealed::FormatError;

pub use crate::log::tiered::manifest::{Entry, Extent, Manifest, ObjectId};
pub use crate::log::tiered::state::{CopiedObjects, Head, Mark, StaleOp, TierOp, TierState};
