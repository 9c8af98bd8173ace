//! One run: start a cluster, let clients work while faults happen, end the faults, and check what is left. Rounds of [damage] follow.

use std::fmt;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use chronik_faultfs::seed::Seed;
use chronik_logic_data::planted::Bug;
use rustix::process::{Resource, Rlimit, setrlimit};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{sleep, timeout};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::clients::balance;
use crate::loads::Load;
use crate::mix::{Feature, Mix};
use crate::old_disks::DiskCopies;
use crate::random::one_in;
use crate::report::{self, NO_PANIC, ensure};
use crate::run::{PATIENCE, Run};
use crate::{clients, damage, faults, loads, os, planted, recovery, restore, source};

/// A run that takes more processor time is in an endless loop, and is killed.
const PROCESSOR_SECONDS_MAX: u64 = 600;

/// All that determines a run.
#[derive(Clone, Copy)]
pub struct Plan {
    pub seed: u64,
    pub planted: Option<Bug>,
    /// The mix is that for this bug, instead of a random one.
    pub mix_of: Option<Bug>,
    /// This load runs instead of a mix.
    pub load: Option<&'static Load>,
}

/// Runs a plan, and ends the process with its report.
pub fn run(plan: Plan, trace: Option<&str>) -> Result<bool> {
    if let Some(filter) = trace {
        let lines =
            tracing_subscriber::fmt::layer().with_timer(write_time as fn(&mut Writer<'_>) -> fmt::Result);
        let lines = lines.with_ansi(false).with_writer(std::io::stderr);
        tracing_subscriber::registry().with(filter.parse::<Targets>()?).with(lines).init();
    }
    let limit = Some(PROCESSOR_SECONDS_MAX);
    // A lower limit may be in force.
    let _ = setrlimit(Resource::Cpu, Rlimit { current: limit, maximum: limit });
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        os::leave();
        print(panic);
        report::fail(NO_PANIC, panic.to_string());
    }));
    plan.planted.inspect(|bug| bug.plant());
    os::enter(Seed::new(plan.seed).fork(1), 1 + source::HOST, move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        if let Some(load) = plan.load {
            LocalSet::new().block_on(&runtime, loads::simulate(load));
        }
        let mix = plan.mix_of.map_or_else(Mix::draw, planted::mix_for);
        LocalSet::new().block_on(&runtime, simulate(mix));
        report::finish(None)
    })
}

/// The beginning of a log line: the virtual time, and who writes it.
fn write_time(line: &mut Writer<'_>) -> fmt::Result {
    match os::world(|world| (world.elapsed().as_secs_f64(), world.host())) {
        (seconds, 0) => write!(line, "{seconds:10.6} ========"),
        (seconds, broker) => write!(line, "{seconds:10.6} broker {broker}"),
    }
}

async fn simulate(mix: Mix) {
    tracing::info!("{mix:?}");
    let run = Rc::new(Run::new(mix));
    if run.mix.has(Feature::Tier) {
        spawn_local(run.store.clone().serve());
    }
    if run.mix.has(Feature::Links) {
        spawn_local(source::supervise());
    }
    for broker in run.cluster.brokers() {
        let run = run.clone();
        spawn_local(async move { run.cluster.supervise(broker).await });
    }
    run.cluster.wait_until_well().await;
    run.cluster.wait_for_voters().await;

    if !run.mix.faults.is_empty() {
        suffer_faults(run.clone()).await;
    }
    damage::run_rounds(&run).await;
}

/// Many short faults at once, and then a lasting one.
async fn inject_faults(run: &Run) {
    faults::inject(run).await;
    if run.mix.has(Feature::UncleanElections) && run.mix.destroys_data() {
        damage::repair_unclean_topic(run).await;
    }
    faults::outlast(run).await;
}

async fn suffer_faults(run: Rc<Run>) {
    if run.mix.has(Feature::Upgrade) {
        let upgraded = timeout(10 * PATIENCE, clients::upgrade::upgrade_brokers(&run)).await;
        ensure!(upgraded.is_ok(), "progress", "the feature level does not rise");
    }
    if run.mix.has(Feature::Decommissions) {
        let changed = timeout(10 * PATIENCE, clients::voters::interrupt_changes(&run)).await;
        ensure!(changed.is_ok(), "progress", "the changes of the voters do not finish");
    }
    ensure!(timeout(PATIENCE, clients::start(&run)).await.is_ok(), "progress", "the topics are not created");
    let old_disks = if run.mix.has(Feature::OldDisks) { Some(DiskCopies::take(&run).await) } else { None };
    let load = if run.mix.has(Feature::Balancing) {
        let started = timeout(PATIENCE, balance::start(&run)).await;
        ensure!(started.is_ok(), "progress", "the skewed topic is not created");
        started.ok()
    } else {
        None
    };
    let ((), copy) = tokio::join!(inject_faults(&run), restore::copy_store(&run));

    tracing::info!("the faults have ended");
    run.is_ending.set(true);
    let clients_ended = async {
        while !run.running_clients.borrow().is_empty() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    ensure!(
        timeout(PATIENCE, clients_ended).await.is_ok(),
        "progress",
        "{:?} do not finish",
        run.running_clients.borrow()
    );
    ensure!(
        timeout(10 * PATIENCE, clients::check_all(&run)).await.is_ok(),
        "progress",
        "the last checks do not finish"
    );
    if let Some(load) = load {
        let checked = timeout(20 * PATIENCE, balance::check(&run, load)).await;
        ensure!(checked.is_ok(), "progress", "the checks of balancing do not finish");
    }
    if run.mix.has(Feature::Restore) {
        let restored = timeout(10 * PATIENCE, restore::restore(&run, copy, old_disks)).await;
        ensure!(restored.is_ok(), "progress", "the restore does not finish");
    } else if run.mix.has(Feature::QuorumRecovery) {
        let recovered = timeout(10 * PATIENCE, recovery::recover(&run, old_disks)).await;
        ensure!(recovered.is_ok(), "progress", "the recovery does not finish");
    }
    // It takes the minute for which a failure is shown.
    if run.mix.has(Feature::Tier) && one_in(3) {
        clients::alerts::expect(&run, false).await;
    }
}
