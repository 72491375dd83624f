//! Which of a queue's settings come with its position from another cluster or a backup.
//!
//! A position without its settings runs delayed jobs at once, and writes no dead letters. So restores, links and switches
//! bring all of the group's configs, whatever their names, and each that stays behind is an *omission* that they report. A value that was
//! set here is never replaced. The dead letters stay behind on their own, without holding up the rest.

use super::control::Control;
use bytes::Bytes;
use imprint_node_base::{failure::Failure, request::CallContext, version::KEPT_JOBS};
use imprint_node_state::controller::{
    ControllerState,
    configs::{
        ChangeConfigs, DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC, DELAY_START_KEY, Definition, GROUP,
        OPEN_LETTERS_KEY, SHARE_BACKOFF, SHARE_DELAY, SHARE_EXHAUSTED, delay_start_us,
    },
    settings::Settings,
};
use imprint_proto::envelope;
use std::collections::BTreeMap;

/// A queue whose position comes here.
pub(crate) struct Arrival<'a> {
    pub group: &'a str,
    /// Its configs where it comes from.
    pub settings: &'a Settings,
    pub standing: Standing,
}

/// What may become of the configs that a group has here.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Standing {
    /// They are a link's earlier copy, and are replaced.
    Copied,
    /// Those that are unset get a value.
    Idle,
    /// The queue works here, also with its defaults, so nothing changes.
    InUse,
}

#[derive(Default)]
pub(crate) struct Carried {
    pub edits: BTreeMap<String, Option<String>>,
    /// Each goes on from "queue NAME would lack".
    pub omissions: Vec<Omission>,
}

pub(crate) struct Omission {
    pub what: String,
    pub way_on: String,
}

impl Arrival<'_> {
    /// `refusal` tells why a topic that exists may not get the queue's dead letters.
    pub fn plan(
        &self,
        state: &ControllerState,
        refusal: impl Fn(&str) -> Option<Omission>,
    ) -> Carried {
        let (mut wanted, none) = (configs_of(self.settings), Settings::new());
        // An empty backoff differs from the default.
        let has_default_backoff = state.versions.is_on(KEPT_JOBS);
        wanted.retain(|name, value| {
            !value.is_empty() || has_default_backoff && name == SHARE_BACKOFF.name
        });
        let mut omissions = remove_unsupported(state, &mut wanted);
        let here = configs_of(
            state
                .sections
                .configs
                .groups
                .get(self.group)
                .unwrap_or(&none),
        );
        let own = match self.standing {
            Standing::Copied => &none,
            _ => &here,
        };
        if let Some(topic) = wanted.get(DEAD_LETTER_TOPIC.name).cloned() {
            let is_set = here.get(DEAD_LETTER_TOPIC.name) == Some(&topic);
            if !is_set && own.contains_key(DEAD_LETTER_TOPIC.name) {
                // Copies were not meant for that other topic.
                wanted.remove(DEAD_LETTER_COPIES.name);
            } else if let Some(omission) = match state.topics.contains_key(&topic) {
                true => refusal(&topic).filter(|_| !is_set),
                false => Some(missing(&topic)),
            } {
                omissions.push(omission);
                if !is_set {
                    remove_dead_letters(&mut wanted);
                }
            }
        }
        let mut edits = BTreeMap::new();
        if self.standing == Standing::Copied {
            let gone = here.keys().filter(|name| !wanted.contains_key(*name));
            edits.extend(gone.map(|name| (name.clone(), None)));
        }
        wanted.retain(|name, value| here.get(name) != Some(value));
        let (kept, new): (Settings, Settings) = wanted
            .into_iter()
            .partition(|(name, _)| self.standing == Standing::InUse || own.contains_key(name));
        omissions.extend((!kept.is_empty()).then(|| Omission {
            what: format!("{}, since it is configured differently here", listed(&kept)),
            way_on: "make them equal with `imprint group configure`".to_owned(),
        }));
        if let Some(start_us) =
            delay_start_us(self.settings).filter(|_| new.contains_key(SHARE_DELAY.name))
        {
            edits.insert(DELAY_START_KEY.to_owned(), Some(start_us.to_string()));
        }
        if new.contains_key(DEAD_LETTER_TOPIC.name) || new.contains_key(DEAD_LETTER_COPIES.name) {
            // Only the consent that the original had.
            let consent = self.settings.get(OPEN_LETTERS_KEY).cloned();
            edits.insert(OPEN_LETTERS_KEY.to_owned(), consent);
        }
        edits.extend(new.into_iter().map(|(name, value)| (name, Some(value))));
        Carried { edits, omissions }
    }
}

impl Carried {
    /// The values that it sets, as text.
    pub fn listed(&self) -> String {
        listed(&configs_of(&set_by(self.edits.clone())))
    }
}

