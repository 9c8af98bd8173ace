mod model;
mod servers;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_base_protocol::ids::{Offset, TopicId};
use chronik_base_protocol::record_batch::{BatchBuilder, patch_base};
use chronik_logic_data::log::StartState;
use chronik_logic_data::log::retention::{Retention, Stretch};
use chronik_logic_data::tier::{CopiedObjects, Entry, Manifest, Mark, ObjectBuilder, ObjectId};
use futures::FutureExt;
use tempfile::TempDir;
use tokio::runtime::Handle;

use super::cache::{Cache, Need};
use super::*;

/// Uploads an object with two offsets, whose timestamps are ten times as large.
async fn upload(
    store: &Store,
    dir: &Directory,
    cluster: &str,
    earlier: Manifest,
    base: Offset,
    generation: u64,
    random: u32,
) -> (ObjectId, Manifest) {
    let mut object = ObjectBuilder::new(base, 0);
    for offset in base..base + 2 {
        let mut batch = BatchBuilder::new().record(10 * offset, None, Some(b"v")).build();
        patch_base(&mut batch, offset, Default::default()).unwrap();
        object.push(&batch);
    }
    let (parts, footer) = object.finish(Vec::new(), StartState::default(), earlier, false, 0);
    let size = parts.concat().len() as u64;
    let id = ObjectId { cluster: cluster.into(), base, end: base + 2, generation, random, size };
    store.put(&dir.object_key(&id), parts).await.unwrap();
    (id.clone(), footer.manifest(&id))
}

/// A partition in a directory.
struct Tiered {
    root: TempDir,
    store: Arc<Store>,
    dir: Directory,
    objects: Vec<ObjectId>,
    manifest: Manifest,
}

impl Tiered {
    async fn new(objects: usize) -> Tiered {
        let root = tempfile::tempdir().unwrap();
        let settings =
            Settings { location: Some(Location::Directory(root.path().into())), ..Settings::default() };
        let store = Arc::new(Store::open(settings, StoreMetrics::default()));
        let dir = Directory { topic: TopicId::default(), partition: 0, copied: None };
        let mut tiered = Tiered { root, store, dir, objects: Vec::new(), manifest: Manifest::default() };
        for number in 0..objects {
            let (id, manifest) = tiered.upload(2 * number as Offset, number as u64, 0).await;
            tiered.objects.push(id);
            tiered.manifest = manifest;
        }
        tiered
    }

    async fn upload(&self, base: Offset, generation: u64, random: u32) -> (ObjectId, Manifest) {
        upload(&self.store, &self.dir, "c", self.manifest.continued(0), base, generation, random).await
    }

    fn reader(&self) -> (Arc<Reader>, Entry) {
        (Reader::new(self.store.clone(), 1 << 20, Handle::current()), self.manifest.as_page().unwrap())
    }
}

#[tokio::test]
async fn a_lost_object_takes_only_its_own_records_with_it() {
    let tiered = Tiered::new(70).await;
    // The newest object, and the last one of a page, list all others.
    for lost in [69, 31] {
        std::fs::remove_file(tiered.root.path().join(tiered.dir.object_key(&tiered.objects[lost]))).unwrap();
    }
    let (reader, page) = tiered.reader();
    for offset in 0..140 {
        let (number, located) = (offset as usize / 2, reader.locate(&tiered.dir, &page, offset).await);
        let expected = match number {
            69 | 31 => Err(TierError::Missing(tiered.dir.object_key(&tiered.objects[number]))),
            _ => Ok(tiered.objects[number].clone()),
        };
        assert_eq!(located.map(|it| it.unwrap().id), expected);
    }
    assert!(reader.locate(&tiered.dir, &page, 140).await.unwrap().is_none());
    assert_eq!(reader.find_time(&tiered.dir, &page, 205, 0).await, Ok(Some(20)));
    assert_eq!(reader.find_time(&tiered.dir, &page, 205, 41).await, Ok(Some(41)));
    assert_eq!(reader.find_time(&tiered.dir, &page, 9999, 0).await, Ok(None));
}

