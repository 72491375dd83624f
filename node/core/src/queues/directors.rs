//! Whose rights stand behind a queue's dead letters.
//!
//! Dead letters copy messages from one topic to another, long after someone asked for that. So the configs that direct them record
//! who set them, and each copy needs that user's rights at that moment. Nor may a copy get round a denial of its topic, unless that user has
//! accepted it.

use super::{QueueDetail, Queues};
use crate::{access::Rule, carried::Carried, local::LocalNode};
use imprint_node_base::finding::Code;
use imprint_node_base::{
    access::{Principal, Resource, Right},
    failure::{Failure, Subreason},
    request::CallContext,
    support::suggest::suggest,
};
use imprint_node_state::{
    controller::configs::{
        ChangeConfigs, DEAD_LETTER_COPIES, DEAD_LETTER_TOPIC, Definition, OPEN_LETTERS_KEY,
        SHARE_DELAY, SHARE_TOPICS, directors, directs, directs_dead_letters, items,
        record_delay_start,
    },
    queues::SetOrder,
};
use std::{collections::BTreeMap, time::Duration};

/// Queues that one warning names.
const MAX_NAMED: usize = 20;

impl LocalNode {
    /// Who set a config. `None` if that was before logical version 5, or before the cluster required authentication.
    pub(crate) fn director(
        &self,
        configs: &BTreeMap<String, String>,
        of: &Definition,
    ) -> Option<Principal> {
        Principal::from_stored(configs.get(&of.director_key())?)
            .filter(|director| self.is_accountable(director))
    }

    fn is_accountable(&self, director: &Principal) -> bool {
        director.login.is_some() || !self.access.is_required()
    }

    /// Names the queues whose dead letters are written without a check of anyone's rights.
    pub(crate) fn unchecked_dead_letters(&self) -> Option<String> {
        let state = self.controller();
        self.access.is_required().then_some(())?;
        let unchecked = state.sections.configs.groups.iter().filter(|(_, own)| {
            let topic = own.get(DEAD_LETTER_TOPIC.name).map(String::as_str);
            directs(topic) && self.director(own, &DEAD_LETTER_TOPIC).is_none()
        });
        let names = Vec::from_iter(unchecked.map(|(group, _)| group));
        (!names.is_empty()).then(|| {
            format!(
                "{} queue(s) write dead letters without a check of rights: review each, and repeat its `imprint group configure \
                 --dead-letter`: {:?}",
                names.len(),
                &names[..names.len().min(MAX_NAMED)]
            )
        })
    }

    /// Whoever named the dead-letter topic must be allowed to read `source` and write `target`, and whoever turned on copies, to read
    /// `source`, if that is known. `configs` are the group's.
    pub(crate) fn check_directors(
        &self,
        configs: &BTreeMap<String, String>,
        source: Option<&str>,
        target: &str,
    ) -> Result<(), Failure> {
        let read = source.map(|source| (Right::Read, Resource::Topic(source)));
        let needs = Vec::from_iter(
            read.into_iter()
                .chain([(Right::Write, Resource::Topic(target))]),
        );
        for (config, director) in directors(configs) {
            if !self.is_accountable(&director) {
                continue;
            }
            let needs = match config == DEAD_LETTER_TOPIC.name {
                true => &needs[..],
                false => read.as_slice(),
            };
            let decided = self.access.decide(&director, needs);
            decided.map_err(|failure| Failure {
                message: format!("whoever set {config} may not: {}", failure.message),
                ..failure
            })?;
        }
        Ok(())
    }

