//! A checked [`v1::ClientFilter`].

use imprint_node_base::{
    clients::{Entry, OTHER, PROTOCOLS, clipped},
    failure::Failure,
};
use imprint_node_state::controller::ControllerState;
use imprint_proto::v1;
use std::net::{IpAddr, SocketAddr};

pub(super) struct Selection {
    filter: v1::ClientFilter,
    /// With the port, if the filter has one.
    address: Option<(IpAddr, Option<u16>)>,
    pub topic_id: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Match {
    No,
    /// The account has forgotten names, which may include the filter's.
    Maybe,
    Yes,
}

/// Tests one field of the filter.
fn field<T>(wanted: Option<T>, has: impl FnOnce(T) -> bool, has_forgotten: bool) -> Match {
    match (wanted.is_none_or(has), has_forgotten) {
        (true, _) => Match::Yes,
        (false, true) => Match::Maybe,
        (false, false) => Match::No,
    }
}

fn parse_address(text: &str) -> Result<(IpAddr, Option<u16>), Failure> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok((address.ip().to_canonical(), Some(address.port())));
    }
    let host = text.parse::<IpAddr>().map_err(|_| {
        let text = clipped(text);
        let problem = format!("{text:?} is not an IP address, with or without a port");
        Failure::invalid("filter.address", problem)
    })?;
    Ok((host.to_canonical(), None))
}

impl Selection {
    pub fn new(
        filter: Option<&v1::ClientFilter>,
        state: &ControllerState,
    ) -> Result<Self, Failure> {
        let filter = filter.cloned().unwrap_or_default();
        if filter.user.as_deref() == Some("") {
            return Err(Failure::invalid("filter.user", "is empty"));
        }
        if let Some(protocol) = filter.protocol.as_deref()
            && !PROTOCOLS.contains(&protocol)
        {
            let (given, all) = (clipped(protocol), PROTOCOLS.join(", "));
            let problem = format!("{given:?} is not one of {all}");
            return Err(Failure::invalid("filter.protocol", problem));
        }
        let address = filter.address.as_deref().map(parse_address).transpose()?;
        let topic_id = match filter.topic.as_deref() {
            Some(name) => {
                let topic = state.topics.get(name);
                Some(
                    topic
                        .ok_or_else(|| Failure::topic_not_found(name))?
                        .topic_id,
                )
            }
            None => None,
        };
        Ok(Self {
            filter,
            address,
            topic_id,
        })
    }

    pub fn matches(&self, entry: &Entry) -> Match {
        let (filter, account) = (&self.filter, &entry.account);
        let (who, user) = (&account.who, account.who.party.user());
        let own_port = entry.connection.as_ref().map(|it| it.address.port());
        let is_at = |(host, port): (IpAddr, Option<u16>)| {
            who.host == Some(host) && (port.is_none() || port == own_port)
        };
        let is_user = |name: &str| user == Some(name);
        let is_client = |id: &str| *who.client_id == *clipped(id);
        let is_protocol = |name: &str| who.protocol == name;
        let has_topic = |id: u64| account.topics.iter().any(|topic| topic.topic_id == id);
        let has_group = |name: &str| account.groups.iter().any(|it| **it == *clipped(name));
        // Any client can call itself `(other)`, but only a sum of ended connections forgets the id.
        let lacks_id = own_port.is_none() && *who.client_id == *OTHER;
        let fields = [
            field(filter.user.as_deref(), is_user, user == Some(OTHER)),
            field(filter.client_id.as_deref(), is_client, lacks_id),
            field(filter.protocol.as_deref(), is_protocol, false),
            field(self.address, is_at, who.host.is_none()),
            field(self.topic_id, has_topic, account.lacks_topics),
            field(filter.group.as_deref(), has_group, account.lacks_groups),
        ];
        fields.into_iter().fold(Match::Yes, Ord::min)
    }
}
