//! The calls that show and change the cluster's settings.

use super::UserAdmin;
use crate::forwarded;
use imprint_node_base::{
    access::{Resource, Right, users::is_sso},
    config::{
        check_shared, connection_limits, format_size,
        keys::{self, Key},
    },
    failure::{Failure, Reason},
    request::CallContext,
    support::fan_out::join_all,
    version::CLUSTER_SETTINGS,
};
use imprint_node_state::controller::{
    ControllerState,
    cluster_settings::{ChangeSettings, ClusterSettings, Source, height},
    mutation::Mutation,
};
use imprint_proto::{ids::NodeId, v1};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{sleep, timeout_at};

const CLOSED_WITHIN: Duration = Duration::from_secs(5);
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// One of the cluster's keys, by its own name or Kafka's.
fn known(field: &str, name: &str) -> Result<&'static Key, Failure> {
    let mut shared = keys::shared();
    if let Some((key, _)) = shared.find(|(key, it)| key.path == name || it.kafka == Some(name)) {
        return Ok(key);
    }
    let name = format!("{name:.100}");
    let problem = match (keys::find(&name), keys::nearest(&name)) {
        (Some(_), _) => format!(
            "{name} belongs to each node: change it in the node's configuration, and restart"
        ),
        (None, Some(near)) => format!("unknown setting {name:?}, did you mean {near}?"),
        (None, None) => {
            format!("unknown setting {name:?}; `imprint cluster config get` lists them")
        }
    };
    Err(Failure::invalid(field, problem))
}

/// A value of Kafka's config in the setting's own notation: the unit is in Kafka's name, and -1 is no limit.
fn from_kafka(key: &Key, name: &str, value: &str) -> String {
    let value = value.trim();
    let unit = [(".ms", "ms"), (".minutes", "m")]
        .into_iter()
        .find(|(end, _)| name.ends_with(end));
    match (value.parse::<i64>(), unit) {
        (Ok(-1), _) if key.default.is_empty() => String::new(),
        (Ok(count), _)
            if key.default.is_empty()
                && name.ends_with(".minutes")
                && count == i64::from(i32::MAX) =>
        {
            String::new()
        }
        (Ok(_), Some((_, unit))) => format!("{value}{unit}"),
        _ if value == "delete,compact" => "compact,delete".to_owned(),
        _ => value.to_owned(),
    }
}

pub(crate) fn checked_settings(
    request: &v1::UpdateClusterConfigRequest,
) -> Result<ChangeSettings, Failure> {
    let mut changes = BTreeMap::new();
    let set = request
        .set
        .iter()
        .map(|(name, value)| ("set", name, Some(value)));
    for (field, name, value) in set.chain(request.unset.iter().map(|name| ("unset", name, None))) {
        let key = known(field, name)?;
        let value = value.map(|value| match key.path == name {
            true => check_shared(key, value),
            false => check_shared(key, &from_kafka(key, name, value)),
        });
        let value = value
            .transpose()
            .map_err(|problem| Failure::invalid(&format!("set.{name}"), problem))?;
        if changes.insert(key.path.to_owned(), value).is_some() {
            return Err(Failure::invalid(
                field,
                format!("{} is named twice", key.path),
            ));
        }
    }
    match changes.is_empty() {
        true => Err(Failure::invalid("set", "nothing is set or unset")),
        false => Ok(ChangeSettings { changes }),
    }
}

impl UserAdmin {
    pub(crate) async fn get_cluster_config(
        &self,
        _: v1::GetClusterConfigRequest,
        context: &CallContext,
    ) -> Result<v1::ClusterConfig, Failure> {
        let may_be_stale = self
            .current(&context.within(context.left() / 2))
            .await
            .is_err();
        let settings = self.described(&self.node.cluster_settings(), |_| true, context);
        Ok(v1::ClusterConfig {
            settings,
            risks: Vec::new(),
            may_be_stale,
        })
    }

