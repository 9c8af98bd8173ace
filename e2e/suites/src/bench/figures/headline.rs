//! The figures of the README: a few lines of the manual's tables.

use std::collections::BTreeMap;

use super::markdown::{self, number, wrapped};
use super::notes;
use super::origin::Origin;
use super::sections::{
    IDLE_MEMORY, LARGE_BATCHES, MANY_PRODUCERS, NEW_START, ONE_PRODUCER, P50, P99, RATE, Section,
};
use super::store::Finished;
use super::table::{Better, Column, Line, Table};
use crate::bench::{CHRONIK, KAFKA};

/// The section and the load of each line, and its name in the README.
const LOADS: [(Section, &str, &str); 6] = [
    (Section::OneBroker, MANY_PRODUCERS, "one broker, 128 producers"),
    (Section::OneBroker, ONE_PRODUCER, "one broker, one producer"),
    (Section::Throughput, LARGE_BATCHES, "one broker, large batches"),
    (Section::ThreeBrokers, MANY_PRODUCERS, "three replicas, 128 producers"),
    (Section::ThreeBrokers, ONE_PRODUCER, "three replicas, one producer"),
    (Section::ThreeBrokers, LARGE_BATCHES, "three replicas, large batches"),
];
const COLUMNS: [(&str, Better); 3] = [(RATE, Better::Higher), (P50, Better::Lower), (P99, Better::Lower)];

type Sections = BTreeMap<Section, Finished>;

/// The README's block. What has not been measured is left out.
pub fn block(origin: &Origin, sections: &Sections) -> String {
    let introduction = format!(
        "These are Chronik's figures, with their ratios to those of Apache Kafka {} in the same run. Chronik flushes on \
         every replica; Kafka, with its default settings, does not flush. Large batches come from Kafka's Java \
         producer; otherwise, each request has one record of 256 bytes. Producers use `acks=all`, except for the \
         small requests to one broker. Measured with {}, on {} × {}; the brokers share these processors with the \
         load generator.",
        origin.kafka,
        origin.program(),
        origin.machine.cpus,
        origin.machine.cpu
    );
    let mut paragraphs = vec![markdown::warning(origin).to_owned() + &wrapped(&introduction, "")];

    let table = table(sections);
    let of_chronik: Vec<&Line> = table.lines.iter().filter(|line| line.server == CHRONIK).collect();
    paragraphs.push(markdown::grid(&table, &of_chronik));

    let mut notes = vec![
        "In **bold** figures, Kafka is ahead. With ≈, the rounds overlap, so the difference may be noise."
            .to_owned(),
    ];
    notes.extend(notes::saturation(&table));
    notes.extend(memory_and_start(sections));
    paragraphs.push(markdown::list(&notes));

    if let Some(latency) = first_table(sections, Section::TailLatency) {
        paragraphs.push(
            "![Produce latency of three brokers by percentile](docs/reference/latency.svg)\n".to_owned(),
        );
        let saturation = notes::saturation(latency).unwrap_or_default();
        let caption =
            format!("In the plot, three brokers with 100 partitions share the processors. {saturation}");
        paragraphs.push(wrapped(caption.trim_end(), ""));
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
