//! Whom a key belongs to.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    Node,
    /// Each node has its own, and health names a difference.
    Compared,
    /// The controller holds one value for all nodes.
    Cluster(Shared),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shared {
    /// Its name as a broker config.
    pub kafka: Option<&'static str>,
    /// A higher value refuses and deletes less, so it wins among nodes that have never agreed. No value is the highest.
    pub is_limit: bool,
    /// What a lower value does to stored data.
    pub loss: Option<&'static str>,
}

pub(super) const COMPARED: Scope = Scope::Compared;
pub(super) const CLUSTER: Scope = Scope::Cluster(Shared {
    kafka: None,
    is_limit: false,
    loss: None,
});

impl Scope {
    /// `None` unless the key is the cluster's.
    pub const fn shared(self) -> Option<Shared> {
        match self {
            Self::Cluster(shared) => Some(shared),
            Self::Node | Self::Compared => None,
        }
    }

    pub(super) const fn in_kafka(mut self, name: &'static str) -> Self {
        if let Self::Cluster(shared) = &mut self {
            shared.kafka = Some(name);
        }
        self
    }

    pub(super) const fn limit(mut self) -> Self {
        if let Self::Cluster(shared) = &mut self {
            shared.is_limit = true;
        }
        self
    }

    pub(super) const fn lowering(mut self, loss: &'static str) -> Self {
        if let Self::Cluster(shared) = &mut self {
            shared.loss = Some(loss);
        }
        self.limit()
    }
}
