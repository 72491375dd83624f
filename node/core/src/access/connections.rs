//! Counts a connection against its holder: see [`imprint_node_base::access::connections`].

use super::{Access, rules::OPERATOR};
use imprint_node_base::{
    access::{Login, Principal, connections::Place},
    failure::{Failure, Reason},
};
use std::{net::IpAddr, sync::Arc};

impl Access {
    /// A place for a new connection, or the reason why there is none. Without logins, the administrator is whoever is on this machine.
    pub fn admit_connection(&self, from: IpAddr) -> Result<Arc<Place>, String> {
        let place = self
            .connections
            .admit()
            .ok_or("limits.max_connections is reached")?;
        if !self.is_required() {
            let from = from.to_canonical();
            place.claim(format!("address {from}"), from.is_loopback())?;
        }
        Ok(place)
    }

    pub fn claim_connection(&self, client: &Principal, login: &Login) -> Result<(), Failure> {
        let place = client
            .origin
            .as_ref()
            .and_then(|origin| origin.place.get()?.upgrade());
        let Some(place) = place.filter(|place| !place.is_claimed()) else {
            return Ok(());
        };
        let is_admin = self
            .decide(&client.with_login(login.clone()), &OPERATOR)
            .is_ok();
        let claimed = place.claim(format!("user {:?}", login.user), is_admin);
        claimed.map_err(|problem| {
            self.audit.count_refusal("connections");
            Failure::new(Reason::OverloadedCalls, problem)
        })
    }
}
