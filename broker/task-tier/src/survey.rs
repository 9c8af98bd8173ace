//! Asks all brokers how far each topic is uploaded.
//!
//! Whether a topic uses the tier also depends on each broker's file. So it counts if any broker says so, and a leader that says
//! otherwise holds it back.
//!
//! A topic *counts* if the recovery point has to wait for it: it is uploaded, and its uploads are not delayed on purpose.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chronik_base_clock::now_ms;
use chronik_base_protocol::ids::{BrokerId, LeaderEpoch, TopicId, TopicIdPartition};
use chronik_cluster_peer::message::monitoring::{TopicLags, UploadLag};
use chronik_cluster_peer::{PeerRequest, PeerResponse};
use chronik_logic_data::metadata::{MetadataImage, TopicImage};
use chronik_logic_data::simulated_bug;
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{FAILURE_SHOWN, Failure, Tier, lock, millis};

const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// How often a survey is repeated within the upload interval while partitions wait for it, and the bounds of the pause.
const SURVEYS_PER_INTERVAL: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);

pub(super) struct Survey {
    pub started: Instant,
    pub started_ms: i64,
    /// The metadata, with the commits of all uploads that the brokers have reported.
    pub image: Arc<MetadataImage>,
    /// For each topic that counts, the age of its oldest record that is not uploaded; `None` if that is unknown.
    pub lags_ms: BTreeMap<TopicId, Option<u64>>,
    pub settings: BTreeMap<BrokerId, TopicLags>,
}

/// When the brokers that a survey asks upload their waiting records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Flush {
    WhenDue,
    Now,
}

/// The leader of each partition, with its epoch.
fn leaders(topic: &TopicImage) -> impl Iterator<Item = (BrokerId, LeaderEpoch)> {
    topic.partitions.iter().map(|p| (p.leader, p.leader_epoch))
}

/// The largest of the lags; `None` if one of them is unknown.
fn longest(mut lags_ms: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    lags_ms.try_fold(0, |longest, ms| Some(ms?.max(longest)))
}

/// A topic's upload lag, from the answers of its leaders. `None` if one has not answered, or they have changed since the image
/// `before` the survey.
fn topic_lag_ms(
    topic: &TopicImage,
    before: &MetadataImage,
    answers: &BTreeMap<BrokerId, UploadLag>,
) -> Option<u64> {
    if !leaders(before.topic_by_id(topic.id)?).eq(leaders(topic)) {
        return None;
    }

    longest(leaders(topic).map(|(leader, _)| {
        let lag = answers.get(&leader)?;
        simulated_bug!(OneBrokerDropsBackups if !lag.by_topic.has_store => return Some(lag.ms));
        *lag.by_topic.counted_ms.get(&topic.id)?
    }))
}

impl Survey {
    /// The topics that may have records from before `time` which are not uploaded.
    pub fn topics_behind(&self, time: Instant) -> impl Iterator<Item = TopicId> {
        let is_uploaded = move |lag_ms: u64| Duration::from_millis(lag_ms) <= self.started - time;
        self.lags_ms.iter().filter(move |(_, lag_ms)| !lag_ms.is_some_and(is_uploaded)).map(|(id, _)| *id)
    }

    /// Whether all brokers have answered, and none has the tier enabled for this topic.
    pub fn is_disabled_everywhere(&self, topic: TopicId) -> bool {
        simulated_bug!(OneBrokerDropsBackups => return true);
        let is_disabled =
            |lags: &TopicLags| !lags.counted_ms.contains_key(&topic) && !lags.uncounted.contains(&topic);
        self.image.brokers().keys().all(|id| self.settings.get(id).is_some_and(is_disabled))
    }

    /// Names a broker whose settings keep it from uploading.
    fn disagreement(&self) -> Option<String> {
        self.settings.iter().find_map(|(broker, settings)| {
            if !settings.has_store {
                return Some(format!("broker {broker} has no chronik.tier.url"));
            }
            let missing = self.lags_ms.keys().find(|id| !settings.counted_ms.contains_key(id))?;
            Some(format!(
                "broker {broker} does not upload the topic {}, but others do. Give all brokers the same \
                 chronik.tier.all.topics and topic defaults",
                self.image.topic_by_id(*missing)?.name
            ))
        })
    }
}

/// Reports settings that differ for longer than two upload intervals, and so not just during a rolling restart. Runs
/// until it is aborted.
pub(super) async fn compare_settings(tier: Arc<Tier>) {
    const WHAT: &str = "keep the backup complete";
    let mut known: Option<(String, Instant)> = None;
    loop {
        sleep(tier.upload_interval().clamp(Duration::from_secs(2), FAILURE_SHOWN / 2)).await;
        // Other problems come first.
        if !tier.may_write() {
            continue;
        }
        let Ok(survey) = tier.recent_survey().await else { continue };
        match (survey.disagreement(), &known) {
            (Some(why), Some((before, since))) if why == *before => {
                if since.elapsed() / 2 >= tier.upload_interval() {
                    tier.failed(WHAT, &Failure::Other(why));
                }
            }
            (why, _) => {
                known = why.map(|why| (why, Instant::now()));
                tier.succeeded(WHAT);
            }
        }
    }
}

