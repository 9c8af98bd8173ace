//! The rounds of a benchmark, in each of which all servers get the same load in turn.

use std::fmt;

/// How many rounds there are.
#[derive(Debug, Clone, Copy)]
pub struct Rounds {
    /// Those at the start, which warm the servers up and are not counted.
    pub warm_up: usize,
    pub counted: usize,
}

/// One of them.
#[derive(Debug, Clone, Copy)]
pub struct Round {
    /// From 1 on, with the warm-up.
    pub number: usize,
    of: Rounds,
}

impl Rounds {
    /// One round to warm up, and `counted` more.
    pub fn after_warm_up(counted: usize) -> Rounds {
        Rounds { warm_up: 1, counted }
    }

    pub fn iter(self) -> impl Iterator<Item = Round> {
        (1..=self.warm_up + self.counted).map(move |number| Round { number, of: self })
    }
}

impl Round {
    pub fn is_counted(self) -> bool {
        self.number > self.of.warm_up
    }

    /// Reverses the runs of every other round, because a result depends on what ran before it.
    pub fn order<T>(self, runs: impl IntoIterator<Item = T>) -> Vec<T> {
        let mut runs: Vec<T> = runs.into_iter().collect();
        if self.number.is_multiple_of(2) {
            runs.reverse();
        }
        runs
    }
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_counted() {
            write!(f, "round {}/{}", self.number - self.of.warm_up, self.of.counted)
        } else {
            write!(f, "warm-up {}/{}", self.number, self.of.warm_up)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_alternates_and_the_warm_up_is_not_counted() {
        let rounds = Rounds::after_warm_up(2).iter();
        let seen: Vec<_> = rounds.map(|round| format!("{round} {:?}", round.order([1, 2]))).collect();
        assert_eq!(seen, ["warm-up 1/1 [1, 2]", "round 1/2 [2, 1]", "round 2/2 [1, 2]"]);
    }
}
