//! The flags of `imprint mirror create` and `update` that make a link a whole standby.

use super::link::trimmed;
use crate::cli::exit::CliError;
use clap::{Args, ValueEnum};
use imprint_client::v1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    Schemas,
    Users,
    Queues,
    None,
}

#[derive(Debug, Args)]
pub struct FollowArgs {
    /// All that a link is to follow besides topics and offsets: schemas, users with their rights, queue settings. A link from Kafka takes only none [default for a new link: the schemas and queue settings that its topics need]
    #[arg(long, value_name = "PART,...", value_delimiter = ',')]
    follow: Vec<Part>,
    /// Further groups and transactional ids that followed rights and settings reach: names, or prefixes followed by *
    #[arg(
        long,
        value_name = "NAME,...",
        value_delimiter = ',',
        requires = "follow"
    )]
    follow_names: Vec<String>,
    /// Let followed rights and settings reach this whole cluster, and not only the link's resources
    #[arg(long, requires = "follow", conflicts_with = "follow_names")]
    all_resources: bool,
}

impl FollowArgs {
    pub fn into_wire(self) -> Result<Option<v1::LinkFollowing>, CliError> {
        let has = |part| self.follow.contains(&part);
        if has(Part::None) && self.follow.len() > 1 {
            return Err(CliError::Usage(
                "--follow none takes no other part".to_owned(),
            ));
        }
        Ok((!self.follow.is_empty()).then(|| v1::LinkFollowing {
            schemas: has(Part::Schemas),
            users: has(Part::Users),
            queues: has(Part::Queues),
            all_resources: self.all_resources,
            names: trimmed(self.follow_names),
        }))
    }
}
