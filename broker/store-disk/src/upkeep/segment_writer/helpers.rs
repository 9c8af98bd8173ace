//! Additional threads that write segments while the segment writer is behind.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, Builder};

/// A thread that runs what is sent to it, and ends when this is dropped.
type Helper = Sender<Box<dyn FnOnce() + Send>>;

/// The result of a job, and the helper that is free again.
type Done<T> = (thread::Result<T>, Option<Helper>);

/// Runs jobs with results of the type `T`. A thread is started when it is first needed, and ends when this is dropped.
pub(super) struct Helpers<T> {
    idle: Vec<Helper>,
    done: Sender<Done<T>>,
    results: Receiver<Done<T>>,
}

impl<T: Send + 'static> Helpers<T> {
    pub fn new() -> Helpers<T> {
        let (done, results) = channel();
        Helpers { idle: Vec::new(), done, results }
    }

    /// Starts a job on a thread of its own. If the process gets no more threads, this one runs it.
    pub fn start(&mut self, job: impl FnOnce() -> T + Send + 'static) {
        let Some(helper) = self.idle.pop().or_else(|| spawn_helper().ok()) else { return self.run_here(job) };
        let (done, returned) = (self.done.clone(), helper.clone());
        // A helper survives the panic of a job, so it is still there.
        let _ = helper.send(Box::new(move || {
            let _ = done.send((catch_unwind(AssertUnwindSafe(job)), Some(returned)));
        }));
    }

    /// Runs a job on this thread. Its result is returned like the others.
    pub fn run_here(&mut self, job: impl FnOnce() -> T) {
        let _ = self.done.send((Ok(job()), None));
    }

    /// Waits for the job that ends next. To be called once for each job.
    pub fn next_result(&mut self) -> T {
        let Ok((result, helper)) = self.results.recv() else {
            unreachable!("`self.done` keeps the channel open")
        };
        self.idle.extend(helper);
        result.unwrap_or_else(|panic| resume_unwind(panic))
    }
}

fn spawn_helper() -> io::Result<Helper> {
    let (helper, jobs): (Helper, _) = channel();
    Builder::new().name("segment-helper".to_string()).spawn(move || {
        for job in jobs {
            job();
        }
    })?;
    Ok(helper)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_job_holds_up_no_others_and_threads_are_kept() {
        let mut helpers = Helpers::new();
        let (finish, may_finish) = channel::<()>();
        helpers.start(move || {
            may_finish.recv().unwrap();
            thread::current().id()
        });

        let [first, second] = [(); 2].map(|()| {
            helpers.start(|| thread::current().id());
            helpers.next_result()
        });
        assert_eq!(first, second);

        finish.send(()).unwrap();
        assert_ne!(helpers.next_result(), first);
    }
}
