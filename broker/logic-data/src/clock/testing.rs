//! A clock for the tests of this crate and others.

use super::{Clock, Now, Span};

pub const HOUR: i64 = 3_600_000;
pub const DAY: i64 = 24 * HOUR;
pub const YEAR: i64 = 365 * DAY;
pub const BEGIN: i64 = 50 * YEAR;

/// A machine whose clock can step, with a broker that stores its spans every minute.
pub struct Machine {
    clock: Clock,
    pub clock_ms: i64,
    steady_ms: i64,
    stored: Vec<Span>,
}

impl Default for Machine {
    fn default() -> Machine {
        Machine::new()
    }
}

impl Machine {
    pub fn new() -> Machine {
        Machine {
            clock: Clock::start(Vec::new(), BEGIN, 0),
            clock_ms: BEGIN,
            steady_ms: 0,
            stored: Vec::new(),
        }
    }

    pub fn now(&mut self) -> Now {
        self.clock.now(self.clock_ms, self.steady_ms).0
    }

    pub fn run(&mut self, ms: i64) -> &mut Machine {
        self.now();
        self.clock_ms += ms;
        self.steady_ms += ms;
        self.stored = self.now().spans();
        self
    }

    /// The clock steps, or the machine is suspended.
    pub fn step(&mut self, ms: i64) -> &mut Machine {
        self.clock_ms += ms;
        self
    }

    /// The broker stops, and starts again when the clock shows `ms` more.
    pub fn restart(&mut self, ms: i64) -> &mut Machine {
        self.clock_ms += ms;
        self.steady_ms = 7;
        self.clock = Clock::start(self.stored.clone(), self.clock_ms, self.steady_ms);
        self
    }
}
