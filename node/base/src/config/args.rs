//! The flags of `imprint serve`. Values stay text: they are judged together with the file's and the
//! environment's, so that one message form serves all three.

use super::keys;
use std::path::PathBuf;

/// Flags of `imprint serve`; each beats its environment variable, which beats the file.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct ServeArgs {
    /// TOML configuration file [env: IMPRINT_CONFIG]
    #[arg(long, short = 'c', value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Print the effective configuration with the origin of each value, and exit
    #[arg(long)]
    pub print_config: bool,

    /// ID of this node, unique in the cluster [env: IMPRINT_NODE_ID]
    #[arg(long, value_name = "N")]
    pub node_id: Option<String>,

    /// Data directory [env: IMPRINT_DATA_DIR]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,

    /// Peer addresses of the nodes that form the cluster [env: IMPRINT_SEEDS]
    #[arg(long, value_name = "HOST:PORT,...")]
    pub seeds: Option<String>,

    /// Listen address for gRPC clients [env: IMPRINT_LISTEN_CLIENT]
    #[arg(long, value_name = "HOST:PORT")]
    pub listen_client: Option<String>,

    /// Listen address for other nodes [env: IMPRINT_LISTEN_PEER]
    #[arg(long, value_name = "HOST:PORT")]
    pub listen_peer: Option<String>,

    /// Listen address for the console, metrics and health checks [env: IMPRINT_LISTEN_HTTP]
    #[arg(long, value_name = "HOST:PORT")]
    pub listen_http: Option<String>,

    /// Address advertised to clients [env: IMPRINT_ADVERTISE_CLIENT]
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise_client: Option<String>,

    /// Address advertised to other nodes [env: IMPRINT_ADVERTISE_PEER]
    #[arg(long, value_name = "HOST:PORT")]
    pub advertise_peer: Option<String>,

    /// Additional client listener, may be repeated [env: IMPRINT_LISTENERS]
    #[arg(long, value_name = "NAME=LISTEN@ADVERTISE")]
    pub listener: Vec<String>,

    /// Log format: text or json [env: IMPRINT_LOG_FORMAT]
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<String>,

    /// error, warn, info, debug, trace, or directives [env: IMPRINT_LOG_LEVEL]
    #[arg(long, value_name = "LEVEL")]
    pub log_level: Option<String>,

    /// Any other configuration key, may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    pub set: Vec<String>,
}

impl ServeArgs {
    /// The flags that were given and stand for a key.
    pub(super) fn named(&self) -> impl Iterator<Item = (&'static str, &str)> {
        [
            (keys::NODE_ID.path, &self.node_id),
            (keys::DATA_DIR.path, &self.data_dir),
            (keys::SEEDS.path, &self.seeds),
            (keys::LISTEN_CLIENT.path, &self.listen_client),
            (keys::LISTEN_PEER.path, &self.listen_peer),
            (keys::LISTEN_HTTP.path, &self.listen_http),
            (keys::ADVERTISE_CLIENT.path, &self.advertise_client),
            (keys::ADVERTISE_PEER.path, &self.advertise_peer),
            (keys::LOG_FORMAT.path, &self.log_format),
            (keys::LOG_LEVEL.path, &self.log_level),
        ]
        .into_iter()
        .filter_map(|(path, value)| value.as_deref().map(|value| (path, value)))
    }
}
