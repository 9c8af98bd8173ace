//! A copy is exact, although brokers on both sides are killed and the source is compacted. A queue moves with it.

use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::clients::{Clients, await_next};
use super::cluster::Cluster;
use super::commands::{Link, topics};

/// What `Load.java` prints when it has written to all topics. The first line of a kind may be about earlier records.
const PROGRESS: [&str; 4] = ["round written", "round written", "pair ended", "pair ended"];
/// The same when the source has removed one of the records that follow.
const COMPACTION: [&str; 2] = ["record removed", "record removed"];
/// What `Queue.java` prints for more jobs than one poll returns, so that it has acknowledged some.
const JOBS: [&str; 30] = ["done job"; 30];
/// How many brokers of each cluster are killed, one after the other. The restart of Kafka takes most of the test's time.
const KILLS: usize = 2;

pub fn run(program: &Path, clients: &Clients, kafka: &mut Cluster, chronik: &mut Cluster) -> Result<()> {
    let began = Instant::now();
    let link = Link { program, bootstrap: chronik.bootstrap.clone(), name: "load" };
    let mut load = clients.start("load", &["load", &kafka.bootstrap])?;
    let mut queue = clients.start("queue", &["queue", &kafka.bootstrap])?;
    await_next(&mut load, &["pair ended", "record removed"])?;
    await_next(&mut queue, &JOBS)?;
    link.create(&kafka.bootstrap).output()?;
    link.await_caught_up()?;

    // The last batch of the copy may have changed on the source when the link continues.
    link.command("pause").output()?;
    await_next(&mut load, &COMPACTION)?;
    link.command("resume").output()?;
    link.await_caught_up().context("after a pause")?;
    println!("the link follows a compacted source after {:.0?}", began.elapsed());

    for at in 0..KILLS {
        for cluster in [&mut *kafka, chronik] {
            cluster.await_in_sync()?;
        }
        for cluster in [&mut *kafka, chronik] {
            cluster.brokers[at].kill()?;
        }
        let copied = await_next(&mut load, &PROGRESS).and_then(|()| link.await_caught_up());
        for cluster in [&mut *kafka, chronik] {
            cluster.brokers[at].start_again()?;
        }
        copied.with_context(|| format!("without broker {} of each cluster", at + 1))?;
        println!("it has copied without broker {} of each cluster after {:.0?}", at + 1, began.elapsed());
    }
    for cluster in [&mut *kafka, chronik] {
        cluster.await_in_sync()?;
    }
    load.stop()?;
    queue.stop()?;
    let status = link.await_caught_up()?;
    ensure!(topics(&status).all(|topic| topic["warning"].is_null()), "the link warns: {status:#}");
    let compared = clients.program(&["compare", &kafka.bootstrap, &chronik.bootstrap]).output()?;
    link.command("promote").output()?;
    println!("{} ({:.0?})", compared.last_line(), began.elapsed());

    let log = clients.dir.join("queue.log");
    let finished = clients.program(&["finish", &chronik.bootstrap]).args([log]).output()?;
    println!("{} ({:.0?})", finished.last_line(), began.elapsed());
    Ok(())
}
