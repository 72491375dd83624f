//! `imprint support-bundle`: one archive that describes a cluster to whoever helps with it.
//!
//! It is built only from calls whose replies hold no secret and no message. A call that fails is listed in the manifest instead.

use super::cluster::{self, features, health, replication};
use super::context::Context;
use super::exit::CliError;
use super::time::{format_micros, now_micros};
use super::topic::{describe::partition_value, topic_value};
use super::{moves, output};
use clap::Args;
use flate2::{Compression, write::GzEncoder};
use futures_util::future::join_all;
use imprint_client::{Client, ClientError, v1};
use imprint_node_base::support::private_file;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

const DIRECTORY: &str = "imprint-support";
/// For a node that the cluster reports as down.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub struct SupportBundleArgs {
    /// The archive to write; an existing file is replaced [default: imprint-support-TIME.tar.gz]
    #[arg(value_name = "FILE")]
    archive: Option<PathBuf>,
}

pub async fn run(context: &Context, args: SupportBundleArgs) -> Result<(), CliError> {
    let now_us = now_micros();
    let path = args.archive.unwrap_or_else(|| {
        let time = format_micros(now_us).replace(['-', ':'], "");
        format!("{DIRECTORY}-{time:.15}Z.tar.gz").into()
    });
    // The rename would replace a device such as /dev/stdout.
    if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        return Err(CliError::Usage(format!(
            "{} is not a regular file",
            path.display()
        )));
    }
    let status = context.admin().status().await?;
    let mut bundle = collect(context, &status).await;
    let missing = bundle.missing.iter();
    let missing = missing.map(
        |(part, reason, message)| json!({ "part": part, "reason": reason, "message": message }),
    );
    let mut manifest = json!({
        "created": format_micros(now_us),
        "cli_version": env!("CARGO_PKG_VERSION"),
        "answered_by": status.answered_by,
        "files": Vec::from_iter(bundle.files.keys()),
        "missing": Value::from_iter(missing),
    });
    bundle.add("manifest.json", Ok(manifest.clone()));
    private_file::write(&path, &bundle.archive(now_us)?, private_file::SECRET)?;
    for (part, _, message) in &bundle.missing {
        output::say(&format!("warning: {part} is missing: {message}"));
    }
    manifest["path"] = path.display().to_string().into();
    output::document(context.format, &manifest, || {
        let (files, missing) = (bundle.files.len(), bundle.missing.len());
        format!(
            "wrote {}: {files} files, {missing} part(s) missing\n",
            path.display()
        )
    })
}

async fn collect(context: &Context, status: &v1::GetStatusResponse) -> Bundle {
    let admin = context.admin();
    // A node of a cluster that has not formed lists no nodes, not even itself.
    let mut nodes = BTreeMap::from([(status.answered_by, None)]);
    for node in &status.nodes {
        let is_down = !node.alive && node.node_id != status.answered_by;
        nodes.insert(node.node_id, is_down.then_some(&node.client_address));
    }
    let described = nodes
        .iter()
        .map(|(node, address)| describe_node(context, *node, *address));
    let (described, versions, replicas, moving, topics, partitions) = tokio::join!(
        join_all(described),
        admin.features(),
        admin.replication_status(),
        admin.list_moves(),
        admin.list_topics(),
        async { imprint_node_core::views::health::describe_all(&health::Remote(&admin)).await },
    );
    let mut bundle = Bundle::default();
    bundle.add("status.json", Ok(cluster::status_value(status)));
    bundle.add("versions.json", versions.map(|one| features::value(&one)));
    bundle.add(
        "replication.json",
        replicas.map(|one| replication::value(&one)),
    );
    bundle.add("moves.json", moving.map(|one| moves::value(&one)));
    bundle.add(
        "topics.json",
        topics.map(|all| all.iter().map(topic_value).collect()),
    );
    let with_topic = |(topic, partition): &(String, _)| {
        let mut value = partition_value(partition);
        value["topic"] = topic.as_str().into();
        value
    };
    bundle.add(
        "partitions.json",
        partitions.map(|all| all.iter().map(with_topic).collect()),
    );
    for ((node, address), described) in nodes.iter().zip(described) {
        let part = format!("nodes/{node}");
        match (described, address) {
            (Ok(described), _) => bundle.add_node(&part, described),
            (Err(error), None) => bundle.lacks(&part, &error),
            (Err(error), Some(_)) => {
                let message = format!("node {node} is down: {error}");
                bundle.missing.push((part, "NODE_DOWN".to_owned(), message));
            }
        }
    }
    bundle
}

/// Asks through the cluster, or at `address`: a node that its peers cannot reach may still answer clients.
async fn describe_node(
    context: &Context,
    node_id: u64,
    address: Option<&String>,
) -> Result<v1::NodeDescription, ClientError> {
    let direct = address.and_then(|address| {
        let mut options = context.client.options().clone();
        options.deadline = options.deadline.min(DIRECT_TIMEOUT);
        Client::connect_secure(&[address], options, context.security.clone()).ok()
    });
    let request = v1::DescribeNodeRequest {
        node_id,
        include_metrics: true,
    };
    let admin = direct.as_ref().unwrap_or(&context.client).admin();
    admin.describe_node(request).await
}

#[derive(Default)]
struct Bundle {
    files: BTreeMap<String, String>,
    /// Part, reason and message.
    missing: Vec<(String, String, String)>,
}

impl Bundle {
    fn add(&mut self, name: &str, value: Result<Value, ClientError>) {
        match value {
            Ok(value) => _ = self.files.insert(name.to_owned(), format!("{value:#}\n")),
            Err(error) => self.lacks(name, &error),
        }
    }

    fn lacks(&mut self, part: &str, error: &ClientError) {
        let reason = error
            .reason()
            .map_or_else(|| format!("{:?}", error.code()), str::to_owned);
        self.missing
            .push((part.to_owned(), reason, error.message().to_owned()));
    }

    fn add_node(&mut self, directory: &str, node: v1::NodeDescription) {
        let status = json!({
            "node_id": node.node_id,
            "version": node.version,
            "ready": node.not_ready_reason.is_empty(),
            "not_ready_reason": (!node.not_ready_reason.is_empty()).then_some(&node.not_ready_reason),
            "problems": node.problems,
            "metrics_truncated": node.metrics_truncated,
        });
        let settings = node.settings.iter().map(|one| {
            let origin = if one.origin.is_empty() {
                "default"
            } else {
                &one.origin
            };
            (
                one.name.as_str(),
                json!({ "value": one.value, "origin": origin }),
            )
        });
        self.add(&format!("{directory}/status.json"), Ok(status));
        self.add(
            &format!("{directory}/settings.json"),
            Ok(settings.collect()),
        );
        self.files
            .insert(format!("{directory}/metrics.txt"), node.metrics);
    }

    fn archive(&self, now_us: u64) -> io::Result<Vec<u8>> {
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (name, text) in &self.files {
            let mut header = tar::Header::new_ustar();
            header.set_size(text.len() as u64);
            header.set_mode(private_file::PUBLIC);
            header.set_mtime(now_us / 1_000_000);
            archive.append_data(&mut header, format!("{DIRECTORY}/{name}"), text.as_bytes())?;
        }
        archive.into_inner()?.finish()
    }
}
