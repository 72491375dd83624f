//! Applies random files, as `imprint apply` does for an operator who accepts what it shows.

use super::*;
use v1::FileSection;

/// Comparisons of one file, after interruptions and outdated steps.
const ROUNDS: usize = 4;

impl World {
    fn some_file(&mut self) -> v1::ClusterFile {
        let mut file = v1::ClusterFile::default();
        for name in TOPICS {
            if !self.one_in(3) {
                file.topics.push(v1::FileTopic {
                    name: name.into(),
                    config: self.topic_config(),
                    ..Default::default()
                });
            }
        }
        for name in USERS {
            if !self.one_in(3) {
                file.users.push(v1::FileUser {
                    name: name.into(),
                    offers_password: false,
                });
                let right = self.some_right(name);
                file.rights.extend(self.one_in(2).then_some(right));
            }
        }
        for _ in 0..4 {
            let one = self.some_binding();
            file.bindings
                .extend((!file.bindings.contains(&one)).then_some(one));
        }
        if self.one_in(3) {
            let config = [(
                "errors.deadletterqueue.topic.name".to_owned(),
                "dead".to_owned(),
            )];
            file.queues.push(v1::FileQueue {
                name: QUEUE.into(),
                config: config.into(),
            });
        }
        if self.one_in(3) {
            file.tenants.push(v1::Tenant {
                prefix: TENANT.into(),
                max_partitions: Some(9),
                ..Default::default()
            });
        }
        file
    }

    pub(super) async fn apply_a_file(&mut self) -> Checked {
        use FileSection::{Bindings, Queues, Rights, Tenants, Topics, Users};
        let (file, prunes) = (self.some_file(), !self.one_in(4));
        let sections = [Tenants, Topics, Queues, Users, Rights, Bindings].map(i32::from);
        let request = v1::CompareClusterRequest {
            file: Some(file),
            prune: sections.into_iter().filter(|_| prunes).collect(),
            ..Default::default()
        };
        let mut states = vec![self.look().await];
        for _ in 0..ROUNDS {
            if self.take_steps(&request, &mut states).await? {
                return check_between(&states);
            }
        }
        Ok(())
    }

    /// Adds the state after each step. Returns whether all were taken.
    async fn take_steps(
        &mut self,
        request: &v1::CompareClusterRequest,
        states: &mut Vec<Seen>,
    ) -> Result<bool, String> {
        let differences = self
            .core
            .call(request.clone(), &as_admin())
            .await
            .expect("compared")
            .differences;
        if let Some(refused) = differences
            .iter()
            .find(|one| !one.spared && !one.problem.is_empty())
        {
            return Err(format!("a valid file is refused: {refused:?}"));
        }
        let is_undisturbed = self.one_in(2);
        if !is_undisturbed {
            self.meanwhile().await;
        }
        states.push(self.look().await);
        let spared = differences
            .iter()
            .filter(|one| one.spared && one.section() == FileSection::Topics);
        let spared = Vec::from_iter(spared.map(|one| one.name.clone()));
        for difference in differences.into_iter().filter(|one| one.step.is_some()) {
            if self.one_in(20) {
                return Ok(false);
            }
            let (step, what) = (
                difference.step,
                format!("{} {:?}", difference.name, difference.details),
            );
            let taken = self
                .core
                .call(v1::ApplyStepRequest { step }, &as_admin())
                .await;
            let (before, after) = (states.last().expect("the first"), self.look().await);
            let mut announced = Announced::by_code(&[Risk::DeletesTopic]);
            announced.shown = difference.findings;
            before
                .explains(&after, &announced)
                .and_then(|()| check_pruning(before, &after, &spared))
                .map_err(|why| format!("{what}: {why}"))?;
            states.push(after);
            match taken {
                Err(failure) if is_undisturbed => {
                    return Err(format!(
                        "{what} fails, although nothing came between: {failure}"
                    ));
                }
                Err(_) => return Ok(false),
                Ok(_) => {}
            }
        }
        Ok(true)
    }
}

/// No finding excuses these.
fn check_pruning(before: &Seen, after: &Seen, spared: &[String]) -> Checked {
    for (id, old) in &before.topics {
        match after.topics.get(id) {
            None if !old.stored.is_empty() => {
                return Err(format!("{} is pruned with its messages", old.name));
            }
            Some(new) if spared.contains(&old.name) && !old.denied.is_subset(&new.denied) => {
                return Err(format!(
                    "a denial of {}, which is spared, is gone",
                    old.name
                ));
            }
            _ => {}
        }
    }
    Ok(())
}

fn check_between(states: &[Seen]) -> Checked {
    let (first, last) = (&states[0], states.last().expect("the first"));
    for (id, topic) in states.iter().flat_map(|state| &state.topics) {
        if let Some((first, last)) = first.topics.get(id).zip(last.topics.get(id))
            && let Some(user) = topic
                .readers
                .iter()
                .find(|user| !first.readers.contains(*user) && !last.readers.contains(*user))
        {
            return Err(format!(
                "{user} reads {} only between two steps",
                topic.name
            ));
        }
    }
    Ok(())
}