    pub(crate) async fn update_cluster_config(
        &self,
        request: v1::UpdateClusterConfigRequest,
        context: &CallContext,
    ) -> Result<v1::ClusterConfig, Failure> {
        let change = checked_settings(&request)?;
        self.node.check_formed()?;
        Box::pin(self.control.need_feature(CLUSTER_SETTINGS, context)).await?;
        Box::pin(self.control.await_reported_settings(context)).await?;
        if change
            .changes
            .contains_key(keys::LIMITS_USER_CONNECTIONS.path)
        {
            // Its users may have been created just now.
            self.current(context).await?;
        }
        let before = self.node.controller();
        let mut after = ControllerState::clone(&before);
        change.clone().apply(&mut after)?;
        let (old, new) = (
            &before.sections.cluster_settings,
            &after.sections.cluster_settings,
        );
        self.check_logins(&change, new, context)?;
        self.check_own_address(old, new, context)?;
        self.check_batch_limit(&change, new)?;
        self.check_replication(&change, &after)?;

        let settings = self.described(new, |key| change.changes.contains_key(key.path), context);
        if request.dry_run {
            Box::pin(self.validate_change(change, context)).await?;
        } else {
            let logins = keys::AUTH_REQUIRED.path;
            let closes =
                change.changes.contains_key(logins) && self.node.shared_text(new, logins) == "true";
            self.change(change, context).await?;
            if closes {
                Box::pin(self.await_all_closed(context)).await?;
            }
        }
        Ok(v1::ClusterConfig {
            settings,
            risks: context.verdict().texts(),
            may_be_stale: false,
        })
    }

    fn described(
        &self,
        all: &ClusterSettings,
        is_wanted: impl Fn(&Key) -> bool,
        context: &CallContext,
    ) -> Vec<v1::ClusterSetting> {
        let sees_admins = self
            .node
            .access
            .may(context, Right::Describe, Resource::Users);
        let listed = keys::shared().map(|(key, _)| key);
        let listed = listed
            .filter(|key| is_wanted(key) && (sees_admins || key.path != keys::AUTH_ADMINS.path));
        let described = listed.map(|key| {
            let (value, source) = self.node.shared_value(all, key);
            let are_equal = all.of_nodes(key.path).all(|(_, own)| own == value);
            let source = match source {
                Source::Command => "command",
                Source::Nodes | Source::Node
                    if are_equal && value == key.canonical(key.default) =>
                {
                    "default"
                }
                Source::Nodes => "nodes",
                Source::Earlier => "earlier",
                Source::Highest => "highest",
                Source::Node => "node",
            };
            let node_values = all.of_nodes(key.path).filter(|_| !are_equal);
            v1::ClusterSetting {
                name: key.path.to_owned(),
                source: source.to_owned(),
                node_values: node_values
                    .map(|(node, own)| (node, own.to_owned()))
                    .collect(),
                value,
            }
        });
        described.collect()
    }

    /// A node that is cut off cannot learn that logins were turned on, so each must say that it has.
    async fn await_all_closed(&self, context: &CallContext) -> Result<(), Failure> {
        let context = CallContext::node(CLOSED_WITHIN.min(context.left() / 2));
        let nodes = Vec::from_iter(self.node.controller().nodes.keys().copied());
        let waits = nodes
            .iter()
            .map(|node| timeout_at(context.deadline, self.until_closed(*node, &context)));
        let open = nodes.iter().zip(join_all(waits).await);
        let open = open.filter_map(|(node, waited)| waited.err().map(|_| node.to_string()));
        match Vec::from_iter(open).join(", ") {
            open if open.is_empty() => Ok(()),
            open => Err(Failure::new(
                Reason::OutcomeUnknownDeadline,
                format!(
                    "node {open} has not confirmed that logins are required, and lets anyone read its messages until it hears from \
                     the others, which are closed. Reconnect or remove it, and run this again"
                ),
            )),
        }
    }

    async fn until_closed(&self, node: NodeId, context: &CallContext) {
        if node == self.node.node_id() {
            return self.node.access.until_required().await;
        }
        let request = v1::DescribeNodeRequest::default();
        let closes =
            |it: &v1::NodeSetting| it.name == keys::AUTH_REQUIRED.path && it.value == "true";
        loop {
            let call = forwarded::describe_node(&request);
            let described = self.router.query(node, call, context).await;
            if described.is_ok_and(|node| node.settings.iter().any(closes)) {
                return;
            }
            sleep(ASK_AGAIN_AFTER).await;
        }
    }

