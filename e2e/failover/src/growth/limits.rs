//! Fills a broker that has a memory limit in one dimension after the other, each until it refuses. Then it must start with all of
//! that, both after a kill and after an orderly stop.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use chronik_rig::cgroup::Cgroup;
use chronik_rig::process::anonymous_bytes_and_peak;
use chronik_rig::server::Server;
use chronik_rig::system::skip_named;

use super::Options;
use super::objects::{Dimension, Objects, PATIENCE, Refused};

/// The dimensions that have a limit, the setting that their refusal has to name, and how many objects are added at a time. Topics
/// of one partition take the most memory for their limit. Segments and keys are limited only by the disk. The connections are
/// closed again, while all stored objects have to fit together.
const LIMITED: [(Dimension, &str, usize); 4] = [
    (Dimension::Connections, "max.connections", 100),
    (Dimension::Producers, "chronik.producer.memory.bytes", 10),
    (Dimension::Topics, "chronik.partitions.per.broker.max", 200),
    (Dimension::Groups, "chronik.group.memory.bytes", 200),
];
/// A partition remembers this many batches of a producer.
const BATCHES_KEPT: i32 = 5;

pub async fn run(options: &Options, dir: &Path) -> Result<()> {
    let cgroup = match Cgroup::create() {
        Ok(cgroup) => cgroup,
        Err(why) => return skip_named("the test of limits", format!("{why:#}")),
    };
    std::fs::create_dir_all(dir)?;
    let launcher = cgroup.launcher(dir, &options.program, options.limit_mib)?;
    let mut broker = Server::chronik(&launcher, dir, &["offsets.topic.num.partitions=1".to_owned()])?;
    broker.limit = PATIENCE;
    broker.wait_ready()?;

    println!(
        "\nwith a limit of {} MiB\n{:<28} {:>9} {:>9} {:>9}",
        options.limit_mib, "", "accepted", "MiB", "peak MiB"
    );
    let result = fill_and_restart(&mut broker).await;
    // That the broker has ended explains any other error.
    broker.check_alive().context("the broker has not kept to its memory limit")?;
    result
}

async fn fill_and_restart(broker: &mut Server) -> Result<()> {
    let mut objects = Objects::connect(&broker.bootstrap).await?;
    objects.prepare().await?;
    print_line(broker, "empty", None)?;

    let mut listed = Vec::new();
    for (dimension, setting, step) in LIMITED {
        let Refused(why) = fill(&mut objects, dimension, step).await.with_context(|| dimension.name())?;
        if !why.contains(setting) {
            // Some responses have no message.
            broker
                .wait_for_line(&[setting])
                .with_context(|| format!("the refusal does not name its setting: {why}"))?;
        }

        let accepted = match dimension {
            Dimension::Connections => objects.idle.len(),
            _ => objects.describe_all(dimension).await?,
        };
        print_line(broker, &dimension.name(), Some(accepted))?;
        objects.idle.clear();
        listed.extend((dimension != Dimension::Connections).then_some((dimension, accepted)));
    }

    for is_killed in [true, false] {
        if is_killed { broker.kill() } else { broker.stop() }?;
        broker.start_again()?;
        broker.wait_ready()?;
        let mut objects = Objects::connect(&broker.bootstrap).await?;
        objects.wait_for_groups().await?;
        for (dimension, accepted) in &listed {
            let found = objects.describe_all(*dimension).await?;
            ensure!(found == *accepted, "{found} of {accepted} {} are left after a start", dimension.name());
        }
        ensure!(objects.produce_as(0, 0).await? == 0, "a retry of the first producer is stored twice");
        print_line(broker, if is_killed { "a start after a kill" } else { "a start after a stop" }, None)?;
    }
    Ok(())
}

/// Adds objects until the broker refuses one.
async fn fill(objects: &mut Objects, dimension: Dimension, step: usize) -> Result<Refused> {
    let mut count = 0;
    loop {
        if let Err(error) = objects.add(dimension, count..count + step).await {
            return error.downcast();
        }
        if dimension == Dimension::Producers {
            for (producer, sequence) in
                (count..count + step).flat_map(|n| (1..BATCHES_KEPT).map(move |s| (n, s)))
            {
                objects.produce_as(producer, sequence).await?;
            }
        }
        count += step;
    }
}

fn print_line(broker: &Server, what: &str, accepted: Option<usize>) -> Result<()> {
    let accepted = accepted.map(|count| count.to_string()).unwrap_or_default();
    let [now, peak] = anonymous_bytes_and_peak(broker.pid())?.map(|bytes| bytes >> 20);
    println!("{what:<28} {accepted:>9} {now:>9} {peak:>9}");
    Ok(())
}
