//! Tables and their notes as Markdown.

use super::notes;
use super::origin::Origin;
use super::table::{Line, Table};
use crate::table::grouped;
use crate::{KAFKA, PREVIOUS};

/// The width to which the manual's prose is wrapped.
const WIDTH: usize = 120;

/// A table with all its lines and notes.
pub fn with_notes(table: &Table) -> String {
    let notes = [table.remarks.as_slice(), &[notes::conditions(table)]].concat().join(" ");
    format!("{}\n{}", grid(table), wrapped(&notes))
}

/// Columns that would say nothing are left out.
fn grid(table: &Table) -> String {
    let lines = &table.lines;
    let has_loads = lines.iter().any(|line| !line.load.is_empty());
    let has_servers = lines.iter().any(|line| line.server != lines[0].server);
    let has_figures = |column: &usize| lines.iter().any(|line| line.figure(*column).is_some());
    let columns: Vec<usize> = (0..table.columns.len()).filter(has_figures).collect();

    let mut titles = Vec::new();
    titles.extend(has_loads.then(|| "load".to_owned()));
    titles.extend(has_servers.then(|| "server".to_owned()));
    let alignment = format!("|{}{}\n", "---|".repeat(titles.len()), "---:|".repeat(columns.len()));
    titles.extend(columns.iter().map(|&column| table.columns[column].title.clone()));
    let mut text = row(&titles) + &alignment;

    let mut previous_load = None;
    for line in lines {
        let is_first = previous_load.replace(&line.load) != Some(&line.load);
        let mut cells = Vec::new();
        cells.extend(has_loads.then(|| if is_first { line.load.clone() } else { String::new() }));
        cells.extend(has_servers.then(|| line.server.clone()));

        // Without a column of loads, the mark stands at Kafka's name.
        let is_marked = if has_loads { is_first } else { line.server == KAFKA };
        if is_marked
            && notes::is_saturated(table, line)
            && let Some(name) = cells.first_mut()
        {
            *name += &format!(" {}", notes::SATURATION_MARK);
        }

        cells.extend(columns.iter().map(|&column| cell(table, line, column)));
        text += &row(&cells);
    }
    text
}

pub fn row(cells: &[String]) -> String {
    format!("| {} |\n", cells.join(" | "))
}

/// A figure with its ratio to Kafka's. For Chronik, it has `≈` if the difference may be noise.
fn cell(table: &Table, line: &Line, column: usize) -> String {
    let Some(figure) = line.figure(column).map(number) else { return "-".to_owned() };
    let Some(comparison) = table.compare(line, column) else { return figure };

    let digits = if comparison.ratio < 0.1 { 3 } else { 2 };
    let noise = if comparison.is_noise && !line.is_kafka() { "≈" } else { "" };
    let is_loss = comparison.is_kafka_ahead && !line.is_kafka();
    let bold = if is_loss { "**" } else { "" };
    format!("{bold}{figure} ({noise}{:.digits$}×){bold}", comparison.ratio)
}

/// Fewer decimals, the larger it is.
pub fn number(value: f64) -> String {
    if value >= 100.0 {
        grouped(value)
    } else if value >= 10.0 {
        format!("{value:.1}")
    } else {
        format!("{value:.2}")
    }
}

/// The program and the machine. `flushes_us`: the time of a flush before each section.
pub fn origin(origin: &Origin, flushes_us: &[f64]) -> String {
    let machine = &origin.machine;
    let profile = if origin.is_built { ", build profile `dist`" } else { "" };
    let flush_ms = |pick: fn(f64, f64) -> f64| {
        flushes_us.iter().copied().reduce(pick).map_or("-".to_owned(), |us| number(us / 1e3))
    };
    let previous = origin
        .previous
        .as_ref()
        .map(|commit| format!("the previous release, commit `{commit}`, build profile `dist`"));
    let facts = [
        ("Chronik", origin.program() + profile),
        (PREVIOUS, previous.unwrap_or("not measured".to_owned())),
        ("Apache Kafka", origin.kafka.clone()),
        ("CPUs", format!("{} × {}", machine.cpus, machine.cpu)),
        ("memory", format!("{} GiB", number(machine.memory_mib as f64 / 1024.0))),
        ("kernel", format!("Linux {}", machine.kernel)),
        ("disk", format!("{} on `{}`, cache: {}", machine.file_system, machine.disk, machine.write_cache)),
        ("a flush of 4 KiB at rest", format!("{} to {} ms", flush_ms(f64::min), flush_ms(f64::max))),
    ];

    let mut text = warning(origin).to_owned() + "| measured with | |\n|---|---|\n";
    for (name, fact) in facts {
        text += &row(&[name.to_owned(), fact]);
    }
    text
}

/// A paragraph that comes before the figures of a quick run.
pub fn warning(origin: &Origin) -> &'static str {
    if origin.is_quick { "**These figures are from a quick trial, and mean nothing.**\n\n" } else { "" }
}

/// Breaks a paragraph into lines.
pub fn wrapped(paragraph: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in paragraph.split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + 1 + word.chars().count() <= WIDTH => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n") + "\n"
}