    /// Refuses to copy a message of `source` to where a user who is denied that topic can read it. `configs` are the group's.
    pub(super) fn check_not_opened(
        &self,
        (group, configs): (&str, &BTreeMap<String, String>),
        source: &str,
        target: &str,
    ) -> Result<(), Failure> {
        let (users, context) = (self.access.users(), CallContext::node(Duration::ZERO));
        if configs.get(OPEN_LETTERS_KEY).is_some_and(|it| it == target)
            || self
                .access
                .opened_letters(&users, (source, target), &context)
                .is_none()
        {
            return Ok(());
        }
        let accept = suggest("group configure")
            .arg(group)
            .flag("--dead-letter", target)
            .flag("--ignore", Code::OpensCopy.name());
        Err(Subreason::ConfirmationRequired.failure(format!(
            "a user who is denied topic {source:?} could read its messages in topic {target:?}; deny them that too, or run `{accept}`"
        )))
    }

    /// Refuses to delete a user without whose rights a queue could write no dead letters.
    pub(crate) fn check_directs_nothing(&self, user: &str) -> Result<(), Failure> {
        let state = self.controller();
        let names = state.queues_directed_by(user);
        if names.is_empty() {
            return Ok(());
        }
        let problem = format!(
            "{} queue(s) write dead letters with the rights of user {user:?}, and would stop: {:?}; first repeat each one's \
             `imprint group configure --dead-letter` as another user, or clear that setting",
            names.len(),
            &names[..names.len().min(MAX_NAMED)]
        );
        Err(Subreason::UserInUse.failure(problem))
    }
}

impl Queues {
    /// Changes the configs of groups or brokers. Checks the caller's rights, and audits the change.
    pub(crate) async fn change_configs(
        &self,
        mut change: ChangeConfigs,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let action = self.node.access.admit(&change, context)?;
        let context = action.context(context);
        let result = Box::pin(async {
            let orders = self.check_change(&mut change, context).await?;
            let (before, groups) = (
                self.node.controller(),
                Vec::from_iter(change.groups.keys().cloned()),
            );
            self.control.mutate(change, context).await?;
            self.change_orders(orders, context).await?;
            for group in &groups {
                if [&before, &self.node.controller()]
                    .iter()
                    .any(|state| self.given_partitions(state, group).is_some())
                {
                    self.expect_workers(group, false, context).await?;
                }
            }
            Ok(())
        });
        let result = result.await;
        action.finish(result)
    }

    /// Whether [`Queues::change_configs`] would succeed.
    pub(crate) async fn validate_configs(
        &self,
        mut change: ChangeConfigs,
        context: &CallContext,
    ) -> Result<(), Failure> {
        if let Some(caller) = context.principal() {
            self.node.access.check(context, &change.needs(caller))?;
        }
        Box::pin(self.check_change(&mut change, context)).await?;
        self.control
            .mutate_or_preview(change, true, context)
            .await
            .map(drop)
    }

    /// Makes the planned edits, by group. The caller becomes responsible for the dead letters that they direct.
    pub(crate) async fn carry(
        &self,
        planned: impl IntoIterator<Item = (String, Carried)>,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let mut change = ChangeConfigs::default();
        change
            .groups
            .extend(planned.into_iter().map(|(group, one)| (group, one.edits)));
        change.groups.retain(|_, edits| !edits.is_empty());
        match change.groups.is_empty() {
            true => Ok(()),
            // A letter that would get round a denial waits instead.
            false => {
                Box::pin(self.change_configs(change, &context.accepting([Code::OpensCopy]))).await
            }
        }
    }

    /// Returns the changes of order that are to follow.
    async fn check_change(
        &self,
        change: &mut ChangeConfigs,
        context: &CallContext,
    ) -> Result<Vec<(String, SetOrder)>, Failure> {
        self.prepare(change, context).await?;
        self.check_order_changes(change, context).await
    }

