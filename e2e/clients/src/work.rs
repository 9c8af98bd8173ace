//! A client that produces and consumes without a pause. No error may reach its programs, and each partition must have every
//! record once, in order.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use chronik_rig::process::{Running, until};

use super::PARTITIONS;
use super::members::Group;
use super::table::Client;
use super::tests::Tests;

/// For another leader and another coordinator, and for what the clients wait before they ask again.
const WITHIN: Duration = Duration::from_secs(240);
/// Of each partition, written and read after a disturbance. They take more than a second, so none was under way before it.
const RECORDS: u32 = 25;

/// What one client does.
pub struct Work<'t, 'a> {
    tests: &'t Tests<'a>,
    pub client: &'a Client,
    topic: String,
    producer: Running,
    /// Records of each partition.
    acknowledged: Vec<u32>,
    group: Group<'t, 'a>,
}

impl<'t, 'a> Work<'t, 'a> {
    /// `create` makes the topic.
    pub fn begin(
        tests: &'t Tests<'a>,
        client: &'a Client,
        members: usize,
        create: impl FnOnce(&str) -> Result<()>,
    ) -> Result<Work<'t, 'a>> {
        let topic = format!("{}.{}.idempotent", tests.prefix, client.name);
        create(&topic)?;
        let mut group = Group::new(tests, topic.clone(), "default", PARTITIONS);
        for _ in 0..members {
            group.join(client)?;
        }
        let producer = tests.program(client, "produce", 0, 0)?.args([&topic]).start()?;
        let acknowledged = vec![0; PARTITIONS as usize];
        Ok(Work { tests, client, topic, producer, acknowledged, group })
    }

    /// `acked P INDEX`, or `not acked ...`.
    fn hear(&mut self, lines: &[String]) -> Result<()> {
        for line in lines {
            ensure!(!line.starts_with("not "), "{line}");
            let Some((partition, index)) = line.strip_prefix("acked ").and_then(|at| at.split_once(' '))
            else {
                continue;
            };
            let partition =
                self.acknowledged.get_mut(partition.parse::<usize>()?).context("no such partition")?;
            *partition = index.parse::<u32>()? + 1;
        }
        Ok(())
    }

    /// How many records of each partition are acknowledged, and read by the group.
    pub fn progress(&mut self) -> Result<Vec<u32>> {
        let lines = self.producer.new_lines()?;
        self.hear(&lines)?;
        self.group.listen()?;
        ensure!(self.group.errors().is_empty(), "{:?}", self.group.errors());
        let taken = (0..PARTITIONS).map(|partition| self.group.taken_of(partition));
        Ok(self.acknowledged.iter().copied().chain(taken).collect())
    }

    /// Waits until all of them have done more than was under way at the time of the call.
    pub fn make_progress(&mut self, when: &str) -> Result<()> {
        let goal = self.progress()?.into_iter().max().unwrap_or(0) + RECORDS;
        let mut progress = Vec::new();
        let gone_on = until(when, WITHIN, || {
            progress = self.progress()?;
            Ok(progress.iter().all(|&records| records >= goal))
        });
        gone_on.with_context(|| format!("{progress:?} instead of {goal} records"))?;
        self.group.settle(when)
    }

    /// Stops the producer, and returns the group when it has read all.
    pub fn conclude(mut self) -> Result<Group<'t, 'a>> {
        let lines = self.producer.stop()?;
        self.hear(&lines)?;
        let written = self.acknowledged[0];
        ensure!(self.acknowledged.iter().all(|&records| records == written), "{:?}", self.acknowledged);
        self.group.written = written;
        self.group.take_all("the group reads all")?;
        ensure!(self.group.errors().is_empty(), "{:?}", self.group.errors());
        self.tests.said(self.client, "read", 0, written, &[self.topic])?;
        Ok(self.group)
    }
}
