//! The quota on creating and deleting partitions (KIP-599).

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use chronik_logic_controller::ControllerError;
use chronik_logic_data::security::quota::Kind;
use kafka_protocol::error::ResponseError;

use super::Account;
use super::throttle_time::milliseconds;
use crate::api::Request;

/// Charges the topics of one request to the quota. Clones share the throttle time.
#[derive(Clone)]
pub struct Mutations {
    account: Option<Account>,
    strict: bool,
    throttle_time_ms: Arc<AtomicI32>,
}

impl Mutations {
    /// Versions below `strict_from` do not know THROTTLING_QUOTA_EXCEEDED. Their changes are made, and the client
    /// pauses afterwards.
    pub fn of(request: &Request, strict_from: i16) -> Mutations {
        let strict = request.head.version >= strict_from;
        Mutations { account: Account::of(request), strict, throttle_time_ms: Arc::default() }
    }

    pub fn admit(&self, partitions: usize) -> Result<(), ControllerError> {
        let Some(account) = &self.account else { return Ok(()) };
        let Some(limit) = account.limit(Kind::ControllerMutationRate) else { return Ok(()) };
        let throttler = &account.broker.throttler;
        let report = |pause| self.throttle_time_ms.store(milliseconds(pause), Ordering::Relaxed);
        if !self.strict {
            report(throttler.charge(limit, partitions as f64));
            return Ok(());
        }
        throttler.admit(limit, partitions as f64).map_err(|pause| {
            report(pause);
            let why = format!("This client is over its controller_mutation_rate. Try again in {pause:.1?}.");
            ControllerError::new(ResponseError::ThrottlingQuotaExceeded, why)
        })
    }

    pub fn throttle_time_ms(&self) -> i32 {
        self.throttle_time_ms.load(Ordering::Relaxed)
    }
}
