//! Refuses a node that strangers beyond loopback could use, unless its configuration says so.

use super::{NodeConfig, Settings, kafka_listeners, keys};

/// Whether other hosts can act as a node at the peer port, although nobody has chosen that.
pub fn has_open_peer_port(config: &NodeConfig, settings: &Settings) -> bool {
    // Every mode but `off` needs a certificate.
    let chosen = [keys::TLS_CERT, keys::TLS_PEER, keys::TLS_MODE].map(|key| settings.get(key));
    !config.peer.listen.is_loopback() && chosen.iter().all(Option::is_none)
}

pub fn check_exposure(config: &NodeConfig, settings: &Settings) -> Result<(), String> {
    let peer = has_open_peer_port(config, settings).then(|| config.peer.listen.clone());
    if settings.get(keys::AUTH_REQUIRED) {
        return peer.map_or(Ok(()), |address| {
            Err(format!(
                "the peer port {address} has no TLS, so anyone who reaches it can act as a node and bypass auth.required. Set \
                 tls.cert, tls.key and tls.ca (see docs/security.md), or tls.peer = \"off\" if only nodes can reach that port"
            ))
        });
    }
    let kafka = kafka_listeners(&settings.get(keys::KAFKA_LISTENERS).unwrap_or_default());
    let listeners = config
        .listeners
        .iter()
        .cloned()
        .chain(kafka.unwrap_or_default());
    let mut addresses = (listeners.map(|listener| listener.listen))
        .chain([config.http.clone()])
        .chain(settings.get(keys::LISTEN_REGISTRY))
        .chain(peer);
    match addresses.find(|address| !address.is_loopback()) {
        Some(address) if !settings.is_given(keys::AUTH_REQUIRED) => Err(format!(
            "this node would listen beyond loopback, on port {}, and anyone who reaches it could read and delete all data. Set \
             auth.required = true (see docs/security.md), or auth.required = false to accept that",
            address.port
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{ServeArgs, load};

    #[test]
    fn only_a_choice_opens_a_port_beyond_loopback() {
        const TLS: &str = "tls.cert=c tls.key=k tls.ca=a";
        for (set, refusal) in [
            ("", ""),
            ("auth.required=true", ""),
            ("advertise.client=n:1", "auth.required = false"),
            ("advertise.peer=n:1", "auth.required = false"),
            ("listen.http=0.0.0.0:1", "auth.required = false"),
            ("listen.registry=0.0.0.0:1", "auth.required = false"),
            ("kafka.listeners=0.0.0.0:1@n:1", "auth.required = false"),
            (
                &format!("advertise.client=n:1 {TLS}"),
                "auth.required = false",
            ),
            (&format!("advertise.peer=n:1 {TLS}"), ""),
            (
                "advertise.client=n:1 advertise.peer=n:2 auth.required=false",
                "",
            ),
            ("advertise.client=n:1 auth.required=true", ""),
            (
                "advertise.peer=n:1 auth.required=true",
                "tls.peer = \"off\"",
            ),
            ("advertise.peer=n:1 auth.required=true tls.peer=off", ""),
            (&format!("advertise.peer=n:1 auth.required=true {TLS}"), ""),
        ] {
            let args = ServeArgs {
                set: set.split_whitespace().map(str::to_owned).collect(),
                ..ServeArgs::default()
            };
            let (config, written) = load(&args, &Default::default()).unwrap();
            let problem = check_exposure(&config, &Settings::of(&written)).err();
            assert_eq!(problem.is_none(), refusal.is_empty(), "{set}");
            assert!(problem.unwrap_or_default().contains(refusal), "{set}");
        }
    }
}
