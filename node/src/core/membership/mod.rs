//! Requests that change members and move replicas.

use super::{control::Control, local::LocalNode, routing::Router};
use std::sync::Arc;

pub(crate) struct Membership {
    node: Arc<LocalNode>,
    router: Arc<Router>,
    control: Arc<Control>,
}

impl Membership {
    pub(super) fn new(node: &Arc<LocalNode>, router: &Arc<Router>, control: &Arc<Control>) -> Self {
        Self {
            node: Arc::clone(node),
            router: Arc::clone(router),
            control: Arc::clone(control),
        }
    }
}
