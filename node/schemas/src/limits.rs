//! The bounds on schemas, records and the work on them.

use crate::mismatch::Mismatch;
use serde::Serialize;
use serde_json::ser::{CompactFormatter, Formatter};
use std::io::{self, Write};

pub const MAX_SCHEMA_BYTES: usize = 1 << 20;
/// Limit on the total size of a schema's direct and indirect references.
pub const MAX_CLOSURE_BYTES: usize = 4 << 20;
pub const MAX_REFERENCES: usize = 200;
/// Limit on a record to decode, and on JSON to encode.
pub const MAX_RECORD_BYTES: usize = 2 << 20;
const MAX_OUTPUT_BYTES: usize = 16 << 20;
/// Limit on a namespace, package or type name, which libraries copy for each name within it.
pub(crate) const MAX_NAME_BYTES: usize = 255;
/// Limit on a record's nesting.
pub(crate) const MAX_DEPTH: usize = 100;
/// Limit on a check's recursion, which then fits a stack of 2 MiB without optimisation.
const MAX_CALL_DEPTH: u32 = 150;
const MAX_STEPS: u64 = 5_000_000;
/// Enough for a record of [`MAX_RECORD_BYTES`] with a nullable value in every two bytes.
const MAX_RECORD_STEPS: u64 = 40_000_000;
/// A double holds every integer below this.
pub(crate) const EXACT_INTEGERS: f64 = (1_u64 << 53) as f64;
const MAX_PROBLEM_CHARS: usize = 600;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    TooLarge(String),
    #[error("invalid schema: {0}")]
    Schema(String),
    #[error("{0}")]
    Record(String),
}

pub(crate) fn check_sizes(
    text: &str,
    dependencies: impl ExactSizeIterator<Item = usize>,
) -> Result<(), Error> {
    let sizes = [
        (text.len(), MAX_SCHEMA_BYTES, "bytes"),
        (dependencies.len(), MAX_REFERENCES, "references"),
        (
            dependencies.sum(),
            MAX_CLOSURE_BYTES,
            "bytes in its references",
        ),
    ];
    match sizes.into_iter().find(|(size, limit, _)| size > limit) {
        Some((size, limit, what)) => Err(Error::TooLarge(format!(
            "the schema has {size} {what}; the limit is {limit}"
        ))),
        None => Ok(()),
    }
}

pub(crate) fn check_record(bytes: usize) -> Result<(), Error> {
    match bytes > MAX_RECORD_BYTES {
        true => Err(Error::TooLarge(format!(
            "the record has {bytes} bytes; the limit for converting one is {MAX_RECORD_BYTES}"
        ))),
        false => Ok(()),
    }
}

/// Truncates an error message, since libraries quote their input.
pub(crate) fn shortened(mut problem: String) -> String {
    if let Some((end, _)) = problem.char_indices().nth(MAX_PROBLEM_CHARS) {
        problem.replace_range(end.., "…");
    }
    problem
}

/// The work that is left for one request's checks.
#[derive(Debug)]
pub struct Budget {
    limit: u64,
    steps: u64,
    depth: u32,
}

impl Default for Budget {
    fn default() -> Self {
        Self {
            limit: MAX_STEPS,
            steps: MAX_STEPS,
            depth: 0,
        }
    }
}

impl Budget {
    pub(crate) fn for_record() -> Self {
        Self {
            limit: MAX_RECORD_STEPS,
            steps: MAX_RECORD_STEPS,
            depth: 0,
        }
    }

    pub(crate) fn spend(&mut self, steps: usize) -> Result<(), Mismatch> {
        self.steps = self.steps.saturating_sub(steps as u64);
        match self.steps {
            0 => Err(Mismatch::undecided(
                "TOO_COMPLEX",
                format!("the check takes more than {} steps", self.limit),
            )),
            _ => Ok(()),
        }
    }

    /// Begins a recursive call, which must end with [`Budget::leave`].
    pub(crate) fn enter(&mut self) -> Result<(), Mismatch> {
        self.spend(10)?;
        if self.depth == MAX_CALL_DEPTH {
            return Err(Mismatch::undecided(
                "TOO_COMPLEX",
                format!("the check nests deeper than {MAX_CALL_DEPTH} levels"),
            ));
        }
        self.depth += 1;
        Ok(())
    }

    pub(crate) fn leave(&mut self) {
        self.depth -= 1;
    }
}

/// Compact JSON, unless it is too deep or too long.
pub(crate) fn to_json(
    write: impl FnOnce(
        &mut serde_json::Serializer<&mut BoundedOutput, DepthLimiter>,
    ) -> serde_json::Result<()>,
) -> Result<String, String> {
    let mut output = BoundedOutput(Vec::new());
    write(&mut serde_json::Serializer::with_formatter(
        &mut output,
        DepthLimiter(0),
    ))
    .map_err(|error| error.to_string())?;
    output.into_text()
}

/// The start of a value's JSON, for an error.
pub(crate) fn excerpt(value: &impl Serialize) -> String {
    let mut start = [0; 60];
    let mut rest = &mut start[..];
    let is_cut = serde_json::to_writer(&mut rest, value).is_err();
    let unused = rest.len();
    format!(
        "{}{}",
        String::from_utf8_lossy(&start[..start.len() - unused]),
        if is_cut { "…" } else { "" }
    )
}

#[derive(Default)]
pub(crate) struct BoundedOutput(Vec<u8>);

impl BoundedOutput {
    pub fn into_text(self) -> Result<String, String> {
        String::from_utf8(self.0).map_err(|error| error.to_string())
    }
}

impl Write for BoundedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.len() + bytes.len() > MAX_OUTPUT_BYTES {
            true => Err(io::Error::other(format!(
                "its JSON exceeds {MAX_OUTPUT_BYTES} bytes"
            ))),
            false => self.0.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Counts open objects. Protobuf's `Any` is decoded while it is written, and can nest without limit.
pub(crate) struct DepthLimiter(usize);

impl Formatter for DepthLimiter {
    fn begin_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.0 += 1;
        match self.0 > MAX_DEPTH {
            true => Err(io::Error::other(format!(
                "it nests deeper than {MAX_DEPTH} levels"
            ))),
            false => CompactFormatter.begin_object(writer),
        }
    }

    fn end_object<W: ?Sized + Write>(&mut self, writer: &mut W) -> io::Result<()> {
        self.0 -= 1;
        CompactFormatter.end_object(writer)
    }
}
