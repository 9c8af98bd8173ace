//! Finds where the last records of a partition begin.
//!
//! Not every offset has a record to print: there are markers, aborted records, and the gaps of compaction. So the
//! records are counted, in windows from the end backwards. A window grows while it lacks records, and shrinks if it is
//! both wider than needed and too large for one fetch. The work thus depends on what follows the first of these
//! records, and not on what precedes it.

use std::ops::Range;

use anyhow::Result;

use super::cursor::TopicPartition;
use super::reader::Reader;

const PROBE_BYTES: i32 = 1 << 20;

/// The offset from which `bounds` has `count` records, or its start if it has fewer.
pub async fn start(reader: &mut Reader, at: &TopicPartition, bounds: Range<i64>, count: i64) -> Result<i64> {
    search(bounds, count, async |from: i64| {
        let page = reader.read(at, from, PROBE_BYTES).await?;
        let mut offsets = Vec::new();
        for batch in &page.batches {
            offsets.extend(batch.records()?.iter().map(|record| record.offset));
        }
        anyhow::Ok((offsets, page.next))
    })
    .await
}

/// Returns the offset from which `bounds` has `count` records, or its start if it has fewer. Counts records backwards from
/// the end, one window of offsets at a time, since not every offset has a record.
///
/// `read` fetches once, and returns the offsets of the records and that of the next fetch.
async fn search(
    bounds: Range<i64>,
    count: i64,
    mut read: impl AsyncFnMut(i64) -> Result<(Vec<i64>, i64)>,
) -> Result<i64> {
    // The records from `high` on have been counted, and `missing` more are needed. The next window is `width` offsets wide.
    let mut high = bounds.end;
    let mut missing = count;
    let mut width = count;

    while missing > 0 {
        if high - bounds.start <= missing {
            return Ok(bounds.start);
        }

        // A window of `missing` offsets cannot have too many records, so none needs to be narrower. None may begin before
        // `bounds.start`.
        width = width.clamp(missing, high - bounds.start);
        let low = high - width;
        let (mut offsets, mut next) = read(low).await?;
        offsets.retain(|offset| (low..high).contains(offset));
        let mut found = offsets.len() as i64;

        // One fetch has covered the window, and the wanted record is in it.
        if found > missing && next >= high {
            return Ok(offsets[(found - missing) as usize]);
        }

        // The window may have more records than are needed. A smaller one avoids reading them all.
        if width > missing && next < high {
            width /= 2;
            continue;
        }

        // All records of the window are needed.
        while next < high {
            let (offsets, after) = read(next).await?;
            found += offsets.iter().filter(|offset| (next..high).contains(*offset)).count() as i64;
            next = after;
        }
        high = low;
        missing -= found;
        width = width.saturating_mul(2);
    }
    Ok(high)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The records that are printed, and the number of fetches to find them. A fetch returns `per_fetch` records.
    async fn last(log: &[i64], bounds: Range<i64>, count: i64, per_fetch: usize) -> (Vec<i64>, usize) {
        let (mut fetches, end) = (0, bounds.end);
        let rest = |from: i64| &log[log.partition_point(|offset| *offset < from)..];
        let found = search(bounds, count, async |from: i64| {
            fetches += 1;
            let rest = rest(from);
            let next = if rest.len() > per_fetch { rest[per_fetch - 1] + 1 } else { end };
            anyhow::Ok((rest[..rest.len().min(per_fetch)].to_vec(), next))
        })
        .await;
        (rest(found.unwrap()).to_vec(), fetches)
    }

    #[tokio::test]
    async fn the_last_records_are_found_whichever_offsets_have_none() {
        for present in 0..512_u32 {
            let log = Vec::from_iter((3..12_i64).filter(|offset| (present >> (*offset - 3)) & 1 == 1));
            for count in [0, 1, 2, 3, 5, 8, 9, i64::MAX] {
                let expected = &log[log.len().saturating_sub(count as usize)..];
                for per_fetch in [1, 2, 100] {
                    assert_eq!(
                        last(&log, 3..12, count, per_fetch).await.0,
                        expected,
                        "{log:?} {count} {per_fetch}"
                    );
                }
            }
        }
    }

    #[tokio::test]
    async fn earlier_records_are_not_read() {
        let dense = Vec::from_iter(0..1_000_000_i64);
        assert_eq!(last(&dense, 0..1_000_000, 10, 100).await.1, 1);

        // Compaction has left old keys, a wide gap, and one new record.
        let end = 1_i64 << 40;
        let compacted = [&dense[..], &[end - 1]].concat();
        let (records, fetches) = last(&compacted, 0..end, 3, 100).await;
        assert_eq!(records, [999_998, 999_999, end - 1]);
        assert!(fetches < 150, "{fetches}");
    }
}