    /// Refuses factors with which no topic could be created.
    fn check_replication(
        &self,
        change: &ChangeSettings,
        state: &ControllerState,
    ) -> Result<(), Failure> {
        let paths = [
            keys::TOPICS_MIN_REPLICATION.path,
            keys::KAFKA_DEFAULT_REPLICATION.path,
        ];
        let all = &state.sections.cluster_settings;
        let [least, of_kafka] =
            paths.map(|path| self.node.shared_text(all, path).parse().unwrap_or(0));
        let [sets_least, sets_kafkas] =
            paths.map(|path| matches!(change.changes.get(path), Some(Some(_))));
        let nodes = state.placeable_nodes().len();
        let problem = if sets_least && least > nodes {
            format!("{}={least} is above the {nodes} node(s)", paths[0])
        } else if sets_kafkas && of_kafka > nodes {
            format!("{}={of_kafka} is above the {nodes} node(s)", paths[1])
        } else if (sets_least || sets_kafkas) && (1..least).contains(&of_kafka) {
            format!("{}={of_kafka} is below {}={least}", paths[1], paths[0])
        } else {
            return Ok(());
        };
        Err(Failure::invalid("set", problem))
    }

    /// Refuses a change that its caller could not take back, and logins that a peer port would bypass.
    fn check_logins(
        &self,
        change: &ChangeSettings,
        new: &ClusterSettings,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let [required, admins] = [keys::AUTH_REQUIRED.path, keys::AUTH_ADMINS.path];
        let value = |path| self.node.shared_text(new, path);
        let is_changed = |path| change.changes.contains_key(path);
        if is_changed(admins) && keys::items(&value(admins)).all(is_sso) {
            let problem =
                "needs a name without oidc:, for which auth.admin_password_file can give a way in";
            return Err(Failure::invalid("set.auth.admins", problem));
        }
        let is_closed = value(required) == "true" || new.has_closed_node();
        let Some(client) = context
            .principal()
            .filter(|_| is_closed && (is_changed(required) || is_changed(admins)))
        else {
            return Ok(());
        };
        let stays_admin = client
            .user()
            .is_some_and(|user| keys::items(&value(admins)).any(|name| name == user));
        if !stays_admin && !self.node.access.is_granted_cluster(client) {
            return Err(Failure::invalid(
                "set",
                "you could not undo this change: log in as a user who stays in auth.admins, or has the admin right on the cluster",
            ));
        }
        let open = Vec::from_iter(new.open_peer_ports.iter().map(u64::to_string));
        if is_changed(required) && !open.is_empty() {
            return Err(Failure::invalid(
                "set",
                format!(
                    "anyone who reaches the peer port of node {} could bypass logins: first give the nodes TLS, or tls.peer = \"off\" to accept that",
                    open.join(", ")
                ),
            ));
        }
        Ok(())
    }

    /// An address's limit applies before the login, so it binds administrators too.
    fn check_own_address(
        &self,
        old: &ClusterSettings,
        new: &ClusterSettings,
        context: &CallContext,
    ) -> Result<(), Failure> {
        let path = keys::LIMITS_ADDRESS_CONNECTIONS.path;
        let [old, new] = [old, new].map(|all| self.node.shared_text(all, path));
        match context.principal().and_then(|client| client.host) {
            Some(host) if connection_limits::may_lock_out(&old, &new, host) => {
                let problem = format!(
                    "limits your own address, {host}, so you might not be able to undo it: set it from another machine"
                );
                Err(Failure::invalid(&format!("set.{path}"), problem))
            }
            _ => Ok(()),
        }
    }

    /// Each node's buffers were sized at its start.
    fn check_batch_limit(
        &self,
        change: &ChangeSettings,
        all: &ClusterSettings,
    ) -> Result<(), Failure> {
        let key = known("set", keys::LIMITS_MAX_BATCH_BYTES.path)?;
        let ceilings = all.of_nodes(keys::LIMITS_MAX_TOPIC_BATCH_BYTES.path);
        let most = ceilings
            .map(|(_, bytes)| height(key, bytes))
            .fold(self.node.limits().partition_bytes, u64::min);
        match change.changes.get(key.path) {
            Some(Some(value)) if height(key, value) > most => Err(Failure::invalid(
                &format!("set.{}", key.path),
                format!(
                    "{value} is above {}: first raise limits.max_topic_batch_bytes and limits.partition_bytes on each node",
                    format_size(most)
                ),
            )),
            _ => Ok(()),
        }
    }
}
