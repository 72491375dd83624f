//! The registry that `produce` and `consume` take schemas from: the cluster's, or another.

use crate::cli::exit::CliError;
use clap::Args;
use imprint_client::{Client, v1};
use imprint_node_base::{
    failure::{Failure, Reason},
    support::text_file,
};
use imprint_node_state::schema_codecs::{Codec, OutsideRegistry};
use std::path::PathBuf;

/// How to log in to another registry.
#[derive(Debug, Args)]
pub struct LoginArgs {
    /// File with USER:PASSWORD or a bearer token for that registry
    #[arg(long, value_name = "FILE")]
    registry_credentials_file: Option<PathBuf>,
    /// PEM file with the CAs of that registry's certificate [default: the system's]
    #[arg(long, value_name = "FILE")]
    registry_ca: Option<PathBuf>,
}

impl LoginArgs {
    pub(super) fn connect(&self, url: &str) -> Result<OutsideRegistry, CliError> {
        let read = |path: &PathBuf| {
            let bytes = std::fs::read(path).and_then(text_file::decode_if_text);
            bytes.map_err(|error| CliError::file(path, error))
        };
        let [ca, credentials] = [&self.registry_ca, &self.registry_credentials_file]
            .map(|path| path.as_ref().map(read).transpose());
        OutsideRegistry::new(url, ca?.as_deref(), credentials?.as_deref())
            .map_err(|failure| CliError::Usage(failure.message))
    }
}

#[derive(Debug, Args)]
pub struct RegistryArgs {
    /// URL of another schema registry to take the schemas from
    #[arg(long, value_name = "URL")]
    pub registry_url: Option<String>,
    #[command(flatten)]
    login: LoginArgs,
}

pub enum Registry {
    Own(Client),
    Outside(OutsideRegistry),
}

pub(super) fn error_of(failure: Failure) -> CliError {
    match failure.reason {
        Reason::NotReady => CliError::NotInTime(failure.message),
        _ => CliError::refused(failure.reason_name(), &failure.message),
    }
}

impl Registry {
    pub fn of(client: &Client, args: &RegistryArgs) -> Result<Self, CliError> {
        match &args.registry_url {
            Some(url) => args.login.connect(url).map(Self::Outside),
            None => Ok(Self::Own(client.clone())),
        }
    }

    pub async fn codec(&self, request: v1::GetSchemaRequest) -> Result<Codec, CliError> {
        let response = match self {
            Self::Own(client) => client.schemas().get(request).await?,
            Self::Outside(registry) => registry.get(&request).await.map_err(error_of)?,
        };
        Codec::parse(&response).map_err(error_of)
    }
}
