//! Which cluster owns the objects in the bucket, and their move to another URL.
//!
//! A copy of a cluster has this state as it was at the time of the copy. So each claim is recorded here before it is put into the
//! bucket, and a claim in the bucket that is not recorded here is another cluster's. See [`crate::tiering::ownership`].

use super::{ControllerState, mutation::Mutation};
use crate::{
    failure::{Failure, Reason},
    version::BUCKET_CUSTODY,
};
use bytes::Bytes;
use imprint_proto::envelope;
use std::sync::Arc;

/// Each claim follows a listing of the others, so a foreign one is found long before its number is this old.
const KEPT_CLAIMS: usize = 64;

envelope! {
    /// A section of the controller's state.
    #[derive(Debug, Clone, Default, PartialEq)]
    pub struct CustodyRecord: version 0, compat 0 {
        /// Claims are numbered from 1, over all prefixes.
        claim_count: u64,
        /// The random tags of the newest claims, oldest first.
        claim_tags: Vec<u64>,
        /// The prefix under which a claim has been seen at the current URL.
        claimed_prefix: String,
        /// The prefix that was paused for a second owner, and what showed it.
        second_owner: Option<(String, String)>,
        moving: Option<StartMove>,
        /// Why the current or the last move has not happened.
        move_problem: String,
    }
}

impl CustodyRecord {
    pub fn has_made(&self, number: u64, tag: u64) -> bool {
        self.claim_count.checked_sub(number).is_some_and(|age| {
            let known = self.claim_tags.iter().rev().nth(age as usize);
            known.is_none_or(|known| *known == tag)
        })
    }
}

impl ControllerState {
    /// What showed that another cluster uses the current prefix.
    pub fn second_owner(&self) -> Option<&str> {
        let (prefix, sign) = self.sections.custody.second_owner.as_ref()?;
        (*prefix == self.sections.tiering.prefix).then_some(sign)
    }
}

envelope! {
    /// The reply is the claim's number.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ClaimPrefix: version 0, compat 0 {
        url: String,
        prefix: String,
        tag: u64,
        /// Whether the proposer has seen an earlier claim in the bucket.
        saw_claim: bool,
    }
}

impl Mutation for ClaimPrefix {
    const KIND: u32 = 143;
    const FEATURE: &'static str = BUCKET_CUSTODY;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let tiering = &state.sections.tiering;
        let custody = Arc::make_mut(&mut state.sections.custody);
        let is_current = tiering.url == Some(self.url) && tiering.prefix == self.prefix;
        if !is_current || tiering.is_paused || custody.moving.is_some() {
            let message = "tiered storage has just been paused, resumed or moved";
            return Err(Failure::new(Reason::NotReady, message));
        }
        if self.saw_claim {
            custody.claimed_prefix = self.prefix;
        }
        if custody.claim_tags.len() == KEPT_CLAIMS {
            custody.claim_tags.remove(0);
        }
        custody.claim_tags.push(self.tag);
        custody.claim_count += 1;
        Ok(Bytes::copy_from_slice(&custody.claim_count.to_be_bytes()))
    }
}

envelope! {
    /// Pauses uploads and deletes, like [`super::tiering::PauseTiering`].
    #[derive(Debug, Clone, PartialEq)]
    pub struct NoteSecondOwner: version 0, compat 0 {
        prefix: String,
        sign: String,
    }
}

impl Mutation for NoteSecondOwner {
    const KIND: u32 = 144;
    const FEATURE: &'static str = BUCKET_CUSTODY;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let tiering = Arc::make_mut(&mut state.sections.tiering);
        if tiering.prefix == self.prefix && !tiering.is_paused {
            tiering.is_paused = true;
            Arc::make_mut(&mut state.sections.custody).second_owner =
                Some((self.prefix, self.sign));
        }
        Ok(Bytes::new())
    }
}

envelope! {
    /// Holds uploads and deletes while the objects are verified at `url`. It replaces an earlier move.
    #[derive(Debug, Clone, PartialEq)]
    pub struct StartMove: version 0, compat 0 {
        id: u64,
        url: String,
        /// Whether a mismatch is verified again, instead of ending the move.
        waits: bool,
    }
}

impl Mutation for StartMove {
    const KIND: u32 = 145;
    const FEATURE: &'static str = BUCKET_CUSTODY;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let custody = Arc::make_mut(&mut state.sections.custody);
        // A repeat may come after the move has ended.
        if state.sections.tiering.url.as_ref() != Some(&self.url) {
            (custody.moving, custody.move_problem) = (Some(self), String::new());
        }
        Ok(Bytes::new())
    }
}

envelope! {
    /// Without a problem, the URL changes.
    #[derive(Debug, Clone, PartialEq)]
    pub struct ReportMove: version 0, compat 0 {
        id: u64,
        problem: Option<String>,
        /// Whether the problem ends the move.
        gives_up: bool,
    }
}

impl Mutation for ReportMove {
    const KIND: u32 = 146;
    const FEATURE: &'static str = BUCKET_CUSTODY;

    fn apply(self, state: &mut ControllerState) -> Result<Bytes, Failure> {
        let custody = Arc::make_mut(&mut state.sections.custody);
        let Some(moving) = custody.moving.take_if(|moving| moving.id == self.id) else {
            return Ok(Bytes::new());
        };
        match &self.problem {
            Some(_) => custody.moving = (!self.gives_up).then_some(moving),
            None => {
                // The operator need not have copied the claims.
                custody.claimed_prefix.clear();
                Arc::make_mut(&mut state.sections.tiering).url = Some(moving.url);
            }
        }
        custody.move_problem = self.problem.unwrap_or_default();
        Ok(Bytes::new())
    }
}
