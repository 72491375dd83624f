//! Simulated time for jobs that block. Each has a thread, but only one runs at a time, so a test always takes the same course.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use imprint_raft::disk::Offload;
use imprint_raft::seams::Clock;
use parking_lot::Mutex;

type Job = Box<dyn FnOnce() + Send>;

/// A clock and an offload. Outside of [`Timeline::run_for`], jobs run inline and take no time.
#[derive(Clone, Default)]
pub struct Timeline(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    now_us: u64,
    /// By their time, and then in order of arrival.
    events: BTreeMap<(u64, u64), Event>,
    events_added: u64,
    /// Set while time runs. A job reports here that it has ended or sleeps.
    yielded: Option<Sender<std::thread::Result<()>>>,
}

enum Event {
    Call(Job),
    Start(Job),
    Wake(Sender<()>),
}

impl Timeline {
    pub fn now(&self) -> u64 {
        self.0.lock().now_us
    }

    /// Schedules a call, which must not sleep.
    pub fn after(&self, micros: u64, call: impl FnOnce() + Send + 'static) {
        self.add(micros, Event::Call(Box::new(call)));
    }

    /// Blocks the calling job.
    pub fn sleep(&self, micros: u64) {
        let Some(yielded) = self.0.lock().yielded.clone() else {
            return;
        };
        let (wake, woken) = channel();
        self.add(micros, Event::Wake(wake));
        yielded.send(Ok(())).expect("time runs");
        woken.recv().expect("this job keeps the timeline");
    }

    pub fn is_running(&self) -> bool {
        self.0.lock().yielded.is_some()
    }

    pub fn run_for(&self, micros: u64) {
        let (end, (yielded, yields)) = (self.now() + micros, channel());
        self.0.lock().yielded = Some(yielded);
        while let Some(event) = self.next_before(end) {
            match event {
                Event::Call(call) => {
                    call();
                    continue;
                }
                Event::Start(job) => self.start(job),
                Event::Wake(wake) => wake.send(()).expect("the job sleeps"),
            }
            let ended = yields.recv_timeout(Duration::from_secs(60));
            if let Err(panic) = ended.expect("no job waits for a lock that a sleeping one holds") {
                resume_unwind(panic);
            }
        }
        let mut state = self.0.lock();
        (state.now_us, state.yielded) = (end, None);
    }

    fn start(&self, job: Job) {
        let time = self.clone();
        std::thread::spawn(move || {
            let ended = catch_unwind(AssertUnwindSafe(job));
            let yielded = time.0.lock().yielded.clone();
            yielded.expect("time runs").send(ended).expect("time runs");
        });
    }

    fn add(&self, micros: u64, event: Event) {
        let mut state = self.0.lock();
        state.events_added += 1;
        let key = (state.now_us + micros, state.events_added);
        state.events.insert(key, event);
    }

    fn next_before(&self, end: u64) -> Option<Event> {
        let mut state = self.0.lock();
        let next = state.events.first_entry().filter(|next| next.key().0 < end);
        let ((time, _), event) = next?.remove_entry();
        state.now_us = time;
        Some(event)
    }
}

impl Offload for Timeline {
    fn run(&self, job: Job) {
        match self.is_running() {
            true => self.add(0, Event::Start(job)),
            false => job(),
        }
    }

    fn pause(&self, time: Duration) {
        self.sleep(time.as_micros() as u64);
    }
}

impl Clock for Timeline {
    fn now_micros(&self) -> u64 {
        1_000_000 + self.now()
    }
}

impl fmt::Debug for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Timeline at {} µs", self.now())
    }
}
