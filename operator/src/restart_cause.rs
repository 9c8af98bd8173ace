//! Why a broker's pod is deleted.

use crate::crd::cluster::OperationKind;

/// Why a pod is deleted. Also the label `reason` of the metric `pods_deleted_total`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    Config,
    Image,
    Requested,
    Broken,
    /// A leaving broker occupies the node that a remaining broker needs.
    Evicted,
}

impl Cause {
    pub const ALL: [Cause; 5] =
        [Cause::Config, Cause::Image, Cause::Requested, Cause::Broken, Cause::Evicted];

    pub fn label(self) -> &'static str {
        match self {
            Cause::Config => "config",
            Cause::Image => "image",
            Cause::Requested => "requested",
            Cause::Broken => "broken",
            Cause::Evicted => "evicted",
        }
    }

    /// The type of the operation in the status.
    pub(crate) fn operation_type(self) -> OperationKind {
        match self {
            Cause::Config | Cause::Image => OperationKind::Roll,
            Cause::Requested => OperationKind::Restart,
            Cause::Broken => OperationKind::Recreate,
            Cause::Evicted => OperationKind::ScaleDown,
        }
    }
}
