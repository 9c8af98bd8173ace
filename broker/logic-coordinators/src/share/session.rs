//! Share sessions: the partitions that each member fetches from a broker. A session ends with its connection.

use std::collections::{BTreeMap, BTreeSet};

use chronik_base_protocol::ids::TopicIdPartition;
use kafka_protocol::error::ResponseError;

/// The epoch of the request that opens a session.
pub const OPEN: i32 = 0;
/// The epoch of the request that closes it.
pub const CLOSE: i32 = -1;

/// The group and member that a session belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionKey {
    pub group: String,
    pub member: String,
}

#[derive(Debug)]
pub struct Session {
    connection: u64,
    /// The epoch that the next request must have.
    epoch: i32,
    pub partitions: BTreeSet<TopicIdPartition>,
    /// The index of the partition that the next fetch tries first, modulo their number.
    turn: usize,
}

impl Session {
    /// The partitions in the order in which the next fetch tries them, so that none with a backlog starves the others.
    pub fn in_turn(&self) -> Vec<TopicIdPartition> {
        let mut all: Vec<_> = self.partitions.iter().copied().collect();
        all.rotate_left(self.turn.checked_rem(self.partitions.len()).unwrap_or(0));
        all
    }
}

/// All sessions of a broker.
#[derive(Debug, Default)]
pub struct Sessions(BTreeMap<SessionKey, Session>);

impl Sessions {
    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn is_open(&self, key: &SessionKey) -> bool {
        self.0.contains_key(key)
    }

    pub fn has_other_connection(&self, key: &SessionKey, connection: u64) -> bool {
        self.0.get(key).is_some_and(|session| session.connection != connection)
    }

    /// The next fetch begins behind this partition, which was the first to deliver.
    pub fn delivered(&mut self, key: &SessionKey, first: TopicIdPartition) {
        if let Some(session) = self.0.get_mut(key) {
            session.turn = session.partitions.range(..=first).count();
        }
    }

    /// Opens a session without partitions, which replaces the member's last one.
    ///
    /// # Errors
    /// If there are `max` others.
    pub fn open(
        &mut self,
        key: &SessionKey,
        connection: u64,
        max: usize,
    ) -> Result<&mut Session, ResponseError> {
        self.0.remove(key);
        if self.0.len() >= max {
            return Err(ResponseError::ShareSessionLimitReached);
        }
        // Members that fetch only once must not all begin with the same partition.
        let turn = crc32c::crc32c(key.member.as_bytes()) as usize;
        Ok(self.0.entry(key.clone()).or_insert(Session {
            connection,
            epoch: 1,
            partitions: BTreeSet::new(),
            turn,
        }))
    }

    /// The session for a later request than the first.
    ///
    /// # Errors
    /// If there is none, or it expects another epoch.
    pub fn next(&mut self, key: &SessionKey, epoch: i32) -> Result<&mut Session, ResponseError> {
        if epoch == OPEN {
            return Err(ResponseError::InvalidShareSessionEpoch);
        }
        let session = self.0.get_mut(key).ok_or(ResponseError::ShareSessionNotFound)?;
        if epoch != CLOSE && epoch != session.epoch {
            return Err(ResponseError::InvalidShareSessionEpoch);
        }
        session.epoch = session.epoch.checked_add(1).unwrap_or(1);
        Ok(session)
    }

    pub fn close(&mut self, key: &SessionKey) {
        self.0.remove(key);
    }

    /// Closes the sessions of a connection, and returns their keys.
    pub fn disconnect(&mut self, connection: u64) -> Vec<SessionKey> {
        self.0.extract_if(.., |_, session| session.connection == connection).map(|(key, _)| key).collect()
    }
}
