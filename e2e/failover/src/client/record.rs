//! Generates keys and values from the name of the run and the number of the record, so that they do not have to be
//! stored for the comparison.

use chronik_workload::random::next;
use chronik_workload::{Id, Mark};

/// Generates the records of one run.
#[derive(Clone, Debug)]
pub struct Generator {
    run: String,
    value_bytes: usize,
}

impl Generator {
    /// `run`: identifies the records of this run in a topic. `value_bytes`: average length of a value.
    pub fn new(run: &str, value_bytes: usize) -> Generator {
        Generator { run: run.to_owned(), value_bytes }
    }

    /// The unique key of a record. It also identifies duplicates after a retry.
    pub fn key(&self, number: u64) -> String {
        format!("{}/{number}", self.run)
    }

    /// A value with 0.5 to 1.5 times the average length, but at least that of its mark.
    pub fn value(&self, number: u64) -> Vec<u8> {
        let mut state = seed(&self.run) ^ number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let length = self.value_bytes / 2 + (next(&mut state) as usize) % self.value_bytes.max(1);
        Mark::of(seed(&self.run), Id { producer: 0, number }).value(length)
    }

    /// The number of the record with this key; `None` if it belongs to another run.
    pub fn number(&self, key: &[u8]) -> Option<u64> {
        let number = key.strip_prefix(self.run.as_bytes())?.strip_prefix(b"/")?;
        std::str::from_utf8(number).ok()?.parse().ok()
    }
}

/// FNV-1a.
fn seed(run: &str) -> u64 {
    run.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_other_runs_are_not_recognized() {
        let generator = Generator::new("run-1", 100);
        assert_eq!(generator.number(generator.key(4711).as_bytes()), Some(4711));
        assert_eq!(generator.number(b"run-11/5"), None);
        assert_eq!(generator.number(b"run-1/"), None);
        assert_eq!(generator.number(b"run-2/5"), None);
    }

    #[test]
    fn values_are_reproducible_and_depend_on_number_and_run() {
        let generator = Generator::new("a", 100);
        assert_eq!(generator.value(7), generator.value(7));
        assert_ne!(generator.value(7), generator.value(8));
        assert_ne!(generator.value(7), Generator::new("b", 100).value(7));
        for number in 0..1000 {
            assert!((50..150).contains(&generator.value(number).len()));
        }
    }
}
