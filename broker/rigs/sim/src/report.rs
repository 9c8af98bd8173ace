//! The result of one run. The process ends with it.

use std::io::Write;
use std::sync::{LazyLock, Mutex, MutexGuard};
use std::time::Duration;

use chronik_base_threads::lock;
use serde::{Deserialize, Serialize};

use crate::mix::{Fault, Feature, Mix};
use crate::os;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub violation: Option<Violation>,
    /// The features that had an effect, and the faults that happened.
    pub met: Mix,
    pub virtual_time: Duration,
    pub trace_hash: u64,
    /// What a [load](crate::loads) has measured.
    pub figures: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Violation {
    /// The name of the check that failed.
    pub check: String,
    pub what: String,
}

/// The check that a panic fails.
pub const NO_PANIC: &str = "no panic";

fn met() -> MutexGuard<'static, Mix> {
    static MET: LazyLock<Mutex<Mix>> = LazyLock::new(Mutex::default);
    lock(&MET)
}

pub fn count_feature(feature: Feature) {
    met().features.insert(feature);
}

pub fn count_fault(fault: Fault) {
    met().faults.insert(fault);
}

/// Prints the report, and ends the process.
pub fn finish(violation: Option<Violation>) -> ! {
    finish_with(None, violation)
}

pub fn finish_with(figures: Option<String>, violation: Option<Violation>) -> ! {
    let (virtual_time, trace_hash) = os::world(|world| (world.elapsed(), world.trace_hash()));
    os::leave();
    let status = i32::from(violation.is_some());
    let report = Report { violation, met: met().clone(), virtual_time, trace_hash, figures };
    let _ = writeln!(std::io::stdout(), "{}", serde_json::json!(report));
    std::process::exit(status)
}

/// Ends the run with a violation of a check, unless a condition holds.
macro_rules! ensure {
    ($holds:expr, $check:expr, $($what:tt)*) => {
        if !$holds {
            $crate::report::fail($check, format!($($what)*));
        }
    };
}
pub(crate) use ensure;

pub fn fail(check: &str, what: String) -> ! {
    finish(Some(Violation { check: check.to_string(), what }))
}
