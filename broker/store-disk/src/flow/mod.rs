//! Flow control, by the rules of `logic-data/flow`. It knows no file format and no partition.
//!
//! Records ask the [`Flow`] of their disk before they get into the write-ahead log. All other I/O asks the log's [`Pacer`].

pub mod admission;
pub mod brake;
pub(crate) mod fair_queue;
pub(crate) mod feedback;
pub(crate) mod mode;
mod pacer;
pub mod profiles;
pub mod saturation;
mod signals;
mod transfers;

use std::sync::Arc;

use self::admission::Admission;
use self::brake::Braking;
use self::fair_queue::Waiters;
pub use self::pacer::Pacer;
use self::profiles::ProfileTable;
use self::saturation::Saturation;
pub use self::signals::Signals;
pub use self::transfers::Transfer;
use crate::metrics::StorageMetrics;

/// All that records pass on their way into a disk's write-ahead log.
pub struct Flow {
    pub profiles: ProfileTable,
    /// The queue shared by all profiles.
    pub queue: Admission,
    pub(crate) waiters: Waiters,
    pub brake: Braking,
    pub saturation: Arc<Saturation>,
}

impl Flow {
    pub fn new(queue: Admission, metrics: Arc<StorageMetrics>) -> Flow {
        let saturation = Arc::new(Saturation::new(metrics.saturation.clone()));
        Flow {
            profiles: ProfileTable::new(metrics),
            queue,
            waiters: Waiters::default(),
            brake: Braking::new(saturation.clone()),
            saturation,
        }
    }
}
