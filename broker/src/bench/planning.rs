//! `chronik bench planning`: what balancing costs the active controller, for a cluster that exists only in memory.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result};
use chronik_base_protocol::ids::BrokerId;
use chronik_client::readable;
use chronik_logic_controller::testing::{apply, cluster, ids, registered, registration, topic, with_setting};
use chronik_logic_controller::{
    Balancer, Intent, ManualPartitions, NewTopic, Registration, create_topics, current_evacuations, evacuate,
    requested_plan, start_moves,
};
use chronik_logic_data::balance::{LoadReport, MODE, PartitionLoad, Usage};
use chronik_logic_data::metadata::{ConfigResource, Maintenance, MetadataImage, MetadataRecord};
use clap::Args;

use crate::cli::Table;

const RACKS: [&str; 3] = ["a", "b", "c"];
const TOPIC_PARTITIONS: usize = 100;

#[derive(Debug, Args)]
pub struct PlanningArgs {
    /// Number of brokers, in three racks
    #[arg(long, default_value = "100", value_parser = clap::value_parser!(u16).range(3..=1_000))]
    brokers: u16,
    /// Number of partitions, with three replicas each, in topics of 100
    #[arg(long, default_value = "200000", value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    partitions: u32,
}

/// Measures the time and the memory of each step of the controller's planning, on a cluster that exists only in memory.
pub fn run(args: &PlanningArgs) -> Result<()> {
    let image = with_partitions(args);
    let reports = reports_of(&image);
    let report_bytes = reports.values().map(|report| Ok(serde_json::to_vec(report)?.len() as u64));
    let report_bytes = report_bytes.collect::<Result<Vec<u64>>>()?;

    let mut rows = Vec::new();
    let mut usage = Arc::default();
    // Runs one step, and adds its row to the table. `work` returns the number of moves that the step has produced.
    let mut measure = |step: &str, work: &mut dyn FnMut() -> usize| -> Result<()> {
        // Writing 5 to this file makes Linux reset the process's peak of resident memory to the current value.
        std::fs::write("/proc/self/clear_refs", "5")?;
        let before = peak_memory()?;
        let began = Instant::now();
        let moves = work();
        let ms = began.elapsed().as_millis() as u64;
        let grown = peak_memory()?.saturating_sub(before);
        rows.push([step.into(), ms.into(), readable(grown).into(), moves.into()]);
        Ok(())
    };

    measure("combine the reports", &mut || {
        usage = Arc::new(Usage::of(reports.clone()));
        0
    })?;
    let image = image.with_usage(usage);

    // The balancer is always given 0 as the current time in milliseconds, so no time passes between the steps.
    let mut balancer = Balancer::default();
    let mut next = Vec::new();
    measure("advise, a tenth of the disks too full", &mut || balancer.advise(&image, 0).move_count)?;
    measure("choose the next moves", &mut || {
        next = balancer.next_moves(&image, 0);
        next.len()
    })?;
    // This step and the last take the current image and the one that the moves were planned on, and keep the moves that
    // still apply. Both images are the same here.
    measure("start them, which other changes wait for", &mut || {
        start_moves(&image, &image, &next).map_or(0, |(_, started)| started.len())
    })?;

    let grown = with_new_broker(&image, reports.clone());
    measure("advise, with a new broker", &mut || Balancer::default().advise(&grown, 0).move_count)?;
    // `false` leaves out the partitions whose replicas were assigned by hand.
    measure("plan a rebalance, with a new broker", &mut || {
        requested_plan(&grown, ManualPartitions::Excluded).move_count
    })?;

    let state = Maintenance { decommissioning: true, ..Maintenance::default() };
    let leaving = apply(&image, &[MetadataRecord::Maintenance { broker_id: BrokerId(1), state }]);
    let mut planned = Vec::new();
    measure("plan the moves of a decommission", &mut || {
        planned = evacuate(&leaving).unwrap_or_default();
        planned.len()
    })?;
    measure("start those, which other changes wait for", &mut || {
        current_evacuations(&leaving, &leaving, &planned).len()
    })?;

    let mut out = std::io::stdout().lock();
    Table::new(["STEP", "MS", "MORE MEMORY", "MOVES"], rows).print(&mut out)?;
    let largest = report_bytes.iter().copied().max().unwrap_or(0);
    let all = report_bytes.iter().sum();
    Ok(writeln!(out, "\nThe largest report has {}, and all together {}.", readable(largest), readable(all))?)
}

fn with_partitions(args: &PlanningArgs) -> MetadataImage {
    let brokers: Vec<_> = (1..=args.brokers.into()).zip(RACKS.into_iter().map(Some).cycle()).collect();
    let image = with_setting(&cluster(&brokers), ConfigResource::BrokerDefault, MODE, "auto");
    let new = |n| NewTopic { replication_factor: 3, ..topic(&format!("topic-{n}"), TOPIC_PARTITIONS as i32) };
    let topics: Vec<NewTopic> = (0..args.partitions as usize / TOPIC_PARTITIONS).map(new).collect();
    let mut fresh_id = ids(1);
    topics.chunks(100).fold(image, |image, topics| {
        apply(&image, &create_topics(&image, topics, Intent::Apply, &mut fresh_id).0)
    })
}

/// Sizes and rates differ by a factor of a thousand. Every tenth disk is 90% full, the others 50%.
fn reports_of(image: &MetadataImage) -> BTreeMap<BrokerId, LoadReport> {
    let mut replicas = BTreeMap::<BrokerId, BTreeMap<_, Vec<_>>>::new();
    let partitions = image
        .topics()
        .flat_map(|topic| (0..).zip(&topic.partitions).map(|(number, p)| (topic.id, number, p)));
    for (index, (topic_id, number, p)) in (0_u64..).zip(partitions) {
        // A power of two up to 1024, by a hash of the index, so that every run has the same.
        let weight = 1_u64 << ((index.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % 11);
        for id in &p.replicas {
            let rate = if *id == p.leader { 100 * weight } else { 0 };
            let load = PartitionLoad { bytes: weight << 20, write_rate: rate, read_rate: 2 * rate };
            replicas.entry(*id).or_default().entry(topic_id).or_default().push((number, load));
        }
    }

    let report = |(id, topics): (BrokerId, BTreeMap<_, Vec<(i32, PartitionLoad)>>)| {
        let used: u64 = topics.values().flatten().map(|(_, load)| load.bytes).sum();
        let capacity_bytes = Some(used * 100 / if id.0 % 10 == 0 { 90 } else { 50 });
        (
            id,
            LoadReport {
                capacity_bytes,
                has_rates: true,
                topics: topics.into_iter().collect(),
                ..LoadReport::default()
            },
        )
    };
    replicas.into_iter().map(report).collect()
}

fn with_new_broker(image: &MetadataImage, mut reports: BTreeMap<BrokerId, LoadReport>) -> MetadataImage {
    let id = image.brokers().len() as i32 + 1;
    let capacity_bytes = reports.values().filter_map(|report| report.capacity_bytes).max();
    reports.insert(BrokerId(id), LoadReport { capacity_bytes, has_rates: true, ..LoadReport::default() });
    let request = Registration { rack: Some(RACKS[1].to_string()), ..registration(id) };
    registered(image, &request).with_usage(Arc::new(Usage::of(reports)))
}

fn peak_memory() -> Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let kib = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    Ok(kib.context("/proc/self/status has no VmHWM")? << 10)
}
