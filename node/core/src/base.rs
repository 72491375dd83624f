//! The dependencies that most services share.

use super::{CoreParts, control::Control, local::LocalNode, routing::Router};
use std::sync::Arc;

pub(super) struct Base<'a> {
    pub parts: &'a CoreParts,
    pub node: &'a Arc<LocalNode>,
    pub router: &'a Arc<Router>,
    pub control: &'a Arc<Control>,
}