#[tokio::test]
async fn garbage_is_what_was_deleted_or_can_never_be_committed() {
    let tiered = Tiered::new(4).await;
    let (reader, page) = tiered.reader();
    let (refused, _) = tiered.upload(4, 2, 1).await;
    // This one may still be committed.
    tiered.upload(8, 4, 1).await;
    let mark = Mark {
        at_ms: 0,
        offset: 9,
        start: 3,
        generation: 4,
        page: Some(page),
        copied: None,
        is_copying: false,
    };
    let garbage = async |mark: &Mark, prefix, ownership| {
        let (mut garbage, mut keys) =
            (Garbage::new(&reader, &tiered.dir, mark, prefix, ownership).unwrap(), Vec::new());
        while let Some(page) = garbage.next_page().await.unwrap() {
            keys.extend(page);
        }
        keys
    };
    assert_eq!(
        garbage(&mark, "c", Ownership::Own).await,
        [&tiered.objects[0], &refused].map(|id| tiered.dir.object_key(id))
    );
    // The leaders of a restored cluster delete nothing of its source.
    assert_eq!(garbage(&mark, "restored", Ownership::Own).await.len(), 0);

    // Copies stay before and after their commit.
    let copied = Some(CopiedObjects { cluster: "restored".into(), end: 8 });
    let copies = Directory { copied: copied.clone(), ..tiered.dir };
    for id in &tiered.objects {
        tiered.store.copy(&tiered.dir.object_key(id), &copies.object_key(id), id.size).await.unwrap();
    }
    let later = Mark { copied, ..mark.clone() };
    for mark in [&mark, &later] {
        assert_eq!(
            garbage(mark, "restored/copies", Ownership::Copied).await,
            [copies.object_key(&tiered.objects[0])]
        );
    }
}

#[tokio::test]
async fn a_sweep_holds_one_page_of_an_endless_listing() {
    let entry = |n| {
        format!(
            "<Contents><Key>c/{n:020}-{}-0-00000000</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>",
            n + 1
        )
    };
    let entries = String::from_iter((0..1000).map(entry));
    let page = format!(
        "<ListBucketResult>{entries}<NextContinuationToken>more</NextContinuationToken></ListBucketResult>"
    );
    let store = servers::store_of(axum::Router::new().fallback(async move || page)).await;
    let (reader, dir) = (Reader::new(store.into(), 1 << 20, Handle::current()), Tiered::new(0).await.dir);
    let mark =
        Mark { at_ms: 0, offset: 9, start: 5000, generation: 4, page: None, copied: None, is_copying: false };
    let mut garbage = Garbage::new(&reader, &dir, &mark, "c", Ownership::Own).unwrap();
    for count in [999, 1000] {
        assert_eq!(garbage.next_page().await.unwrap().unwrap().len(), count);
    }
}

const MINUTE: i64 = 60_000;

/// The minutes of the backups that stay when one is added at the minute `now`.
fn kept_backups(minutes: impl IntoIterator<Item = i64>, now: i64, grace_minutes: i64) -> Vec<i64> {
    let backup =
        |n: i64| BackupKey { key: n.to_string(), offset: n as u64, token: None, taken_ms: n * MINUTE };
    let backups: Vec<BackupKey> = minutes.into_iter().map(backup).collect();
    let expired = expired_backups(&backups, |ms| now - ms / MINUTE >= grace_minutes);
    let expired = std::collections::BTreeSet::from_iter(expired);
    let kept = backups.iter().filter(|backup| !expired.contains(&backup.key));
    kept.map(|backup| backup.taken_ms / MINUTE).chain([now]).collect()
}

#[test]
fn backups_stay_for_the_grace_period_and_their_number_is_bounded() {
    for (grace_minutes, count, longest_gap_minutes) in [(0, 10, 1), (1440, 1440, 1), (15_000, 2273, 18)] {
        let kept = kept_backups(0..20_000, 20_000, grace_minutes);
        let gap = kept.windows(2).map(|pair| pair[1] - pair[0]).max();
        assert_eq!((kept.len(), gap), (count, Some(longest_gap_minutes)));
    }
}

#[test]
fn a_longer_grace_period_deletes_no_backup() {
    for grace_minutes in [1440, 15_000] {
        let before = kept_backups(0..20_000, 20_000, grace_minutes);
        let after = kept_backups(before.iter().copied().chain(20_001..20_060), 20_060, 30 * grace_minutes);
        assert!(after.starts_with(&before));
    }
}

#[tokio::test]
async fn downloads_are_shared_outlive_their_reader_and_stay_within_the_memory() {
    let (cache, count) = (Cache::<u32, usize>::new(100, Handle::current(), |len| *len), AtomicUsize::new(0));
    let download = || {
        count.fetch_add(1, Ordering::Relaxed);
        async { Ok(20) }
    };
    assert!(cache.get(0, 20, download).now_or_never().is_none());
    assert_eq!((cache.get(0, 20, download).await, count.load(Ordering::Relaxed)), (Ok(20), 1));
    let ahead = (1..4).map(|key| cache.begin(&key, 20, Need::Ahead, download).is_some());
    assert_eq!(Vec::from_iter(ahead), [true, true, false]);
    for key in 1..50 {
        assert_eq!(cache.get(key, 20, download).await, Ok(20));
        assert!(cache.bytes() <= 100);
    }
    assert_eq!(count.load(Ordering::Relaxed), 50);
}

