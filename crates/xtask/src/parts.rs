//! Runs the parts of a sweep or a check, several at a time where they allow it.
use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::Result;

/// What passes or fails as a whole.
pub struct Part {
    pub name: String,
    /// How many parts with this same number may run at a time.
    pub jobs: usize,
    /// Whether it searches for the time of `--hours`. Such a search includes the usual one.
    pub is_timed: bool,
    run: Box<dyn FnMut() -> Result<Step> + Send>,
    took: Duration,
}

pub enum Step {
    /// With a remark for the output.
    Passed(String),
    /// The part continues after the other waiting parts have had a turn.
    Unfinished,
}

impl Part {
    pub fn new(name: &str, mut run: impl FnMut() -> Result + Send + 'static) -> Self {
        Self::in_steps(name, 1, move || run().map(|()| Step::Passed(String::new())))
    }

    pub fn in_steps(name: &str, jobs: usize, run: impl FnMut() -> Result<Step> + Send + 'static) -> Self {
        Self {
            name: name.to_owned(),
            jobs,
            is_timed: false,
            run: Box::new(run),
            took: Duration::ZERO,
        }
    }

    pub fn timed(mut self) -> Self {
        self.is_timed = true;
        self
    }
}

#[derive(Default)]
pub struct Tally {
    pub passed: usize,
    pub failed: Vec<String>,
    /// The parts that had no result at the deadline.
    pub left: Vec<String>,
}

impl Tally {
    pub fn check(&self) -> Result {
        let (failed, all) = (self.failed.len(), self.failed.len() + self.passed);
        match failed {
            0 => Ok(()),
            _ => Err(format!("{failed} of {all} parts failed: {}", self.failed.join(", ")).into()),
        }
    }
}

/// Starts no step after the deadline. `record` gets each part's name and whether it passed; only its errors are returned.
pub fn run(
    mut parts: Vec<Part>,
    deadline: Option<Instant>,
    record: impl Fn(&str, bool) -> Result + Sync,
) -> Result<Tally> {
    let tally = Mutex::new(Tally::default());
    let count = || tally.lock().expect("no thread panics");
    while let Some(jobs) = parts.iter().map(|part| part.jobs).max() {
        let queue = Mutex::new(VecDeque::from_iter(parts.extract_if(.., |part| part.jobs == jobs)));
        let waiting = || queue.lock().expect("no thread panics");
        let next = || waiting().pop_front_if(|_| deadline.is_none_or(|deadline| Instant::now() < deadline));
        let work = || -> Result {
            while let Some(mut part) = next() {
                if part.took.is_zero() {
                    println!("-- {}", part.name);
                }
                let began = Instant::now();
                let outcome = (part.run)();
                part.took += began.elapsed();
                match outcome {
                    Ok(Step::Unfinished) => waiting().push_back(part),
                    Ok(Step::Passed(remark)) => {
                        record(&part.name, true)?;
                        println!("ok      {} ({} s){remark}", part.name, part.took.as_secs());
                        count().passed += 1;
                    }
                    Err(error) => {
                        println!("FAILED  {}: {error}", part.name);
                        record(&part.name, false)?;
                        count().failed.push(part.name);
                    }
                }
            }
            Ok(())
        };
        std::thread::scope(|scope| {
            let threads = Vec::from_iter((0..jobs).map(|_| scope.spawn(work)));
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().expect("no thread panics"))
        })?;
        count().left.extend(waiting().drain(..).map(|part| part.name));
    }
    Ok(tally.into_inner().expect("no thread panics"))
}

pub fn run_unrecorded(parts: Vec<Part>, deadline: Option<Instant>) -> Result<Tally> {
    run(parts, deadline, |_, _| Ok(()))
}
