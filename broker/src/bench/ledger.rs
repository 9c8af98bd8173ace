//! How every request was acknowledged, in four bytes each, for verifying the offsets of all records afterwards.

use chronik_workload::Delivery;

/// The request has not been acknowledged.
const OPEN: u32 = u32::MAX;
/// The request was acknowledged as a duplicate, without an offset.
const NO_OFFSET: u32 = u32::MAX - 1;

/// The states of all requests, by producer and request number.
#[derive(Debug, Default, Clone)]
pub struct Ledger {
    states: Vec<Vec<u32>>,
}

impl Ledger {
    /// An empty ledger.
    pub fn new(producers: usize) -> Self {
        Self { states: vec![Vec::new(); producers] }
    }

    /// Adds the next request of a producer.
    pub fn open(&mut self, producer: u32) {
        if let Some(states) = self.states.get_mut(producer as usize) {
            states.push(OPEN);
        }
    }

    /// Records an acknowledgement. `offset` is relative to the end of the partition at the start of the run. Returns false
    /// for an invalid offset, which is not recorded.
    pub fn acknowledge(&mut self, producer: u32, request: u32, offset: Option<i64>) -> bool {
        let state = match offset.map(u32::try_from) {
            None => NO_OFFSET,
            Some(Ok(offset)) if offset < NO_OFFSET => offset,
            Some(_) => return false,
        };
        match self.states.get_mut(producer as usize).and_then(|states| states.get_mut(request as usize)) {
            Some(slot) => *slot = state,
            None => return false,
        }
        true
    }

    /// The state of a request, with the offset of its first record relative to the start of the run; `None` if it was never sent.
    pub fn state(&self, producer: u32, request: u32) -> Option<Delivery> {
        let state = *self.states.get(producer as usize)?.get(request as usize)?;
        Some(match state {
            OPEN => Delivery::Unknown,
            NO_OFFSET => Delivery::AcknowledgedWithoutOffset,
            offset => Delivery::Acknowledged(offset.into()),
        })
    }

    /// The number of requests of each producer.
    pub fn requests(&self) -> impl Iterator<Item = usize> + '_ {
        self.states.iter().map(Vec::len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_are_kept_by_request() {
        let mut ledger = Ledger::new(2);
        for _ in 0..3 {
            ledger.open(1);
        }
        assert!(ledger.acknowledge(1, 0, Some(0)));
        assert!(ledger.acknowledge(1, 2, None));
        assert_eq!(ledger.state(1, 0), Some(Delivery::Acknowledged(0)));
        assert_eq!(ledger.state(1, 1), Some(Delivery::Unknown));
        assert_eq!(ledger.state(1, 2), Some(Delivery::AcknowledgedWithoutOffset));
        assert_eq!(ledger.state(1, 3), None);
        assert_eq!(ledger.state(0, 0), None);
        assert_eq!(ledger.requests().collect::<Vec<_>>(), [0, 3]);
    }

    #[test]
    fn invalid_offsets_are_not_recorded() {
        let mut ledger = Ledger::new(1);
        ledger.open(0);
        for offset in [-1, i64::from(NO_OFFSET), i64::from(OPEN), i64::MAX] {
            assert!(!ledger.acknowledge(0, 0, Some(offset)), "{offset}");
        }
        assert_eq!(ledger.state(0, 0), Some(Delivery::Unknown));
        assert!(!ledger.acknowledge(0, 1, Some(0)));
    }
}
