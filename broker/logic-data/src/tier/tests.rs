use chronik_base_protocol::compression::Codec;
use chronik_base_protocol::ids::{LeaderEpoch, Offset, TopicId};
use chronik_base_protocol::record_batch::{BatchBuilder, patch_base};

use super::object::CHUNK_BYTES;
use super::*;
use crate::log::StartState;
use crate::log::tiered::manifest::PAGE_ENTRIES;

/// An object with one batch of `value_bytes` for each offset, whose timestamp is that offset.
fn object(
    offsets: std::ops::Range<Offset>,
    value_bytes: usize,
    earlier: Manifest,
) -> (ObjectId, Vec<u8>, Footer) {
    let position = earlier.0.last().map_or(0, |last| last.extent.end_position);
    let mut object = ObjectBuilder::new(offsets.start, position);
    for offset in offsets.clone() {
        let mut batch = BatchBuilder::new().record(offset, None, Some(&vec![7; value_bytes])).build();
        patch_base(&mut batch, offset, Default::default()).unwrap();
        object.push(&batch);
    }
    let (parts, footer) = object.finish(Vec::new(), StartState::default(), earlier, false, 0);
    let (bytes, (base, end)) = (parts.concat(), (offsets.start, offsets.end));
    let id = ObjectId { cluster: "c".into(), base, end, generation: 1, random: 2, size: bytes.len() as u64 };
    (id, bytes, footer)
}

fn append(generation: u64, offsets: std::ops::Range<Offset>) -> TierOp {
    let (id, _, footer) = object(offsets, 1, Manifest::default());
    TierOp::Append { generation, head: Box::new(Head::of(&id, &footer).unwrap()) }
}

#[test]
fn chunks_have_whole_batches_and_cover_the_object() {
    let (id, bytes, footer) = object(10..20, 300 << 10, Manifest::default());
    assert_eq!(Footer::decode(&id, &bytes).unwrap(), footer);
    let offsets: Vec<_> =
        footer.chunks.iter().map(|chunk| (chunk.base, chunk.end, chunk.max_timestamp)).collect();
    assert_eq!(offsets, [(10, 13, 12), (13, 16, 15), (16, 19, 18), (19, 20, 19)]);
    for chunk in &footer.chunks {
        assert!(chunk.len as usize <= CHUNK_BYTES);
        chunk.check(&bytes[chunk.range().start as usize..chunk.range().end as usize]).unwrap();
    }
    assert_eq!(footer.chunks_from(15)[0].base, 13);
    assert_eq!(ObjectId::parse("c".into(), &id.name(), id.size), Some(id));
    assert_eq!(ObjectId::parse("c".into(), "notes.txt", 1), None);
}

#[test]
fn an_object_has_the_time_of_records_whose_batch_has_none() {
    let mut builder = ObjectBuilder::new(0, 0);
    builder.push(&BatchBuilder::new().record(5, None, None).build());
    let mut hidden =
        BatchBuilder::new().record(70, None, None).build_without_max_timestamp(Codec::Gzip).unwrap();
    patch_base(&mut hidden, 1, LeaderEpoch(0)).unwrap();
    builder.push(&hidden);
    let (_, footer) = builder.finish(Vec::new(), StartState::default(), Manifest::default(), false, 900);
    assert_eq!((footer.extent.newest_ms, footer.chunks[0].max_timestamp), (71, 70));
}

/// Otherwise it would expire by its claimed time while the store is unavailable.
#[test]
fn a_page_may_have_later_records_if_one_of_its_objects_may() {
    let (id, _, footer) = object(0..1, 1, Manifest::default());
    let checked = |latest| footer.extent.with_latest(latest);
    let unchecked = |latest| Extent { newest_ms: latest, ..checked(latest) };
    for (first, second, expected) in [
        (checked(10), checked(20), false),
        (unchecked(10), checked(20), true),
        (checked(20), unchecked(10), true),
        (unchecked(20), checked(10), true),
    ] {
        let page = Manifest::default().with(first, id.clone()).with(second, id.clone()).as_page().unwrap();
        assert_eq!((page.extent.max_timestamp, page.extent.may_have_later_records()), (20, expected));
    }
}

#[test]
fn any_damage_of_a_footer_is_noticed() {
    let (id, bytes, footer) = object(0..2, 10, Manifest::default());
    for at in footer.producers.end as usize..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 4;
        assert!(Footer::decode(&id, &damaged).is_err(), "byte {at}");
        assert!(Footer::decode(&id, &bytes[..at]).is_err(), "cut at {at}");
    }
    assert!(Footer::decode(&ObjectId { end: 3, ..id }, &bytes).is_err());
}

#[test]
fn a_manifest_stays_short_and_without_gaps() {
    let (id, _, footer) = object(0..1, 1, Manifest::default());
    let mut manifest = Manifest::default();
    for base in 0..40_000 {
        let extent = Extent { base, end: base + 1, ..footer.extent };
        manifest = manifest.continued(0).with(extent, ObjectId { base, end: base + 1, ..id.clone() });
        assert!(manifest.0.len() <= 4 * PAGE_ENTRIES);
        assert!(
            manifest.0[0].extent.base == 0
                && manifest.0.windows(2).all(|it| it[0].extent.end == it[1].extent.base)
        );
    }
    assert_eq!(manifest.continued(39_990).0.len(), 10);
}

