//! Clients that commit ever higher offsets, each in a group of its own, through all rounds. After each crash, the
//! acknowledged commits must still be there.

use anyhow::Result;

use crate::coordinators::Committer;
use crate::journal::{Problem, Verdict};
use crate::kafka::Connection;
use crate::load::Signals;
use crate::transactors::TOPIC;

/// One of these clients.
pub trait Worker: Send {
    /// Works until its connection fails, since the broker was killed, or until the round is stopped.
    ///
    /// # Errors
    /// When the connection fails.
    fn run(&mut self, address: &str, signals: &Signals) -> Result<()>;

    fn progress(&mut self) -> &mut Progress;

    /// Checks that a crash has not changed its membership.
    ///
    /// # Errors
    /// When the broker does not answer.
    fn verify(&mut self, broker: &mut Connection, verdict: &mut Verdict) -> Result<()>;
}

/// The offsets that one group has committed.
#[derive(Debug)]
pub struct Progress {
    pub group: String,
    /// The highest offset whose commit was acknowledged, and the highest one that was sent.
    acknowledged: i64,
    requested: i64,
    /// Responses that no correct broker sends.
    pub violations: Vec<String>,
}

/// All clients of one kind.
#[derive(Debug)]
pub struct Workers<W> {
    all: Vec<W>,
}

impl<W: Worker> Workers<W> {
    pub fn of(all: impl IntoIterator<Item = W>) -> Self {
        Self { all: all.into_iter().collect() }
    }

    pub fn iter(&self) -> impl Iterator<Item = &W> {
        self.all.iter()
    }

    /// One thread for each, until the broker is gone.
    pub fn run<'scope>(
        &'scope mut self,
        scope: &'scope std::thread::Scope<'scope, '_>,
        address: &'scope str,
        signals: &'scope Signals,
    ) {
        for worker in &mut self.all {
            // It ends when its connection fails.
            scope.spawn(|| _ = worker.run(address, signals));
        }
    }

    /// Responses that no correct broker sends.
    pub fn violations(&mut self) -> impl Iterator<Item = &String> {
        self.all.iter_mut().flat_map(|worker| &worker.progress().violations)
    }

    /// The number of acknowledged commits.
    pub fn committed(&mut self) -> u64 {
        self.all.iter_mut().map(|worker| (worker.progress().acknowledged + 1) as u64).sum()
    }

    /// # Errors
    /// When the broker does not answer.
    pub fn verify(&mut self, broker: &mut Connection, verdict: &mut Verdict) -> Result<()> {
        for worker in &mut self.all {
            worker.progress().verify(broker, verdict)?;
            worker.verify(broker, verdict)?;
        }
        Ok(())
    }
}

impl Progress {
    pub fn new(group: String) -> Self {
        Self { group, acknowledged: -1, requested: -1, violations: Vec::new() }
    }

    /// Commits the next offset. `epoch` is the member's epoch, or its generation in a classic group.
    ///
    /// # Errors
    /// When the connection fails.
    pub fn commit(&mut self, broker: &mut Connection, member_id: &str, epoch: i32) -> Result<()> {
        self.requested += 1;
        let committer = Committer { group: &self.group, member_id, epoch };
        match broker.commit(committer, TOPIC, self.requested)? {
            0 => self.acknowledged = self.requested,
            code => self.violations.push(format!("{}: OffsetCommit: error {code}", self.group)),
        }
        Ok(())
    }

    fn verify(&mut self, broker: &mut Connection, verdict: &mut Verdict) -> Result<()> {
        broker.find_coordinator(&self.group, 0)?;
        let committed = broker.committed(&self.group, TOPIC)?;
        if let Some(problem) = self.check(committed) {
            verdict.add(problem);
        }
        // An offset that was read once must stay.
        self.acknowledged = self.acknowledged.max(committed);
        Ok(())
    }

    fn check(&self, committed: i64) -> Option<Problem> {
        let Self { group, acknowledged, requested, .. } = self;
        if committed < *acknowledged {
            let what = format!("{group}: {committed} is committed, though {acknowledged} was acknowledged");
            return Some(Problem::Lost((acknowledged - committed) as u64, what));
        }
        (committed > *requested).then(|| {
            Problem::Wrong(format!(
                "{group}: {committed} is committed, though at most {requested} was requested"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_are_kept_and_not_made_up() {
        let mut progress = Progress::new("g".into());
        assert!(progress.check(-1).is_none(), "nothing was committed");
        (progress.acknowledged, progress.requested) = (5, 6);
        assert!(matches!(progress.check(4), Some(Problem::Lost(1, _))));
        assert!(progress.check(5).is_none());
        assert!(progress.check(6).is_none(), "committed without a response");
        assert!(matches!(progress.check(7), Some(Problem::Wrong(_))));
    }
}
