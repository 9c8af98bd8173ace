//! A cluster without brokers: one partition, with the real formats and decisions.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_base_protocol::ids::{BrokerId, TopicId, TopicIdPartition, Uuid};
use chronik_logic_data::feature_level::FEATURE_LEVEL;
use chronik_logic_data::metadata::MetadataRecord;
use chronik_logic_data::metadata::testing::{apply, without_brokers};
use chronik_logic_data::metadata::tier::Restore;
use chronik_logic_data::tier::{
    Backup, BackupDetails, CopiedObjects, Head, Manifest, ObjectId, TierOp, TierState,
};

use super::{GRACE_MS, INTERVAL_MS};
use crate::tests::upload;
use crate::*;

pub const OWNER: Uuid = Uuid::from_u128(1);

#[derive(Clone)]
pub struct Log {
    pub state: TierState,
    manifest: Manifest,
    /// What the checks go by, instead of the manifests.
    objects: Vec<ObjectId>,
}

impl Log {
    pub fn empty() -> Log {
        Log {
            state: TierState::empty(TopicId::default(), 0, 0),
            manifest: Manifest::default(),
            objects: Vec::new(),
        }
    }

    fn dir(&self) -> Directory {
        Directory::of(&self.state, 0)
    }

    pub fn keys(&self) -> BTreeSet<String> {
        self.objects.iter().map(|object| self.dir().object_key(object)).collect()
    }
}

pub struct Cluster {
    pub id: String,
    pub name: &'static str,
    pub adopted: BTreeSet<String>,
    pub origin: Option<Restore>,
    pub founded_ms: i64,
    pub is_running: bool,
    pub log: Log,
    /// The offset of its metadata.
    pub offset: u64,
    pub adoptions: Adoptions,
}

impl Cluster {
    pub fn ancestors(&self) -> Vec<String> {
        self.origin.iter().flat_map(Restore::ancestors).cloned().collect()
    }

    fn commit(&mut self, op: &TierOp) {
        self.offset += 1;
        self.log.state = self.log.state.after(op, self.offset).unwrap().unwrap();
    }

    pub async fn write(&mut self, store: &Store, random: u32) {
        let Log { state, manifest, .. } = &self.log;
        let (earlier, generation) = (manifest.continued(state.start), state.generation);
        let (object, manifest) =
            upload(store, &self.log.dir(), &self.id, earlier, state.end(), generation, random).await;

        let head = Head { page: manifest.as_page().unwrap(), last_epoch: None, is_backup: false };
        self.commit(&TierOp::Append { generation, head: Box::new(head) });
        self.log.manifest = manifest;
        self.log.objects.push(object);
    }

    /// Deletes an object and a half.
    pub fn delete_records(&mut self) {
        let offset = self.log.state.end().min(self.log.state.start + 3);
        self.commit(&TierOp::Start { offset, position: None });
        self.log.objects.retain(|object| object.end > offset);
    }

    pub async fn copy_objects(&mut self, store: &Store) {
        let Some(end) = self.log.state.copy_until else { return };
        let objects = CopiedObjects { cluster: self.id.as_str().into(), end };
        let (from, to) = (self.log.dir(), Directory { copied: Some(objects.clone()), ..self.log.dir() });
        for object in self.log.objects.iter().filter(|object| object.end <= end) {
            // Its source may have deleted it.
            if store.copy(&from.object_key(object), &to.object_key(object), object.size).await.is_err() {
                return;
            }
        }
        self.commit(&TierOp::Copied { objects, is_complete: true });
    }

    /// Returns the key of the new backup.
    pub async fn back_up(&mut self, store: &Store, now_ms: i64) -> String {
        let partition = TopicIdPartition { topic_id: TopicId::default(), partition: 0 };
        let mut records =
            vec![MetadataRecord::Tier { partition, state: Some(Box::new(self.log.state.clone())) }];
        records.extend(self.origin.clone().map(MetadataRecord::Restore));
        let mut backup =
            Backup::of(&apply(&without_brokers(FEATURE_LEVEL, BrokerId(1)), &records), now_ms, None);
        self.offset += 1;
        backup.offset = self.offset;
        backup.details = Some(BackupDetails { recovery_points: None, name: Some(self.name.to_string()) });

        store.add_backup(&self.id, &backup, None).await.unwrap();
        let mut earlier = store.backups(&self.id).await.unwrap();
        let added = earlier.pop().unwrap();
        store.delete(&expired_backups(&earlier, |taken_ms| now_ms - taken_ms >= GRACE_MS)).await.unwrap();
        added.key
    }

    /// Deletes its own garbage, as a partition's leader does.
    pub async fn sweep(&mut self, reader: &Arc<Reader>, now_ms: i64) {
        let mark = self.log.state.mark.clone();
        if let Some(mark) = &mark {
            if reader.store.backups(&self.id).await.unwrap()[0].offset < mark.offset {
                return;
            }
            for (prefix, ownership) in
                [(self.id.clone(), Ownership::Own), (copies_key(&self.id), Ownership::Copied)]
            {
                let mut garbage = Garbage::new(reader, &self.log.dir(), mark, &prefix, ownership).unwrap();
                while let Some(keys) = garbage.next_page().await.unwrap() {
                    reader.store.delete(&keys).await.unwrap();
                }
            }
        }
        self.commit(&TierOp::Mark { swept_ms: mark.map(|mark| mark.at_ms), now_ms });
    }

    pub async fn adopt(&mut self, reader: Arc<Reader>, now_ms: i64) {
        let adopter = Adopter {
            reader,
            id: self.id.clone(),
            name: Some(self.name.to_string()),
            ancestors: self.ancestors(),
            adopted: self.adopted.clone(),
            steady_ms: now_ms,
            age_ms: Box::new(move |taken_ms| now_ms - taken_ms),
            grace_ms: GRACE_MS,
            upload_interval_ms: INTERVAL_MS,
        };
        if self.adoptions.is_due(&adopter) {
            self.adoptions.step(&adopter).await.unwrap();
        }
    }
}
