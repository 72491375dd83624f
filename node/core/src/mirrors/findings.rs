//! The table of a switch's findings: each code with the steps that it can stop, and the flag that overrides that.
//!
//! The codes are promised in JSON. `docs/reference/findings.md` and `imprint explain` are made from this table.

use imprint_node_base::failure::Subreason;
use imprint_proto::v1::{SwitchFinding, SwitchStep as Step};

/// The flag that lets a step go on in spite of a finding.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Flag {
    None,
    AbandonGroup,
    AbandonTopic,
    AcceptAborted,
    Force,
    KeepGroup,
    Overwrite,
    /// `--ignore` with the finding's code.
    Ignore,
}

impl Flag {
    /// As it is typed; empty for [`Flag::None`].
    pub fn text(self, code: Code) -> String {
        match self {
            Self::None => String::new(),
            Self::AbandonGroup => "--abandon-group".to_owned(),
            Self::AbandonTopic => "--abandon-topic".to_owned(),
            Self::AcceptAborted => "--accept-aborted".to_owned(),
            Self::Force => "--force".to_owned(),
            Self::KeepGroup => "--keep-group".to_owned(),
            Self::Overwrite => "--overwrite".to_owned(),
            Self::Ignore => format!("--ignore {}", code.name()),
        }
    }
}

macro_rules! codes {
    ($($code:ident = $name:literal, [$($step:ident: $flag:ident),*], $meaning:literal;)*) => {
        /// The kind of a finding.
        #[derive(Clone, Copy, Debug, PartialEq)]
        pub enum Code {
            $($code),*
        }

        impl Code {
            /// Sorted by name.
            pub const ALL: &[Self] = &[$(Self::$code),*];

            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$code => $name),*
                }
            }

            /// The steps that such a finding can refuse or delay. For the others it is a warning.
            pub fn stops(self) -> &'static [(Step, Flag)] {
                match self {
                    $(Self::$code => &[$((Step::$step, Flag::$flag)),*]),*
                }
            }

            pub fn meaning(self) -> &'static str {
                match self {
                    $(Self::$code => $meaning),*
                }
            }
        }
    };
}