impl Omission {
    pub fn of_dead_letters(topic: &str, why: &str, way_on: impl Into<String>) -> Self {
        Self {
            what: format!("its dead letters, since their topic {topic:?} {why}"),
            way_on: way_on.into(),
        }
    }
}

fn missing(topic: &str) -> Omission {
    Omission::of_dead_letters(
        topic,
        "does not exist here",
        "mirror or restore that topic first",
    )
}

fn listed(settings: &Settings) -> String {
    let pairs = settings
        .iter()
        .map(|(name, value)| format!("{}={value:?}", name.escape_debug()));
    Vec::from_iter(pairs).join(", ")
}

/// Whether the server keeps this key about a config, such as who set it.
fn is_note(name: &str) -> bool {
    name.starts_with("imprint.set.")
}

fn configs_of(settings: &Settings) -> Settings {
    let mut configs = settings.clone();
    configs.retain(|name, _| !is_note(name));
    configs
}

fn set_by(edits: BTreeMap<String, Option<String>>) -> Settings {
    let set = edits.into_iter();
    set.filter_map(|(name, value)| Some((name, value?)))
        .collect()
}

fn feature_of(config: &str) -> Option<&'static str> {
    (config == SHARE_EXHAUSTED.name).then_some(KEPT_JOBS)
}

/// By group, the configs in a checkpoint.
pub(crate) fn decode(exported: &Bytes) -> Result<BTreeMap<String, Settings>, Failure> {
    if exported.is_empty() {
        return Ok(BTreeMap::new());
    }
    let all: ChangeConfigs = envelope::decode_checked(exported.clone())
        .map_err(|error| Failure::invalid("group_configs", error.to_string()))?;
    let groups = all.groups.into_iter();
    Ok(groups
        .map(|(group, edits)| (group, set_by(edits)))
        .collect())
}

pub(crate) fn remove_dead_letters(settings: &mut Settings) {
    settings.remove(OPEN_LETTERS_KEY);
    for config in [&DEAD_LETTER_TOPIC, &DEAD_LETTER_COPIES] {
        settings.remove(config.name);
        settings.remove(&config.director_key());
    }
}

/// Takes out the configs that this cluster would not obey.
pub(crate) fn remove_unsupported(
    state: &ControllerState,
    settings: &mut Settings,
) -> Vec<Omission> {
    let is_supported = |name: &str, value: &str| {
        Definition::find(GROUP, name).is_some_and(|config| config.check(value).is_ok())
            && feature_of(name).is_none_or(|feature| state.versions.is_on(feature))
    };
    let (kept, removed): (Settings, Settings) = std::mem::take(settings)
        .into_iter()
        .partition(|(name, value)| is_note(name) || is_supported(name, value));
    *settings = kept;
    Vec::from_iter((!removed.is_empty()).then(|| Omission {
        what: format!(
            "{}, which this cluster's version does not support",
            listed(&removed)
        ),
        way_on: "finish the upgrade of this cluster first".to_owned(),
    }))
}

impl Control {
    /// Fails, naming the group, unless this cluster would obey every config that `change` sets.
    pub(crate) async fn need_group_features(
        &self,
        change: &ChangeConfigs,
        context: &CallContext,
    ) -> Result<(), Failure> {
        for (group, edits) in &change.groups {
            let set = edits.iter().filter(|(_, value)| value.is_some());
            for (name, _) in set.filter(|(name, _)| !is_note(name)) {
                let about = |problem: &str| format!("group {group:?} has {name:?}: {problem}");
                if Definition::find(GROUP, name).is_none() {
                    let problem =
                        about("this release does not know it, so upgrade every node first");
                    return Err(Failure::invalid("configs", problem));
                }
                if let Some(feature) = feature_of(name) {
                    let needed = Box::pin(self.need_feature(feature, context)).await;
                    needed.map_err(|failure| Failure {
                        message: about(&failure.message),
                        ..failure
                    })?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_cluster_would_not_obey_is_named_and_the_rest_comes() {
        let settings = [
            (SHARE_EXHAUSTED.name, "keep"),
            ("imprint.share.later", "on"),
            ("share.delivery.count.limit", "7"),
            ("imprint.set.by.anything", "someone"),
        ];
        let arrival = Arrival {
            group: "q",
            settings: &settings
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            standing: Standing::Idle,
        };
        let carried = arrival.plan(&ControllerState::default(), |_| None);
        assert_eq!(
            Vec::from_iter(carried.edits.keys()),
            ["share.delivery.count.limit"]
        );
        let [Omission { what, .. }] = &carried.omissions[..] else {
            panic!("one omission");
        };
        assert!(
            what.starts_with(r#"imprint.share.exhausted="keep", imprint.share.later="on", which"#)
        );
    }
}