impl Tier {
    pub(super) fn survey_pause(&self) -> Duration {
        (self.current_interval() / SURVEYS_PER_INTERVAL).clamp(PAUSE_MIN, PAUSE_MAX)
    }

    /// A survey that has ended less than a [pause](Tier::survey_pause) ago. All partitions share it.
    pub(super) async fn recent_survey(&self) -> Result<Arc<Survey>, Failure> {
        let mut last = self.last_survey.lock().await;
        if let Some((survey, _)) = last.as_ref().filter(|(_, ended)| ended.elapsed() < self.survey_pause()) {
            return Ok(survey.clone());
        }
        let survey = Arc::new(self.survey(Flush::WhenDue).await?);
        *last = Some((survey.clone(), Instant::now()));
        Ok(survey)
    }

    /// Asks all running brokers for their upload lag. A broker that does not answer leaves the lags of the topics that it
    /// leads unknown.
    pub(super) async fn survey(&self, flush: Flush) -> Result<Survey, Failure> {
        let before = self.metadata.image();
        let started = Instant::now();
        let started_ms = now_ms();

        let ids: Vec<BrokerId> = before
            .brokers()
            .values()
            .filter(|broker| !broker.fenced)
            .map(|broker| broker.broker_id)
            .collect();
        let answers = join_all(ids.iter().map(|id| self.upload_lag_of(*id, before.offset(), flush))).await;
        let answers: BTreeMap<_, _> =
            ids.into_iter().zip(answers).filter_map(|(id, lag)| Some((id, lag?))).collect();

        // The newer metadata has the commits of the reported uploads, and shows whether a broker that has answered was
        // still the leader.
        let image = self.current_image().await?;

        // A topic counts if this broker's settings say so, or those of any other.
        let counted: BTreeSet<&TopicId> =
            answers.values().flat_map(|lag| lag.by_topic.counted_ms.keys()).collect();
        let lags_ms: BTreeMap<_, _> = image
            .topics()
            .filter(|topic| topic.config.tier.has_recovery_point() || counted.contains(&topic.id))
            .map(|topic| (topic.id, topic_lag_ms(topic, &before, &answers)))
            .collect();

        let settings = answers.into_iter().map(|(id, lag)| (id, lag.by_topic)).collect();
        Ok(Survey { started, started_ms, image, lags_ms, settings })
    }

    async fn upload_lag_of(&self, id: BrokerId, offset: u64, flush: Flush) -> Option<UploadLag> {
        if id == self.broker_id {
            return self.upload_lag(offset, flush).await;
        }

        let request = PeerRequest::UploadLag { offset, by_topic: true, flush: flush == Flush::Now };
        match self.metadata.peers()?.call_within(ANSWER_LIMIT, id, request).await {
            Ok(PeerResponse::UploadLag(lag)) => lag,
            _ => None,
        }
    }

    /// The upload lag of this broker, once it has the metadata up to `offset`. `None` if that takes too long.
    pub async fn upload_lag(&self, offset: u64, flush: Flush) -> Option<UploadLag> {
        if flush == Flush::Now {
            *lock(&self.flush_requested) = Some(Instant::now());
        }
        timeout(ANSWER_LIMIT, self.metadata.reached(offset)).await.ok()?;

        let image = self.metadata.image();
        let enabled = image.topics().filter(|topic| topic.config.tier.is_enabled);
        let (counted, uncounted): (Vec<_>, Vec<_>) =
            enabled.partition(|topic| topic.config.tier.has_recovery_point());
        let topics = TopicLags {
            has_store: self.store.settings().location.is_some(),
            counted_ms: counted.iter().map(|topic| (topic.id, self.lag_ms(topic))).collect(),
            recovery_point_age_ms: self
                .newest_backup()
                .filter(|backup| backup.recovery_point.is_ok())
                .map(|backup| millis(backup.age())),
            uncounted: uncounted.iter().map(|topic| topic.id).collect(),
        };

        let ms = topics.counted_ms.values().flatten().copied().max().unwrap_or(0);
        Some(UploadLag { ms, offset: self.metadata.image().offset(), by_topic: topics })
    }

    /// The largest upload lag among the topic's partitions that this broker leads; `None` if one is unknown.
    fn lag_ms(&self, topic: &TopicImage) -> Option<u64> {
        let led = (0..).zip(leaders(topic)).filter(|(_, (leader, _))| *leader == self.broker_id);
        longest(led.map(|(partition, (_, epoch))| {
            let led = lock(&self.led).get(&TopicIdPartition { topic_id: topic.id, partition }).cloned();
            let led = led.filter(|led| led.epoch == epoch && led.is_counted && led.knows_lag())?;
            led.lag().age.as_micros().div_ceil(1000).try_into().ok()
        }))
    }
}
