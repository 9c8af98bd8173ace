//! Times, as users write and read them. They are in UTC, as in Kafka's tools, and milliseconds since 1970 in the protocol.

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};
use thiserror::Error;

/// Numbers in this range are in the first years of the seventies as milliseconds, and in 1973 or later as seconds.
const LIKELY_SECONDS: std::ops::Range<i64> = 100_000_000..100_000_000_000;
/// The years 2000 to 2099. Other numbers are dates without separators, or in another unit.
const PLAUSIBLE_MILLISECONDS: std::ops::Range<i64> = 946_684_800_000..4_102_444_800_000;

/// Why a text is not a time or a duration.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum TimeError {
    #[error("as milliseconds since 1970 this is {as_milliseconds}; for {as_seconds}, append 000")]
    LikelySeconds { as_milliseconds: String, as_seconds: String },
    #[error(
        "a number means milliseconds since 1970, and this one is not between the years 2000 and 2099; write a date such as \
         2026-11-23T15:04:05Z instead"
    )]
    Implausible,
    #[error("{0} UTC is in the future")]
    InTheFuture(String),
    #[error(
        "expected a date such as 2026-11-23 or 2026-11-23T15:04:05Z (UTC unless it has an offset), a time \
         such as '2h ago', or milliseconds since 1970"
    )]
    NotATime,
    #[error("names of time zones are not supported: give the offset, as in 2026-11-23T15:04:05+09:00")]
    ZoneWithoutOffset,
    #[error("this is before 1970")]
    Before1970,
    #[error("expected a duration such as PT2H30M or 2h30m")]
    NotADuration,
}

/// Reads a time: a date with or without the time of day, how long ago, or milliseconds since 1970.
///
/// # Errors
/// When it is none of these, before 1970, or a number other than 0 that is not in this century.
pub fn parse(text: &str) -> Result<i64, TimeError> {
    let text = text.trim();
    let time = match text.parse::<i64>() {
        Ok(number) if LIKELY_SECONDS.contains(&number) => {
            return Err(TimeError::LikelySeconds {
                as_milliseconds: show(number),
                as_seconds: show(number * 1000),
            });
        }
        Ok(number) if number > 0 && !PLAUSIBLE_MILLISECONDS.contains(&number) => {
            return Err(TimeError::Implausible);
        }
        Ok(milliseconds) => Some(milliseconds),
        Err(_) if names_only_a_zone(text) => return Err(TimeError::ZoneWithoutOffset),
        Err(_) => {
            date(text).or_else(|| before_now(text.parse().ok().filter(|span: &Span| span.is_negative())?))
        }
    };
    let time = time.ok_or(TimeError::NotATime)?;
    if time < 0 { Err(TimeError::Before1970) } else { Ok(time) }
}

/// Reads a time for a command that deletes or skips all records before it.
///
/// # Errors
/// As [`parse`], and when the time is in the future.
pub fn parse_past(text: &str) -> Result<i64, TimeError> {
    let time = parse(text)?;
    if time > Timestamp::now().as_millisecond() { Err(TimeError::InTheFuture(show(time))) } else { Ok(time) }
}

/// Reads how long ago a time was, as in Kafka's `--by-duration P1DT2H`.
///
/// # Errors
/// When it is not a duration.
pub fn parse_duration(text: &str) -> Result<i64, TimeError> {
    let span = text.parse::<Span>().ok().map(|span| -span.abs());
    span.and_then(before_now).ok_or(TimeError::NotADuration)
}

/// Whether a date has a zone such as `[Asia/Tokyo]` instead of an offset. The program has no database of zones.
fn names_only_a_zone(text: &str) -> bool {
    text.contains('[') && !text.ends_with("[UTC]") && text.parse::<Timestamp>().is_err()
}

fn date(text: &str) -> Option<i64> {
    let without_offset =
        || text.parse::<DateTime>().ok()?.to_zoned_datetime(TimeZone::UTC).ok().map(|time| time.timestamp());
    Some(text.parse::<Timestamp>().ok().or_else(without_offset)?.as_millisecond())
}

/// The time at the end of a negative span that begins now.
fn before_now(span: Span) -> Option<i64> {
    let time = Timestamp::now().to_zoned_datetime(TimeZone::UTC).checked_add(span).ok()?;
    Some(time.timestamp().as_millisecond())
}

/// Milliseconds since 1970 as UTC, such as `2026-11-23 15:04:05.678`. [`parse`] reads this format.
pub fn show(milliseconds: i64) -> String {
    // Producers can send any number.
    match Timestamp::from_millisecond(milliseconds) {
        Ok(time) => time.strftime("%Y-%m-%d %H:%M:%S%.3f").to_string(),
        Err(_) => format!("{milliseconds} ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_shown_in_utc() {
        for (timestamp, shown) in [
            (0, "1970-01-01 00:00:00.000"),
            (-1, "1969-12-31 23:59:59.999"),
            (951_782_400_000, "2000-02-29 00:00:00.000"),
            (1_795_446_245_678, "2026-11-23 15:04:05.678"),
            (i64::MAX, "9223372036854775807 ms"),
        ] {
            assert_eq!(show(timestamp), shown);
        }
    }

    #[test]
    fn times_are_read() {
        for (text, expected) in [
            ("1795446245678", 1_795_446_245_678),
            ("2026-11-23 15:04:05.678", 1_795_446_245_678),
            ("2026-11-23T15:04:05.678Z", 1_795_446_245_678),
            ("2026-11-23T16:04:05.678+01:00", 1_795_446_245_678),
            ("2000-02-29", 951_782_400_000),
            ("2000-02-29T00:00", 951_782_400_000),
            ("0", 0),
        ] {
            assert_eq!(parse(text), Ok(expected), "{text}");
        }
        for text in ["yesterday", "", "2h", "2026-13-01", "-1", "1969-12-31"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_name_of_a_zone_is_not_taken_for_utc() {
        assert_eq!(parse("1970-01-01T09:00:01[Asia/Tokyo]"), Err(TimeError::ZoneWithoutOffset));
        assert_eq!(parse("1970-01-01T09:00:01+09:00[Asia/Tokyo]"), Ok(1000));
        assert_eq!(parse("1970-01-01T00:00:01[UTC]"), Ok(1000));
    }

    #[test]
    fn seconds_are_not_taken_for_milliseconds() {
        let refused = parse("1795446245").unwrap_err().to_string();
        assert!(
            refused.contains("1970-01-21 18:44:06.245; for 2026-11-23 15:04:05.000, append 000"),
            "{refused}"
        );
    }

    #[test]
    fn a_number_is_a_time_only_in_this_century() {
        for text in ["20270107", "202701071200", "20270107120000", "1795446245678000", "1795446245678000000"]
        {
            assert_eq!(parse(text), Err(TimeError::Implausible), "{text}");
        }
    }

    #[test]
    fn the_future_is_refused_where_it_would_mean_all_records() {
        assert!(matches!(parse_past("2099-01-01"), Err(TimeError::InTheFuture(_))));
        assert!(parse_past("1ms ago").is_ok());
    }

    #[test]
    fn times_can_be_relative() {
        let now = Timestamp::now().as_millisecond();
        let hour = 3_600_000;
        for (time, hours) in [
            (parse("2h ago"), 2),
            (parse("1 day ago"), 24),
            (parse_duration("PT2H"), 2),
            (parse_duration("P1DT1H"), 25),
            (parse_duration("3h"), 3),
        ] {
            let ago = now - time.unwrap();
            assert!((hours * hour - hour / 2..=hours * hour).contains(&ago), "{ago}");
        }
        assert!(parse_duration("soon").is_err());
    }
}
