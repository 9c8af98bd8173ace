//! Fetch sessions (KIP-227): the broker remembers which partitions a client fetches. Requests contain only the changes
//! to this list, and responses only the partitions that have changed.
//!
//! A session has an epoch, which starts at 1, increases with each fetch, and returns to 1 after `i32::MAX`. A
//! request with another epoch than the expected one is rejected, because a request was lost or repeated.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use chronik_base_protocol::ids::{Offset, Uuid};
use chronik_base_threads::lock;
use chronik_cluster_monitoring::metrics::Metrics;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::TopicName;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A session may be evicted in favour of another only after this time.
const EVICTABLE_AFTER: Duration = Duration::from_secs(120);

/// About the memory of one partition in a session.
const PARTITION_BYTES: usize = 256;

/// The epoch of a request that starts a session.
const INITIAL: i32 = 0;
/// The epoch of a request without a session. If it contains a session id, that session is closed.
const FINAL: i32 = -1;

/// How a request identifies a topic: by name up to version 12, by id from version 13 on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum TopicKey {
    Name(TopicName),
    Id(Uuid),
}

/// One partition of a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PartitionKey {
    pub topic: TopicKey,
    pub partition: i32,
}

/// What a client requests from one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    pub key: PartitionKey,
    pub offset: Offset,
    pub max_bytes: i32,
    /// -1 if the client does not know it.
    pub current_leader_epoch: i32,
    /// -1 if the client does not know it.
    pub last_fetched_epoch: i32,
}

/// The parts of a partition's result that decide whether an incremental response contains the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionStatus {
    pub high_watermark: Offset,
    pub log_start: Offset,
    pub has_records: bool,
    /// The result has an error, a diverging epoch, or another replica to read from.
    pub is_urgent: bool,
}

#[derive(Debug)]
struct Cached {
    wanted: Wanted,
    high_watermark: Offset,
    log_start: Offset,
}

/// The partitions of one client, in the order they are read.
#[derive(Debug)]
pub struct Session {
    id: i32,
    /// The session's owner. For all other users, the session does not exist.
    user: String,
    /// The epoch that the next request must have.
    epoch: i32,
    by_id: bool,
    created: Instant,
    used: Instant,
    next_place: u64,
    places: HashMap<PartitionKey, u64>,
    partitions: BTreeMap<u64, Cached>,
    /// A permit for each of the most partitions that it has had.
    room: OwnedSemaphorePermit,
}

impl Session {
    fn set(&mut self, wanted: Wanted) {
        match self.places.get(&wanted.key).and_then(|place| self.partitions.get_mut(place)) {
            Some(cached) => cached.wanted = wanted,
            None => self.append(Cached { wanted, high_watermark: -1, log_start: -1 }),
        }
    }

    fn append(&mut self, cached: Cached) {
        self.places.insert(cached.wanted.key.clone(), self.next_place);
        self.partitions.insert(self.next_place, cached);
        self.next_place += 1;
    }

    fn forget(&mut self, key: &PartitionKey) {
        if let Some(place) = self.places.remove(key) {
            self.partitions.remove(&place);
        }
    }

    /// Whether the response must contain the partition. Remembers the status that the client then knows. A
    /// partition with records moves to the end of the order, so that it cannot starve the others.
    fn must_include(&mut self, key: &PartitionKey, status: &PartitionStatus) -> bool {
        let Some(place) = self.places.get(key).copied() else { return false };
        let Some(cached) = self.partitions.get_mut(&place) else { return false };
        let changed = cached.high_watermark != status.high_watermark || cached.log_start != status.log_start;
        cached.high_watermark = status.high_watermark;
        cached.log_start = status.log_start;

        if status.is_urgent {
            // The next result after an error always counts as changed.
            cached.high_watermark = -1;
        }
        if status.has_records
            && let Some(cached) = self.partitions.remove(&place)
        {
            self.append(cached);
        }
        changed || status.has_records || status.is_urgent
    }
}

