//! The partitions of this broker that are fenced or incomplete.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_base_protocol::ids::TopicId;
use chronik_logic_data::fence_report::{FenceReport, REPORTS_MAX};
use chronik_logic_data::reports::Losses;

use super::LogManager;
use crate::partition::Partition;
use crate::partition::replica::{Coordinators, inquire_pending};
use crate::upkeep::rebuild::Rebuilder;

impl LogManager {
    /// The partitions whose replica here must not be in sync, because committed records may be missing in it. Partitions
    /// without other replicas are not included.
    pub fn damaged(&self) -> BTreeMap<TopicId, Vec<i32>> {
        self.by_topic(|partition| partition.status().is_unfit())
    }

    /// The partitions that wait for the rebuild of their log.
    pub fn losses(&self) -> Losses {
        Losses {
            unresolved: self.by_topic(|partition| partition.status().is_loss_accepted() == Some(false)),
            accepted: self.by_topic(|partition| partition.status().is_loss_accepted() == Some(true)),
        }
    }

    fn by_topic(&self, is_wanted: impl Fn(&Partition) -> bool) -> BTreeMap<TopicId, Vec<i32>> {
        let mut wanted: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
        for partition in self.partitions.load().values().filter(|partition| is_wanted(partition)) {
            wanted.entry(partition.id.topic_id).or_default().push(partition.id.partition);
        }
        wanted
    }

    /// The partitions that are fenced, and why.
    pub fn fenced(&self) -> Vec<(String, String)> {
        let with_reason =
            |partition: &Arc<Partition>| partition.status().fenced().map(|why| (partition.name(), why));
        self.partitions.load().values().filter_map(with_reason).collect()
    }

    pub(super) fn fence_reports(&self) -> Vec<FenceReport> {
        let all = self.partitions.load();
        let mut reports: Vec<FenceReport> =
            all.values().filter_map(|partition| partition.rebuilding().report(self.broker_id)).collect();
        reports.sort_by(|a, b| a.rank().cmp(&b.rank()));
        reports.truncate(REPORTS_MAX);
        reports
    }

    /// Asks the coordinators for the partitions that are led here after an unclean election. Runs until it is aborted.
    pub async fn inquire(self: Arc<Self>, coordinators: Arc<dyn Coordinators>) {
        loop {
            self.queues.inquiries.any().await;
            for partition in self.queues.inquiries.take().into_iter().filter_map(|id| self.get(id)) {
                inquire_pending(&partition, coordinators.clone()).await;
            }
        }
    }

    /// Rebuilds the logs in which the start has found damage. To be called once, when this broker has registered.
    pub fn rebuilder(&self, coordinators: Arc<dyn Coordinators>) -> Rebuilder {
        Rebuilder::new(self.broker_id, self.all(), coordinators)
    }
}
