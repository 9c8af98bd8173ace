//! A completely full disk while retention and compaction run: acknowledged records stay, reads and deletions still
//! work, and writes resume by themselves once there is space.

use std::sync::atomic::Ordering;

use anyhow::{Context, Result, ensure};
use chronik_faultfs::mount::Mounted;

use crate::faults::{Load, TestEnv, fill_disk, wait_until};
use crate::kafka::Connection;
use crate::log_starts::delete_to;
use crate::process::Spec;
use crate::rounds::FREQUENT_CLEANUP;
use crate::topics::{Cleanup, Part};

/// A small reserve.
const RESERVE: u64 = 256 << 10;
/// Acknowledged batches before the disk fills up, so that there are segments by then.
const BATCHES: usize = 2000;

/// The number of records to delete, at least, of about 300 bytes each. They must make room for the reserve, and for all that
/// producers write before the broker notices the full disk.
const DELETED: i64 = 16 * STEP;
const STEP: i64 = 1_000;

/// A broker whose logs are cleaned up all the time, on a file system of its own.
fn frequent_cleanup(env: &TestEnv) -> Result<(Mounted, Spec)> {
    let (mounted, mut spec) = env.on_mount()?;
    for (name, value) in FREQUENT_CLEANUP {
        spec = spec.with(name, value);
    }
    Ok((mounted, spec.with("chronik.disk.reserve.bytes", &RESERVE.to_string())))
}

/// With no free space left, deleting records still works, and frees enough for writes to resume.
pub fn deleting_frees_space(env: &TestEnv) -> Result<String> {
    let (mounted, spec) = frequent_cleanup(env)?;
    // More than the broker has preallocated for itself.
    let spec = spec.with("chronik.disk.reserve.bytes", &(1200_u64 << 10).to_string());
    let mut running = spec.start()?;
    running.create_topics()?;
    let mut load = Load::new(env);
    let mut starts = std::mem::take(&mut load.journal.starts);
    let deleted = load.run(&spec, |signals| {
        let acked = || signals.acked.load(Ordering::SeqCst);
        let mut broker = Connection::open(&spec.address())?;
        let mut parts = Vec::new();
        // The time limit is for each step, since a busy machine may take long for all of them.
        for records in (STEP..=DELETED).step_by(STEP as usize) {
            wait_until("there is something to delete", || {
                let mut end = |part: Part| broker.offset(part.topic(), part.partition(), -1);
                parts = Part::cleaned_up_by(Cleanup::ByRequest)
                    .filter_map(|part| Some((part, end(part).ok()?)))
                    .collect();
                parts.iter().map(|(_, end)| end).sum::<i64>() > records
            })?;
        }
        fill_disk(&mounted, 0, signals)?;
        for part in Part::all() {
            let start = broker.offset(part.topic(), part.partition(), -2)?;
            broker.fetch(part.topic(), part.partition(), start).context("fetches must still work")?;
        }
        let before = acked();
        for (part, end) in &parts {
            delete_to(&mut broker, &mut starts, *part, *end).context("DeleteRecords must still work")?;
        }
        wait_until("writes resume", || acked() > before + 100)?;
        running.check_alive()?;
        Ok(parts.iter().map(|(_, end)| end).sum::<i64>())
    });
    let output = running.output();
    let deleted = deleted.with_context(|| format!("the broker's output:\n{output}"))?;
    mounted.state().lock().unlimit_free_space();
    load.journal.starts = starts;
    load.verify(&running).context("before the restart")?;
    drop(running);
    load.verify(&spec.start()?).context("after the kill")?;
    Ok(format!("{deleted} records deleted, {} acknowledged", load.journal.acked_records()))
}

/// Killed while the disk is full, the broker either starts again or names the reason why it cannot. Once there is
/// space, everything acknowledged must be there.
pub fn killed_while_full(env: &TestEnv) -> Result<String> {
    let (mounted, spec) = frequent_cleanup(env)?;
    let running = spec.start()?;
    running.create_topics()?;
    let mut load = Load::new(env);
    let mut killed = Some(running);
    load.run(&spec, |signals| {
        wait_until("enough is acknowledged", || signals.acked.load(Ordering::SeqCst) > BATCHES)?;
        fill_disk(&mounted, 0, signals)?;
        drop(killed.take());
        Ok(())
    })?;
    let mut full = spec.spawn()?;
    let remark = match full.wait_ready() {
        Ok(_) => {
            load.verify(&full).context("while the disk is full")?;
            "it served while the disk was full".to_owned()
        }
        Err(error) => {
            ensure!(!full.is_alive(), "the broker is neither ready nor has it exited: {error:#}");
            let output = full.output();
            ensure!(!output.contains("panicked"), "the broker panicked:\n{output}");
            let line = output.lines().find(|line| line.contains("No space left"));
            line.with_context(|| format!("the broker did not report the full disk:\n{output}"))?
                .trim()
                .to_owned()
        }
    };
    drop(full);
    mounted.state().lock().unlimit_free_space();
    load.verify(&spec.start()?).context("with free space again")?;
    Ok(format!("{remark}; {} records kept", load.journal.acked_records()))
}
