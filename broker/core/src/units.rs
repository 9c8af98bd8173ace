//! Formats quantities for messages and tables.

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
