//! What the calls of a shard show and change.

use super::record::decode_key;
use super::{Call, Step};
use crate::coordinator::Subject;

impl Call {
    /// What this call shows, if it is a query.
    pub fn shown(&self) -> Option<Vec<Subject>> {
        match self {
            Call::Describe(id) => Some(vec![Subject::State(id.clone())]),
            Call::List { .. } => Some(vec![Subject::List]),
            _ => None,
        }
    }
}

impl Step {
    /// What its records change.
    pub fn changed(&self) -> Vec<Subject> {
        let ids = self.records.iter().filter_map(|record| decode_key(&record.key).ok());
        ids.flat_map(|id| [Subject::State(id), Subject::List]).collect()
    }
}
