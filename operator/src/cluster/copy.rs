//! How long a broker with a new disk takes to copy its partitions. That decides whether a provider's deadline for the next
//! drain holds.

use chronik_client::readable;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::{SignedDuration, Timestamp};

use crate::crd::cluster::{DiskCopy, Operation};

const CHECK_INTERVAL: SignedDuration = SignedDuration::from_secs(10);

/// The copy in the status, if it is that of this operation and has not finished.
pub fn running<'a>(copy: Option<&'a DiskCopy>, operation: &Operation) -> Option<&'a DiskCopy> {
    copy.filter(|copy| {
        let is_earlier = operation.started_at.as_ref().is_some_and(|begun| copy.started_at < *begun);
        copy.broker_id == operation.broker_id && copy.finished_at.is_none() && !is_earlier
    })
}

/// Whether it is time to ask the brokers again. They have to list the sizes of all replicas for that.
pub fn is_check_due(copy: &DiskCopy, now: Timestamp) -> bool {
    now.duration_since(copy.checked_at.0).abs() >= CHECK_INTERVAL
}

pub fn begun(broker_id: i32, bytes: u64, now: Timestamp) -> DiskCopy {
    let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
    let (started_at, checked_at) = (Time(now), Time(now));
    DiskCopy {
        broker_id,
        started_at,
        checked_at,
        bytes,
        bytes_left: bytes,
        seconds_left: None,
        finished_at: None,
    }
}

/// The copy after a check, which may have failed. Its description stays the same unless it has come further, so that a copy
/// that makes no progress, or less than the producers, is reported as stalled.
pub fn advanced(before: &DiskCopy, bytes_left: Option<u64>, now: Timestamp) -> DiskCopy {
    let before = DiskCopy { checked_at: Time(now), ..before.clone() };
    let bytes_left = bytes_left.and_then(|bytes| i64::try_from(bytes).ok());
    let Some(bytes_left) = bytes_left.filter(|bytes| *bytes < before.bytes_left) else { return before };

    let seconds = now.duration_since(before.started_at.0).as_secs_f64();
    let seconds_left = seconds * bytes_left as f64 / (before.bytes - bytes_left) as f64;
    DiskCopy { bytes_left, seconds_left: Some(seconds_left.ceil() as i64), ..before }
}

pub fn finished(copy: &DiskCopy, now: Timestamp) -> DiskCopy {
    DiskCopy { bytes_left: 0, seconds_left: None, finished_at: Some(Time(now)), ..copy.clone() }
}

pub fn describe(copy: &DiskCopy) -> String {
    let [all, left] = [copy.bytes, copy.bytes_left].map(|bytes| readable(bytes.unsigned_abs()));
    match (&copy.finished_at, copy.seconds_left) {
        (Some(end), _) => {
            let seconds = end.0.duration_since(copy.started_at.0).as_secs();
            format!("{all} copied in {}", duration(seconds))
        }
        (None, Some(seconds)) => format!("{left} of {all} left to copy, about {}", duration(seconds)),
        (None, None) => format!("{all} to copy"),
    }
}

fn duration(seconds: i64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        _ => format!("{} min", (seconds + 30) / 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn the_rest_takes_as_long_as_the_rate_so_far_says() {
        let begun = begun(1, 100 << 30, at(0));
        assert_eq!(describe(&begun), "100.0 GiB to copy");
        let quarter = advanced(&begun, Some(75 << 30), at(200));
        assert_eq!(describe(&quarter), "75.0 GiB of 100.0 GiB left to copy, about 10 min");
        for no_progress in [Some(80 << 30), None] {
            let checked = advanced(&quarter, no_progress, at(300));
            assert_eq!(describe(&checked), describe(&quarter));
            assert!(!is_check_due(&checked, at(305)) && is_check_due(&checked, at(310)));
        }
        assert_eq!(describe(&finished(&quarter, at(780))), "100.0 GiB copied in 13 min");
    }

    #[test]
    fn a_copy_belongs_to_one_operation() {
        let copy = begun(1, 5, at(100));
        let operation = |broker_id, second| Operation {
            broker_id,
            started_at: Some(Time(at(second))),
            ..Operation::default()
        };
        assert!(running(Some(&copy), &operation(1, 90)).is_some());
        assert!(running(Some(&copy), &operation(2, 90)).is_none());
        assert!(running(Some(&copy), &operation(1, 110)).is_none());
        assert!(running(Some(&finished(&copy, at(105))), &operation(1, 90)).is_none());
    }
}