#[test]
fn locations_are_read_as_people_write_them() {
    for (url, shown) in [
        ("S3://b", "s3://b"),
        ("gs://b/p/q/", "gs://b/p/q"),
        ("az://c/", "az://c"),
        ("file:///d", "file:///d"),
    ] {
        assert_eq!(Location::parse(url).unwrap().to_string(), shown);
    }
    for url in ["b/p", "https://b", "s3://", "s3://key:secret@b", "s3://b/p?x=1", "s3://b/../p", "file://d"] {
        assert_eq!(Location::parse(url), None, "{url}");
    }
}

/// Where a partition starts if records before `cutoff_ms` have expired.
async fn start_after(tiered: &Tiered, entries: Vec<Entry>, cutoff_ms: i64) -> Offset {
    let retention = Retention { max_age_ms: Some(0), max_bytes: None };
    let mut expiry = Expiry { retention, now_ms: cutoff_ms, start: 0, entries, local: Vec::new() };
    expiry.advance(&tiered.reader().0, &tiered.dir).await.unwrap();
    expiry.start
}

#[tokio::test]
async fn objects_expire_one_by_one_and_lost_pages_as_a_whole() {
    let tiered = Tiered::new(70).await;
    assert_eq!(start_after(&tiered, vec![tiered.reader().1], 805).await, 80);

    std::fs::remove_dir_all(tiered.root.path()).unwrap();
    assert_eq!(start_after(&tiered, vec![tiered.reader().1], 9999).await, 140);
}

/// A page that an earlier version has merged may claim too early a time.
#[tokio::test]
async fn without_the_store_a_page_is_as_old_as_the_segment_after_it() {
    let tiered = Tiered::new(3).await;
    for object in &tiered.objects {
        // A link to itself cannot be read, but is not missing.
        let path = tiered.root.path().join(tiered.dir.object_key(object));
        std::fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink(&path, &path).unwrap();
    }

    for (written_ms, start) in [(None, 0), (Some(950), 0), (Some(850), 10)] {
        let (reader, page) = tiered.reader();
        let backdated =
            Stretch { end_offset: 10, bytes: 1, max_timestamp: 0, written_ms, is_closed_segment: true };
        let retention = Retention { max_age_ms: Some(100), max_bytes: None };
        let mut expiry =
            Expiry { retention, now_ms: 1000, start: 0, entries: vec![page], local: vec![backdated] };
        let result = expiry.advance(&reader, &tiered.dir).await;
        assert_eq!((expiry.start, result.is_ok()), (start, start > 0));
    }
}

#[tokio::test]
async fn an_object_of_an_earlier_version_expires_with_its_latest_record() {
    let tiered = Tiered::new(3).await;
    // As if the headers had not shown the timestamps, which are up to 10, 30 and 50.
    let mut entries = tiered.manifest.0.clone();
    for entry in &mut entries {
        (entry.extent.max_timestamp, entry.extent.newest_ms) = (1, 1);
    }
    for (cutoff_ms, start) in [(5, 0), (25, 2), (55, 6)] {
        assert_eq!(start_after(&tiered, entries.clone(), cutoff_ms).await, start);
    }

    std::fs::remove_file(tiered.root.path().join(tiered.dir.object_key(&tiered.objects[0]))).unwrap();
    assert_eq!(start_after(&tiered, entries, 35).await, 4, "a lost object holds nothing back");
}

#[tokio::test]
async fn other_clusters_do_not_seem_gone_while_a_directory_is_not_mounted() {
    let Tiered { root, store, .. } = Tiered::new(0).await;
    store.add_owner("own", Default::default()).await.unwrap();
    store.expect_cluster("own");
    assert_eq!(store.backups("other").await, Ok(Vec::new()));

    std::fs::remove_dir_all(root.path().join("own")).unwrap();
    let errors = [
        store.clusters().await.err(),
        store.owners("other").await.err(),
        store.backups("other").await.err(),
        store.backup("other/metadata/1-1").await.err(),
    ];
    assert!(errors.iter().all(|error| matches!(error, Some(TierError::Unavailable(_)))), "{errors:?}");
}
