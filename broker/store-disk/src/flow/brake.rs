//! Slows producers and followers down to the rate of the segment writer, by the rules of `logic-data/flow/brake`.
//!
//! They wait before their records get into the write-ahead log. So its queue stays short, and offset commits, markers and
//! deletions pass at once.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::WalPosition;
use chronik_base_threads::lock;
use chronik_logic_data::flow::brake::{Account, Accounts, Brake, Debt, RateLimit};
use chronik_logic_data::replication::Window;

use super::saturation::{Bottleneck, Saturation};

/// How often a waiting producer or follower checks whether the limit has risen.
pub(super) const ASK_AGAIN_AFTER: Duration = Duration::from_millis(20);
/// The smallest window of a follower, which is what each of the others gets in its turn.
const CATCH_UP_PART_BYTES: u64 = Window::BYTES_MIN as u64;

#[derive(Default)]
struct Metered {
    limit: Option<RateLimit>,
    accounts: Accounts,
    /// A test has set the limit, and the segment writer must not replace it.
    is_fixed: bool,
}

/// The brake of a disk.
pub struct Braking {
    /// [`Brake::from`], and the end of the log. While that is earlier, admission reads only these.
    from: AtomicU64,
    log_end: AtomicU64,
    metered: Mutex<Metered>,
    origin: Instant,
    saturation: Arc<Saturation>,
}

impl Braking {
    pub(super) fn new(saturation: Arc<Saturation>) -> Braking {
        let [from, log_end] = [u64::MAX, 0].map(AtomicU64::new);
        Braking { from, log_end, metered: Mutex::default(), origin: Instant::now(), saturation }
    }

    /// Replaces the brake. With `None`, admission is free.
    pub fn set(&self, brake: Option<Brake>) {
        let mut metered = lock(&self.metered);
        if !metered.is_fixed {
            metered.limit = brake.map(|brake| brake.limit);
            self.from.store(brake.map_or(u64::MAX, |brake| brake.from.0), Ordering::Relaxed);
        }
    }

    /// Brakes to this many bytes per second, or not at all, whatever the segment writer does.
    #[cfg(any(test, feature = "testing"))]
    pub fn fix_at(&self, bytes_per_second: Option<f64>) {
        let mut metered = lock(&self.metered);
        metered.is_fixed = true;
        metered.limit = bytes_per_second.map(RateLimit::constant);
        self.from.store(0, Ordering::Relaxed);
    }

    /// The log is durable up to `end`.
    pub(crate) fn log_grew(&self, end: WalPosition) {
        self.log_end.fetch_max(end.0, Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn is_free(&self) -> bool {
        self.log_end.load(Ordering::Relaxed) < self.from.load(Ordering::Relaxed)
    }

    /// The rate at which the log may grow. `None` while admission is free.
    pub fn bytes_per_second(&self) -> Option<f64> {
        lock(&self.metered)
            .limit
            .filter(|_| !self.is_free())
            .map(|limit| limit.bytes_per_second(self.log_end()))
    }

    fn log_end(&self) -> WalPosition {
        WalPosition(self.log_end.load(Ordering::Relaxed))
    }

    /// Calls `act` with the current balances. `None` while admission is free.
    fn with_accounts<T>(&self, act: impl FnOnce(&mut Accounts) -> Option<T>) -> Option<T> {
        if self.is_free() {
            return None;
        }
        let mut metered = lock(&self.metered);
        let bytes_per_second = metered.limit?.bytes_per_second(self.log_end());
        metered.accounts.fill(bytes_per_second, self.origin.elapsed());
        act(&mut metered.accounts)
    }

    /// Charges a producer's batch, or returns how long it has to wait for that. It may overdraw the account by `margin` bytes.
    pub(super) fn charge_or_wait(&self, bytes: u64, margin: u64) -> Option<Duration> {
        self.with_accounts(|accounts| {
            let wait = accounts.wait_with_margin(Account::Producers, margin);
            if wait.is_none() {
                accounts.charge(Account::Producers, bytes);
            }
            wait
        })
    }

    /// Charges a batch that has been admitted without that.
    pub(crate) fn charge_producers(&self, bytes: u64) {
        self.with_accounts(|accounts| {
            accounts.charge(Account::Producers, bytes);
            Some(())
        });
    }

    /// Charges records that a follower has received. It pays for them by asking for the next ones later.
    pub fn charge_followers(&self, bytes: u64) -> Option<Debt> {
        self.with_accounts(|accounts| {
            accounts.charge(Account::Followers, bytes);
            accounts.followers_debt()
        })
    }

    /// `None` if followers may ask for more.
    pub fn followers_debt(&self) -> Option<Debt> {
        self.with_accounts(|accounts| accounts.followers_debt())
    }

    /// Waits until a replica that catches up may write this much. It pays one part after each debt of the followers, so that
    /// those in sync keep their turns.
    pub async fn admit_catching_up(&self, mut bytes: u64) {
        while bytes > 0 {
            let number = self.followers_debt().map(|debt| debt.number);
            while let Some(debt) = self.followers_debt().filter(|debt| Some(debt.number) == number) {
                self.pause(debt.wait).await;
            }

            let part = bytes.min(CATCH_UP_PART_BYTES);
            self.charge_followers(part);
            bytes -= part;
        }
    }

    /// Sleeps for a wait that the brake has asked for, or until it is time to ask again.
    pub async fn pause(&self, wait: Duration) {
        let _counted = self.saturation.begin_wait(Bottleneck::Segments);
        tokio::time::sleep(wait.min(ASK_AGAIN_AFTER)).await;
    }
}

#[cfg(test)]
mod tests {
    use chronik_client::{BatchBuilder, NewRecord};

    use crate::flow::fair_queue::Size;
    use crate::testing::TestStorage;

    #[test]
    fn producers_wait_while_followers_and_the_brokers_own_records_pass() {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        let partition = storage.partition(id).unwrap();
        let (brake, profile) = (&partition.disk.flow.brake, partition.settings().profile.clone());
        assert_eq!(
            [(); 2].map(|()| brake.charge_or_wait(1 << 40, 0)),
            [None; 2],
            "nothing is counted without a brake"
        );

        brake.fix_at(Some(1e6));
        assert!(
            partition.appender().try_reserve(&profile, Size { records: 1, bytes: 1 << 40 }).is_some(),
            "one batch always fits"
        );
        assert!(brake.followers_debt().is_none());
        assert!(partition.appender().try_reserve(&profile, Size { records: 1, bytes: 1 }).is_none());
        assert_eq!(profile.queue.held(), (0, 0), "whoever waits at the brake holds no room");

        let mut own = BatchBuilder::new();
        own.push(NewRecord { timestamp: 0, key: Some(b"k"), value: None, headers: &[] });
        storage.wait(partition.appender().append_own(own.build(), 0).unwrap());
    }

    #[test]
    fn nobody_waits_for_a_full_disk() {
        let mut storage = TestStorage::new();
        let id = storage.create_topic("t");
        let disk = storage.partition(id).unwrap().disk.clone();
        disk.flow.brake.fix_at(Some(1e6));
        let profile = storage.partition(id).unwrap().settings().profile.clone();
        let is_admitted =
            |bytes| disk.admitting().try_reserve(&profile, Size { records: 1, bytes }).is_some();
        assert!(is_admitted(1 << 40) && !is_admitted(1));

        disk.fill(true);
        disk.space.check_now();
        assert!(is_admitted(1));
    }
}
