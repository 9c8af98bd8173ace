//! Edge-triggered `epoll`, and the counters behind `eventfd` and `timerfd`.

use std::collections::BTreeMap;

use super::threads::{self, ThreadId};
use super::{Errno, Event, Nanos, Object, World, world};

pub(super) const READABLE: u32 = libc::EPOLLIN as u32;
pub(super) const WRITABLE: u32 = libc::EPOLLOUT as u32;

/// The registration of an object: the `epoll` instance, and the token of its events.
pub(super) type Watch = Option<(usize, u64)>;

#[derive(Default)]
struct Epoll {
    /// Tokens are addresses, so the order of events must not depend on them.
    events: Vec<(u64, u32)>,
    waiter: Option<ThreadId>,
}

#[derive(Default)]
struct Counter {
    count: u64,
    watch: Watch,
    /// For a timer that is set.
    expiry: Option<(Nanos, u64)>,
}

#[derive(Default)]
pub(super) struct Polls {
    epolls: Vec<Epoll>,
    counters: BTreeMap<usize, Counter>,
}

impl World {
    pub(super) fn add_epoll(&mut self) -> i32 {
        self.polls.epolls.push(Epoll::default());
        self.add_descriptor(Object::Epoll(self.polls.epolls.len() - 1))
    }

    pub(super) fn add_counter(&mut self) -> i32 {
        let id = self.polls.counters.len();
        self.polls.counters.insert(id, Counter::default());
        self.add_descriptor(Object::Counter(id))
    }

    /// Registers an object with a token, or deregisters it.
    pub(super) fn watch(&mut self, epoll: i32, fd: i32, token: Option<u64>) -> Result<(), Errno> {
        let Object::Epoll(epoll) = self.object(epoll)? else { return Err(libc::EINVAL) };
        let watch = token.map(|token| (epoll, token));
        let (before, events) = match self.object(fd)? {
            Object::Socket(socket) => self.watch_socket(socket, watch),
            Object::Counter(id) => {
                let counter = self.counter(id);
                (std::mem::replace(&mut counter.watch, watch), if counter.count > 0 { READABLE } else { 0 })
            }
            Object::File(_) | Object::Epoll(_) => return Err(libc::EPERM),
        };
        if let Some((epoll, token)) = before {
            self.polls.epolls[epoll].events.retain(|(known, _)| *known != token);
        }
        self.notify(watch, events);
        Ok(())
    }

    pub(super) fn notify(&mut self, watch: Watch, events: u32) {
        let Some((epoll, token)) = watch.filter(|_| events != 0) else { return };
        let epoll = &mut self.polls.epolls[epoll];
        match epoll.events.iter_mut().find(|(known, _)| *known == token) {
            Some((_, known)) => *known |= events,
            None => epoll.events.push((token, events)),
        }
        if let Some(waiter) = epoll.waiter.take() {
            self.wake(waiter);
        }
    }

    fn counter(&mut self, id: usize) -> &mut Counter {
        self.polls.counters.entry(id).or_default()
    }

    /// Counts an expiry of a timer, or a write to an `eventfd`.
    pub(super) fn expire(&mut self, id: usize) {
        let counter = self.counter(id);
        counter.count += 1;
        let watch = counter.watch;
        self.notify(watch, READABLE);
    }

    pub(super) fn take_count(&mut self, id: usize) -> Result<u64, Errno> {
        Some(std::mem::take(&mut self.counter(id).count)).filter(|count| *count > 0).ok_or(libc::EAGAIN)
    }

    pub(super) fn set_timer(&mut self, fd: i32, after: Nanos) -> Result<(), Errno> {
        let Object::Counter(id) = self.object(fd)? else { return Err(libc::EINVAL) };
        let expiry = self.add_event(self.now + after, Event::Expire(id));
        let timer = self.counter(id);
        timer.count = 0;
        timer.expiry.replace(expiry).and_then(|earlier| self.events.remove(&earlier));
        Ok(())
    }
}

/// `epoll_wait`: at most `max` tokens with their events.
pub(super) fn wait(fd: i32, max: usize, timeout: Option<Nanos>) -> Result<Vec<(u64, u32)>, Errno> {
    let (epoll, until) = world(|world| match world.object(fd)? {
        Object::Epoll(epoll) => Ok((epoll, timeout.map(|timeout| world.now + timeout))),
        _ => Err(libc::EINVAL),
    })?;
    let is_idle = world(|world| {
        let me = world.running();
        world.polls.epolls[epoll].waiter = Some(me);
        world.polls.epolls[epoll].events.is_empty()
    });
    // Also without a timeout, so that a thread that is never idle lets others run.
    if is_idle {
        threads::wait(until);
    }
    world(|world| {
        let Epoll { events, waiter } = &mut world.polls.epolls[epoll];
        *waiter = None;
        Ok(events.drain(..max.min(events.len())).collect())
    })
}
