//! Decisions that take several batches of the metadata log.

use chronik_logic_data::metadata::batch::RECORDS_MAX;
use chronik_logic_data::metadata::{Applied, MetadataImage, MetadataRecord, batches};

use crate::testing::{cluster, ids, topic};
use crate::{Intent, NewTopic, create_topics};

const PARTITIONS: i32 = 2 * RECORDS_MAX as i32;

fn large_decision(image: &MetadataImage) -> Vec<MetadataRecord> {
    let large = NewTopic { replication_factor: 1, ..topic("large", PARTITIONS) };
    create_topics(image, &[large], Intent::Apply, &mut ids(1)).0
}

fn after(image: &MetadataImage, batch: &[MetadataRecord], term: u64) -> (MetadataImage, usize, Applied) {
    let (next, changes, applied) = image.after_batch(batch, term, image.offset() + 1).unwrap();
    // A snapshot may be taken at any time.
    let restored = MetadataImage::from_records(image.local().clone(), next.offset(), &next.to_records());
    assert_eq!(restored.unwrap(), next);
    (next, changes.topics_created.len(), applied)
}

#[test]
fn a_large_decision_takes_effect_with_its_last_part() {
    let image = cluster(&[(1, None)]);
    let records = large_decision(&image);
    let batches = batches(7, &records);
    assert!(batches.len() == 3 && batches.iter().all(|batch| batch.len() <= RECORDS_MAX + 2));
    let (mut next, mut created) = (image.clone(), Vec::new());
    for batch in &batches {
        // A change of the quorum's members may come in between.
        let (after_member, ..) = after(&next, &[], 7);
        let (after_part, count, applied) = after(&after_member, batch, 7);
        assert_eq!(applied, Applied::Whole);
        created.push(count);
        next = after_part;
    }
    assert_eq!(created, [0, 0, 1]);
    assert_eq!(next.topic("large").unwrap().partitions.len(), PARTITIONS as usize);
    let (whole, ..) = image.after_batch(&records, 7, next.offset()).unwrap();
    assert!(whole == next);
}

#[test]
fn a_decision_without_its_last_part_has_no_effect() {
    let image = cluster(&[(1, None)]);
    let batches = batches(7, &large_decision(&image));
    let (begun, ..) = after(&image, &batches[0], 7);
    // The next controller may decide the same.
    let (deposed, ..) = after(&begun, &[], 8);
    let (late, _, applied) = after(&deposed, &batches[1], 8);
    assert_eq!(applied, Applied::Overtaken);
    let (again, created, applied) = after(&late, &batches[2], 7);
    assert!(created == 0 && matches!(applied, Applied::Contradictory(_)));
    assert!(again.topic("large").is_none());
    // So may the same one, from the beginning.
    let (begun, ..) = after(&again, &batches[0], 7);
    let whole = batches.iter().fold(begun, |image, batch| after(&image, batch, 7).0);
    assert!(whole.topic("large").is_some());
}
