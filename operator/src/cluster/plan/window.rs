//! Maintenance windows.

use k8s_openapi::jiff::civil::{Date, Time};
use k8s_openapi::jiff::tz::Offset;
use k8s_openapi::jiff::{Timestamp, ToSpan};

use crate::crd::cluster::Window;

/// When the next window begins. `None` if one is open now, or if there are none.
pub fn next_begin(windows: &[Window], now: Timestamp) -> Option<Timestamp> {
    // Yesterday's window may still be open.
    let days = Offset::UTC.to_datetime(now).date().yesterday().ok()?.series(1.day()).take(9);
    let times = days.flat_map(|day| windows.iter().filter_map(move |window| begin_and_end(window, day)));
    times.filter(|(_, end)| *end > now).map(|(begin, _)| begin).min().filter(|begin| *begin > now)
}

fn begin_and_end(window: &Window, day: Date) -> Option<(Timestamp, Timestamp)> {
    let weekday = day.weekday().to_monday_zero_offset();
    if !window.days.is_empty() && window.days.iter().all(|named| *named as i8 != weekday) {
        return None;
    }
    let (start, end): (Time, Time) = (window.start.parse().ok()?, window.end.parse().ok()?);
    let last_day = if end > start { day } else { day.tomorrow().ok()? };
    let at = |day: Date, time: Time| Offset::UTC.to_timestamp(day.to_datetime(time)).ok();
    at(day, start).zip(at(last_day, end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crd::cluster::Day;

    #[test]
    fn a_window_over_midnight_belongs_to_its_first_day() {
        let sunday = [Window { days: vec![Day::Sun], start: "22:00".into(), end: "02:00".into() }];
        for (now, next) in [
            ("2026-01-04T01:00:00Z", Some("2026-01-04T22:00:00Z")),
            ("2026-01-04T22:00:00Z", None),
            ("2026-01-05T01:59:59Z", None),
            ("2026-01-05T02:00:00Z", Some("2026-01-11T22:00:00Z")),
        ] {
            assert_eq!(
                next_begin(&sunday, now.parse().unwrap()),
                next.map(|at| at.parse().unwrap()),
                "{now}"
            );
            assert_eq!(next_begin(&[], now.parse().unwrap()), None);
        }
    }
}
