//! How the active controller resigns. Older versions of the broker cannot be handed the leadership, so it sends nothing for
//! a while, and the others elect another. It also sends nothing as long as the voters do not answer it in time.

use std::sync::{Mutex, MutexGuard};

use chronik_base_clock::steady_ms;
use chronik_base_threads::lock;
use chronik_logic_controller::Backoff;

use super::election::LEASE_MS;

/// How long the controller sends nothing: long enough for an election. The first message afterwards tells it who has won.
const SILENCE_MS: i64 = 3 * LEASE_MS as i64;

#[derive(Default)]
pub struct Resignation(Mutex<State>);

#[derive(Default)]
struct State {
    began_ms: Option<i64>,
    backoff: Backoff,
    is_cut_off: bool,
}

impl Resignation {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    /// Resigns, unless the last time was too recent. Returns whether it does.
    pub fn begin(&self) -> bool {
        let mut state = self.state();
        let now_ms = steady_ms();
        let is_due = state.backoff.is_over(now_ms);
        if is_due {
            state.backoff.begin(now_ms);
            state.began_ms = Some(now_ms);
        }
        is_due
    }

    pub fn is_silent(&self) -> bool {
        self.state().began_ms.is_some_and(|began_ms| steady_ms() - began_ms < SILENCE_MS)
    }

    /// Sets whether this member is a leader that no majority answers in time. Returns the previous value.
    pub fn set_cut_off(&self, is_cut_off: bool) -> bool {
        std::mem::replace(&mut self.state().is_cut_off, is_cut_off)
    }

    pub fn is_cut_off(&self) -> bool {
        self.state().is_cut_off
    }

    /// Whether other voters should go first in an election. As long as they cannot reach this voter, it cannot win anyway: it
    /// lacks the entries of its successor.
    pub fn is_recent(&self) -> bool {
        !self.state().backoff.is_over(steady_ms())
    }
}
