//! Reads and deletions in the tier that partitions request for their clients.

use chronik_base_protocol::ids::{LeaderEpoch, Offset, TopicIdPartition};
use chronik_base_threads::BoxFuture;
use chronik_logic_controller::TierChange;
use chronik_logic_data::tier::{Entry, TierOp};
use chronik_store_disk::partition::tier::{Download, LatestTimestamp, TieredLog};
use chronik_store_disk::partition::{DeleteRefused, ReadBytes, ReadError};
use chronik_store_tier::{Directory, TierError};

use super::Tier;

/// The directory of a log's objects, and the entry of its newest page.
fn newest_page(log: &TieredLog) -> Result<(Directory, &Entry), ReadError> {
    Ok((
        Directory::of(&log.state, log.partition),
        &log.state.head.as_ref().ok_or(ReadError::TierUnavailable)?.page,
    ))
}

impl Tier {
    /// Reports a failure. A store that fails must not look like a log that is gone.
    async fn report_failure<T>(&self, log: &TieredLog, result: Result<T, TierError>) -> Result<T, ReadError> {
        let e = match result {
            Ok(value) => return Ok(value),
            Err(e) => e,
        };

        let (error, failure) = if e.is_lost_object() {
            // A directory that is not mounted lacks all objects, without having lost any.
            match self.check_mounted().await {
                Ok(()) => (ReadError::Damaged(e.to_string()), e.into()),
                Err(failure) => (ReadError::TierUnavailable, failure),
            }
        } else {
            (ReadError::TierUnavailable, e.into())
        };
        self.failed(format_args!("read {}-{}", log.topic, log.partition), &failure);
        Err(error)
    }

    async fn read_chunk(
        &self,
        dir: &Directory,
        page: &Entry,
        from: Offset,
        download: Download,
    ) -> Result<ReadBytes, TierError> {
        let Some(object) = self.reader.locate(dir, page, from).await? else {
            return Ok(ReadBytes::default());
        };
        let Some(chunk) = object.footer.chunks_from(from).first() else { return Ok(ReadBytes::default()) };

        let reads_ahead = download == Download::Ahead;
        let read_ahead = async { reads_ahead.then(|| self.reader.read_ahead(dir, &object, chunk.end)) };
        // In this order, so that the chunk that is needed now gets its memory first.
        let (bytes, _) = futures::future::join(self.reader.chunk(dir, &object.id, chunk), read_ahead).await;
        Ok(ReadBytes {
            pieces: vec![bytes?],
            aborted: object.footer.aborted_between(from, chunk.end),
            ..ReadBytes::default()
        })
    }
}

impl chronik_store_disk::partition::tier::Tier for Tier {
    fn is_verified(&self) -> bool {
        self.may_write()
    }

    fn read(
        &self,
        log: TieredLog,
        from: Offset,
        download: Download,
    ) -> BoxFuture<'_, Result<ReadBytes, ReadError>> {
        Box::pin(async move {
            let (dir, page) = newest_page(&log)?;
            self.report_failure(&log, self.read_chunk(&dir, page, from, download).await).await
        })
    }

    fn find_time(
        &self,
        log: TieredLog,
        timestamp: i64,
        from: Offset,
    ) -> BoxFuture<'_, Result<Option<Offset>, ReadError>> {
        Box::pin(async move {
            let (dir, page) = newest_page(&log)?;
            self.report_failure(&log, self.reader.find_time(&dir, page, timestamp, from).await).await
        })
    }

    fn latest_timestamp(&self, log: TieredLog) -> BoxFuture<'_, Result<LatestTimestamp, ReadError>> {
        Box::pin(async move {
            let (dir, page) = newest_page(&log)?;
            let found = self.reader.latest_timestamp(&dir, page, log.state.first_offset()).await;
            let (known_from, timestamp) = self.report_failure(&log, found).await?;
            Ok(LatestTimestamp { known_from, timestamp })
        })
    }

    fn commit_deletion(
        &self,
        partition: TopicIdPartition,
        leader_epoch: LeaderEpoch,
        op: TierOp,
    ) -> BoxFuture<'_, Result<(), DeleteRefused>> {
        let change = TierChange { partition, leader_epoch, op };
        Box::pin(async move { self.commit(change).await.map_err(|_| DeleteRefused::NotServed) })
    }
}
