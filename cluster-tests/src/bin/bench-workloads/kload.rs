//! The comparison with Kafka under one client: runs `scripts/compare-with-kafka.sh` and reads its results.

use std::collections::BTreeMap;
use std::error::Error;
use std::process::Command;

use imprint_cluster_tests::cluster;
use serde_json::Value;

use crate::report::{Point, Subject, shown, with_range};

/// The columns of kload's results.
pub const IMPRINT: &str = "Imprint";
pub const KAFKA: &str = "Kafka";

pub struct Results(Vec<Value>);

/// One figure's rounds, in ascending order.
pub struct Rounds(pub Vec<f64>);

impl Results {
    /// `against` is `kafka`, `none` or another binary. The nodes get the environment variables `settings`. `arguments` are kload's
    /// flags and workloads.
    pub fn measure(
        against: &str,
        settings: &[(&str, &str)],
        rounds: u32,
        arguments: &[&str],
    ) -> Result<Self, Box<dyn Error>> {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/compare-with-kafka.sh");
        let file = tempfile::NamedTempFile::new()?;
        let mut command = Command::new(script);
        command.envs(settings.iter().copied());
        command.env("AGAINST", against).arg(cluster::binary());
        command.args(["-rounds", &rounds.to_string(), "-json"]);
        let status = command.arg(file.path()).args(arguments).status()?;
        if !status.success() {
            return Err(format!("{script} ended with {status}").into());
        }
        let mut results: Value = serde_json::from_slice(&std::fs::read(file.path())?)?;
        Ok(Self(serde_json::from_value(results["rows"].take())?))
    }

    /// # Panics
    /// kload has no such figure.
    pub fn rounds(&self, workload: &str, figure: &str, column: &str) -> Rounds {
        let mut rows = self.0.iter();
        let row = rows.find(|row| row["workload"] == workload && row["figure"] == figure);
        let rounds = row.and_then(|row| row["cells"][column]["rounds"].as_array());
        let rounds = rounds.unwrap_or_else(|| panic!("no {column} of {figure:?} in {workload}"));
        let mut values: Vec<f64> = rounds.iter().filter_map(Value::as_f64).collect();
        values.sort_by(f64::total_cmp);
        Rounds(values)
    }

    /// The points of the workload `curve`, whose figures start with the offered rate.
    pub fn curves(&self) -> BTreeMap<Subject, Vec<Point>> {
        let rows = self.0.iter().filter(|row| row["workload"] == "curve");
        let offered = |row: &Value| {
            row["figure"]
                .as_str()?
                .strip_suffix(": p50 ms")?
                .parse()
                .ok()
        };
        let mut rates: Vec<u32> = rows.filter_map(offered).collect();
        rates.sort_unstable();
        let curve = |column| {
            let point = |rate| {
                let median = |figure| {
                    self.rounds("curve", &format!("{rate}: {figure}"), column)
                        .median()
                };
                Point {
                    messages_per_second: median("records/s"),
                    p50_ms: median("p50 ms"),
                    p99_ms: median("p99 ms"),
                }
            };
            rates.iter().map(point).collect()
        };
        BTreeMap::from([
            (Subject::Imprint, curve(IMPRINT)),
            (Subject::Kafka, curve(KAFKA)),
        ])
    }
}

impl Rounds {
    pub fn median(&self) -> f64 {
        crate::report::median(&self.0).expect("at least one round")
    }

    pub fn shown(&self) -> String {
        shown(self.median())
    }

    pub fn with_range(&self) -> String {
        with_range(&self.0)
    }
}
