//! One sync of all that a link follows.

use super::{
    imprint_client,
    queues::NEEDS_OWNER,
    registry::{SUBJECTS_OMITTED, UNDECODABLE},
    scope::Scope,
};
use crate::{
    access::{Need, Rule, rules::OWNER},
    mirrors::{
        CALL_TIMEOUT, MAX_REASON_BYTES, Mirrors, SOURCE_TIMEOUT, StoreMode, names, node_context,
        sources::{SourceClient, unavailable},
        sync::with_deadline,
    },
};
use imprint_mirror::{GroupQuery, SourceError, permitted_checkpoint};
use imprint_node_base::{
    access::Principal,
    failure::{Failure, Reason},
    request::{CallContext, Caller, Identity},
    support::btree,
};
use imprint_node_state::controller::{
    ControllerState,
    mirrors::{LinkSpec, topics::MirrorName},
    standby::{Following, NoteFollowed, outdated},
};
use imprint_proto::v1;
use std::{collections::BTreeSet, sync::Arc};

/// Limit on the omissions that are named, for users and for queues each.
const MAX_OMISSIONS: usize = 50;

/// The problems of these parts begin with their names.
const SCHEMAS: &str = "schemas";
const QUEUES: &str = "queue settings";

/// Whether a round with this problem has still followed users and rights.
pub(in crate::mirrors) fn spares_users(problem: &str) -> bool {
    problem.starts_with(SCHEMAS) || problem.starts_with(QUEUES)
}

/// Whether an omission is of something that the link's records or queues need, and that no look at the source reports.
pub(in crate::mirrors) fn is_needed(omission: &str) -> bool {
    omission.ends_with(NEEDS_OWNER) || omission.ends_with(UNDECODABLE)
}

pub(super) async fn ask_source<T>(
    call: impl Future<Output = Result<T, impl Into<SourceError>>>,
) -> Result<T, Failure> {
    let call = Box::pin(async { call.await.map_err(Into::into) });
    with_deadline(&CallContext::node(SOURCE_TIMEOUT), call).await
}

/// Another cluster at the source's address must not replace the users or add schemas.
pub(super) fn check_cluster(link: &LinkSpec, found: &str) -> Result<(), Failure> {
    match found == link.cluster_id {
        true => Ok(()),
        false => Err(unavailable(format!(
            "it is cluster {found:?} now, not {:?}",
            link.cluster_id
        ))),
    }
}

fn shortened(mut line: String) -> String {
    line.truncate(line.floor_char_boundary(MAX_REASON_BYTES));
    line
}

fn first_omissions(mut all: Vec<String>) -> impl Iterator<Item = String> {
    all.sort_by_key(|omission| !is_needed(omission));
    let more = all.len().saturating_sub(MAX_OMISSIONS);
    let first = all.into_iter().take(MAX_OMISSIONS).map(shortened);
    first.chain((more > 0).then(|| format!("{more} more of that kind")))
}

/// The audit lines of a change that a link makes.
struct LinkChange<'a>(&'a str, Vec<String>);

impl Rule for LinkChange<'_> {
    fn needs(&self, _: &Principal) -> Vec<Need<'_>> {
        OWNER.into()
    }

    fn actions(&self) -> Vec<String> {
        let Self(link, lines) = self;
        lines
            .iter()
            .map(|line| format!("link {link:?}: {line}"))
            .collect()
    }
}

pub(super) struct Round<'a> {
    pub mirrors: &'a Mirrors,
    /// From before the source is read.
    pub state: &'a ControllerState,
    pub link_id: u64,
    pub link: &'a LinkSpec,
    pub following: &'a Following,
}

impl<'a> Round<'a> {
    pub fn new(
        mirrors: &'a Mirrors,
        state: &'a ControllerState,
        link_id: u64,
    ) -> Result<Self, Failure> {
        let following = state.following(link_id).ok_or_else(outdated)?;
        let link = &state.sections.mirrors.link(&following.link)?.spec;
        Ok(Self {
            mirrors,
            state,
            link_id,
            link,
            following,
        })
    }

    pub async fn client(&self) -> Result<Arc<SourceClient>, Failure> {
        self.mirrors
            .client_of(&self.following.link, &self.link.source)
            .await
    }

    pub fn owner(&self) -> CallContext {
        let identity = match &self.following.spec.owner {
            Some(owner) => Identity::Client(Principal::from_stored(owner).unwrap_or_default()),
            None => Identity::Node,
        };
        Caller::new(identity).context(CALL_TIMEOUT)
    }

    fn check_owner(&self) -> Result<(), Failure> {
        let owner = self.owner();
        let decide = |owner| self.mirrors.node.access.decide(owner, &OWNER);
        owner.principal().map_or(Ok(()), decide).map_err(|failure| Failure {
            message: format!(
                "whoever set --follow may not make these changes, so repeat `imprint mirror update --follow`: {}",
                failure.message
            ),
            ..failure
        })
    }

    /// Makes a change if the owner may, and logs it as the owner's.
    pub async fn as_owner<T>(
        &self,
        audit_lines: Vec<String>,
        change: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.check_owner()?;
        let rule = LinkChange(&self.following.link, audit_lines);
        let action = self.mirrors.node.access.admit(&rule, &self.owner())?;
        let result = change.await;
        action.ended(result.as_ref().err());
        result
    }

