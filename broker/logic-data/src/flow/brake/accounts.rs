//! Divides the rate at which the log may grow between producers and followers.
//!
//! Each has a balance in bytes, which the rate fills. It may write while its balance is not negative, so a batch of any size
//! fits. What one of them does not use goes to the other.

use std::time::Duration;

/// With three replicas, two thirds of a broker's bytes are those of its followers. They get more than that, so that they can
/// catch up, and producers keep the rest however many partitions the broker follows.
const PRODUCERS_SHARE: f64 = 0.25;
/// A balance saves up for this long, so that no bytes are lost to a late timer. The upper bound keeps a burst on a fast disk from
/// taking much of the window.
const CREDIT_TIME: Duration = Duration::from_millis(20);
const CREDIT_BYTES_MIN: f64 = 128e3;
const CREDIT_BYTES_MAX: f64 = 4e6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Account {
    /// Clients and links.
    Producers,
    /// The replicas of this broker that follow others.
    Followers,
}

/// What followers have written beyond their share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Debt {
    /// About how long it takes to pay.
    pub wait: Duration,
    /// How many earlier debts were paid. Followers share the account, so one may begin the next debt before another has seen the
    /// end of the last. This number tells it that it has its turn, too.
    pub number: u64,
}

#[derive(Debug, Default)]
pub struct Accounts {
    producers: f64,
    followers: f64,
    debts_paid: u64,
    bytes_per_second: f64,
    filled_at: Duration,
}

impl Accounts {
    /// Credits the time since the last call, at this rate, which must be positive.
    pub fn fill(&mut self, bytes_per_second: f64, now: Duration) {
        let earned = bytes_per_second * now.saturating_sub(self.filled_at).as_secs_f64();
        self.filled_at = self.filled_at.max(now);
        self.bytes_per_second = bytes_per_second;

        let credit_max = self.credit_max();
        let producers = self.producers + earned * PRODUCERS_SHARE;
        let followers = self.followers + earned * (1.0 - PRODUCERS_SHARE);
        let unused = |balance: f64| (balance - credit_max).max(0.0);
        let was_in_debt = self.followers < 0.0;
        self.producers = (producers + unused(followers)).min(credit_max);
        self.followers = (followers + unused(producers)).min(credit_max);
        self.debts_paid += u64::from(was_in_debt && self.followers >= 0.0);
    }

    fn credit_max(&self) -> f64 {
        (self.bytes_per_second * CREDIT_TIME.as_secs_f64()).clamp(CREDIT_BYTES_MIN, CREDIT_BYTES_MAX)
    }

    pub fn charge(&mut self, account: Account, bytes: u64) {
        match account {
            Account::Producers => self.producers -= bytes as f64,
            Account::Followers => self.followers -= bytes as f64,
        }
    }

    pub fn followers_debt(&self) -> Option<Debt> {
        self.wait(Account::Followers).map(|wait| Debt { wait, number: self.debts_paid })
    }

    /// About how long the account has to wait until it may write again. `None` if it may now.
    pub fn wait(&self, account: Account) -> Option<Duration> {
        self.wait_with_margin(account, 0)
    }

    /// The same for a writer that may overdraw the account by `margin` bytes.
    pub fn wait_with_margin(&self, account: Account, margin: u64) -> Option<Duration> {
        let (balance, other, share) = match account {
            Account::Producers => (self.producers, self.followers, PRODUCERS_SHARE),
            Account::Followers => (self.followers, self.producers, 1.0 - PRODUCERS_SHARE),
        };
        let share = if other >= self.credit_max() { 1.0 } else { share };
        let debt = -balance - margin as f64;
        (debt > 0.0).then(|| Duration::from_secs_f64(debt / (self.bytes_per_second * share)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RATE: f64 = 10e6;

    /// The parts of the rate that producers and followers get in a minute, if each offers this part of it in such batches.
    fn shares(offered: [f64; 2], batch_bytes: [u64; 2]) -> [f64; 2] {
        let (mut accounts, mut written) = (Accounts::default(), [0, 0]);
        for ms in 1..=60_000 {
            accounts.fill(RATE, Duration::from_millis(ms));
            for (n, account) in [Account::Producers, Account::Followers].into_iter().enumerate() {
                while accounts.wait(account).is_none()
                    && (written[n] as f64) < offered[n] * RATE * ms as f64 / 1e3
                {
                    accounts.charge(account, batch_bytes[n]);
                    written[n] += batch_bytes[n];
                }
            }
        }
        written.map(|bytes| (bytes as f64 / (60.0 * RATE) * 100.0).round() / 100.0)
    }

    #[test]
    fn each_account_has_its_share_and_gets_what_the_other_leaves() {
        assert_eq!(shares([5.0, 0.0], [1000, 1 << 20]), [1.0, 0.0]);
        assert_eq!(shares([0.0, 5.0], [1000, 1 << 20]), [0.0, 1.0]);
        assert_eq!(shares([5.0, 5.0], [1000, 1 << 20]), [0.25, 0.75]);
        assert_eq!(shares([5.0, 0.6], [1 << 20, 1000]), [0.4, 0.6]);
        assert_eq!(shares([0.1, 5.0], [1000, 1 << 20]), [0.1, 0.9]);
    }

    #[test]
    fn a_debt_that_follows_another_at_once_has_the_next_number() {
        let mut accounts = Accounts::default();
        let numbers = [1, 2, 500].map(|ms| {
            accounts.fill(RATE, Duration::from_millis(ms));
            accounts.charge(Account::Followers, 1 << 20);
            accounts.followers_debt().unwrap().number
        });
        assert_eq!(numbers, [0, 0, 1]);
    }

    #[test]
    fn a_large_batch_passes_and_is_paid_for_afterwards() {
        let mut accounts = Accounts::default();
        accounts.fill(RATE, Duration::from_secs(3600));
        assert_eq!(accounts.wait(Account::Producers), None);
        accounts.charge(Account::Producers, 10_200_000);
        assert_eq!(
            accounts.wait(Account::Producers),
            Some(Duration::from_secs(1)),
            "an idle hour saves 20 ms"
        );
        assert_eq!(accounts.wait(Account::Followers), None);
    }
}
