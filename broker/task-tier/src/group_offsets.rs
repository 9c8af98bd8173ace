//! The uploaded offsets of groups are committed only after all records that were written before them (invariant 34).
//! Otherwise a restored application could skip input whose output is lost.

use std::collections::BTreeSet;
use std::time::Duration;

use chronik_base_protocol::ids::TopicId;
use chronik_logic_data::link::status::some_of;
use tokio::time::{Instant, sleep};

use super::survey::Survey;
use super::{Failure, Tier};

/// The users' topics that are [behind](Survey::topics_behind).
fn topics_behind(survey: &Survey, time: Instant) -> BTreeSet<TopicId> {
    let is_internal = |id: TopicId| survey.image.topic_by_id(id).is_some_and(|topic| topic.is_internal);
    survey.topics_behind(time).filter(|id| !is_internal(*id)).collect()
}

impl Tier {
    /// Waits until the tier has all records that the topics of users have now.
    pub(super) async fn wait_for_records(&self) {
        let since = Instant::now();
        let mut awaited: Option<BTreeSet<TopicId>> = None;
        loop {
            if let Some(survey) = self.recent_survey().await.ok().filter(|survey| survey.started >= since) {
                let behind = topics_behind(&survey, since);

                // A topic that has caught up once has these records, whatever a later survey says.
                let awaited = awaited.get_or_insert_with(|| behind.clone());
                awaited.retain(|id| behind.contains(id));

                if awaited.is_empty() {
                    return;
                }
                if since.elapsed() > self.lag_max() {
                    self.report_topics(&survey, awaited);
                }
            }

            // A flush shortens the pause.
            sleep(self.survey_pause().min(Duration::from_secs(1))).await;
        }
    }

    /// Reports these topics as a failure, unless another one is shown, which is more likely to name the cause.
    fn report_topics(&self, survey: &Survey, topics: &BTreeSet<TopicId>) {
        if self.recent_failure().is_none() {
            let names = some_of(topics.iter().filter_map(|id| Some(&*survey.image.topic_by_id(*id)?.name)));
            self.failed(
                "back up the offsets of groups after the records",
                &Failure::Other(format!("the offsets wait for the uploads of {names}")),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use chronik_base_protocol::ids::Uuid;
    use chronik_logic_data::metadata::MetadataImage;

    use super::*;

    #[test]
    fn group_offsets_wait_for_older_records_and_unknown_lags_however_long_they_are_stuck() {
        let id = |number| TopicId(Uuid::from_u128(number));
        let topics = [(1, Some(1000)), (2, Some(1001)), (3, None), (4, Some(30 * 24 * 3_600_000))];
        let time = Instant::now();
        let survey = Survey {
            started: time + Duration::from_secs(1),
            started_ms: 0,
            image: MetadataImage::empty(Default::default()).into(),
            lags_ms: topics.map(|(number, lag_ms)| (id(number), lag_ms)).into(),
            settings: Default::default(),
        };
        assert_eq!(topics_behind(&survey, time), [2, 3, 4].map(id).into());
    }
}
