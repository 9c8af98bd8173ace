//! The metadata quorum, by Raft's contract: a term has at most one leader; what is committed stays, in the same order for
//! everybody; and of what is not, a new leader keeps as much as it happens to have. Who can commit and
//! be elected is in [`super::voters`].

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::sync::Arc;

use chronik_core::controller::{
    BrokerRequest, NewTopic, Registration, create_topics, decide, unfence_broker,
};
use chronik_core::ids::{DiskUuid, TopicId, Uuid};
use chronik_core::metadata::image::{OFFSETS_TOPIC, TRANSACTIONS_TOPIC};
use chronik_core::metadata::record::FEATURE_LEVEL;
use chronik_core::metadata::{Applied, Changes, LocalConfig, MetadataImage, MetadataRecord};

use super::id;
use super::observer::MIN_IN_SYNC;
use super::voters::member_id;
use crate::invariants::Violation;
use crate::rng::Rng;
use crate::stats::{Activity, Fault, Stats};
use crate::topics::{Catalog, DATA_TOPIC, partition_of};

const CLUSTER_ID: &str = "sim";

/// What follows from a committed entry, for everybody alike.
struct Committed {
    image: Arc<MetadataImage>,
    changes: Changes,
    applied: Applied,
}

/// Who has asked for an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author {
    Controller,
    Broker,
    Administrator,
    Operation(u64),
}

#[derive(Debug)]
pub struct Entry {
    pub author: Author,
    pub records: Vec<MetadataRecord>,
    /// The voters from here on, if they change.
    pub voters: Option<BTreeSet<u64>>,
}

pub struct Quorum {
    /// The disks that have ever joined, by their ids.
    pub members: BTreeMap<u64, DiskUuid>,
    /// As of the last committed entry.
    pub voters: BTreeSet<u64>,
    /// All entries, each with the term in which it was written. The first one has offset 1.
    log: Vec<(u64, Entry)>,
    /// By offset. The first one is the founded cluster.
    committed: Vec<Committed>,
    pub term: u64,
    /// Who leads it. Others may believe that they still do.
    pub leader: Option<usize>,
}

fn unreadable(why: impl Display) -> Violation {
    Violation::new("the_metadata_can_be_read", why.to_string())
}

pub fn unsound(why: impl Display) -> Violation {
    Violation::new("the_simulator_is_sound", why.to_string())
}

/// What a broker registers with.
pub fn registration(broker: usize, incarnation: u64, disk: DiskUuid) -> Registration {
    Registration {
        cluster_id: CLUSTER_ID.to_string(),
        broker_id: id(broker),
        incarnation: Uuid::from_u64_pair(broker as u64 + 1, incarnation),
        disk_uuid: disk,
        wal_disk_uuid: disk,
        listeners: Vec::new(),
        rack: None,
        damaged: BTreeMap::new(),
        log_dir: None,
        start: None,
        is_restored: false,
    }
}

/// The disk that a broker has after it has lost so many.
pub fn disk_uuid(broker: usize, lost: u64) -> DiskUuid {
    DiskUuid(Uuid::from_u64_pair(broker as u64 + 1, lost))
}

/// A cluster of brokers with these topics. Their partitions begin with different leaders.
fn founded(catalog: &Catalog, brokers: usize) -> Result<MetadataImage, Violation> {
    let after = |image: &MetadataImage, records: &[MetadataRecord]| {
        image.after_batch(records, 0, 0).map(|(image, ..)| image).map_err(unsound)
    };
    let cluster = MetadataRecord::Cluster { cluster_id: CLUSTER_ID.to_string() };
    let founding = [cluster, MetadataRecord::FeatureLevel { level: FEATURE_LEVEL }];
    let local = LocalConfig { broker_id: id(0), ..LocalConfig::default() };
    let mut image = after(&MetadataImage::empty(Arc::new(local)), &founding)?;
    for broker in 0..brokers {
        let request = BrokerRequest::Register(registration(broker, 0, disk_uuid(broker, 0)));
        let (records, _) = decide(&image, &request, &mut TopicId::default).map_err(unsound)?;
        image = after(&image, &records)?;
        let epoch = image.broker(id(broker)).map(|known| known.broker_epoch).unwrap_or_default();
        image = after(&image, &unfence_broker(&image, id(broker), epoch).map_err(unsound)?.0)?;
    }
    for name in [DATA_TOPIC, OFFSETS_TOPIC, TRANSACTIONS_TOPIC] {
        let topic_id = partition_of(name, 0).topic_id;
        let partitions = catalog.keys().filter(|tp| tp.topic_id == topic_id).map(|tp| tp.partition);
        let replicas = |first: i32| (0..brokers).map(|n| id((n + first as usize) % brokers)).collect();
        let assignments: Vec<_> = partitions.map(|index| (index, replicas(index))).collect();
        if assignments.is_empty() {
            continue;
        }
        let topic = NewTopic {
            name: name.to_string(),
            num_partitions: -1,
            replication_factor: -1,
            assignments,
            configs: vec![("min.insync.replicas".to_string(), Some(MIN_IN_SYNC.to_string()))],
        };
        let (records, created) = create_topics(&image, &[topic], false, &mut || topic_id);
        created.into_iter().try_for_each(|(_, created)| created.map(drop)).map_err(unsound)?;
        image = after(&image, &records)?;
    }
    Ok(image)
}

