//! Counts a connection against its holder: see [`imprint_node_base::access::connections`].

use super::{Access, rules::OPERATOR};
use imprint_node_base::{
    access::{Login, Principal, connections::Place},
    clients::{Event, GRPC},
    config::{connection_limits, keys},
    failure::{Failure, Reason},
};
use std::{net::IpAddr, sync::Arc};

impl Access {
    /// A place for a new connection, or the reason why there is none. Without logins, the administrator is whoever is on this machine.
    pub fn admit_connection(&self, from: IpAddr, protocol: &str) -> Result<Arc<Place>, String> {
        let from = from.to_canonical();
        // A limit can always be lifted from a node's own machine.
        let is_exempt = protocol == GRPC && from.is_loopback();
        let limits = self.settings.get(keys::LIMITS_ADDRESS_CONNECTIONS);
        let most = limits.and_then(|list| connection_limits::of_address(&list, from));
        let place = self.connections.admit(from, most.filter(|_| !is_exempt))?;
        if !self.is_required() {
            place.claim(format!("address {from}"), from.is_loopback(), None)?;
        }
        Ok(place)
    }

    pub fn claim_connection(&self, client: &Principal, login: &Login) -> Result<(), Failure> {
        client.note(Event::Login(&login.user));
        let Some(place) = client.place().filter(|place| !place.is_claimed()) else {
            return Ok(());
        };
        let is_admin = self
            .decide(&client.with_login(login.clone()), &OPERATOR)
            .is_ok();
        let limits = self.settings.get(keys::LIMITS_USER_CONNECTIONS);
        let most = limits.and_then(|list| connection_limits::of_user(&list, &login.user));
        let claimed = place.claim(format!("user {:?}", login.user), is_admin, most);
        claimed.map_err(|problem| {
            self.audit.count_refusal("connections");
            Failure::new(Reason::OverloadedCalls, problem)
        })
    }

    /// Fails for a name that may be misspelt. A user of single sign-on or of a certificate can log in even so.
    pub(crate) fn check_known_user(&self, name: &str) -> Result<(), Failure> {
        match self.is_superuser(name) {
            true => Ok(()),
            false => self.users().user(name).map(|_| ()),
        }
    }
}
