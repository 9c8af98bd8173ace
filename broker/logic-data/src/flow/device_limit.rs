//! How many bytes the broker gives to the device at once while a [quiet](super::quiet) topic is being written.
//!
//! A flush waits for all that the device has accepted before, so no order in front of it helps if its own queue is long. The *device
//! limit* bounds the log's groups, the turns of the segment writer, other background work, and reads. It follows the flushes of the log: it
//! shrinks while they take too long, and grows while it holds work back. Work that does not delay them, such as reads from the page
//! cache or from another device, is therefore not limited for long.

use super::WRITE_BYTES_MIN;
use super::estimates::DiskEstimates;

/// A group and a piece.
const BYTES_MIN: u64 = 2 * WRITE_BYTES_MIN;
/// The first limit, to which it returns while flushes are on time.
pub const BYTES_USUAL: u64 = 2 * BYTES_MIN;
const BYTES_MAX: u64 = 64 << 20;
/// Three of four flushes should end within this time, or within a few of the device's fastest ones.
const TARGET_US: u64 = 12_000;
const TARGET_FLUSHES: u64 = 3;
/// With one group in flight, a record also waits for the flush before its own, and is most likely to meet a long one.
const SERIAL_TARGET_US: u64 = 4_000;

#[derive(Debug)]
pub struct DeviceLimit {
    bytes: u64,
}

impl Default for DeviceLimit {
    fn default() -> DeviceLimit {
        DeviceLimit { bytes: BYTES_USUAL }
    }
}

impl DeviceLimit {
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Counts a flush of the log. `has_held_back` tells whether any work has waited for the limit since the last one.
    pub fn flushed(
        &mut self,
        flush_us: u64,
        disk: &DiskEstimates,
        max_in_flight: usize,
        has_held_back: bool,
    ) {
        let target_us = if max_in_flight == 1 { SERIAL_TARGET_US } else { TARGET_US };
        // The usual time would grow with the limit, and the limit with it.
        let target_us = target_us.max(TARGET_FLUSHES * disk.fastest_flush_us());

        // Three steps down for one up settle where a quarter of the flushes are late.
        let step = self.bytes / 64;
        let bytes = match flush_us {
            _ if flush_us > 2 * target_us => self.bytes - 12 * step,
            _ if flush_us > target_us => self.bytes - 3 * step,
            _ if has_held_back => self.bytes + step,
            _ => (self.bytes + step).min(BYTES_USUAL).max(self.bytes),
        };
        self.bytes = bytes.clamp(BYTES_MIN, BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flow::estimates::Write;

    /// The flush time in milliseconds after a while on a device that work keeps full. One flush in 100 finds it empty.
    fn settled_ms(limit: &mut DeviceLimit, bytes_per_us: u64, latency_us: u64) -> u64 {
        let flush_us = |limit: &DeviceLimit| latency_us + limit.bytes() / bytes_per_us;
        let mut disk = DiskEstimates::default();
        for flush in 0..2_000 {
            let took_us = if flush % 100 == 0 { latency_us } else { flush_us(limit) };
            disk.wrote_group(Write { bytes: 4096, took_us, ended_us: 0, is_contended: true });
            limit.flushed(took_us, &disk, 4, true);
        }
        (flush_us(limit) + 500) / 1000
    }

    #[test]
    fn the_limit_keeps_any_device_busy_and_its_queue_short() {
        let mut limit = DeviceLimit::default();
        let devices = [(125, 800), (3_000, 80), (125, 800), (10, 4_000)];
        assert_eq!(
            devices.map(|(rate, latency_us)| settled_ms(&mut limit, rate, latency_us)),
            [12, 12, 12, 56]
        );
        assert!((85..=100).contains(&settled_ms(&mut DeviceLimit::default(), 200, 30_000)));
    }

    #[test]
    fn an_idle_device_raises_it_only_to_the_usual_size() {
        for bytes in [BYTES_MIN, BYTES_USUAL] {
            let mut limit = DeviceLimit { bytes };
            (0..1000).for_each(|_| limit.flushed(100, &DiskEstimates::default(), 4, false));
            assert_eq!(limit.bytes(), BYTES_USUAL);
        }
    }
}
