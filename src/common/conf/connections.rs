//! The settings that limit the connections of clients.

use super::layers::ConfigLayers;
use ringlog_base::{AcceptLimits, ConnectionLimits, SortedMap};
use std::net::IpAddr;

pub(super) const OPEN_KEY: &str = "max.connections";
pub(super) const RATE_KEY: &str = "max.connection.creation.rate";
pub(super) const PER_ADDRESS_KEY: &str = "max.connections.per.ip";
pub(super) const OVERRIDES_KEY: &str = "max.connections.per.ip.overrides";

/// Reads a broker's connection limits. `value` returns the validated value of a setting.
///
/// # Panics
/// A value isn't valid.
pub fn connection_limits<'a>(value: impl Fn(&str) -> &'a str) -> ConnectionLimits {
    let overrides = read_overrides(value(OVERRIDES_KEY)).expect("checked when it was set");
    let per_address_max = match number(value(PER_ADDRESS_KEY)) {
        // Only a dynamic change can set the limit to 0. It is ignored, because no client could connect to change it
        // back.
        0 if overrides.is_empty() => u32::MAX,
        limit => limit,
    };
    let total = AcceptLimits { open_max: number(value(OPEN_KEY)), per_second_max: number(value(RATE_KEY)) };
    ConnectionLimits { total, per_address_max, overrides }
}

/// Returns an error message if the connection limits configured at startup are invalid.
pub(super) fn problem(layers: &ConfigLayers) -> Option<String> {
    let has_no_overrides = read_overrides(layers.value(OVERRIDES_KEY).0).is_ok_and(|list| list.is_empty());
    (number(layers.value(PER_ADDRESS_KEY).0) == 0 && has_no_overrides)
        .then(|| format!("{PER_ADDRESS_KEY} = 0: nobody could connect; list addresses in {OVERRIDES_KEY}"))
}

/// The limits that a listener has in addition to those of the broker.
pub(super) fn listener_limits(layers: &ConfigLayers, listener: &str) -> AcceptLimits {
    let own = |name| layers.own_listener_value(listener, name).map_or(u32::MAX, number);
    AcceptLimits { open_max: own(OPEN_KEY), per_second_max: own(RATE_KEY) }
}

fn number(value: &str) -> u32 {
    value.parse::<i32>().expect("checked when it was set").unsigned_abs()
}

/// Reads `ADDRESS:COUNT,...`. As in Apache Kafka, an IPv6 address needs no brackets.
pub(super) fn read_overrides(list: &str) -> Result<SortedMap<IpAddr, u32>, String> {
    let read = |pair: &str| {
        let (address, count) = pair.rsplit_once(':')?;
        let address: IpAddr = address.trim().trim_start_matches('[').trim_end_matches(']').parse().ok()?;
        Some((address.to_canonical(), count.trim().parse().ok()?))
    };
    let pairs = list.split(',').map(str::trim).filter(|pair| !pair.is_empty());
    pairs.map(|pair| read(pair).ok_or_else(|| format!("Expected IP_ADDRESS:COUNT, not {pair}"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ValueSource;

    fn limit(per_address: &str, overrides: &str, address: &str) -> u32 {
        let mut layers = ConfigLayers::default();
        layers.set(PER_ADDRESS_KEY, per_address, ValueSource::Flag("test".into()));
        layers.set(OVERRIDES_KEY, overrides, ValueSource::Flag("test".into()));
        connection_limits(|name| layers.value(name).0).of_address(address.parse().unwrap())
    }

    #[test]
    fn single_addresses_have_their_own_limits() {
        let overrides = "10.0.0.1:7, ::1:8,[::2]:0,::ffff:10.0.0.2:9";
        let limits =
            ["10.0.0.1", "::1", "::2", "10.0.0.2", "10.0.0.3"].map(|address| limit("3", overrides, address));
        assert_eq!(limits, [7, 8, 0, 9, 3]);
        for wrong in ["10.0.0.1", "host:3", "10.0.0.1:-1", "::1"] {
            assert!(read_overrides(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn zero_keeps_out_all_others_but_never_everybody() {
        assert_eq!([limit("0", "::1:5", "::2"), limit("0", "", "::2")], [0, u32::MAX]);
        let mut layers = ConfigLayers::default();
        layers.set(PER_ADDRESS_KEY, "-0", ValueSource::Flag("test".into()));
        assert!(crate::BrokerConf::check(layers, 1 << 30).unwrap_err()[0].contains("nobody could connect"));
    }
}
