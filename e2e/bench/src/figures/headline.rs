//! The figures of the README: a few lines of the manual's tables.

use std::collections::BTreeMap;

use super::markdown::{self, Losses, number, wrapped};
use super::notes::SATURATION_MARK;
use super::origin::Origin;
use super::sections::{
    BESIDE_BACKFILL, DEFAULT_BATCHES, DISK_SHARE, IDLE_MEMORY, MANY_PARTITIONS, MANY_PRODUCERS, NEW_START,
    ONE_PRODUCER, P50, P99, RATE, SATURATING_BATCHES, Section,
};
use super::store::Finished;
use super::table::{Better, Column, Line, Table};
use crate::{CHRONIK, KAFKA};

/// The section and the load of each line, and its name in the README.
const LOADS: [(Section, &str, &str); 9] = [
    (Section::OneBroker, MANY_PRODUCERS, "one broker, 128 producers"),
    (Section::OneBroker, ONE_PRODUCER, "one broker, one producer"),
    (Section::Throughput, DEFAULT_BATCHES, "one broker, batches of 16 KiB"),
    (Section::ThreeBrokers, MANY_PRODUCERS, "three replicas, 128 producers"),
    (Section::ThreeBrokers, ONE_PRODUCER, "three replicas, one producer"),
    (Section::ThreeBrokers, DEFAULT_BATCHES, "three replicas, batches of 16 KiB"),
    (Section::LimitedDisk, BESIDE_BACKFILL, "cloud disk, a quiet topic beside a backfill"),
    (Section::LimitedDisk, SATURATING_BATCHES, "cloud disk, batches of 256 KiB, 6 partitions"),
    (Section::LimitedDisk, MANY_PARTITIONS, "cloud disk, batches of 16 KiB, 1,000 partitions"),
];
const COLUMNS: [(&str, Better); 4] =
    [(RATE, Better::Higher), (P50, Better::Lower), (P99, Better::Lower), (DISK_SHARE, Better::Higher)];

type Sections = BTreeMap<Section, Finished>;

/// The README's block. What has not been measured is left out.
pub fn block(origin: &Origin, sections: &Sections) -> String {
    let introduction = format!(
        "These are Chronik's figures, with their ratios to those of Apache Kafka {} in the same run. Chronik flushes on \
         every replica; Kafka, with its default settings, does not flush. Measured with {}, on {} × {}, which the \
         brokers share with the load generator.",
        origin.kafka,
        origin.program(),
        origin.machine.cpus,
        origin.machine.cpu
    );
    let mut paragraphs = vec![markdown::warning(origin).to_owned() + &wrapped(&introduction)];

    let table = table(sections);
    let of_chronik: Vec<&Line> = table.lines.iter().filter(|line| line.server == CHRONIK).collect();
    paragraphs.push(markdown::grid(&table, &of_chronik, Losses::Plain));
    paragraphs.push(wrapped(&format!(
        "≈ may be noise. {SATURATION_MARK} Kafka lacked processor time, so expect other ratios on a larger machine. The \
         cloud disk is a saturated model of 125 MB/s. There, Kafka gets less page cache for writes than is usual."
    )));
    paragraphs.extend(memory_and_start(sections).as_deref().map(wrapped));

    if sections.contains_key(&Section::TailLatency) {
        paragraphs.push(
            "![Produce latency of three brokers by percentile](docs/reference/latency.svg)\n".to_owned(),
        );
    }
    paragraphs.join("\n")
}

fn table(sections: &Sections) -> Table {
    let columns = COLUMNS.map(|(title, better)| Column { title: title.to_owned(), better });
    let mut headline = Table { columns: columns.to_vec(), ..Table::default() };
    for (section, load, name) in LOADS {
        for table in sections.get(&section).into_iter().flat_map(|finished| &finished.tables) {
            for line in table.lines.iter().filter(|line| line.load == load) {
                let values = COLUMNS.map(|(title, _)| match position(table, title) {
                    Some(column) => line.values[column].clone(),
                    None => Vec::new(),
                });
                headline.lines.push(Line { load: name.to_owned(), values: values.to_vec(), ..line.clone() });
            }
        }
    }
    headline
}

fn memory_and_start(sections: &Sections) -> Option<String> {
    let table = first_table(sections, Section::MemoryAndStart)?;
    let figure = |server: &str, title: &str| {
        let line = table.lines.iter().find(|line| line.server == server)?;
        line.figure(position(table, title)?).map(number)
    };
    Some(format!(
        "An idle broker takes {} MiB of memory (Kafka: {} MiB), and acknowledges its first record {} s after its first \
         start (Kafka: {} s).",
        figure(CHRONIK, IDLE_MEMORY)?,
        figure(KAFKA, IDLE_MEMORY)?,
        figure(CHRONIK, NEW_START)?,
        figure(KAFKA, NEW_START)?
    ))
}

fn first_table(sections: &Sections, section: Section) -> Option<&Table> {
    sections.get(&section)?.tables.first()
}

fn position(table: &Table, title: &str) -> Option<usize> {
    table.columns.iter().position(|column| column.title == title)
}
