//! Logs denials, each once a minute. Clients choose the names, so the number and the length of the lines are limited.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use chronik_core::security::acl::{Operation, Resource, Subject};

use crate::api;

const WINDOW: Duration = Duration::from_secs(60);
const LINES_MAX: usize = 100;
const NAME_CHARS_MAX: usize = 256;

/// The denials that were logged lately.
#[derive(Default)]
pub struct Denials(Mutex<Window>);

#[derive(Default)]
struct Window {
    began: Option<Instant>,
    lines: HashSet<String>,
}

impl Window {
    /// The line, if it is to be logged.
    fn admit(&mut self, now: Instant, line: impl FnOnce() -> String) -> Option<String> {
        if self.began.is_none_or(|began| now - began >= WINDOW) {
            *self = Window { began: Some(now), lines: HashSet::new() };
        }
        let mut line =
            (self.lines.len() < LINES_MAX).then(line).filter(|line| self.lines.insert(line.clone()))?;
        if self.lines.len() == LINES_MAX {
            line.push_str("; further denials of this minute are only counted");
        }
        Some(line)
    }
}

impl Denials {
    pub(super) fn log(&self, subject: &Subject, api_key: i16, operation: Operation, resource: Resource<'_>) {
        let line = || {
            let short = |text: &str| text.chars().take(NAME_CHARS_MAX).collect::<String>();
            let (resource_type, name) = resource.type_and_name();
            let (name, principal, address) = (short(name), short(&subject.principal), subject.address);
            let api = api::find(api_key).map_or("", |api| api::name(api.key));
            format!(
                "denied {operation:?} on {resource_type:?} {name:?} to {principal:?} from {address} in {api}"
            )
        };
        let line = self.0.lock().unwrap_or_else(PoisonError::into_inner).admit(Instant::now(), line);
        if let Some(line) = line {
            tracing::info!("{line}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_logged_once_a_minute_and_limited() {
        let (mut window, start) = (Window::default(), Instant::now());
        for now in [start, start + WINDOW] {
            let lines: Vec<_> = (0..1000).filter_map(|n| window.admit(now, || (n / 2).to_string())).collect();
            assert_eq!(lines[..3], ["0", "1", "2"]);
            assert!(lines.len() == LINES_MAX && lines[LINES_MAX - 1].ends_with("only counted"));
        }
    }
}
