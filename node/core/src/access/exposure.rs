//! Looks for someone whom a change, or a copy, gives access that they lack.

use super::{Access, Need};
use crate::guards::Guard;
use imprint_node_base::{
    access::{
        ANONYMOUS, Resource, Right,
        bindings::{Binding, Requester, Verdict, WILDCARD, pattern_covers},
        policy::Policy,
        users::{Users, is_sso},
    },
    finding::{Code, Finding, resting_on},
    request::CallContext,
    support::btree,
};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Of one search. Beyond that, someone may gain.
const MAX_PROBES: usize = 20_000;

/// An operation on what is there before, and on what stands for it afterwards.
pub(crate) struct Probe<'a> {
    pub right: Right,
    pub before: Resource<'a>,
    pub after: Resource<'a>,
}

/// An address that the binding applies to. `None` stands for those that no binding names.
fn host_of(binding: &Binding) -> Option<IpAddr> {
    let address = binding.host.split('/').next()?;
    address.parse().ok()
}

impl Access {
    fn policy_at<'a>(&self, users: &'a Users, user: &'a str, host: Option<IpAddr>) -> Policy<'a> {
        let who = Requester {
            user,
            subject: None,
            host,
            is_outsider: self.is_outsider(user, users),
        };
        Policy {
            users,
            who,
            open: !self.is_required(),
        }
    }

