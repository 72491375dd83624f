//! One thing that a switch would lose, repeat, expose or leave behind.

use imprint_proto::v1;
pub(in crate::core::mirrors) use v1::{
    SwitchEffect as Effect, SwitchStep as Step, SwitchSubject as Subject,
};

/// Limit of a name, a text and a way on, each of which may quote the source.
const MAX_TEXT_BYTES: usize = 2000;

/// The flag that overrides a stop.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::core::mirrors) enum Flag {
    None,
    AbandonGroup,
    AbandonTopic,
    AcceptAborted,
    Force,
    Overwrite,
    /// `--ignore` with the finding's code, which must be in [`crate::support::link_view::ignorable`].
    Ignore,
}

impl Flag {
    pub(super) fn text(self, code: &str) -> String {
        match self {
            Self::None => String::new(),
            Self::AbandonGroup => "--abandon-group".to_owned(),
            Self::AbandonTopic => "--abandon-topic".to_owned(),
            Self::AcceptAborted => "--accept-aborted".to_owned(),
            Self::Force => "--force".to_owned(),
            Self::Overwrite => "--overwrite".to_owned(),
            Self::Ignore => format!("--ignore {code}"),
        }
    }
}

/// A warning, unless it is made to stop a step.
#[derive(Clone, Debug)]
pub(in crate::core::mirrors) struct Finding(pub(super) v1::SwitchFinding);

fn bounded(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
    text
}

impl Finding {
    /// `code` names the rule. `text` names the subject, and no other that the caller might not see, but see [`Self::in_topic`].
    pub fn new(code: &str, (subject, name): (Subject, &str), effect: Effect, text: String) -> Self {
        let is_of_topic = matches!(subject, Subject::Topic | Subject::Setting);
        let name = bounded(name.to_owned());
        Self(v1::SwitchFinding {
            code: code.to_owned(),
            subject: subject.into(),
            topics: Vec::from_iter(is_of_topic.then(|| name.clone())),
            name,
            effect: effect.into(),
            text: bounded(text),
            ..Default::default()
        })
    }

    /// Only a caller who may list this topic sees the finding.
    pub fn in_topic(mut self, topic: &str) -> Self {
        self.0.topics.push(bounded(topic.to_owned()));
        self
    }

    pub fn way_on(mut self, way_on: impl Into<String>) -> Self {
        self.0.way_on = bounded(way_on.into());
        self
    }

    pub fn refuses(self, step: Step, flag: Flag) -> Self {
        self.stops(step, flag, false)
    }

    pub fn delays(self, step: Step, flag: Flag) -> Self {
        self.stops(step, flag, true)
    }

    /// The cluster's health reports it.
    pub fn in_health(mut self) -> Self {
        self.0.is_problem = true;
        self
    }

    pub fn sentence(&self) -> String {
        crate::support::link_view::sentence(&self.0, None)
    }

    pub fn when(self, condition: bool, change: impl FnOnce(Self) -> Self) -> Self {
        if condition { change(self) } else { self }
    }

    fn stops(mut self, step: Step, flag: Flag, waits: bool) -> Self {
        self.0.stops.push(v1::SwitchStop {
            step: step.into(),
            waits,
            flag: flag.text(&self.0.code),
            is_overridden: false,
        });
        self
    }
}
