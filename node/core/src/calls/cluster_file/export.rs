//! The cluster as a file.

use super::{Files, settings::or_none, sizes, tenants, to_see, topic_settings};
use crate::{access::Need, difference::queue_configs};
use imprint_node_base::{
    access::{Resource, Right, bindings::Binding, users::Users},
    failure::{Failure, Subreason},
    request::CallContext,
    support::btree,
};
use imprint_node_state::controller::ControllerState;
use imprint_proto::v1::{self, FileSection};

fn sections(request: &v1::ExportClusterRequest) -> Vec<FileSection> {
    let all = sizes(&v1::ClusterFile::default()).map(|(section, _)| section);
    let is_wanted = |section: &FileSection| {
        request.sections.is_empty() || request.sections.contains(&(*section as i32))
    };
    all.into_iter().filter(is_wanted).collect()
}

pub(crate) fn to_export_file(request: &v1::ExportClusterRequest) -> Vec<Need<'static>> {
    let wanted = sections(request).into_iter();
    wanted.flat_map(to_see).copied().collect()
}

impl Files<'_> {
    pub(crate) async fn export(
        &self,
        request: v1::ExportClusterRequest,
        context: &CallContext,
    ) -> Result<v1::ClusterFile, Failure> {
        let (core, wanted) = (self.0, sections(&request));
        if wanted.len() < btree::set(&request.sections).len() {
            return Err(Failure::invalid("sections", "one of them is unknown"));
        }
        let state = core.router.current_state(context).await?;
        let defaults = topic_settings::cluster_defaults(core, &state);
        let (users, mut file) = (&state.sections.users, v1::ClusterFile::default());
        for section in wanted {
            match section {
                FileSection::Unspecified => {}
                FileSection::Settings => {
                    for (path, value) in &state.sections.cluster_settings.set {
                        file.settings
                            .insert(path.clone(), or_none(value).to_owned());
                    }
                }
                FileSection::Tenants => {
                    let all = state.sections.tenants.by_prefix.values();
                    file.tenants.extend(all.map(|one| one.spec.to_wire()));
                }
                FileSection::Topics => {
                    for topic in state.topics.values().filter(|it| !it.is_internal()) {
                        self.check_visible(Resource::Topic(&topic.name), "topic", context)?;
                        let defaults = tenants::defaults_for(&topic.name, &state, &defaults);
                        file.topics.push(v1::FileTopic {
                            name: topic.name.clone(),
                            partitions: Some(topic.partitions.len() as u32),
                            replicas: topic.replication,
                            config: topic_settings::exported(&topic.settings, &defaults),
                        });
                    }
                }
                FileSection::Queues => file.queues = self.queues(&state, context)?,
                FileSection::Users => {
                    let listed = users.by_name.keys().map(|name| v1::FileUser {
                        name: name.clone(),
                        offers_password: false,
                    });
                    file.users.extend(listed);
                }
                FileSection::Rights => {
                    for (name, user) in &users.by_name {
                        let acls = user.acls.iter();
                        file.rights.extend(acls.map(|acl| acl.to_wire(name)));
                    }
                }
                FileSection::Bindings => {
                    let all = users.bindings.sorted.iter();
                    file.bindings.extend(all.map(Binding::to_wire));
                }
                FileSection::Quotas => file.quotas = quotas(users),
            }
        }
        Ok(file)
    }

    fn queues(
        &self,
        state: &ControllerState,
        context: &CallContext,
    ) -> Result<Vec<v1::FileQueue>, Failure> {
        let mut all = Vec::new();
        for name in state.sections.configs.groups.keys() {
            let config = queue_configs(state, name);
            if !config.is_empty() {
                self.check_visible(Resource::Group(name), "queue", context)?;
                all.push(v1::FileQueue {
                    name: name.clone(),
                    config: config.into_iter().collect(),
                });
            }
        }
        Ok(all)
    }

    /// The refusal does not name what is hidden.
    fn check_visible(
        &self,
        resource: Resource<'_>,
        what: &str,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let may = |right| self.0.may(context, right, resource);
        if may(Right::Describe) && may(Right::DescribeConfigs) {
            return Ok(());
        }
        let message = format!(
            "you may not describe every {what} with its settings, so the export would be incomplete"
        );
        let failure = Subreason::PermissionDenied.failure(message);
        Err(self.0.node.access.logged(context, failure))
    }
}

/// Of every name that has one.
pub(super) fn quotas(users: &Users) -> Vec<v1::FileQuota> {
    let names = btree::set(users.by_name.keys().chain(users.quotas.keys()));
    let all = names.into_iter().filter_map(|name| {
        let (write, read) = users.quota(name);
        (write > 0 || read > 0).then(|| v1::FileQuota {
            user: name.clone(),
            write_bytes_per_second: (write > 0).then_some(write),
            read_bytes_per_second: (read > 0).then_some(read),
        })
    });
    all.collect()
}
