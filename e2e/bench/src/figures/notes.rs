//! What a reader must know beside a table: when processors were lacking, and how often it was measured.

use super::table::{Line, Table};

/// Processors that are at least this busy are saturated.
const SATURATED: f64 = 0.9;
/// Marks a load under which Kafka has saturated them. Each page explains it once.
pub const SATURATION_MARK: &str = "†";

/// Whether Kafka, with default settings, has saturated the processors under the load of this line.
pub fn is_saturated(table: &Table, line: &Line) -> bool {
    table.kafka_beside(line).and_then(Line::busy).is_some_and(|busy| busy >= SATURATED)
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

fn percent(part: f64) -> String {
    format!("{:.0}%", part * 100.0)
}
