//! `imprint tls`.

use super::args::Format;
use super::exit::CliError;
use super::output::{self, Table};
use super::units;
use clap::{ArgGroup, Args, Subcommand};
use imprint_node_base::support::private_file;
use imprint_node_base::tls::authority::{ADMIN, Authority, CA_LIFETIME, Pair};
use imprint_proto::ids::NodeId;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, Subcommand)]
pub enum TlsCommand {
    /// Create a CA, node certificates and a client certificate for the user admin
    #[command(
        after_help = "Without --node, it issues certificates for nodes 1 to 3 on loopback. The CA is valid for ten years.\n\n  \
        imprint tls init certs --node 1=node1,10.0.0.1 --node 2=node2 --node 3=node3"
    )]
    Init {
        #[command(flatten)]
        request: Request,
        /// Keep an existing CA and its certificates, and issue only the missing ones
        #[arg(long)]
        if_not_exists: bool,
    },
    /// Issue or renew certificates with an existing CA
    #[command(
        group(ArgGroup::new("holders").args(["node", "client"]).required(true).multiple(true)),
        after_help = "A node that is renewed without hosts keeps those of its certificate in DIR."
    )]
    Issue(Request),
}

#[derive(Debug, Args)]
pub struct Request {
    /// Directory of the CA and the certificates
    dir: PathBuf,
    /// A node with the host names and IP addresses that it is reached at, besides loopback; may be repeated
    #[arg(long, value_name = "ID[=HOST,...]", value_parser = node)]
    node: Vec<(NodeId, Vec<String>)>,
    /// A user who logs in with a client certificate; may be repeated
    #[arg(long, value_name = "NAME", value_parser = client)]
    client: Vec<String>,
    /// Lifetime of the certificates, with a unit
    #[arg(long, value_name = "TIME", default_value = "365d", value_parser = lifetime)]
    valid_for: Duration,
}

pub fn run(format: Format, command: TlsCommand) -> Result<(), CliError> {
    let written = match command {
        TlsCommand::Init {
            request,
            if_not_exists,
        } => {
            if !if_not_exists && Pair::ca(&request.dir).any_exists() {
                return Err(CliError::Usage(format!(
                    "{} already has a CA; `imprint tls issue` adds and renews certificates",
                    request.dir.display()
                )));
            }
            init(request)?
        }
        TlsCommand::Issue(request) => issue(&Authority::open(&request.dir)?, &request)?,
    };
    let mut table = Table::new(&["CERTIFICATE", "KEY"]);
    let mut values = Vec::new();
    for pair in written {
        let [certificate, key] = [pair.cert, pair.key].map(|path| path.display().to_string());
        values.push(json!({ "certificate": certificate, "key": key }));
        table.row([certificate, key]);
    }
    output::document(format, &Value::Array(values), || table.render())
}

fn init(mut request: Request) -> Result<Vec<Pair>, CliError> {
    let dir = &request.dir;
    if request.node.is_empty() {
        request
            .node
            .extend((1..=3).map(|id| (NodeId(id), Vec::new())));
    }
    request.client.retain(|name| name != ADMIN);
    request.client.push(ADMIN.to_owned());
    let mut written = Vec::new();
    if Pair::ca(dir).any_exists() {
        request
            .node
            .retain(|(id, _)| !Pair::node(dir, *id).cert.exists());
        request
            .client
            .retain(|name| !Pair::named(dir, name).cert.exists());
    } else {
        written.push(Pair::ca(dir));
    }
    written.extend(issue(&Authority::open_or_create(dir)?, &request)?);
    Ok(written)
}

fn issue(authority: &Authority, request: &Request) -> std::io::Result<Vec<Pair>> {
    let nodes = request
        .node
        .iter()
        .map(|(id, hosts)| authority.issue_node(*id, hosts, request.valid_for));
    let clients = request
        .client
        .iter()
        .map(|name| authority.issue_client(name, request.valid_for));
    nodes.chain(clients).collect()
}

fn node(text: &str) -> Result<(NodeId, Vec<String>), String> {
    let (id, hosts) = text.split_once('=').unwrap_or((text, ""));
    let id = id.trim().parse::<u64>().ok().filter(|id| *id > 0);
    let id = id.ok_or("expected a node id of 1 or more, as in 1=node1,10.0.0.1")?;
    let hosts = hosts
        .split(',')
        .map(|host| host.trim().trim_matches(['[', ']']).trim_end_matches('.'));
    let hosts = hosts.filter(|host| !host.is_empty()).map(|host| {
        match ServerName::try_from(host.strip_prefix("*.").unwrap_or(host)) {
            Ok(_) => Ok(host.to_owned()),
            Err(_) => Err(format!(
                "{host:?} is not a host name or an IP address without a port"
            )),
        }
    });
    Ok((NodeId(id), hosts.collect::<Result<_, String>>()?))
}

fn client(text: &str) -> Result<String, String> {
    // Some file systems ignore case.
    let lower = text.to_ascii_lowercase();
    if lower == "ca"
        || lower
            .strip_prefix("node-")
            .is_some_and(|id| id.parse::<u64>().is_ok())
    {
        return Err("its files would replace those of the CA or a node".to_owned());
    }
    private_file::name(text)
}

fn lifetime(text: &str) -> Result<Duration, String> {
    let lifetime = units::duration(text)?;
    // A bare number is seconds in other flags, but days in other certificate tools.
    let has_unit = text.contains(char::is_alphabetic);
    match has_unit && (Duration::from_secs(1)..=CA_LIFETIME).contains(&lifetime) {
        true => Ok(lifetime),
        false => Err("expected 1s to 3650d, with a unit".to_owned()),
    }
}
