//! A group's target assignment: when it is computed, and the assignor's view of the group.

use std::collections::BTreeMap;

use kafka_protocol::protocol::StrBytes;

use super::super::context::{Context, Refusal};
use super::super::epochs::is_assignment_due;
use super::super::record::{Role, StreamsRecord, TargetEpochValue, Tasks};
use super::StreamsGroup;
use super::assignor::{self, Candidate, Problem, Share, Task};

/// Why the group has no target for its epoch yet.
#[derive(Clone, Copy)]
pub(super) struct Delay {
    pub setting: &'static str,
    pub left_ms: i64,
}

impl StreamsGroup {
    /// Computes a target for the group's epoch, unless there is one, or it has to wait.
    pub(super) fn refresh_target(&mut self, ctx: &mut Context<'_>) -> Result<Option<Delay>, Refusal> {
        if self.assigned.epoch >= self.stored.epoch {
            return Ok(None);
        }
        if let Some(delay) = self.delay(ctx) {
            return Ok(Some(delay));
        }

        let standbys = self.setting(ctx, "streams.num.standby.replicas").unsigned_abs() as usize;
        let counts = self.layout(ctx.image).tasks.clone();
        let shares = assignor::assign(&self.problem(&counts, standbys));

        let mut records = Vec::new();
        for (id, share) in self.members.keys().zip(shares) {
            let tasks = self.tasks_in(&share);
            if self.target.get(id) != Some(&tasks) {
                records.push(StreamsRecord::Target(id.clone(), Some(tasks)));
            }
        }
        let assigned = TargetEpochValue { epoch: self.stored.epoch, timestamp_ms: ctx.now_ms };
        records.push(StreamsRecord::TargetEpoch(Some(assigned)));
        self.try_commit(ctx, records).map(|()| None)
    }

    fn delay(&self, ctx: &Context<'_>) -> Option<Delay> {
        let left_ms = self.transient.delayed_until_ms.map_or(0, |until_ms| until_ms - ctx.now.steady_ms);
        if left_ms > 0 {
            return Some(Delay { setting: "initial rebalance delay", left_ms });
        }

        let interval_ms = self.setting(ctx, "streams.assignment.interval.ms");
        let assigned_ms = self.assigned.timestamp_ms;
        (!is_assignment_due(assigned_ms, ctx.now_ms, interval_ms)).then(|| Delay {
            setting: "assignment interval",
            left_ms: assigned_ms + i64::from(interval_ms) - ctx.now_ms,
        })
    }

    /// `counts` has the number of tasks of each subtopology.
    fn problem(&self, counts: &[i32], standbys: usize) -> Problem {
        let task = |subtopology: &StrBytes, partition: i32| {
            let subtopology = self.topology.index_of(subtopology)?;
            (0..*counts.get(subtopology)?).contains(&partition).then_some(Task { partition, subtopology })
        };

        let mut processes = BTreeMap::new();
        let mut candidates = Vec::new();
        for (id, member) in &self.members {
            let mut previous = Share::default();
            for ((role, subtopology), partitions) in self.target.get(id).into_iter().flatten() {
                let list = if *role == Role::Active { &mut previous.active } else { &mut previous.standby };
                list.extend(partitions.iter().filter_map(|partition| task(subtopology, *partition)));
            }

            let offsets = self.transient.local_state.get(id).into_iter().flat_map(|state| &state.offsets);
            let local_state =
                offsets.filter_map(|at| Some((task(&at.subtopology_id, at.partition)?, at.offset)));
            let next_process = processes.len();
            let process = *processes.entry(&member.metadata.process_id).or_insert(next_process);
            candidates.push(Candidate { process, previous, local_state: local_state.collect() });
        }

        let subtopologies = self.topology.subtopologies().iter().zip(counts);
        let subtopologies = subtopologies.map(|(subtopology, tasks)| assignor::Subtopology {
            tasks: *tasks,
            is_stateful: !subtopology.state_changelog_topics.is_empty(),
        });
        Problem { subtopologies: subtopologies.collect(), candidates, standbys }
    }

    fn tasks_in(&self, share: &Share) -> Tasks {
        let mut tasks = Tasks::new();
        for (role, list) in [(Role::Active, &share.active), (Role::Standby, &share.standby)] {
            for task in list {
                let subtopology = self.topology.subtopologies()[task.subtopology].subtopology_id.clone();
                tasks.entry((role, subtopology)).or_default().insert(task.partition);
            }
        }
        tasks
    }
}