/// The partitions to fetch, from the request and its session.
pub enum Context {
    /// The request has no session, and starts none.
    Sessionless(Vec<Wanted>),
    /// The response contains all partitions, and a session is started if the limit of sessions allows it.
    Full {
        wanted: Vec<Wanted>,
        by_id: bool,
    },
    Incremental {
        session: Arc<Mutex<Session>>,
        epoch: i32,
        wanted: Vec<Wanted>,
    },
    Rejected(ResponseError),
}

impl Context {
    /// The partitions to read, in order.
    pub fn wanted(&self) -> &[Wanted] {
        match self {
            Context::Sessionless(wanted)
            | Context::Full { wanted, .. }
            | Context::Incremental { wanted, .. } => wanted,
            Context::Rejected(_) => &[],
        }
    }
}

/// The session fields of a request.
#[derive(Clone, Copy, Debug)]
pub struct SessionFields<'a> {
    pub user: &'a str,
    pub session_id: i32,
    pub epoch: i32,
    pub by_id: bool,
}

/// All sessions, up to a maximum number and size. Clients that get none send all their partitions with each request.
pub struct FetchSessions {
    max: usize,
    /// A permit for each partition that still fits.
    room: Arc<Semaphore>,
    sessions: Mutex<HashMap<i32, Arc<Mutex<Session>>>>,
    count: Gauge,
    evictions: Counter,
}

