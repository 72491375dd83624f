//! Reads `limits.user_connections` and `limits.address_connections`, which are lists of `NAME:COUNT`.

use super::keys;
use std::{collections::BTreeSet, net::IpAddr};

fn pair(item: &str) -> Option<(&str, usize)> {
    let (name, count) = item.rsplit_once(':')?;
    Some((name.trim(), count.trim().parse().ok()?))
}

fn address(name: &str) -> Option<IpAddr> {
    let bare = name.trim_start_matches('[').trim_end_matches(']');
    Some(bare.parse::<IpAddr>().ok()?.to_canonical())
}

fn find(list: &str, is_wanted: impl Fn(&str) -> bool) -> Option<usize> {
    let mut pairs = keys::items(list).filter_map(pair);
    Some(pairs.find(|(name, _)| is_wanted(name))?.1)
}

pub fn of_user(list: &str, user: &str) -> Option<usize> {
    find(list, |name| name == user).or_else(|| find(list, |name| name == "*"))
}

/// The users that the list names.
pub fn users(list: &str) -> impl Iterator<Item = &str> {
    let names = keys::items(list).filter_map(pair).map(|(name, _)| name);
    names.filter(|name| *name != "*")
}

pub fn of_address(list: &str, from: IpAddr) -> Option<usize> {
    find(list, |name| address(name) == Some(from))
}

/// Whether a change of the addresses' list could keep an administrator at `from` from undoing it. Loopback is exempt in gRPC.
pub fn may_lock_out(old: &str, new: &str, from: IpAddr) -> bool {
    let from = from.to_canonical();
    let [old, new] = [old, new].map(|list| of_address(list, from).unwrap_or(usize::MAX));
    new < old && !from.is_loopback()
}

/// Accepts any value of another key. The error completes a sentence about the value.
pub(super) fn check(path: &str, list: &str) -> Result<(), String> {
    let is_of_users = path == keys::LIMITS_USER_CONNECTIONS.path;
    if !is_of_users && path != keys::LIMITS_ADDRESS_CONNECTIONS.path {
        return Ok(());
    }
    let is_name = |name: &str| match is_of_users {
        true => {
            name == "*" || !(name.is_empty() || name.contains('*') || name.starts_with("User:"))
        }
        false => address(name).is_some(),
    };
    let form = match is_of_users {
        true => "a user and a count, as in billing:100 or *:1000",
        false => "an IP address and a count, as in 10.0.0.7:100",
    };
    let mut seen = BTreeSet::new();
    for item in keys::items(list) {
        let Some((name, _)) = pair(item).filter(|(name, _)| is_name(name)) else {
            return Err(format!("has {item:?}, which is not {form}"));
        };
        if !seen.insert(address(name).ok_or(name)) {
            return Err(format!("has {name:?} twice"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_gets_its_own_limit_and_a_mistake_is_refused() {
        let (users, addresses) = ("*:9, a : 0,oidc:b:2", "10.0.0.7:0,[fd00::1]:3");
        let limits = ["a", "oidc:b", "c"].map(|user| of_user(users, user));
        assert_eq!(limits, [Some(0), Some(2), Some(9)]);
        let hosts = ["10.0.0.7", "fd00::1", "10.0.0.8"];
        let limits = hosts.map(|host| of_address(addresses, host.parse().unwrap()));
        assert_eq!(limits, [Some(0), Some(3), None]);
        for (key, good, bad) in [
            (keys::LIMITS_USER_CONNECTIONS, users, ["a", "a:-1", "a*:1"]),
            (
                keys::LIMITS_ADDRESS_CONNECTIONS,
                addresses,
                ["10.0.0.7", "host:1", "fd00::1"],
            ),
        ] {
            assert_eq!(check(key.path, good), Ok(()));
            for list in bad {
                assert!(check(key.path, list).unwrap_err().contains(list));
            }
        }
        let twice = check(keys::LIMITS_USER_CONNECTIONS.path, "a:100,b:1,a:5");
        assert_eq!(twice.unwrap_err(), "has \"a\" twice");
    }

    #[test]
    fn only_a_lower_limit_on_ones_own_address_may_lock_out() {
        for (old, new, from, expected) in [
            ("", "10.0.0.7:100", "10.0.0.7", true),
            ("10.0.0.7:5", "10.0.0.7:0", "::ffff:10.0.0.7", true),
            ("10.0.0.7:5", "10.0.0.7:9", "10.0.0.7", false),
            ("", "10.0.0.7:0", "10.0.0.8", false),
            ("", "127.0.0.1:0", "127.0.0.1", false),
        ] {
            assert_eq!(may_lock_out(old, new, from.parse().unwrap()), expected);
        }
    }
}
