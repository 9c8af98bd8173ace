//! A member's acknowledgements of the records that it has acquired.

use chronik_base_protocol::ids::Offset;
use kafka_protocol::error::ResponseError;

/// Kafka's `AcknowledgeType`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The offset has no record.
    Gap,
    Accept,
    /// The record is to be delivered again.
    Release,
    Reject,
    /// The member needs more time (KIP-1222).
    Renew,
}

/// The same verdict for consecutive offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acknowledgement {
    pub first: Offset,
    pub last: Offset,
    pub verdict: Verdict,
}

/// Reads the batches of a request: the first and last offset, and either one type for all offsets or one for each. The result is
/// in ascending order, without overlaps.
///
/// # Errors
/// `InvalidRequest` if they are not in order, the types do not fit, or one renews without `may_renew`.
pub fn parse<'a>(
    batches: impl Iterator<Item = (Offset, Offset, &'a [i8])>,
    may_renew: bool,
) -> Result<Vec<Acknowledgement>, ResponseError> {
    let verdict = |code: i8| match code {
        0 => Ok(Verdict::Gap),
        1 => Ok(Verdict::Accept),
        2 => Ok(Verdict::Release),
        3 => Ok(Verdict::Reject),
        4 if may_renew => Ok(Verdict::Renew),
        _ => Err(ResponseError::InvalidRequest),
    };

    let mut all: Vec<Acknowledgement> = Vec::new();
    for (first, last, types) in batches {
        let is_in_order = all.last().map_or(-1, |before| before.last) < first && first <= last;
        if !is_in_order || types.len() != 1 && last - first != types.len() as i64 - 1 {
            return Err(ResponseError::InvalidRequest);
        }

        // Neighbours with the same verdict are merged.
        for (offset, code) in (first..=last).zip(types) {
            let verdict = verdict(*code)?;
            let last = if types.len() == 1 { last } else { offset };
            match all.last_mut() {
                Some(before) if before.verdict == verdict && before.last + 1 == offset => before.last = last,
                _ => all.push(Acknowledgement { first: offset, last, verdict }),
            }
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_neighbours_merge_and_malformed_batches_are_refused() {
        let parsed = |batches: &[(i64, i64, &[i8])]| {
            let all = parse(batches.iter().copied(), false);
            all.map(|all| Vec::from_iter(all.iter().map(|it| (it.first, it.last, it.verdict))))
        };
        let merged = vec![(0, 5, Verdict::Accept), (6, 6, Verdict::Reject), (9, i64::MAX, Verdict::Reject)];
        assert_eq!(parsed(&[(0, 3, &[1]), (4, 6, &[1, 1, 3]), (9, i64::MAX, &[3])]), Ok(merged));
        let malformed: [&[(i64, i64, &[i8])]; 7] = [
            &[(1, 0, &[1])],
            &[(i64::MIN, i64::MAX, &[1, 1])],
            &[(0, 0, &[])],
            &[(0, 2, &[1, 1])],
            &[(0, 0, &[4])],
            &[(0, 0, &[-1])],
            &[(0, 2, &[1]), (2, 3, &[1])],
        ];
        for batches in malformed {
            assert_eq!(parsed(batches), Err(ResponseError::InvalidRequest), "{batches:?}");
        }
    }
}