    /// The topics that none of a group's users may read, if it has any. Administrators of the whole cluster do not count.
    pub(crate) fn unreadable_topics(
        &self,
        users: &Users,
        group: &str,
        topics: BTreeSet<&String>,
    ) -> Vec<String> {
        // Nobody can list the users of a provider.
        if topics.is_empty() || !self.is_required() || self.oidc.is_some() {
            return Vec::new();
        }
        let hosts = btree::set(users.bindings.sorted.iter().map(host_of).chain([None]));
        let may = |user: &str, right, resource: Resource<'_>| {
            hosts.iter().any(|&host| {
                self.policy_at(users, user, host).verdict(right, resource) == Verdict::Allowed
            })
        };
        let names = users.by_name.keys().chain(&users.bindings.subjects);
        if names.clone().count() * hosts.len() > MAX_PROBES {
            return Vec::new();
        }
        let own = Vec::from_iter(names.filter(|name| {
            !self.is_superuser(name)
                && may(name, Right::Read, Resource::Group(group))
                && !may(name, Right::Admin, Resource::Everything)
        }));
        let is_unreadable = |topic: &&String| {
            !own.is_empty()
                && !own
                    .iter()
                    .any(|name| may(name, Right::Read, Resource::Topic(topic)))
        };
        let affordable = MAX_PROBES / (own.len() * hosts.len()).max(1);
        topics
            .into_iter()
            .take(affordable)
            .filter(is_unreadable)
            .cloned()
            .collect()
    }

    /// Who is allowed a probe afterwards, and had at most `lacked` before. Names a user only to a caller who may list them.
    /// With a `denial`, only those whom it names count.
    pub(crate) fn first_gainer<'p, 'a>(
        &self,
        [before, after]: [&Users; 2],
        (probes, lacked): (&'p [Probe<'a>], &[Verdict]),
        denial: Option<&Binding>,
        context: &CallContext,
    ) -> Option<(String, &'p Probe<'a>)> {
        let (open, first) = (!self.is_required(), probes.first()?);
        let bound = &after.bindings.sorted;
        let of_provider = bound
            .iter()
            .filter_map(Binding::user)
            .filter(|name| is_sso(name));
        let stored = after
            .by_name
            .keys()
            .chain(&after.bindings.subjects)
            .map(String::as_str);
        let stranger = (open || self.oidc.is_some()).then_some(ANONYMOUS);
        let names = match denial
            .and_then(Binding::user)
            .filter(|name| *name != WILDCARD)
        {
            Some(name) => btree::set(
                stored
                    .chain(stranger)
                    .chain([name].into_iter().filter(|name| is_sso(name)))
                    .filter(|it| *it == name),
            ),
            None => btree::set(stored.chain(of_provider).chain(stranger)),
        };
        let hosts = before.bindings.sorted.iter().chain(bound).map(host_of);
        let hosts = btree::set(hosts.chain([None]));
        let mut left = MAX_PROBES;
        for user in names.into_iter().filter(|name| !self.is_superuser(name)) {
            for (&host, probe) in hosts
                .iter()
                .flat_map(|host| probes.iter().map(move |probe| (host, probe)))
            {
                let Some(fewer) = left.checked_sub(1) else {
                    return Some(("someone, perhaps,".to_owned(), first));
                };
                left = fewer;
                let verdict = |users: &Users, resource| {
                    self.policy_at(users, user, host)
                        .verdict(probe.right, resource)
                };
                if verdict(after, probe.after) == Verdict::Allowed
                    && lacked.contains(&verdict(before, probe.before))
                {
                    let who = match user {
                        ANONYMOUS => "anyone".to_owned(),
                        _ if self.may(context, Right::Describe, Resource::Users) => {
                            format!("user {user:?}")
                        }
                        _ => "a user".to_owned(),
                    };
                    return Some((who, probe));
                }
            }
        }
        None
    }

    /// A finding about a topic or a group that the caller may not describe keeps only its code.
    pub(crate) fn without_hidden_names(
        &self,
        mut all: Vec<Finding>,
        context: &CallContext,
    ) -> Vec<Finding> {
        for one in &mut all {
            let resource = match one.subject.split_once(' ') {
                Some(("topic", name)) => Resource::Topic(name),
                Some(("group" | "queue", name)) => Resource::Group(name),
                _ => continue,
            };
            if !self.may(context, Right::Describe, resource) {
                one.text = format!(
                    "a topic or a group that is hidden by rights has the finding {}",
                    one.code
                );
                "hidden".clone_into(&mut one.subject);
            }
        }
        all
    }

    /// Whether `users` give this to a user who has logged in, from any address.
    pub(crate) fn is_granted(
        &self,
        user: &str,
        users: &Users,
        (right, resource): Need<'_>,
    ) -> bool {
        let who = Requester {
            user,
            subject: None,
            host: None,
            is_outsider: self.is_outsider(user, users),
        };
        self.is_superuser(user)
            || Policy {
                users,
                who,
                open: false,
            }
            .verdict(right, resource)
                == Verdict::Allowed
    }

    /// Dead letters often have their own readers, so only a denial of their source counts.
    pub(crate) fn opened_letters(
        &self,
        users: &Users,
        (source, target): (&str, &str),
        context: &CallContext,
    ) -> Option<Finding> {
        let bindings = users.bindings.sorted.iter();
        let mut denials =
            bindings.filter(|one| one.deny && pattern_covers(&one.name, one.prefix, source));
        denials.find_map(|one| {
            self.opened_copy(
                users,
                (source, target),
                (&[Verdict::Denied], Some(one)),
                context,
            )
        })
    }

    /// A risk if someone can read `copy` whose verdict on `original` is one of `lacked`.
    pub(crate) fn opened_copy(
        &self,
        users: &Users,
        (original, copy): (&str, &str),
        (lacked, denial): (&[Verdict], Option<&Binding>),
        context: &CallContext,
    ) -> Option<Finding> {
        Guard::CopyIsJudged.is_in().then_some(())?;
        let probes = [Probe {
            right: Right::Read,
            before: Resource::Topic(original),
            after: Resource::Topic(copy),
        }];
        let (who, _) = self.first_gainer([users, users], (&probes, lacked), denial, context)?;
        let source = match self.may(context, Right::Describe, Resource::Topic(original)) {
            true => format!("topic {original:?}"),
            false => "a topic".to_owned(),
        };
        let text =
            format!("{who} may not read {source}, and could read its messages in topic {copy:?}");
        Some(resting_on(
            Code::OpensCopy.about_topic(copy, text),
            original,
        ))
    }
}
