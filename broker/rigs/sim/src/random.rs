//! Choices by the seed.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::os::world;

pub fn one_in(n: u64) -> bool {
    world(|world| world.random.one_in(n))
}

/// Like [`one_in`], but all later choices stay as they would be without it. Two calls in a row are not independent.
pub fn one_in_aside(n: u64) -> bool {
    world(|world| world.random.fork(1).one_in(n))
}

pub fn number(range: RangeInclusive<u64>) -> u64 {
    world(|world| world.random.between(*range.start(), *range.end()))
}

/// `None` if there is nothing to choose from.
pub fn pick<T>(choices: impl IntoIterator<Item = T>) -> Option<T> {
    let mut choices: Vec<T> = choices.into_iter().collect();
    let last = choices.len().checked_sub(1)?;
    Some(choices.swap_remove(number(0..=last as u64) as usize))
}

pub async fn pause(ms: RangeInclusive<u64>) {
    tokio::time::sleep(Duration::from_millis(number(ms))).await;
}
