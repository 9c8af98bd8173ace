//! When a fetcher says that it has no room, because the brake (`flow/brake`) makes its broker's followers wait for the disk.
//!
//! Its leader then sends only quiet topics, so that these and offset commits are still replicated at once.

use crate::flow::brake::Debt;

/// A fetcher waits for the end of a debt once it has received this many bytes during it.
const CREDIT_BYTES: usize = 64 << 10;

/// What one fetcher has received during the current debt of its broker's followers.
#[derive(Debug, Default)]
pub struct Credit {
    debt_number: Option<u64>,
    received_bytes: usize,
}

impl Credit {
    pub fn received(&mut self, bytes: usize, debt: Debt) {
        if self.debt_number.replace(debt.number) != Some(debt.number) {
            self.received_bytes = 0;
        }
        self.received_bytes += bytes;
    }

    pub fn is_used_up(&self, debt: Option<Debt>) -> bool {
        debt.is_some_and(|debt| Some(debt.number) == self.debt_number) && self.received_bytes >= CREDIT_BYTES
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn debt(number: u64) -> Debt {
        Debt { wait: Duration::from_millis(100), number }
    }

    #[test]
    fn a_fetcher_has_one_turn_in_each_debt_also_if_another_has_begun_it() {
        let mut credit = Credit::default();
        credit.received(300, debt(0));
        assert!(!credit.is_used_up(Some(debt(0))));
        credit.received(1 << 20, debt(0));
        assert_eq!(
            [Some(debt(0)), None, Some(debt(1))].map(|debt| credit.is_used_up(debt)),
            [true, false, false]
        );

        credit.received(300, debt(1));
        assert!(!credit.is_used_up(Some(debt(1))));
    }
}