impl Quorum {
    pub fn found(catalog: &Catalog, brokers: usize) -> Result<Quorum, Violation> {
        let (image, changes) = (Arc::new(founded(catalog, brokers)?), Changes::default());
        let committed = vec![Committed { image, changes, applied: Applied::Whole }];
        let members = BTreeMap::from_iter((0..brokers).map(|n| (member_id(n, 0), disk_uuid(n, 0))));
        let voters = members.keys().copied().collect();
        Ok(Quorum { members, voters, log: Vec::new(), committed, term: 0, leader: None })
    }

    /// The offset of the last committed entry.
    pub fn offset(&self) -> u64 {
        self.committed.len() as u64 - 1
    }

    /// The metadata after a committed entry, or the newest.
    pub fn image(&self, offset: u64) -> &Arc<MetadataImage> {
        &self.committed[offset.min(self.offset()) as usize].image
    }

    pub fn newest(&self) -> &Arc<MetadataImage> {
        self.image(u64::MAX)
    }

    pub fn applied(&self, offset: u64) -> Option<&Applied> {
        self.committed.get(offset as usize).map(|committed| &committed.applied)
    }

    pub fn changes(&self, offset: u64) -> Option<&Changes> {
        self.committed.get(offset as usize).map(|committed| &committed.changes)
    }

    pub fn entry(&self, offset: u64) -> Option<&Entry> {
        self.log.get(offset.checked_sub(1)? as usize).map(|(_, entry)| entry)
    }

    /// The voters, and the next ones during a change.
    pub fn voter_sets(&self) -> impl Iterator<Item = &BTreeSet<u64>> {
        let uncommitted = self.log[self.offset() as usize..].iter();
        uncommitted.filter_map(|(_, entry)| entry.voters.as_ref()).chain([&self.voters])
    }

    /// The metadata from the records of a snapshot, and these committed entries.
    pub fn restored(
        &self,
        snapshot: u64,
        mut entries: RangeInclusive<u64>,
    ) -> Result<MetadataImage, Violation> {
        let image = self.image(snapshot);
        let read = MetadataImage::from_records(image.local().clone(), snapshot, &image.to_records());
        entries.try_fold(read.map_err(unreadable)?, |image, offset| {
            let (term, entry) = &self.log[offset as usize - 1];
            Ok(image.after_batch(&entry.records, *term, offset).map_err(unreadable)?.0)
        })
    }

    /// For the trace: a committed entry, and what has become of it.
    pub fn describe(&self, offset: u64) -> String {
        let entry = offset.checked_sub(1).and_then(|at| self.log.get(at as usize));
        format!("{offset} {entry:?}, {:?}", self.applied(offset))
    }

    /// Begins a new term.
    pub fn elect(&mut self, leader: usize, rng: &mut Rng, stats: &mut Stats) {
        let (committed, end) = (self.offset() as usize, self.log.len());
        let kept = rng.between(committed as u64, end as u64) as usize;
        if kept < end {
            stats.fault(Fault::LogTailDropped);
        }
        if kept > committed {
            stats.fault(Fault::LogTailKept);
        }
        self.log.truncate(kept);
        (self.term, self.leader) = (self.term + 1, Some(leader));
    }

    pub fn next_offset(&self) -> u64 {
        self.log.len() as u64 + 1
    }

    /// The leader appends an entry.
    pub fn write(&mut self, entry: Entry) {
        self.log.push((self.term, entry));
    }

    /// A majority has an entry of the current term, and with it everything before.
    pub fn commit(&mut self, offset: u64, stats: &mut Stats) -> Result<(), Violation> {
        while self.offset() < offset {
            let next = self.committed.len();
            let Some((term, entry)) = self.log.get(next - 1) else { break };
            let after = self.newest().after_batch(&entry.records, *term, next as u64);
            let (image, changes, applied) = after.map_err(unreadable)?;
            if let Some(voters) = &entry.voters {
                stats.activity(match voters.len().cmp(&self.voters.len()) {
                    Ordering::Greater => Activity::VotersAdded,
                    Ordering::Equal => Activity::VoterReplaced,
                    Ordering::Less => Activity::VotersRemoved,
                });
                self.voters.clone_from(voters);
            }
            if applied == Applied::Overtaken {
                stats.activity(Activity::DecisionOvertaken);
            }
            self.committed.push(Committed { image: Arc::new(image), changes, applied });
        }
        Ok(())
    }
}
