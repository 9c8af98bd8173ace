//! Reads a partition as a link would, which learns the outcome of transactions only from their markers.

use std::collections::BTreeMap;

use chronik_client::batches;

use super::Route;
use super::consumer::{fetch, id_of};
use crate::oracle::{Outcome, Partition, RecordId};
use crate::report::ensure;
use crate::run::Run;

/// Checks that each transaction in a partition without deletions has a marker with its outcome.
pub async fn check(run: &Run, partition: Partition) {
    let (topic_id, end) = (run.records.borrow().topic_ids[&partition.0], run.records.borrow().end(partition));
    let (mut route, mut next, mut open) = (Route::new(run), 0, BTreeMap::<i64, Vec<RecordId>>::new());
    route.fetch_wait_ms = 2000;
    while next < end {
        let Some(data) =
            fetch(&mut route, topic_id, partition.1, next, false).await.filter(|it| it.error_code == 0)
        else {
            route.move_on().await;
            continue;
        };
        for batch in batches(data.records.unwrap_or_default()).flatten() {
            next = batch.next_offset;
            let Some(producer) = batch.producer.filter(|_| batch.is_transactional()) else { continue };
            let records = batch.records().expect("intact records");
            if !batch.is_control() {
                open.entry(producer.id).or_default().extend(records.iter().filter_map(id_of));
                continue;
            }
            let commits = records[0].key.as_deref() != Some(&[0; 4]);
            for id in open.remove(&producer.id).unwrap_or_default() {
                let is_committed = run.records.borrow().outcome_of(id) == Outcome::Committed;
                ensure!(
                    commits == is_committed,
                    "markers",
                    "{partition} has the wrong one for record {id} before {next}"
                );
            }
        }
    }
    ensure!(open.is_empty(), "markers", "{partition} has none for the records {open:?}");
}
