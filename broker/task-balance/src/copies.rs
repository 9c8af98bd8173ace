//! Notices when the replicas that this broker gets by reassignments stop advancing, whatever the cause.

use chronik_base_protocol::ids::{Offset, TopicIdPartition};

/// Ten minutes by default.
const IDLE_INTERVALS: i64 = 20;

/// The replicas that their reassignments wait for, with the ends of those that are not in sync yet.
pub type Copies = Vec<(TopicIdPartition, Option<Offset>)>;

#[derive(Default)]
pub struct CopyWatch {
    last: Copies,
    changed_ms: i64,
}

impl CopyWatch {
    /// Returns whether there are copies, and none has advanced for a long time. They share a throttle, so a single one
    /// may well wait.
    pub fn are_idle(&mut self, copies: Copies, interval_ms: i64, now_ms: i64) -> bool {
        if copies != self.last {
            self.last = copies;
            self.changed_ms = now_ms;
        }
        !self.last.is_empty() && now_ms - self.changed_ms >= IDLE_INTERVALS * interval_ms
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::{TopicId, Uuid};

    use super::*;

    #[test]
    fn copies_are_idle_only_while_none_of_them_advances() {
        let id = |partition| TopicIdPartition { topic_id: TopicId(Uuid::nil()), partition };
        let mut watch = CopyWatch::default();
        for (second, end, is_idle) in [(100, 5, false), (119, 5, false), (120, 5, true), (121, 6, false)] {
            let copies = vec![(id(0), Some(0)), (id(1), Some(end))];
            assert_eq!(watch.are_idle(copies, 1000, 1000 * second), is_idle, "{second}");
        }
        assert_eq!([200_000, 900_000].map(|now_ms| watch.are_idle(Vec::new(), 1000, now_ms)), [false; 2]);
    }
}
