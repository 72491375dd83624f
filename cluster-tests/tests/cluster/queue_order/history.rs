//! Checks the order of jobs from the lines that their workers append to one file.
//!
//! A worker writes `got` after a delivery, and `done` before it sends the acceptance. So no outcome needs to be known: if the server
//! delivers a job only once the one before is accepted, a `done` of that one precedes every `got` of this one.
//!
//! A `done` does not count if its acceptance must have been refused, since the job went to another worker afterwards. The delivery
//! counts show that, where the order of the lines cannot: a slow worker may report an old delivery late.

use std::collections::BTreeMap;

/// A kill may tear a line, so each begins with a line break and ends with a semicolon.
pub fn line(event: &str, worker: &str, job: u64, deliveries: u32) -> String {
    format!("\n{event} {worker} {job} {deliveries};")
}

#[derive(Default, Clone)]
struct Job<'a> {
    /// The number of a line.
    first_got: Option<usize>,
    /// The highest delivery count, and its worker.
    last_holder: (u32, &'a str),
    /// The number of each such line, and its worker.
    done: Vec<(usize, &'a str)>,
}

/// The jobs that were lost, or delivered before the one before them with their key was finished.
pub fn violations(lines: &str, jobs: u64, key_of: impl Fn(u64) -> u64) -> Vec<String> {
    let mut all = vec![Job::default(); jobs as usize];
    let whole = lines.lines().filter_map(|line| line.strip_suffix(';'));
    for (at, line) in whole.enumerate() {
        let [event, worker, job, deliveries] = Vec::from_iter(line.split(' '))[..] else {
            panic!("{line}");
        };
        let job = &mut all[job.parse::<usize>().unwrap()];
        match event {
            "got" => {
                job.first_got.get_or_insert(at);
                job.last_holder = job.last_holder.max((deliveries.parse().unwrap(), worker));
            }
            "done" => job.done.push((at, worker)),
            _ => panic!("{line}"),
        }
    }
    let (mut latest, mut found) = (BTreeMap::new(), Vec::new());
    for (number, job) in (0..).zip(&all) {
        let mut done = job.done.iter();
        let finished = done.find(|(_, worker)| *worker == job.last_holder.1);
        if finished.is_none() {
            found.push(format!("job {number} is lost"));
        }
        if let Some((before, Some(&(finished, _)))) =
            latest.insert(key_of(number), (number, finished))
            && job.first_got.is_some_and(|got| got < finished)
        {
            found.push(format!("job {number} overtook job {before}"));
        }
    }
    found
}

#[test]
fn only_the_last_holder_finishes_a_job() {
    let check = |events: &str| {
        let lines = events.split(", ").map(|event| format!("\n{event};"));
        violations(&(String::from_iter(lines) + "\ngot x 1"), 2, |_| 0)
    };
    let (first, second) = ("got x 0 1, done x 0 1", "got z 1 1, done z 1 1");
    let again = "got y 0 2, done y 0 2";
    assert_eq!(check(&format!("{first}, {again}, {second}")), [""; 0]);
    assert_eq!(check(&format!("{again}, {second}, {first}")), [""; 0]);
    let overtaken = ["job 1 overtook job 0"];
    assert_eq!(check(&format!("{second}, {first}")), overtaken);
    assert_eq!(check(&format!("{first}, {second}, {again}")), overtaken);
    assert_eq!(check(&format!("got x 0 1, {second}")), ["job 0 is lost"]);
    assert_eq!(check(first), ["job 1 is lost"]);
}
