//! A checked [`v1::ClientFilter`].

use imprint_node_base::{
    clients::{Entry, PROTOCOLS, clipped},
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

    pub fn matches(&self, entry: &Entry) -> bool {
        let (filter, account) = (&self.filter, &entry.account);
        let (who, groups) = (&account.who, &account.groups);
        let is = |wanted: &Option<String>, own: &str| {
            wanted
                .as_deref()
                .is_none_or(|wanted| clipped(wanted) == own)
        };
        let own_port = entry.connection.as_ref().map(|it| it.address.port());
        let is_at = |(host, port): (IpAddr, Option<u16>)| {
            who.host == Some(host) && (port.is_none() || port == own_port)
        };
        let has_topic = |id: u64| account.topics.iter().any(|topic| topic.topic_id == id);
        (filter.user.is_none() || filter.user.as_deref() == who.party.user())
            && is(&filter.client_id, &who.client_id)
            && is(&filter.protocol, who.protocol)
            && self.address.is_none_or(is_at)
            && self.topic_id.is_none_or(has_topic)
            && (filter.group.is_none() || groups.iter().any(|group| is(&filter.group, group)))
    }
}
