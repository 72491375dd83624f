//! The value of `kafka.listeners`.

use super::{DEFAULT_LISTENER, HostPort, Listener};

/// Parses `[NAME=]LISTEN[@ADVERTISE]`, separated by commas. The error completes a sentence about the value.
pub fn kafka_listeners(text: &str) -> Result<Vec<Listener>, String> {
    let mut listeners: Vec<Listener> = Vec::new();
    for item in text
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
    {
        let (name, addresses) = item.split_once('=').unwrap_or((DEFAULT_LISTENER, item));
        let (listen, advertise) = addresses.split_once('@').unwrap_or((addresses, addresses));
        let (Ok(listen), Ok(advertise)) =
            (listen.parse::<HostPort>(), advertise.parse::<HostPort>())
        else {
            return Err(format!(
                "has {item:?}, which is not [NAME=]HOST:PORT[@HOST:PORT]"
            ));
        };
        let plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if name.is_empty() || !name.chars().all(plain) {
            return Err(format!(
                "has the name {name:?}: use letters, digits, '-' and '_'"
            ));
        }
        if listeners.iter().any(|listener| listener.name == name) {
            return Err(format!("has two listeners named {name:?}"));
        }
        if advertise.is_wildcard() {
            return Err(format!(
                "advertises the wildcard {advertise}: put the address that clients use after '@'"
            ));
        }
        listeners.push(Listener {
            name: name.to_owned(),
            listen,
            advertise,
        });
    }
    Ok(listeners)
}
