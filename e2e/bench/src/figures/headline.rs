//! The figures of the README: a few loads from the manual's tables, each with one figure of Chronik beside Kafka's.

use std::collections::BTreeMap;

use super::markdown::{self, number, row, wrapped};
use super::notes::{SATURATION_MARK, is_saturated};
use super::origin::Origin;
use super::sections::{
    BESIDE_BACKFILL, BULK_LOAD, CACHED_BACKLOG, CPU_PER_MEGABYTE, CPU_SHARE, IDLE_MEMORY, MANY_CONSUMERS,
    MANY_PRODUCERS, MEGABYTES, NEW_START, ONE_PRODUCER, P50, P99, RATE, Section,
};
use super::store::Finished;
use super::table::{Better, Line, Table};
use crate::{CHRONIK, KAFKA};

/// A load of the README.
struct Choice {
    name: &'static str,
    /// Where its figure is in the manual.
    source: (Section, &'static str, &'static str),
    /// The name of that figure.
    figure: &'static str,
}

#[rustfmt::skip]
const CHOICES: [Choice; 7] = [
    Choice { name: "128 producers of small records", source: (Section::OneBroker, MANY_PRODUCERS, RATE), figure: RATE },
    Choice { name: "the same, with three replicas", source: (Section::ThreeBrokers, MANY_PRODUCERS, RATE), figure: RATE },
    Choice { name: "one producer, one record at a time", source: (Section::OneBroker, ONE_PRODUCER, RATE), figure: RATE },
    Choice { name: "a bulk load on a fast disk", source: (Section::FastDisk, BULK_LOAD, MEGABYTES), figure: MEGABYTES },
    Choice { name: "a quiet topic on a saturated cloud disk", source: (Section::LimitedDisk, BESIDE_BACKFILL, P50), figure: "median latency, ms" },
    Choice { name: "200 consumers of new records", source: (Section::FastDisk, MANY_CONSUMERS, CPU_SHARE), figure: CPU_SHARE },
    Choice { name: "a consumer of a cached backlog", source: (Section::FastDisk, CACHED_BACKLOG, CPU_PER_MEGABYTE), figure: CPU_PER_MEGABYTE },
];

type Sections = BTreeMap<Section, Finished>;

/// A load of the README with its figures. Of each pair, Chronik's is the first.
pub struct Headline {
    pub load: &'static str,
    pub figure: &'static str,
    values: [f64; 2],
    p99_ms: Option<[f64; 2]>,
    /// How many times better Chronik's figure is. Below 1, Kafka is ahead.
    pub advantage: f64,
    pub is_noise: bool,
    is_saturated: bool,
}

/// What has not been measured is left out.
pub fn all(sections: &Sections) -> Vec<Headline> {
    CHOICES.iter().filter_map(|choice| Headline::of(choice, sections)).collect()
}

impl Headline {
    fn of(choice: &Choice, sections: &Sections) -> Option<Headline> {
        let (section, load, title) = choice.source;
        let (table, line) = line_of_chronik(sections.get(&section)?, load)?;
        let column = position(table, title)?;
        let comparison = table.compare(line, column)?;
        let is_higher_better = table.columns[column].better == Better::Higher;

        Some(Headline {
            load: choice.name,
            figure: choice.figure,
            values: beside_kafka(table, line, title)?,
            p99_ms: beside_kafka(table, line, P99),
            advantage: if is_higher_better { comparison.ratio } else { 1.0 / comparison.ratio },
            is_noise: comparison.is_noise,
            is_saturated: is_saturated(table, line),
        })
    }

    /// The comparison in words, so that nobody has to know whether more is better.
    pub fn verdict(&self) -> String {
        if self.is_noise {
            "within noise".to_owned()
        } else if self.advantage >= 1.0 {
            format!("{:.1}× better", self.advantage)
        } else {
            format!("{:.1}× worse", 1.0 / self.advantage)
        }
    }

    fn row(&self) -> String {
        let mark = if self.is_saturated { format!(" {SATURATION_MARK}") } else { String::new() };
        let [chronik, kafka] = self.values.map(number);
        let p99_ms = self.p99_ms.map_or("-".to_owned(), |pair| pair.map(number).join(" / "));
        row(&[self.load.to_owned() + &mark, self.figure.to_owned(), chronik, kafka, self.verdict(), p99_ms])
    }
}

/// The README's block.
pub fn block(origin: &Origin, sections: &Sections) -> String {
    let introduction = format!(
        "Chronik flushes on every replica; Apache Kafka {}, with its default settings, does not flush. Both were measured in the \
         same run, Chronik with {}, on {} × {}, which the brokers share with the load generator.",
        origin.kafka,
        origin.program(),
        origin.machine.cpus,
        origin.machine.cpu
    );
    let head = "| load | figure | Chronik | Kafka | Chronik is | produce p99, ms: Chronik / Kafka |\n|---|---|---:|---:|---|---:|\n";
    let rows: String = all(sections).iter().map(Headline::row).collect();
    let notes = format!(
        "{SATURATION_MARK} Kafka lacked CPU time, so expect other ratios on a larger machine. The cloud disk is a model of \
         125 MB/s, on which Kafka gets less page cache for writes than is usual."
    );

    let mut paragraphs = vec![
        markdown::warning(origin).to_owned() + &wrapped(&introduction),
        "![How many times better or worse than Kafka Chronik is under each load of the table](docs/reference/headline.svg)\n".to_owned(),
        head.to_owned() + &rows,
        wrapped(&notes),
    ];
    paragraphs.extend(memory_and_start(sections).as_deref().map(wrapped));
    paragraphs.join("\n")
}

fn memory_and_start(sections: &Sections) -> Option<String> {
    let (table, line) = line_of_chronik(sections.get(&Section::MemoryAndStart)?, "")?;
    let [memory, kafka_memory] = beside_kafka(table, line, IDLE_MEMORY)?.map(number);
    let [start, kafka_start] = beside_kafka(table, line, NEW_START)?.map(number);
    Some(format!(
        "An idle broker takes {memory} MiB of memory ({KAFKA}: {kafka_memory} MiB), and acknowledges its first record {start} s \
         after its first start ({KAFKA}: {kafka_start} s)."
    ))
}

fn line_of_chronik<'a>(section: &'a Finished, load: &str) -> Option<(&'a Table, &'a Line)> {
    let mut lines = section.tables.iter().flat_map(|table| table.lines.iter().map(move |line| (table, line)));
    lines.find(|(_, line)| line.load == load && line.server == CHRONIK)
}

fn beside_kafka(table: &Table, line: &Line, title: &str) -> Option<[f64; 2]> {
    let column = position(table, title)?;
    Some([line.figure(column)?, table.kafka_beside(line)?.figure(column)?])
}

fn position(table: &Table, title: &str) -> Option<usize> {
    table.columns.iter().position(|column| column.title == title)
}