fn next(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

impl FetchSessions {
    pub fn new(max: usize, memory_bytes: usize, metrics: &Metrics) -> FetchSessions {
        let count = metrics.fetch_sessions.clone();
        let evictions = metrics.fetch_session_evictions.clone();
        let room = Arc::new(Semaphore::new(memory_bytes / PARTITION_BYTES));
        FetchSessions { max, room, sessions: Mutex::default(), count, evictions }
    }

    /// Finds the session of a request, and applies the changes. `wanted` has the request's partitions,
    /// without duplicates.
    pub fn begin(
        &self,
        fields: SessionFields<'_>,
        wanted: Vec<Wanted>,
        forgotten: &[PartitionKey],
        now: Instant,
    ) -> Context {
        if fields.epoch != INITIAL && fields.epoch != FINAL {
            return self.resume(fields, &wanted, forgotten, now);
        }

        // A full request closes the session that it names.
        if fields.session_id != 0 && self.find(fields).is_some() {
            self.remove(fields.session_id);
        }
        match fields.epoch {
            FINAL => Context::Sessionless(wanted),
            _ => Context::Full { wanted, by_id: fields.by_id },
        }
    }

    /// Applies an incremental request to its session, and returns all partitions that the session has then. A session that
    /// has none left is removed, and the request is served without one.
    /// The session's lock is released before the session is removed from the map, because eviction locks the map first and
    /// then the sessions.
    fn resume(
        &self,
        fields: SessionFields<'_>,
        changed: &[Wanted],
        forgotten: &[PartitionKey],
        now: Instant,
    ) -> Context {
        let Some(session) = self.find(fields) else {
            return Context::Rejected(ResponseError::FetchSessionIdNotFound);
        };
        let mut state = lock(&session);
        if state.epoch != fields.epoch {
            return Context::Rejected(ResponseError::InvalidFetchSessionEpoch);
        }
        if state.by_id != fields.by_id {
            return Context::Rejected(ResponseError::FetchSessionTopicIdError);
        }

        for partition in changed {
            state.set(partition.clone());
        }
        for key in forgotten {
            state.forget(key);
        }
        if state.partitions.is_empty() {
            drop(state);
            self.remove(fields.session_id);
            return Context::Sessionless(Vec::new());
        }

        // A session that has outgrown the memory is evicted. Its client then sends a full request.
        // `room` has one permit for each partition, up to the most that the session has ever had.
        let added = state.partitions.len().saturating_sub(state.room.num_permits());
        if added > 0 {
            let Some(room) = self.room_for(added) else {
                drop(state);
                self.remove(fields.session_id);
                self.evictions.inc();
                return Context::Rejected(ResponseError::FetchSessionIdNotFound);
            };
            state.room.merge(room);
        }

        state.used = now;
        state.epoch = next(state.epoch);
        let epoch = state.epoch;
        let wanted = state.partitions.values().map(|c| c.wanted.clone()).collect();
        drop(state);
        Context::Incremental { session, epoch, wanted }
    }

    fn room_for(&self, partitions: usize) -> Option<OwnedSemaphorePermit> {
        self.room.clone().try_acquire_many_owned(partitions.try_into().ok()?).ok()
    }

    fn find(&self, fields: SessionFields<'_>) -> Option<Arc<Mutex<Session>>> {
        let session = lock(&self.sessions).get(&fields.session_id).cloned();
        session.filter(|session| lock(session).user == fields.user)
    }

    /// Starts a session with the partitions of a full response, and returns its id, or 0 if the limit is reached and no
    /// session can be evicted.
    pub fn create(
        &self,
        user: &str,
        by_id: bool,
        partitions: Vec<(Wanted, PartitionStatus)>,
        now: Instant,
    ) -> i32 {
        let mut sessions = lock(&self.sessions);
        let is_full = sessions.len() >= self.max || self.room.available_permits() < partitions.len();
        if is_full && !self.evict_one(&mut sessions, partitions.len(), now) {
            return 0;
        }
        let Some(room) = self.room_for(partitions.len()) else { return 0 };

        let id = unused_id(&sessions);
        let mut session = Session {
            id,
            user: user.to_string(),
            epoch: next(INITIAL),
            by_id,
            created: now,
            used: now,
            next_place: 0,
            places: HashMap::new(),
            partitions: BTreeMap::new(),
            room,
        };
        for (wanted, status) in partitions {
            let high_watermark = if status.is_urgent { -1 } else { status.high_watermark };
            session.append(Cached { wanted, high_watermark, log_start: status.log_start });
        }

        sessions.insert(id, Arc::new(Mutex::new(session)));
        self.count.set(i64::try_from(sessions.len()).unwrap_or(i64::MAX));
        id
    }

    /// Evicts a session by Kafka's rule: the least recently used one, if it has been unused for long enough;
    /// otherwise the smallest one that is old enough, if the new session is larger.
    fn evict_one(&self, sessions: &mut HashMap<i32, Arc<Mutex<Session>>>, size: usize, now: Instant) -> bool {
        struct Candidate {
            id: i32,
            used: Instant,
            created: Instant,
            size: usize,
        }
        let candidates = sessions.values().map(|session| {
            let session = lock(session);
            Candidate {
                id: session.id,
                used: session.used,
                created: session.created,
                size: session.partitions.len(),
            }
        });
        let candidates: Vec<_> = candidates.collect();

        let is_long_ago = |time: Instant| now.saturating_duration_since(time) > EVICTABLE_AFTER;
        let unused = candidates
            .iter()
            .min_by_key(|candidate| candidate.used)
            .filter(|oldest| is_long_ago(oldest.used));
        let smaller = || {
            let old_enough = candidates.iter().filter(|candidate| is_long_ago(candidate.created));
            old_enough.min_by_key(|candidate| candidate.size).filter(|smallest| smallest.size < size)
        };
        let Some(evicted) = unused.or_else(smaller) else { return false };

        sessions.remove(&evicted.id);
        self.count.dec();
        self.evictions.inc();
        true
    }

    fn remove(&self, id: i32) {
        let mut sessions = lock(&self.sessions);
        sessions.remove(&id);
        self.count.set(i64::try_from(sessions.len()).unwrap_or(i64::MAX));
    }

    pub fn len(&self) -> usize {
        lock(&self.sessions).len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// A random positive id that no session has.
fn unused_id(sessions: &HashMap<i32, Arc<Mutex<Session>>>) -> i32 {
    loop {
        let [a, b, c, d, ..] = Uuid::new_v4().into_bytes();
        let id = i32::from_ne_bytes([a, b, c, d]) & i32::MAX;
        if id != 0 && !sessions.contains_key(&id) {
            return id;
        }
    }
}

/// Returns the session's id, and for each partition whether the response must contain it. Fails if another
/// request of the session has arrived in the meantime.
pub fn select_changed(
    session: &Mutex<Session>,
    epoch: i32,
    results: &[(&PartitionKey, PartitionStatus)],
) -> Result<(i32, Vec<bool>), ResponseError> {
    let mut session = lock(session);
    if session.epoch != epoch {
        return Err(ResponseError::InvalidFetchSessionEpoch);
    }
    let included = results.iter().map(|(key, status)| session.must_include(key, status)).collect();
    Ok((session.id, included))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(partition: i32) -> PartitionKey {
        PartitionKey { topic: TopicKey::Name(TopicName("a".to_string().into())), partition }
    }

    fn want(partition: i32) -> Wanted {
        Wanted {
            key: key(partition),
            offset: 0,
            max_bytes: 100,
            current_leader_epoch: -1,
            last_fetched_epoch: -1,
        }
    }

    fn status(high_watermark: i64) -> PartitionStatus {
        PartitionStatus { high_watermark, log_start: 0, has_records: false, is_urgent: false }
    }

    fn sessions(max: usize) -> FetchSessions {
        FetchSessions::new(max, 1000 * PARTITION_BYTES, &Metrics::new([]))
    }

    fn fields(session_id: i32, epoch: i32) -> SessionFields<'static> {
        SessionFields { user: "user", session_id, epoch, by_id: false }
    }

    fn make(sessions: &FetchSessions, partitions: i32, now: Instant) -> i32 {
        sessions.create("user", false, (0..partitions).map(|p| (want(p), status(0))).collect(), now)
    }

    fn rejection(context: Context) -> Option<ResponseError> {
        match context {
            Context::Rejected(e) => Some(e),
            _ => None,
        }
    }

    #[test]
    fn epochs_follow_each_other() {
        let (all, now) = (sessions(10), Instant::now());
        let id = make(&all, 2, now);
        for epoch in 1..4 {
            let Context::Incremental { wanted, epoch: next, .. } =
                all.begin(fields(id, epoch), vec![], &[], now)
            else {
                panic!("epoch {epoch} was rejected")
            };
            assert_eq!((wanted.len(), next), (2, epoch + 1));
        }
        for wrong in [1, 3, 5] {
            let context = all.begin(fields(id, wrong), vec![], &[], now);
            assert_eq!(rejection(context), Some(ResponseError::InvalidFetchSessionEpoch));
        }
        let other = if id == 1 { 2 } else { 1 };
        assert_eq!(
            rejection(all.begin(fields(other, 1), vec![], &[], now)),
            Some(ResponseError::FetchSessionIdNotFound)
        );
        let by_id = SessionFields { by_id: true, ..fields(id, 4) };
        assert_eq!(
            rejection(all.begin(by_id, vec![], &[], now)),
            Some(ResponseError::FetchSessionTopicIdError)
        );
        assert_eq!(next(i32::MAX), 1);
    }

    #[test]
    fn partitions_join_change_and_leave() {
        let (all, now) = (sessions(10), Instant::now());
        let id = make(&all, 2, now);
        let moved = Wanted { offset: 7, ..want(1) };
        let Context::Incremental { wanted, .. } =
            all.begin(fields(id, 1), vec![moved.clone(), want(5)], &[key(0)], now)
        else {
            panic!("rejected")
        };
        assert_eq!(wanted, [moved, want(5)]);
        // A session without partitions is closed.
        let context = all.begin(fields(id, 2), vec![], &[key(1), key(5)], now);
        assert!(matches!(context, Context::Sessionless(w) if w.is_empty()));
        assert!(all.is_empty());
    }

    #[test]
    fn only_news_is_returned() {
        let (all, now) = (sessions(10), Instant::now());
        let id = make(&all, 3, now);
        let news = |epoch: i32, results: [PartitionStatus; 3]| {
            let Context::Incremental { session, epoch, wanted } =
                all.begin(fields(id, epoch), vec![], &[], now)
            else {
                panic!("rejected")
            };
            let keys: Vec<_> = wanted.iter().map(|w| &w.key).zip(results).collect();
            select_changed(&session, epoch, &keys).unwrap().1
        };
        let error = PartitionStatus { is_urgent: true, high_watermark: -1, ..status(0) };
        assert_eq!(news(1, [status(0); 3]), [false; 3]);
        assert_eq!(news(2, [status(0), status(4), error]), [false, true, true]);
        // The end of an error is reported once.
        assert_eq!(news(3, [status(0), status(4), status(0)]), [false, false, true]);
        assert_eq!(news(4, [status(0), status(4), status(0)]), [false; 3]);
    }

    #[test]
    fn partitions_with_records_are_read_last_next_time() {
        let (all, now) = (sessions(10), Instant::now());
        let id = make(&all, 3, now);
        let Context::Incremental { session, epoch, wanted } = all.begin(fields(id, 1), vec![], &[], now)
        else {
            panic!("rejected")
        };
        let full = PartitionStatus { has_records: true, ..status(9) };
        select_changed(&session, epoch, &[(&wanted[0].key, full), (&wanted[1].key, status(0))]).unwrap();
        let Context::Incremental { wanted, .. } = all.begin(fields(id, 2), vec![], &[], now) else {
            panic!("rejected")
        };
        assert_eq!(wanted.iter().map(|w| w.key.partition).collect::<Vec<_>>(), [1, 2, 0]);
        // The first of the two requests fails now.
        assert_eq!(select_changed(&session, epoch, &[]), Err(ResponseError::InvalidFetchSessionEpoch));
    }

    #[test]
    fn a_full_cache_evicts_only_old_or_small_sessions() {
        let all = sessions(2);
        let start = Instant::now();
        let (small, large) = (make(&all, 1, start), make(&all, 5, start));
        assert_eq!(make(&all, 9, start), 0);
        let later = start + EVICTABLE_AFTER + Duration::from_secs(1);
        // Both are in use, so the smaller one is evicted, but only for a larger one.
        for id in [small, large] {
            assert!(rejection(all.begin(fields(id, 1), vec![], &[], later)).is_none());
        }
        assert_eq!(make(&all, 1, later), 0);
        let new = make(&all, 2, later);
        assert!(new != 0 && rejection(all.begin(fields(small, 2), vec![], &[], later)).is_some());
        // The large one has been unused for long enough.
        let last = later + EVICTABLE_AFTER + Duration::from_secs(1);
        assert!(rejection(all.begin(fields(new, 1), vec![], &[], last)).is_none());
        assert!(make(&all, 1, last) != 0 && all.len() == 2);
        assert!(rejection(all.begin(fields(large, 2), vec![], &[], last)).is_some());
        assert_eq!(sessions(0).create("user", false, vec![], start), 0);
    }

    #[test]
    fn a_full_request_closes_its_old_session() {
        let (all, now) = (sessions(10), Instant::now());
        let id = make(&all, 1, now);
        assert!(matches!(all.begin(fields(id, 0), vec![], &[], now), Context::Full { .. }));
        assert!(all.is_empty());
        let id = make(&all, 1, now);
        assert!(matches!(all.begin(fields(id, -1), vec![], &[], now), Context::Sessionless(_)));
        assert!(all.is_empty());
    }

    #[test]
    fn sessions_are_limited_by_their_partitions() {
        let (sessions, now) = (sessions(10), Instant::now());
        let first = make(&sessions, 600, now);
        assert_eq!(make(&sessions, 600, now), 0);

        let grown = sessions.begin(fields(first, 1), (600..1001).map(want).collect(), &[], now);
        assert!(matches!(grown, Context::Rejected(ResponseError::FetchSessionIdNotFound)));
        assert_ne!(make(&sessions, 1000, now), 0);
        assert_ne!(make(&sessions, 1000, now + 2 * EVICTABLE_AFTER), 0, "in place of an unused one");
    }
}
