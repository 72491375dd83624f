//! Which servers a command talks to, and as whom.

#[derive(Debug, Clone, clap::Args)]
pub struct ConnectionArgs {}
