//! From a request's acknowledgement batches to ranges of one kind each.

use super::{PartitionId, Refusal};
use crate::queues::{Ack, AckKind};
use imprint_proto::kafka::requests::MAX_ELEMENTS;
use std::collections::BTreeMap;

/// A fault spoils only its own partition.
pub(super) type Acks = BTreeMap<PartitionId, Result<Vec<Ack>, Refusal>>;

pub(super) struct Parser {
    pub parsed: Acks,
    may_renew: bool,
    /// In the whole request. A range takes much more memory than the byte that it may come from.
    ranges: usize,
}

impl Parser {
    pub fn new(may_renew: bool) -> Self {
        Self {
            parsed: Acks::new(),
            may_renew,
            ranges: 0,
        }
    }

    /// Adds a batch, which has one type for all its offsets or one for each.
    pub fn add(&mut self, partition: PartitionId, offsets: (i64, i64), types: &[i8]) {
        let acks = self.parsed.remove(&partition).unwrap_or(Ok(Vec::new()));
        let acks = acks.and_then(|mut acks| {
            let added = self.append(&mut acks, offsets, types);
            added.map(|()| acks).map_err(Refusal::invalid)
        });
        self.parsed.insert(partition, acks);
    }

    fn append(
        &mut self,
        acks: &mut Vec<Ack>,
        (first, last): (i64, i64),
        types: &[i8],
    ) -> Result<(), String> {
        let floor = acks.last().map_or(0, |ack| ack.offsets.end);
        if first < 0 || last < first || (first as u64) < floor {
            return Err(format!(
                "the offsets {first} to {last} must ascend, from {floor} or later"
            ));
        }
        let (mut start, count) = (first as u64, (last - first) as u64 + 1);
        let offsets_per_type = match types.len() as u64 {
            1 => count,
            given if given == count => 1,
            given => return Err(format!("{given} acknowledge types for {count} offsets")),
        };
        for run in types.chunk_by(i8::eq) {
            self.ranges += 1;
            if self.ranges > MAX_ELEMENTS {
                return Err(format!(
                    "the request acknowledges more than {MAX_ELEMENTS} ranges"
                ));
            }
            let offsets = start..start + run.len() as u64 * offsets_per_type;
            start = offsets.end;
            let kind = self.kind(run[0])?;
            acks.push(Ack { offsets, kind });
        }
        Ok(())
    }

    fn kind(&self, code: i8) -> Result<AckKind, String> {
        match code {
            0 => Ok(AckKind::Gap),
            1 => Ok(AckKind::Accept),
            2 => Ok(AckKind::Release),
            3 => Ok(AckKind::Reject),
            4 if self.may_renew => Ok(AckKind::Renew),
            _ => Err(format!(
                "the acknowledge type is {code}, and must be 0 to 3, or 4 with IsRenewAck"
            )),
        }
    }
}
