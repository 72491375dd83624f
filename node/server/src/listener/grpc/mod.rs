//! The gRPC side: connections from named listeners, the services, health and reflection.
//!
//! Nothing is decided here but how a call arrives (deadline, listener) and how its failure is
//! written; [`imprint_node_core`] does the work.

mod authenticate;
mod deadline;
mod health;
mod observe;
mod outbox;
mod readers;
mod server;
mod services;
mod until_stop;

use super::accept;
pub use accept::{Arrival, ClientStream};
pub use server::{ServerParts, serve};
