//! A table of the manual, with the values of all rounds, and how each figure compares with Kafka's.
//!
//! A *line* is one server under one load. A *figure* is the median of a line's rounds in one column.

use serde::{Deserialize, Serialize};

use crate::KAFKA;
use crate::pressure::Pressure;
use crate::rows::median;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Table {
    pub columns: Vec<Column>,
    pub lines: Vec<Line>,
    /// Sentences that follow the notes.
    pub remarks: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Column {
    pub title: String,
    pub better: Better,
}

/// Which values of a column are the better ones.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub enum Better {
    Higher,
    Lower,
    /// The column is not compared with Kafka.
    Neither,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Line {
    /// Empty if the table has only one.
    pub load: String,
    pub server: String,
    /// For each column, the values of the rounds. There are none where it does not apply.
    pub values: Vec<Vec<f64>>,
    /// For each round.
    pub pressures: Vec<Pressure>,
}

/// A figure beside that of Kafka with default settings, under the same load.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Comparison {
    pub ratio: f64,
    pub is_kafka_ahead: bool,
    /// Whether the rounds overlap, so that the difference may be noise.
    pub is_noise: bool,
}

/// A column's title, its better values, and how it gets its value from the result of a round.
pub type Reading<T> = (&'static str, Better, fn(&T) -> Option<f64>);

impl Table {
    pub fn new<T>(readings: &[Reading<T>]) -> Table {
        let columns = readings.iter().map(|&(title, better, _)| Column { title: title.to_owned(), better });
        Table { columns: columns.collect(), ..Table::default() }
    }

    /// The line of Kafka with default settings, under the load of `line`.
    pub fn kafka_beside(&self, line: &Line) -> Option<&Line> {
        self.lines.iter().find(|other| other.load == line.load && other.server == KAFKA)
    }

    /// `None` for Kafka's own line, and where there is nothing to compare.
    pub fn compare(&self, line: &Line, column: usize) -> Option<Comparison> {
        let kafka = self.kafka_beside(line).filter(|_| line.server != KAFKA)?;
        let (own, of_kafka) = (line.figure(column)?, kafka.figure(column)?);
        let is_kafka_ahead = match self.columns[column].better {
            Better::Higher => of_kafka > own,
            Better::Lower => of_kafka < own,
            Better::Neither => return None,
        };

        // Kafka's tools round to whole milliseconds, and so may report 0.
        if of_kafka <= 0.0 {
            return None;
        }
        let is_noise = overlap(&line.values[column], &kafka.values[column]);
        Some(Comparison { ratio: own / of_kafka, is_kafka_ahead, is_noise })
    }
}

impl Line {
    pub fn new<T>(load: &str, server: &str, readings: &[Reading<T>], rounds: &[T]) -> Line {
        let values = readings.iter().map(|(_, _, read)| rounds.iter().filter_map(read).collect());
        Line { load: load.to_owned(), server: server.to_owned(), values: values.collect(), pressures: vec![] }
    }

    #[must_use]
    pub fn under(self, pressures: impl IntoIterator<Item = Pressure>) -> Line {
        Line { pressures: pressures.into_iter().collect(), ..self }
    }

    /// With any settings.
    pub fn is_kafka(&self) -> bool {
        self.server.starts_with(KAFKA)
    }

    pub fn figure(&self, column: usize) -> Option<f64> {
        median(self.values[column].iter().copied())
    }

    pub fn rounds(&self) -> usize {
        self.values.iter().map(Vec::len).max().unwrap_or(0)
    }

    /// How busy the processors were, as the median of the rounds.
    pub fn busy(&self) -> Option<f64> {
        median(self.pressures.iter().map(|pressure| pressure.busy))
    }
}

/// Whether the ranges of two series overlap. The highest and the lowest sixth of each are left out, because with many
/// rounds some are always disturbed.
fn overlap(one: &[f64], other: &[f64]) -> bool {
    let range = |values: &[f64]| {
        let mut sorted = values.to_vec();
        sorted.sort_by(f64::total_cmp);
        let outliers = sorted.len() / 6;
        sorted[outliers]..=sorted[sorted.len() - 1 - outliers]
    };
    let (one, other) = (range(one), range(other));
    one.start() <= other.end() && other.start() <= one.end()
}
