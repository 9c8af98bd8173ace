//! What a reader must know beside a table: where Kafka is ahead, what is noise, and when processors were lacking.

use super::table::{Comparison, Line, Table};
use crate::bench::CHRONIK;

/// Processors that are at least this busy are saturated.
const SATURATED: f64 = 0.9;

/// The notes on the lines of Chronik, as sentences.
pub fn comparisons(table: &Table) -> Vec<String> {
    let ahead = figures_where(table, |comparison| comparison.is_kafka_ahead);
    let noise = figures_where(table, |comparison| comparison.is_noise);
    let notes = [
        ahead.map(|figures| format!("**Kafka is ahead** (bold): {figures}.")),
        noise.map(|figures| format!("The rounds overlap (≈), so the difference may be noise: {figures}.")),
        saturation(table),
    ];
    notes.into_iter().flatten().collect()
}

/// Names figures of Chronik, such as "*one producer* (p50 ms, p99 ms)". `None` if there are none.
fn figures_where(table: &Table, holds: fn(Comparison) -> bool) -> Option<String> {
    let mut named = Vec::new();
    // The figures of other acknowledgement modes only get their marks, or the notes would be longer than the table.
    for line in table.lines.iter().filter(|line| line.server == CHRONIK) {
        let columns =
            (0..table.columns.len()).filter(|&column| table.compare(line, column).is_some_and(holds));
        let titles: Vec<&str> = columns.map(|column| table.columns[column].title.as_str()).collect();
        if titles.is_empty() {
            continue;
        }

        let titles = titles.join(", ");
        named.push(if line.load.is_empty() { titles } else { format!("*{}* ({titles})", line.load) });
    }
    (!named.is_empty()).then(|| named.join("; "))
}

/// The loads under which Kafka, with default settings, has saturated the processors.
pub fn saturation(table: &Table) -> Option<String> {
    let of_chronik: Vec<&Line> = table.lines.iter().filter(|line| line.server == CHRONIK).collect();
    let (mut loads, mut with_kafka, mut with_chronik) = (Vec::new(), Vec::new(), Vec::new());
    for line in &of_chronik {
        if let Some(busy) = table.kafka_beside(line).and_then(Line::busy)
            && busy >= SATURATED
        {
            loads.push(format!("*{}*", line.load));
            with_kafka.push(busy);
            with_chronik.extend(line.busy());
        }
    }
    if loads.is_empty() {
        return None;
    }

    let loads = if loads.len() == of_chronik.len() {
        "throughout".to_owned()
    } else {
        format!("for {}", loads.join("; "))
    };
    Some(format!(
        "**Kafka lacked processor time** {loads}: the processors were {} busy (with Chronik: {}). Expect other \
         ratios on a larger machine.",
        percent_range(&with_kafka),
        percent_range(&with_chronik)
    ))
}

/// The number of rounds, and the time that the hypervisor took.
pub fn conditions(table: &Table) -> String {
    let rounds = || table.lines.iter().map(Line::rounds);
    let (fewest, most) = (rounds().min().unwrap_or(0), rounds().max().unwrap_or(0));
    let mut text = if most == 1 {
        "One run, so the noise is unknown.".to_owned()
    } else if fewest == most {
        format!("Medians of {most} rounds.")
    } else {
        format!("Medians of {fewest} to {most} rounds.")
    };

    let stolen = table.lines.iter().flat_map(|line| &line.pressures).map(|pressure| pressure.stolen);
    if let Some(worst) = stolen.reduce(f64::max) {
        text += &format!(" Steal time in the worst run: {}.", percent(worst));
    }
    text
}

/// The lowest and the highest part, or one of them if they look the same.
fn percent_range(parts: &[f64]) -> String {
    let lowest = percent(parts.iter().copied().fold(1.0, f64::min));
    let highest = percent(parts.iter().copied().fold(0.0, f64::max));
    if lowest == highest { lowest } else { format!("{lowest} to {highest}") }
}

fn percent(part: f64) -> String {
    format!("{:.0}%", part * 100.0)
}