    /// Stores the outcome, and returns the problems. A part that fails stops no other.
    pub async fn run(&self) -> Result<Vec<String>, Failure> {
        // A part whose source does not answer keeps its omissions.
        let known = self.following.omissions.iter().cloned();
        let (mut of_schemas, omissions) =
            known.partition(|line| line.starts_with(SUBJECTS_OMITTED));
        let mut note = NoteFollowed {
            link_id: self.link_id,
            spec: self.following.spec.clone(),
            at_us: self.mirrors.clock.now_micros(),
            omissions,
            problems: Vec::new(),
        };
        let results = match self.check_owner() {
            Ok(()) => {
                let (mut results, schemas) = tokio::join!(
                    Box::pin(self.follow_checkpoint(&mut note.omissions)),
                    Box::pin(self.follow_schemas(&mut of_schemas))
                );
                results.push((SCHEMAS, schemas));
                results
            }
            refusal => vec![("the source's changes", refusal)],
        };
        note.omissions.append(&mut of_schemas);
        for (part, result) in results {
            match result {
                Ok(()) => {}
                Err(failure) if failure.reason == Reason::Stale => return Err(failure),
                Err(Failure { message, .. }) => note
                    .problems
                    .push(shortened(format!("{part} are not followed: {message}"))),
            }
        }
        let problems = note.problems.clone();
        self.mirrors.control.mutate(note, &node_context()).await?;
        Ok(problems)
    }

    /// Follows users and queue settings, and replaces `omissions` if the source answers. Returns each part's name and result.
    async fn follow_checkpoint(
        &self,
        omissions: &mut Vec<String>,
    ) -> Vec<(&'static str, Result<(), Failure>)> {
        let (spec, mut results) = (&self.following.spec, Vec::new());
        if !spec.users && !spec.queues {
            return results;
        }
        let (checkpoint, scope) = match self.read_checkpoint().await {
            Ok(read) => read,
            Err(failure) => return vec![("users and queue settings", Err(failure))],
        };
        let (mut of_users, mut of_queues) = (Vec::new(), Vec::new());
        if spec.users {
            let followed = self.follow_users(checkpoint.users, &scope, &mut of_users);
            results.push(("users and rights", followed.await));
        }
        if spec.queues {
            let withheld = checkpoint.withheld.unwrap_or_default().group_configs;
            let followed =
                self.follow_queues(checkpoint.group_configs, withheld, &scope, &mut of_queues);
            results.push((QUEUES, followed.await));
        }
        *omissions = first_omissions(of_users)
            .chain(first_omissions(of_queues))
            .collect();
        results
    }

    async fn read_checkpoint(&self) -> Result<(v1::Checkpoint, Scope), Failure> {
        let client = self.client().await?;
        let scope = match self.following.spec.all_resources {
            true => Scope::Cluster,
            false => self.link_scope(&client).await?,
        };
        let checkpoint = ask_source(permitted_checkpoint(imprint_client(&client)?)).await?;
        check_cluster(self.link, &checkpoint.cluster_id)?;
        Ok((checkpoint, scope))
    }

    /// The groups that followed rights or settings name.
    fn followed_groups(&self) -> BTreeSet<String> {
        let Following {
            users,
            bindings,
            queues,
            ..
        } = self.following;
        let acls = users
            .values()
            .flat_map(|user| &user.acls)
            .map(|acl| acl.to_wire(""));
        let acls = acls.filter(|acl| acl.resource() == v1::AclResource::Group && !acl.prefix);
        let bindings = bindings.iter().map(|one| one.to_wire());
        let bindings = bindings
            .filter(|one| one.resource() == v1::BindingResource::Group && !one.prefix && !one.deny);
        let names = acls.map(|acl| acl.name).chain(bindings.map(|one| one.name));
        btree::set(names.chain(queues.keys().cloned()))
    }

    async fn link_scope(&self, client: &SourceClient) -> Result<Scope, Failure> {
        let mirrors = self.state.sections.mirrors.of_link(&self.following.link);
        let mirrors = Vec::from_iter(mirrors.map(MirrorName::of));
        let topics = btree::set(names(&mirrors));
        let query = GroupQuery {
            only: None,
            topics: &|topic| topics.contains(topic),
            expected: &BTreeSet::new(),
            is_final: false,
        };
        let groups = ask_source(client.source.groups(query)).await?;
        let groups = groups.into_iter().filter(|group| !group.offsets.is_empty());
        let mut groups = btree::set(groups.map(|group| group.name));
        // A group that has moved here keeps its rights and settings when the source forgets its position.
        let forgotten = &self.followed_groups() - &groups;
        if !forgotten.is_empty() {
            let all = StoreMode {
                overwrites: true,
                ..self.mirrors.mode(false)
            };
            let here = Box::pin(self.mirrors.copies(&mirrors, all)).await.ok();
            groups.extend(
                forgotten
                    .into_iter()
                    .filter(|name| here.as_ref().is_none_or(|here| here.contains_key(name))),
            );
        }
        Ok(Scope::of_link(topics, groups, &self.following.spec.names))
    }
}