#[test]
fn an_upload_is_committed_only_on_the_state_that_it_began_with() {
    let after =
        |state: &TierState, op: TierOp, generation| state.after(&op, generation).ok().map(Option::unwrap);
    let first = after(&TierState::empty(TopicId::default(), 0, 1), append(1, 0..5), 2).unwrap();
    assert_eq!((first.end(), first.generation), (5, 2));
    assert_eq!(after(&first, append(1, 0..9), 3), None);
    // A deletion within the tier does not disturb an upload, but one beyond its end does.
    let deleted = |offset| after(&first, TierOp::Start { offset, position: None }, 3).unwrap();
    assert_eq!(after(&deleted(3), append(2, 5..9), 4).map(|it| (it.start, it.end())), Some((3, 9)));
    assert_eq!((deleted(7).end(), after(&deleted(7), append(2, 5..9), 4)), (7, None));
    assert_eq!(after(&deleted(3), TierOp::Start { offset: 1, position: None }, 4).unwrap().start, 3);
}

#[test]
fn hidden_records_are_uploaded_and_stay_hidden_until_they_are_deleted() {
    let after = |state: &TierState, op: TierOp| state.after(&op, 2).unwrap().unwrap();
    let hide = |offset| TierOp::Hide { offset, log_start: 0 };
    let hidden = after(&TierState::empty(TopicId::default(), 0, 1), hide(7));
    assert_eq!((hidden.end(), hidden.used_end(), hidden.is_unused()), (0, 7, false));

    for (op, expected) in [
        (append(1, 0..9), (0, Some(7))),
        (hide(3), (0, Some(7))),
        (TierOp::Start { offset: 3, position: None }, (3, Some(7))),
        (TierOp::Start { offset: 7, position: None }, (7, None)),
        (TierOp::Clear { generation: 1, start: 0 }, (7, None)),
    ] {
        let next = after(&hidden, op);
        assert_eq!((next.start, next.pending_start), expected);
    }
}

#[test]
fn a_state_is_removed_only_after_its_garbage() {
    let after = |state: &TierState, op: TierOp, generation| state.after(&op, generation).unwrap().unwrap();
    let used = after(&TierState::empty(TopicId::default(), 0, 1), append(1, 0..5), 2);
    let cleared = after(&used, TierOp::Clear { generation: 2, start: 0 }, 3);
    let marked = after(&cleared, TierOp::Mark { swept_ms: None, now_ms: 100 }, 4);
    let remove = TierOp::Remove { generation: 3 };
    assert_eq!([&cleared, &marked].map(|state| state.after(&remove, 5)), [Err(StaleOp), Err(StaleOp)]);
    assert_eq!(marked.after(&TierOp::Mark { swept_ms: Some(99), now_ms: 200 }, 5), Err(StaleOp));
    let swept = after(&marked, TierOp::Mark { swept_ms: Some(100), now_ms: 200 }, 5);
    assert_eq!(swept.after(&remove, 6), Ok(None));
}

#[test]
fn a_downloaded_log_is_not_served_before_it_is_flushed() {
    let mut state = TierState::empty(TopicId::default(), 0, 1).after(&append(1, 0..1), 2).unwrap().unwrap();
    state.head.as_mut().unwrap().last_epoch = Some(LeaderEpoch(0));
    let mut log = crate::log::PartitionLog::empty(10);
    log.follow(LeaderEpoch(1)).unwrap();
    log.set_tier(Some(state.into()));

    log.replicate(&BatchBuilder::new().at(0, LeaderEpoch(0)).record(0, None, None).build(), 0).unwrap();
    assert!(!log.awaits_tier() && log.lacks_tiered_records());
}

/// A state with the offsets 0 to 4, after these operations.
fn state_after(ops: &[TierOp]) -> TierState {
    let uploaded = TierState::empty(TopicId::default(), 0, 1).after(&append(1, 0..5), 1).unwrap().unwrap();
    ops.iter().fold(uploaded, |state, op| state.after(op, 1).unwrap().unwrap())
}

#[test]
fn damage_that_was_repaired_is_no_loss() {
    assert_eq!(state_after(&[TierOp::Damaged(5..7)]).unaccepted_loss(), Some(5..7));
    assert_eq!(state_after(&[TierOp::Damaged(5..7), append(1, 5..9)]).unaccepted_loss(), None);
}

#[test]
fn an_administrator_accepts_only_the_loss_that_was_shown() {
    let state = state_after(&[TierOp::Gap(5..7), append(1, 7..9), TierOp::Damaged(9..10)]);
    assert_eq!(state.after(&TierOp::AcceptLoss(5..7), 1), Err(StaleOp));

    let state =
        state_after(&[TierOp::Gap(5..7), TierOp::AcceptLoss(5..7), append(1, 7..9), TierOp::Gap(9..10)]);
    assert_eq!((state.has_accepted(&(5..7)), state.unaccepted_loss()), (true, Some(9..10)));
    assert_eq!(state.after(&TierOp::Gap(5..7), 1), Err(StaleOp), "the next leader does not report it again");
}

#[test]
fn a_restored_log_inherits_no_loss_of_offsets_that_it_will_use_again() {
    let ops = [TierOp::Gap(5..7), append(1, 7..9), TierOp::Damaged(9..10), TierOp::AcceptLoss(5..10)];
    let waiting = state_after(&ops[..3]).without_losses_after_end();
    assert_eq!(waiting.unaccepted_loss(), Some(5..7));
    assert_eq!(state_after(&ops).without_losses_after_end().accepted, Some(5..9));
}
