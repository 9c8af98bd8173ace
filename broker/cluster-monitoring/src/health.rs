//! The broker's health: whether it has failed, and which conditions are still to be met before it is ready.

use std::collections::BTreeMap;
use std::sync::Mutex;

use chronik_base_threads::lock;

/// Set by the parts of the broker, read by `/livez` and `/readyz`.
#[derive(Debug)]
pub struct Health {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Why the broker has failed; set once.
    failed: Option<String>,
    conditions: BTreeMap<&'static str, Result<(), String>>,
}

impl Health {
    /// The conditions that every broker must meet to be ready. Their names appear in `/readyz`.
    pub const CONDITIONS: [&'static str; 5] =
        ["log-recovered", "metadata-caught-up", "registered", "unfenced", "listening"];

    /// Not ready: none of [`Health::CONDITIONS`] is met yet.
    pub fn new() -> Health {
        let conditions = Self::CONDITIONS.map(|name| (name, Err("not yet".to_string())));
        Health { state: Mutex::new(State { failed: None, conditions: conditions.into() }) }
    }

    /// Marks a condition as met.
    pub fn met(&self, condition: &'static str) {
        lock(&self.state).conditions.insert(condition, Ok(()));
    }

    /// Marks a condition as not met, for this reason.
    pub fn unmet(&self, condition: &'static str, why: impl Into<String>) {
        lock(&self.state).conditions.insert(condition, Err(why.into()));
    }

    /// Marks the broker as failed. Only the first reason is kept.
    pub fn fail(&self, why: impl Into<String>) {
        lock(&self.state).failed.get_or_insert(why.into());
    }

    /// Why the broker has failed, if it has.
    pub fn failure(&self) -> Option<String> {
        lock(&self.state).failed.clone()
    }

    /// The conditions that are not met, one per line; empty when the broker is ready.
    pub fn waiting_for(&self) -> Vec<String> {
        let state = lock(&self.state);
        let unmet = state.conditions.iter();
        let unmet = unmet.filter_map(|(name, met)| Some(format!("{name}: {}", met.as_ref().err()?)));
        state.failed.iter().map(|why| format!("failed: {why}")).chain(unmet).collect()
    }
}

impl Default for Health {
    fn default() -> Health {
        Health::new()
    }
}
