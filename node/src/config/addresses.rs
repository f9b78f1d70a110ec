//! Detects conflicting bind addresses before any port is opened.

use std::net::{IpAddr, SocketAddr};

use super::{
    ConfigError,
    raw::{NodeRole, Raw},
    resolve::invalid_value,
};

/// Returns whether two bind addresses of the same transport conflict.
fn addresses_conflict(first: SocketAddr, second: SocketAddr) -> bool {
    let first_ip = first.ip().to_canonical();
    let second_ip = second.ip().to_canonical();
    // `[::]` takes IPv4, too.
    let covers_ip = |wildcard: IpAddr, ip: IpAddr| {
        wildcard.is_unspecified() && (wildcard.is_ipv6() || ip.is_ipv4() || ip.is_unspecified())
    };
    first.port() != 0
        && first.port() == second.port()
        && (first_ip == second_ip
            || covers_ip(first_ip, second_ip)
            || covers_ip(second_ip, first_ip))
}

/// Returns every TCP bind address with its configuration key.
pub(super) fn tcp_bind_addresses(raw: &Raw) -> Vec<(String, SocketAddr)> {
    let servers = [
        ("http.bind", raw.http.bind.0),
        ("f2_certificates.bind", raw.f2_certificates.bind.0),
        ("monitoring.bind", raw.monitoring.bind.0),
        ("api.bind", raw.api.bind.0),
        ("cameras.bind", raw.cameras.bind.0),
        ("aws.bind", raw.aws.bind.0),
        ("cluster.bind", raw.cluster.bind),
    ];
    let servers = servers
        .into_iter()
        .filter_map(|(key, bind)| Some((key.to_owned(), bind?)));

    let is_gateway = raw.cluster.roles.contains(&NodeRole::Gateway);
    let listeners = raw.listener.iter().filter(|_| is_gateway);
    let listeners =
        listeners.map(|listener| (format!("listener `{}`", listener.name), listener.bind));
    servers.chain(listeners).collect()
}

/// Checks that no two listeners conflict.
pub(super) fn check(raw: &Raw) -> Result<(), ConfigError> {
    let mut seen: Vec<(String, SocketAddr)> = Vec::new();
    for (key, address) in tcp_bind_addresses(raw) {
        if let Some((other_key, taken_address)) = seen
            .iter()
            .find(|(_, taken_address)| addresses_conflict(*taken_address, address))
        {
            return Err(invalid_value(
                key,
                format!("{address} is not available: {other_key} listens at {taken_address}"),
            ));
        }
        seen.push((key, address));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_conflicts_follow_os_rules() {
        for (first, second, expected) in [
            ("127.0.0.1:1", "127.0.0.1:1", true),
            ("127.0.0.1:1", "127.0.0.1:2", false),
            ("127.0.0.1:0", "127.0.0.1:0", false),
            ("127.0.0.1:1", "127.0.0.2:1", false),
            ("0.0.0.0:1", "127.0.0.1:1", true),
            ("[::]:1", "127.0.0.1:1", true),
            ("[::]:1", "0.0.0.0:1", true),
            ("[::1]:1", "0.0.0.0:1", false),
            ("[::1]:1", "[::]:1", true),
            ("[::ffff:127.0.0.1]:1", "127.0.0.1:1", true),
        ] {
            let address = |text: &str| text.parse::<SocketAddr>().unwrap();
            for (a, b) in [(first, second), (second, first)] {
                assert_eq!(
                    addresses_conflict(address(a), address(b)),
                    expected,
                    "{a} {b}"
                );
            }
        }
    }

    #[test]
    fn a_port_conflict_names_both_keys() {
        let listener = |name: &str, port: u16| {
            format!(
                "[[listener]]\nname = \"{name}\"\nkind = \"tcp\"\nbind = \"127.0.0.1:{port}\"\nidentity = \"client-id\"\n"
            )
        };
        let check = |text: String| {
            let raw: Raw = toml::from_str(&text).unwrap();
            check(&raw).map_err(|error| error.to_string())
        };

        assert_eq!(check(listener("a", 1883) + &listener("b", 1884)), Ok(()));
        for (text, first, second) in [
            (
                listener("a", 1883) + &listener("b", 1883),
                "listener `a`",
                "listener `b`",
            ),
            (listener("a", 8080), "http.bind", "listener `a`"),
            (
                "[cluster]\nbind = \"0.0.0.0:8443\"\n[aws]\nbind = \"0.0.0.0:8443\"\n".to_owned(),
                "aws.bind",
                "cluster.bind",
            ),
        ] {
            let error = check(text).unwrap_err();
            assert!(
                error.starts_with(second) && error.contains(first),
                "{error}"
            );
        }

        let shards_only = "[cluster]\nroles = [\"shards\"]\n".to_owned();
        assert_eq!(
            check(shards_only + &listener("a", 1) + &listener("b", 1)),
            Ok(())
        );
    }
}
