//! Summarizes expired things, such as offsets or transactional ids, in one log line.

use std::fmt;

/// Expired things of one kind: their number, and the names of the first few.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expired {
    /// What they are and what has happened to them, without a number: "committed offsets expired".
    pub what: &'static str,
    pub count: usize,
    names: Vec<String>,
}

impl Expired {
    /// The most names that are listed.
    const NAMED: usize = 5;

    pub fn new(what: &'static str) -> Expired {
        Expired { what, count: 0, names: Vec::new() }
    }

    /// Clients choose many names, so control characters are escaped.
    pub fn add(&mut self, name: impl fmt::Display) {
        self.count += 1;
        if self.names.len() < Expired::NAMED {
            self.names.push(name.to_string().escape_debug().to_string());
        }
    }

    /// Adds to the entry of this kind in a list.
    pub fn add_to(list: &mut Vec<Expired>, what: &'static str, name: impl fmt::Display) {
        match list.iter_mut().find(|expired| expired.what == what) {
            Some(expired) => expired.add(name),
            None => {
                let mut expired = Expired::new(what);
                expired.add(name);
                list.push(expired);
            }
        }
    }
}

impl fmt::Display for Expired {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let more = if self.count > self.names.len() { ", …" } else { "" };
        write!(f, "{}: {} ({}{more})", self.what, self.count, self.names.join(", "))
    }
}

#[test]
fn a_few_are_named_and_all_are_counted() {
    let mut list = Vec::new();
    Expired::add_to(&mut list, "ids expired", "a\nb");
    assert_eq!(list[0].to_string(), "ids expired: 1 (a\\nb)");
    (0..9).for_each(|n| Expired::add_to(&mut list, "offsets expired", n));
    assert_eq!((list.len(), list[1].to_string()), (2, "offsets expired: 9 (0, 1, 2, 3, 4, …)".to_string()));
}
