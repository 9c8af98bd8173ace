//! The sections on what a broker needs without much load: its memory and its start, and idle partitions.

use std::slice;

use anyhow::Result;

use super::{IDLE_MEMORY, NEW_START, P50, P99, Workplace};
use crate::figures::markdown::number;
use crate::figures::table::Better::{Lower, Neither};
use crate::figures::table::{Line, Reading, Table};
use crate::life::{self, Life};
use crate::partitions::{Death, Figures, Plan, idle_replica_kib};
use crate::table::grouped;
use crate::{CHRONIK, KAFKA};

pub fn memory_and_start(place: &Workplace<'_>) -> Result<Vec<Table>> {
    const READINGS: [Reading<Life>; 3] = [
        (IDLE_MEMORY, Lower, |life| Some(life.idle_mib)),
        (NEW_START, Lower, |life| Some(life.first_ack_new_s)),
        ("restart, s", Lower, |life| Some(life.first_ack_again_s)),
    ];

    let lives = life::measure_starts(&place.bed, place.size(3, 1))?;
    let mut table = Table::new(&READINGS);
    for (server, rounds) in [(CHRONIK, &lives.chronik), (KAFKA, &lives.kafka)] {
        table
            .lines
            .push(Line::new("", server, &READINGS, rounds).under(rounds.iter().map(|life| life.pressure)));
    }

    let recovery = life::measure_recovery(&place.bed, place.size(life::RECOVERY_BYTES, 1e6))?;
    table.remarks.push(format!(
        "After {} MiB of writes and `kill -9`, Chronik's start takes {} s (one run).",
        grouped(recovery.wal_mib),
        number(recovery.first_ack_s)
    ));
    Ok(vec![table])
}

pub fn partitions(place: &Workplace<'_>) -> Result<Vec<Table>> {
    const USAGE: [Reading<Figures>; 7] = [
        ("creation, s", Neither, |figures| Some(figures.create_s)),
        ("idle: CPU ms/s", Neither, |figures| Some(figures.idle.processor_ms)),
        ("idle: MiB", Neither, |figures| Some(figures.idle.memory_mib)),
        ("loaded: CPU ms/s", Neither, |figures| Some(figures.loaded.processor_ms)),
        ("loaded: MiB", Neither, |figures| Some(figures.loaded.memory_mib)),
        (P50, Neither, |figures| Some(figures.p50_ms)),
        (P99, Neither, |figures| Some(figures.p99_ms)),
    ];
    const DEATH: [Reading<Death>; 2] = [
        ("kill to acknowledgements, s", Neither, |death| Some(death.acknowledged_s)),
        ("restart to in sync, s", Neither, |death| Some(death.in_sync_s)),
    ];

    let plan = Plan {
        partitions: place.size(10_000, 300),
        loaded: 100,
        rate: 1_000,
        seconds: place.size(20.0, 1.0),
        quick: place.quick,
    };
    let [few, many] = plan.measure(&place.bed)?;

    let (mut usage, mut deaths) = (Table::new(&USAGE), Table::new(&DEATH));
    for figures in [&few, &many] {
        let load = format!("{} partitions", grouped(figures.partitions as f64));
        usage.lines.push(Line::new(&load, CHRONIK, &USAGE, slice::from_ref(figures)));
        for death in &figures.deaths {
            let victim = if death.of_controller { "the controller" } else { "another broker" };
            let load = format!("{load}, {victim} killed");
            deaths.lines.push(Line::new(&load, CHRONIK, &DEATH, slice::from_ref(death)));
        }
    }
    usage.remarks.push(format!("An idle replica takes {} KiB.", number(idle_replica_kib(&few, &many))));
    Ok(vec![usage, deaths])
}
