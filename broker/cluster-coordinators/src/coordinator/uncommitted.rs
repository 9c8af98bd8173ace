//! The parts of a machine's state that are ahead of its committed records.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Mutex;

use chronik_base_threads::lock;
use chronik_logic_coordinators::coordinator::Subject;

/// The number of uncommitted changes of each subject that has any.
#[derive(Default)]
pub struct Uncommitted(Mutex<HashMap<Subject, usize>>);

impl Uncommitted {
    pub fn add(&self, changed: &[Subject]) {
        let mut counts = lock(&self.0);
        for subject in changed {
            *counts.entry(subject.clone()).or_default() += 1;
        }
    }

    pub fn remove(&self, committed: Vec<Subject>) {
        let mut counts = lock(&self.0);
        for subject in committed {
            if let Entry::Occupied(mut count) = counts.entry(subject) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
    }

    pub fn has_any(&self, subjects: &[Subject]) -> bool {
        let counts = lock(&self.0);
        subjects.iter().any(|subject| counts.contains_key(subject))
    }
}
