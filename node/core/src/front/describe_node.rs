//! What one node says about itself, for the console and support bundles.

use crate::{Core, forwarded};
use imprint_node_base::finding::{self, Severity};
use imprint_node_base::{
    access::{Resource, Right},
    config::keys,
    failure::Failure,
    request::CallContext,
};
use imprint_node_state::controller::cluster_settings::Source;
use imprint_proto::{ids::NodeId, v1};

const MAX_METRICS_BYTES: usize = 8 << 20;

impl Core {
    pub async fn describe_node(
        &self,
        request: v1::DescribeNodeRequest,
        context: &CallContext,
    ) -> Result<v1::NodeDescription, Failure> {
        let node = NodeId(request.node_id);
        if request.node_id == 0 || node == self.node_id() {
            return self.describe_self(&request, context);
        }
        if !self.controller().nodes.contains_key(&node) {
            return Err(Failure::invalid(
                "node_id",
                format!("there is no node {node}"),
            ));
        }
        let call = forwarded::describe_node(&request);
        self.router.query(node, call, context).await
    }

    pub(crate) fn describe_self(
        &self,
        request: &v1::DescribeNodeRequest,
        context: &CallContext,
    ) -> Result<v1::NodeDescription, Failure> {
        let mut settings = self.operations.settings.get().cloned().unwrap_or_default();
        let shared = self.node.cluster_settings();
        for setting in &mut settings {
            let Some(key) = keys::find(&setting.name).filter(|key| key.scope.shared().is_some())
            else {
                continue;
            };
            let (value, source) = self.node.shared_value(&shared, key);
            if source == Source::Command || value != key.canonical(&setting.value) {
                (setting.value, setting.origin) = (value, "the cluster".to_owned());
            }
        }
        if !self.may(context, Right::Describe, Resource::Users) {
            settings.retain(|setting| setting.name != keys::AUTH_ADMINS.path);
        }
        let mut metrics = match request.include_metrics {
            true => self.metrics().encode().map_err(Failure::internal)?,
            false => String::new(),
        };
        let metrics_truncated = metrics.len() > MAX_METRICS_BYTES;
        if metrics_truncated {
            let last_line = memchr::memrchr(b'\n', &metrics.as_bytes()[..MAX_METRICS_BYTES]);
            metrics.truncate(last_line.map_or(0, |end| end + 1));
        }
        Ok(v1::NodeDescription {
            node_id: self.node_id().0,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            not_ready_reason: self.readiness().err().unwrap_or_default(),
            problems: finding::sentences(
                &self
                    .node
                    .access
                    .without_hidden_names(self.health.problems(), context),
                Severity::Problem,
            ),
            settings,
            metrics,
            metrics_truncated,
            quarantined: self.operations.quarantined(),
        })
    }
}
