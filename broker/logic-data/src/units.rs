//! Sizes, rates and durations as text. All options parse them in the same way: a number without a unit means bytes or seconds.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// A size in a suitable unit.
pub fn readable(bytes: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut units = UNITS.iter();
    let mut unit = units.next();
    while let (true, Some(next)) = (value >= 1024.0, units.as_slice().first()) {
        value /= 1024.0;
        unit = Some(next);
        units.next();
    }
    format!("{value:.1} {}", unit.unwrap_or(&"KiB"))
}

/// Parses a number of bytes, such as `1000`, `1.5 MB` or `50MiB`.
pub fn size(text: &str) -> Result<u64, String> {
    bytes(text).ok_or_else(|| "expected a size, such as 1000000 or 50MiB".to_owned())
}

/// Parses bytes per second, such as `50MiB` or `50MiB/s`.
pub fn rate(text: &str) -> Result<u64, String> {
    rate_or_zero(text).and_then(|rate| match rate {
        0 => Err("must be at least one byte per second".to_owned()),
        _ => Ok(rate),
    })
}

/// Like [`rate`], for an option in which 0 means no limit.
pub fn rate_or_zero(text: &str) -> Result<u64, String> {
    let text = text.trim().to_ascii_lowercase();
    bytes(text.trim_end_matches("/s"))
        .ok_or_else(|| "expected bytes per second, such as 1000000 or 50MiB".to_owned())
}

/// Like [`rate`], for a limit on reading. Below the minimum, one batch would take hours.
pub fn read_rate(text: &str) -> Result<u64, String> {
    rate(text).and_then(|rate| match rate {
        ..1024 => Err("must be at least 1KiB per second".to_owned()),
        _ => Ok(rate),
    })
}

/// Parses a duration, such as `30`, `0.5`, `500ms`, `2h30m` or `PT1M`.
pub fn duration(text: &str) -> Result<Duration, String> {
    let text = text.trim();
    let with_units = || {
        let signed = text.parse::<Span>().ok()?.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
        Duration::try_from(signed).ok()
    };
    let parsed = match text.parse::<f64>() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => with_units(),
    };
    parsed.ok_or_else(|| "expected seconds, or a duration such as 500ms or 2h30m".to_owned())
}

fn bytes(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let factor: u64 = match unit.strip_suffix('b').unwrap_or(unit) {
        "" => 1,
        "k" => 1_000,
        "m" => 1_000_000,
        "g" => 1_000_000_000,
        "t" => 1_000_000_000_000,
        "ki" => 1 << 10,
        "mi" => 1 << 20,
        "gi" => 1 << 30,
        "ti" => 1 << 40,
        _ => return None,
    };

    let number: f64 = number.trim().parse().ok()?;
    let bytes = number * factor as f64;
    // A fraction of a byte is a mistake, and would become 0, which may mean no limit.
    (bytes == 0.0 || bytes >= 1.0).then_some(bytes as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_read_as_people_write_them() {
        for (text, bytes) in [
            ("1000", 1_000),
            ("50MiB", 50 << 20),
            (" 1.5 mb/s", 1_500_000),
            ("2Gi", 2 << 30),
            ("10k", 10_000),
        ] {
            assert_eq!((rate(text), rate_or_zero(text)), (Ok(bytes), Ok(bytes)), "{text}");
        }
        for text in ["", "0", "-5", "fast", "5 Mbit", "inf"] {
            assert!(rate(text).is_err(), "{text}");
        }
        assert_eq!(rate_or_zero("0"), Ok(0));
        assert!(rate_or_zero("0.5").is_err() && rate_or_zero("-5").is_err());
        assert_eq!((read_rate("1KiB"), read_rate("1kB").ok()), (Ok(1024), None));
    }

    #[test]
    fn a_size_is_not_a_rate() {
        assert_eq!((size("64KiB"), size("64KiB/s").ok()), (Ok(65_536), None));
    }

    #[test]
    fn durations_are_seconds_or_have_units() {
        for (text, ms) in [
            ("30", 30_000),
            ("0.5", 500),
            ("500ms", 500),
            ("2h30m", 9_000_000),
            ("PT1M", 60_000),
            ("1d", 86_400_000),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "-1", "-1s", "soon", "inf", "1 month"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }
}
