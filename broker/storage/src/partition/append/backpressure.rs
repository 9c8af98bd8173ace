//! Admission of a partition's batches: pauses for slow replicas, the brake, and room in the queues of the write-ahead log.

use std::sync::Arc;
use std::time::Duration;

use super::Appender;
use crate::partition::disk::Disk;
use crate::partition::disk::profiles::ProfileEntry;
use crate::partition::disk::saturation::Bottleneck;

/// How often a waiting producer checks whether it still has to wait for a replica.
const PAUSE_STEP: Duration = Duration::from_millis(100);

/// Reserved room in the queues. It is released when this is dropped, or, after [`Reservation::submitted`], when the
/// batch is durable.
pub(crate) struct Reservation {
    disk: Arc<Disk>,
    profile: usize,
    records: u64,
    bytes: u64,
    in_broker_queue: bool,
}

impl Reservation {
    /// The batch was submitted to the write-ahead log, which releases the room later.
    pub fn submitted(mut self) {
        self.records = 0;
        self.bytes = 0;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.records > 0 || self.bytes > 0 {
            self.disk.release(self.profile, self.in_broker_queue, self.records, self.bytes);
        }
    }
}

impl Appender<'_> {
    /// Reserves room in the queues of the profile and of the broker, if there is enough at the moment, and neither a replica nor
    /// the segment writer has to catch up first.
    pub(crate) fn try_reserve(self, profile: &ProfileEntry, records: u64, bytes: u64) -> Option<Reservation> {
        if self.partition.gate.pause().is_some() {
            return None;
        }
        profile.queue.try_admit(records, bytes).then_some(())?;
        let mut reservation = self.reservation(profile, records, bytes);
        reservation.in_broker_queue = self.partition.disk.queue.try_admit(records, bytes);
        // The brake comes last, since what it has charged cannot be given back.
        (reservation.in_broker_queue && self.partition.disk.brake().try_admit(bytes)).then_some(reservation)
    }

    /// Waits for room in the queues of the profile and of the broker, and reserves it.
    pub(crate) async fn reserve(self, profile: &ProfileEntry, records: u64, bytes: u64) -> Reservation {
        while let Some(pause) = self.partition.gate.pause() {
            // The pause ends early if this broker loses the leadership.
            tokio::time::sleep(pause.min(PAUSE_STEP)).await;
        }
        let disk = &self.partition.disk;
        disk.brake().admit(bytes).await;

        let counted = profile.waits_for_device().then(|| disk.saturation.begin_wait(Bottleneck::Wal));
        profile.queue.admit(records, bytes).await;
        drop(counted);

        let mut reservation = self.reservation(profile, records, bytes);
        disk.queue.admit(records, bytes).await;
        reservation.in_broker_queue = true;
        reservation
    }

    /// Reserves room for batches that the broker itself writes, even if the queues are full: other brokers and
    /// clients wait for these batches. The number of these batches is bounded by the requests that cause them.
    pub(crate) fn force_reserve(self, profile: &ProfileEntry, records: u64, bytes: u64) -> Reservation {
        profile.queue.force(records, bytes);
        self.partition.disk.queue.force(records, bytes);
        let mut reservation = self.reservation(profile, records, bytes);
        reservation.in_broker_queue = true;
        reservation
    }

    /// A reservation that so far holds room in the profile's queue only.
    fn reservation(self, profile: &ProfileEntry, records: u64, bytes: u64) -> Reservation {
        Reservation {
            disk: self.partition.disk.clone(),
            profile: profile.index,
            records,
            bytes,
            in_broker_queue: false,
        }
    }
}
