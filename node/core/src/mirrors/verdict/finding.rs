//! One thing that a switch would lose, repeat, expose or leave behind.

pub(in crate::mirrors) use imprint_node_base::finding::Code;
use imprint_node_base::finding::Flag;
use imprint_proto::v1;
pub(in crate::mirrors) use v1::{
    SwitchEffect as Effect, SwitchStep as Step, SwitchSubject as Subject,
};

/// Limit of a name, a text and a way on, each of which may quote the source.
const MAX_TEXT_BYTES: usize = 2000;

/// A warning, unless it is made to stop a step.
#[derive(Clone, Debug)]
pub(in crate::mirrors) struct Finding(pub(super) v1::SwitchFinding);

fn bounded(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
    text
}

impl Finding {
    /// `text` names the subject, and no other that the caller might not see, but see [`Self::in_topic`].
    pub fn new(code: Code, (subject, name): (Subject, &str), effect: Effect, text: String) -> Self {
        let is_of_topic = matches!(subject, Subject::Topic | Subject::Setting);
        let name = bounded(name.to_owned());
        Self(v1::SwitchFinding {
            code: code.name().to_owned(),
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

    /// The [table](Code::stops) has the flag that overrides this.
    pub fn refuses(self, step: Step) -> Self {
        self.stops(step, false)
    }

    /// As [`Self::refuses`], in a case that no flag may override.
    pub fn always_refuses(self, step: Step) -> Self {
        let mut refusing = self.refuses(step);
        if let Some(stop) = refusing.0.stops.last_mut() {
            stop.flag.clear();
        }
        refusing
    }

    pub fn delays(self, step: Step) -> Self {
        self.stops(step, true)
    }

    /// The cluster's health reports it.
    pub fn in_health(mut self) -> Self {
        self.0.is_problem = true;
        self
    }

    pub fn sentence(&self) -> String {
        crate::mirrors::link_view::sentence(&self.0, None)
    }

    pub fn when(self, condition: bool, change: impl FnOnce(Self) -> Self) -> Self {
        if condition { change(self) } else { self }
    }

    fn stops(mut self, step: Step, waits: bool) -> Self {
        let code = Code::named(&self.0.code).expect("a rule's finding has a code of the table");
        let flag = code.flag(step);
        debug_assert!(flag.is_some(), "the table lacks {step:?} for {code:?}");
        self.0.stops.push(v1::SwitchStop {
            step: step.into(),
            waits,
            flag: flag.unwrap_or(Flag::None).text(code),
            is_overridden: false,
        });
        self
    }
}
