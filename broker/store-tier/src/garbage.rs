//! Finds the objects of a partition that nothing can refer to any more (invariant 28).

use std::sync::Arc;

use chronik_base_protocol::ids::Offset;
use chronik_logic_data::simulated_bug;
use chronik_logic_data::tier::{Mark, ObjectId};

use crate::store::Listing;
use crate::{Directory, Reader, TierError};

/// How the objects below a prefix have become this cluster's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ownership {
    Own,
    /// This cluster has copied them, or is still doing so.
    Copied,
}

/// The objects below one prefix that were garbage at the time of a mark.
pub struct Garbage<'a> {
    reader: &'a Arc<Reader>,
    dir: Directory,
    mark: &'a Mark,
    ownership: Ownership,
    listing: Listing<'a>,
    /// The last object of a page is judged with the next page.
    pending: Option<(ObjectId, String)>,
    /// The highest end of the objects so far.
    reached: Offset,
}

impl<'a> Garbage<'a> {
    pub fn new(
        reader: &'a Arc<Reader>,
        dir: &Directory,
        mark: &'a Mark,
        prefix: &str,
        ownership: Ownership,
    ) -> Result<Self, TierError> {
        let listing = reader.store.listing(&dir.key(prefix))?;
        let dir = Directory { copied: mark.copied.clone(), ..*dir };
        Ok(Garbage { reader, dir, mark, ownership, listing, pending: None, reached: 0 })
    }

    /// The keys of the garbage in the next page of the listing. `None` at its end.
    pub async fn next_page(&mut self) -> Result<Option<Vec<String>>, TierError> {
        let Some(page) = self.listing.next_ordered_page().await? else {
            return Ok(self.judge_pending(None).await?.map(|key| vec![key]));
        };

        let mut garbage = Vec::new();
        for listed in page {
            // Objects of later generations may have been committed since the mark.
            let ownership = self.ownership;
            let mark = self.mark;
            let is_old = |id: &ObjectId| ownership != Ownership::Own || id.generation < mark.generation;
            if let Some(id) = ObjectId::parse(Arc::default(), listed.name(), listed.size).filter(is_old) {
                garbage.extend(self.judge_pending(Some((id, listed.key))).await?);
            }
        }
        Ok(Some(garbage))
    }

    /// Returns the key of the object before `next`, if that is garbage.
    async fn judge_pending(&mut self, next: Option<(ObjectId, String)>) -> Result<Option<String>, TierError> {
        let Some((id, key)) = std::mem::replace(&mut self.pending, next) else { return Ok(None) };
        let overlaps =
            id.base < self.reached || self.pending.as_ref().is_some_and(|(next, _)| next.base < id.end);
        self.reached = self.reached.max(id.end);

        // An object outside the offsets that the tier had at the mark is garbage.
        let mark = self.mark;
        simulated_bug!(LiveObjectSwept if id.base <= mark.start => return Ok(Some(key)));
        let Some(page) = mark.page.as_ref().filter(|page| id.end > mark.start && id.base < page.extent.end)
        else {
            return Ok(Some(key));
        };

        // Usually there is only one object for an offset, and the manifest need not be read.
        if self.ownership == Ownership::Own && !overlaps || self.dir.object_key(&id) == key {
            return Ok(None);
        }

        // A copy also stays before it is committed.
        let dir = &self.dir;
        let is_copy = self.ownership == Ownership::Copied;
        let is_same =
            |live: &ObjectId| if is_copy { live.name() == id.name() } else { dir.object_key(live) == key };
        match self.reader.find(dir, page, id.base.max(mark.start), |_| true).await {
            Ok(found) => Ok(found.first().is_none_or(|entry| !is_same(&entry.object)).then_some(key)),
            Err(e) if e.is_lost_object() => Ok(None),
            Err(e) => Err(e),
        }
    }
}