codes! {
    AbortedTransaction = "aborted-transaction", [Promote: AcceptAborted],
        "The source has aborted a transaction that a promotion waited for. Its records are on neither side.";
    Behind = "behind", [Promote: None],
        "A mirror's partition is held up, or has no leader.";
    Configs = "configs", [Promote: None],
        "A topic's latest configs at the source are unknown, or not copied yet.";
    Deleted = "deleted", [],
        "A topic is gone from the source, and a failover brings it back.";
    DeletedHere = "deleted-here", [],
        "A topic stays at the source, since its mirror was deleted here.";
    Excess = "excess", [],
        "On a low disk, a promoted topic deletes what exceeds its retention, also if a reader without a group needs it.";
    Fenced = "fenced", [],
        "A denial that was copied from the source stops clients here too.";
    Following = "following", [Promote: None],
        "The link fails to follow schemas, users or queue settings.";
    FurtherHere = "further-here", [MoveGroup: Overwrite],
        "A group has read further here than at the source, and would go back.";
    Halted = "halted", [MoveGroup: Ignore, Promote: None],
        "A mirror has stopped copying. No flag moves a group if the source's topic is gone or was created again.";
    HiddenOffsets = "hidden-offsets", [MoveGroup: Ignore],
        "The link's user may not describe a topic at the source, so a group's offsets in it are unknown.";
    HiddenRecords = "hidden-records", [Promote: Ignore, Failover: Ignore],
        "The source holds records above its high watermark, or does not tell where its log ends.";
    HiddenTopics = "hidden-topics", [Promote: Ignore, Failover: Ignore],
        "An ACL at the source hides topics from the link's user.";
    KeyOrder = "key-order", [MoveGroup: None, Promote: AbandonGroup, Failover: Ignore],
        "A queue has kept messages, which need logical version 9 here.";
    Lag = "lag", [Promote: None],
        "The mirrors lack records of the source, or may. A failover loses them. It has their total, and the age of that figure.";
    LeftOut = "left-out", [MoveGroup: None, Promote: AbandonGroup, Failover: Ignore],
        "A group has yet to read records that the link leaves out.";
    Link = "link", [],
        "The link's periodic work is held up.";
    Members = "members", [MoveGroup: None, Promote: AbandonGroup],
        "A group still has members at the source.";
    MembersHere = "members-here", [MoveGroup: None],
        "A group has members here, or may have.";
    NoMirrorYet = "no-mirror-yet", [Promote: AbandonTopic, Failover: Ignore],
        "A matching topic or a partition is new at the source, and has no mirror yet. No flag promotes a mirror that lacks a partition.";
    NotCopied = "not-copied", [Promote: AbandonTopic, Failover: Ignore],
        "The link skips a matching topic.";
    NotFollowed = "not-followed", [Failover: Ignore],
        "Schemas, users or queue settings of an Imprint source are not followed, so a switch does not bring them. It stops a failover if the link leaves out a dead-letter topic for want of an owner, or schemas that any topic may use.";
    NotReached = "not-reached", [MoveGroup: None],
        "A mirror lacks records that the group has read at the source.";
    OffsetsAhead = "offsets-ahead", [Failover: Force],
        "The copied group offsets may be ahead of a mirror's records.";
    OffsetsUnknown = "offsets-unknown", [MoveGroup: None, Promote: AbandonGroup, Failover: Ignore],
        "A group's offsets at the source cannot be read, are not final, or were not copied.";
    OffsetsWait = "offsets-wait", [Failover: Ignore],
        "The copying of group offsets waits for a topic that may hold their output.";
    OpenTransaction = "open-transaction", [Promote: None],
        "A transaction is open at the source.";
    OutdatedRights = "outdated-rights", [Failover: Ignore],
        "The last complete sync is old, so users may have rights here that the source has taken away. It stops a failover if the syncs failed while the source still answered.";
    OwnPosition = "own-position", [],
        "A group has its own position in a mirror. Copying that topic again takes it back to the source's.";
    PendingPolicy = "pending-policy", [Promote: None, Failover: Ignore],
        "The source has changed a topic's cleanup policy, and that waits for `imprint mirror accept`.";
    PendingSetting = "pending-setting", [],
        "The source has made a change that could delete records, and that waits for `imprint mirror accept`.";
    PutBack = "put-back", [],
        "A group was used here, as in a drill, and the failover gives it the source's positions back.";
    QueueSettings = "queue-settings", [MoveGroup: Ignore, Promote: Ignore, Failover: Ignore],
        "Some of a queue's settings would be missing here.";
    RefusedTrim = "refused-trim", [],
        "A protected mirror keeps records that its source has trimmed.";
    Schemas = "schemas", [Promote: Ignore, Failover: Ignore],
        "The source has schemas that the mirrors may use, and that the link does not bring. Such records cannot be decoded here, or decode wrongly.";
    Sealed = "sealed", [],
        "A promotion or failover has begun to seal a mirror, and has not finished.";
    SourceUnseen = "source-unseen", [MoveGroup: None, Promote: None, Failover: Ignore],
        "The source was not seen lately, so what only it can tell is unknown. It stops a failover if no node remembers a look at the source.";
    StillWritten = "still-written", [Promote: None],
        "A producer still writes at the source.";
    Suspect = "suspect", [MoveGroup: Ignore],
        "A mirror may differ from its source, until it is verified.";
    Unprotected = "unprotected", [],
        "A topic is protected at the source, but not here.";
    Unwritable = "unwritable", [],
        "Only administrators may write a topic here.";
    UsedHere = "used-here", [Promote: KeepGroup, Failover: KeepGroup],
        "A group was moved or used here, so its offsets are no longer followed. It stops a switch after which the group would skip or repeat records.";
}

impl Code {
    /// `None` for a code of a later release.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }

    /// `None` if such a finding never stops the step.
    pub fn flag(self, step: Step) -> Option<Flag> {
        let stop = self.stops().iter().find(|(stopped, _)| *stopped == step);
        stop.map(|(_, flag)| *flag)
    }

    /// The values of a step's `--ignore`.
    pub fn ignorable(step: Step) -> Vec<&'static str> {
        let is_ignorable = |code: &&Self| code.flag(step) == Some(Flag::Ignore);
        let codes = Self::ALL.iter().filter(is_ignorable);
        codes.map(|code| code.name()).collect()
    }
}

/// The reason with which a finding refuses a step.
pub fn refusal_of(finding: &SwitchFinding, step: Step) -> Subreason {
    match Code::named(&finding.code) {
        Some(Code::HiddenTopics | Code::Schemas | Code::UsedHere) => {
            Subreason::ConfirmationRequired
        }
        Some(code) if step == Step::Failover && code.flag(step) == Some(Flag::Ignore) => {
            Subreason::ConfirmationRequired
        }
        _ => Subreason::MirrorRefused,
    }
}
