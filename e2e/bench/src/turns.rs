//! Measures rows: starts their servers, warms them up, and gives them their loads in turn.

use std::mem::discriminant;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use chronik_rig::kafka;
use chronik_rig::server::chronik_cluster;

use super::load::{Setup, Size};
use super::results::Results;
use super::rounds::{Round, Rounds};
use super::rows::{self, Load, Measured, Row, Target};
use super::{Testbed, pressure, security, write_back};

/// What is measured, and for how long.
pub struct Turns<'a> {
    /// All have the same number of brokers, and all or none use TLS.
    pub rows: &'a [&'static Row],
    /// The other version of Chronik, if a row needs it.
    pub previous: Option<&'a Path>,
    pub rounds: usize,
    /// In how many of them the rows with Kafka's tools take part, whose runs are long.
    pub tool_rounds: usize,
    pub size: Size,
    /// Whether one run is enough to warm a server up.
    pub quick: bool,
    /// No round begins that would take longer than this in all.
    pub limit: Option<Duration>,
    /// With TLS: the number of idle connections whose memory is measured.
    pub idle_connections: Option<u32>,
}

impl Turns<'_> {
    /// Fills `results`, which keep what was measured before an error. A run that fails is noted in its row.
    ///
    /// # Errors
    /// When a server does not start, or Chronik ends.
    pub fn measure(&self, bed: &Testbed<'_>, results: &mut Results) -> Result<()> {
        let begun = Instant::now();
        let mut setup = Setup::new(bed.program, bed.jars, bed.dir, bed.disk);
        if self.rows.iter().any(|row| row.secured) {
            security::start(&mut setup, self.rows, bed.settings)?;
            if let Some(count) = self.idle_connections {
                eprintln!("memory of idle connections");
                security::measure_idle(&setup, count, results)?;
            }
        } else {
            self.start(&mut setup, bed.settings)?;
        }
        results.wal =
            setup.chronik.iter().find_map(|broker| broker.metrics().ok()?.labels("chronik_wal_engine_info"));

        results.rows = self.warm_up(&setup);

        let begun_rounds = Instant::now();
        let rounds = Rounds { warm_up: 0, counted: self.rounds };
        for round in rounds.iter() {
            let per_round = begun_rounds.elapsed() / (round.number - 1).max(1) as u32;
            if round.number > 1 && self.limit.is_some_and(|limit| begun.elapsed() + per_round > limit) {
                eprintln!("no time for more rounds");
                break;
            }
            self.run_round(&mut setup, round, &mut results.rows)?;
        }

        drop(setup);
        write_back(bed.dir)
    }

    /// Starts the servers that the rows need.
    fn start(&self, setup: &mut Setup<'_>, settings: &[String]) -> Result<()> {
        let (program, dir) = (setup.program, setup.dir);
        let brokers = self.rows.first().map_or(1, |row| row.brokers);
        if self.rows.iter().any(|row| matches!(row.target, Target::Chronik(_))) {
            let settings = [&rows::profiles(), settings].concat();
            setup.chronik =
                chronik_cluster(program, &dir.join("chronik"), &settings, brokers).context("Chronik")?;
        }
        if let Some(previous) = self.previous
            && self.rows.iter().any(|row| matches!(row.target, Target::Previous(_)))
        {
            setup.previous = chronik_cluster(previous, &dir.join("previous"), settings, brokers)
                .context("the previous Chronik")?;
        }
        if let Some(jars) = setup.jars
            && self.rows.iter().any(|row| matches!(row.target, Target::Kafka(_)))
        {
            setup.kafka = kafka::cluster(jars, &dir.join("kafka"), brokers).context("Kafka")?;
        }
        Ok(())
    }

    /// Only the first row of each server gets a long warm-up.
    fn warm_up(&self, setup: &Setup<'_>) -> Vec<Measured> {
        let mut warm = vec![discriminant(&Target::Floor)];
        let mut all = Vec::new();
        for row in self.rows {
            eprintln!("warm-up  {}", row.title);
            let server = discriminant(&row.target);
            let mut measured = Measured::of(row);
            match setup.warm_up(row, self.size, self.quick || warm.contains(&server)) {
                Ok(verified) => {
                    measured.warmed_up = true;
                    measured.verified = verified;
                }
                Err(error) => measured.failures.push(format!("{error:#}")),
            }
            warm.push(server);
            all.push(measured);
        }
        all
    }

    fn run_round(&self, setup: &mut Setup<'_>, round: Round, all: &mut [Measured]) -> Result<()> {
        for (row, measured) in round.order(self.rows.iter().zip(all)) {
            if matches!(row.load, Load::Batches | Load::Read) && round.number > self.tool_rounds {
                continue;
            }

            write_back(setup.dir)?;
            match pressure::watch(|| setup.measure(row, self.size)) {
                Ok((sample, pressure)) => {
                    eprintln!("{round}  {:<40} {:>9.0}/s", row.title, sample.records_per_second);
                    measured.samples.push(sample);
                    measured.pressures.push(pressure);
                }
                Err(error) => {
                    eprintln!("{round}  {:<40} FAILED: {error:#}", row.title);
                    measured.failures.push(format!("{error:#}"));
                    for broker in &mut setup.chronik {
                        broker.check_alive().context("Chronik")?;
                    }
                }
            }
        }
        Ok(())
    }
}