    /// Refuses a caller who could not have the dead letters of today's topics, and records who it is, and when a delay began.
    async fn prepare(
        &self,
        change: &mut ChangeConfigs,
        context: &CallContext,
    ) -> Result<(), Failure> {
        self.control.need_group_features(change, context).await?;
        let mut edited = change.groups.values().flat_map(BTreeMap::keys);
        if edited.any(|name| name == SHARE_DELAY.name) {
            // A delay that was set through another node a moment ago keeps its start.
            self.router.catch_up_with_controller(context).await?;
        }
        for (group, edits) in &mut change.groups {
            if directs_dead_letters(edits) {
                let as_node = &CallContext::node(context.left());
                for queue in self
                    .describe_queues(group, QueueDetail::State, as_node)
                    .await?
                {
                    self.authorize(context, Right::Read, Resource::Topic(&queue.topic))?;
                }
            }
            let state = self.node.controller();
            let stored = state.sections.configs.groups.get(group);
            record_delay_start(edits, stored, self.clock.now_micros());
            let mut named = edits
                .get(SHARE_TOPICS.name)
                .into_iter()
                .flatten()
                .flat_map(|all| items(all))
                .peekable();
            let may_read = |topic| {
                self.authorize(context, Right::Read, Resource::Topic(topic))
                    .is_ok()
            };
            let may_consent =
                directs_dead_letters(edits) || named.peek().is_some() && named.all(may_read);
            drop(named);
            record_consent(
                edits,
                stored,
                may_consent && context.has_consented_to(Code::OpensCopy),
            );
            for config in [&DEAD_LETTER_TOPIC, &DEAD_LETTER_COPIES] {
                let (Some(value), key) = (edits.get(config.name), config.director_key()) else {
                    continue;
                };
                let is_recorded = directs(value.as_deref());
                let director = context
                    .principal()
                    .filter(|_| is_recorded)
                    .and_then(Principal::to_stored);
                edits.insert(key, director);
            }
        }
        Ok(())
    }
}

/// Keeps the caller's consent to `opens-copy` for as long as the dead-letter topic stays.
fn record_consent(
    edits: &mut BTreeMap<String, Option<String>>,
    stored: Option<&BTreeMap<String, String>>,
    consents: bool,
) {
    let before = stored.and_then(|own| own.get(DEAD_LETTER_TOPIC.name));
    let edited = edits.get(DEAD_LETTER_TOPIC.name);
    let after = edited.map_or(before, Option::as_ref).cloned();

    if consents || after.as_ref() != before {
        let topic = after.filter(|name| consents && directs(Some(name)));
        edits.entry(OPEN_LETTERS_KEY.to_owned()).or_insert(topic);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{activate_latest_version, with_topic};
    use imprint_node_base::access::password::PasswordRecord;
    use imprint_node_state::controller::{
        kafka_access::{ChangeCredentials, CredentialChange},
        mutation::Mutation,
    };

    #[tokio::test(start_paused = true)]
    async fn a_user_who_directs_dead_letters_outlasts_their_last_kafka_credential() {
        let cluster = with_topic().await;
        activate_latest_version(&cluster).await;
        let mut state = cluster.core(1).controller().as_ref().clone();
        let own = [
            (DEAD_LETTER_TOPIC.name.to_owned(), Some("dead".to_owned())),
            (
                DEAD_LETTER_TOPIC.director_key(),
                Principal::forwarded("ada", None, None).to_stored(),
            ),
        ];
        let direct = ChangeConfigs {
            groups: [("q".to_owned(), own.into())].into(),
            ..ChangeConfigs::default()
        };
        direct.apply(&mut state).unwrap();
        let record = PasswordRecord::new("a password", [1; 32]);
        for (sha512, password) in [(false, Some(record)), (false, None), (true, None)] {
            let changes = Vec::from(["ada", "bob"].map(|user| CredentialChange {
                user: user.to_owned(),
                sha512,
                password: password.clone(),
            }));
            ChangeCredentials { changes }.apply(&mut state).unwrap();
        }
        let users = &state.sections.users.by_name;
        assert_eq!(Vec::from_iter(users.keys()), ["ada"]);
        assert!(users["ada"].password.is_none());
    }
}
