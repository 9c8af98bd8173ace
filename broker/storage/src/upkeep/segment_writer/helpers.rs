//! Additional threads that write segments while the segment writer is behind.

use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::Builder;

type Job = Box<dyn FnOnce() + Send>;

/// A thread is started when it is first needed, and ends when this is dropped.
#[derive(Default)]
pub(super) struct Helpers(Vec<Sender<Job>>);

impl Helpers {
    /// Runs the jobs at the same time, and returns their results in order. This thread runs the last one, and those for which the
    /// process gets no more threads.
    pub fn run<T, F>(&mut self, mut jobs: Vec<F>) -> Vec<io::Result<T>>
    where
        T: Send + 'static,
        F: FnOnce() -> io::Result<T> + Send + 'static,
    {
        while self.0.len() + 1 < jobs.len()
            && let Ok(helper) = start()
        {
            self.0.push(helper);
        }

        let own = jobs.split_off(self.0.len().min(jobs.len().saturating_sub(1)));
        let send = |(job, helper): (F, &Sender<Job>)| {
            let (done, result) = channel();
            // If the helper has panicked, the job is dropped, and the receiver notices.
            let _ = helper.send(Box::new(move || _ = done.send(job())));
            result
        };
        let sent: Vec<Receiver<io::Result<T>>> = jobs.into_iter().zip(&self.0).map(send).collect();

        let own: Vec<io::Result<T>> = own.into_iter().map(|job| job()).collect();
        let receive = |result: Receiver<_>| {
            result.recv().unwrap_or_else(|_| Err(io::Error::other("a thread panicked")))
        };
        sent.into_iter().map(receive).chain(own).collect()
    }
}

fn start() -> io::Result<Sender<Job>> {
    let (helper, jobs) = channel::<Job>();
    Builder::new().name("segment-helper".to_string()).spawn(move || {
        for job in jobs {
            job();
        }
    })?;
    Ok(helper)
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier};

    use super::*;

    #[test]
    fn jobs_run_at_the_same_time_on_threads_that_are_kept() {
        let mut helpers = Helpers::default();
        let mut run = || {
            let all_run = Arc::new(Barrier::new(3));
            let job = |n| {
                let all_run = all_run.clone();
                move || {
                    all_run.wait();
                    Ok((n, std::thread::current().id()))
                }
            };
            helpers.run((0..3).map(job).collect()).into_iter().map(Result::unwrap).collect::<Vec<_>>()
        };
        let first = run();
        assert_eq!(first.iter().map(|(n, _)| *n).collect::<Vec<_>>(), [0, 1, 2]);
        assert_eq!(run(), first);
    }
}
