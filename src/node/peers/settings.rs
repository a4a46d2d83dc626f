//! Parses and validates the gossip settings.

use std::net::IpAddr;

use super::super::cluster_settings::{split_address, validate_dial_address};
use crate::base::{Config, Error, Result};
use crate::gossip::DetectorOptions;

#[derive(Clone, Debug)]
pub(in crate::node) struct GossipSettings {
    pub(super) listen: String,
    /// Empty to advertise the listen address.
    pub(super) advertise: String,
    pub(super) detector: DetectorOptions,
}

impl GossipSettings {
    /// Parses the settings. Returns `None` if gossip is disabled.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`], naming the invalid setting.
    pub(in crate::node) fn read(config: &Config) -> Result<Option<GossipSettings>> {
        let (listen, advertise) = (config.get("gossip_listen")?, config.get("gossip_advertise")?);
        if listen.is_empty() {
            if !advertise.is_empty() {
                return Err(Error::invalid("gossip_advertise", "requires gossip_listen"));
            }
            return Ok(None);
        }
        let (host, _) = split_address("gossip_listen", listen)?;
        if config.get("listen")?.is_empty() && config.get("connect")?.is_empty() {
            let message = "requires listen or connect: only cluster members and clients can gossip";
            return Err(Error::invalid("gossip_listen", message));
        }
        if !advertise.is_empty() {
            validate_dial_address("gossip_advertise", advertise)?;
        } else if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
            let message = format_args!("is required, because {listen} is a wildcard address");
            return Err(Error::invalid("gossip_advertise", message));
        }
        let detector = DetectorOptions {
            interval_ms: config.number("gossip_interval_ms")?,
            direct_timeout_ms: config.number("gossip_direct_ms")?,
            indirect_timeout_ms: config.number("gossip_indirect_ms")?,
            indirect_probes: usize::try_from(config.number("gossip_indirect_probes")?)
                .unwrap_or(usize::MAX),
            suspicion_multiplier: u32::try_from(config.number("gossip_suspicion")?)
                .unwrap_or(u32::MAX),
            suspicion_min_ms: config.number("gossip_suspicion_min_ms")?,
        };
        let probe_ms = detector.direct_timeout_ms + detector.indirect_timeout_ms;
        let bounds = [
            ("gossip_interval_ms", detector.interval_ms, probe_ms + 1),
            ("gossip_suspicion_min_ms", detector.suspicion_min_ms, probe_ms),
        ];
        for (name, ms, min_ms) in bounds {
            if ms < min_ms {
                let sum = format_args!("gossip_direct_ms + gossip_indirect_ms = {probe_ms}");
                return Err(Error::invalid(
                    name,
                    format_args!("is {ms}, but must be at least {min_ms}, because {sum}"),
                ));
            }
        }
        Ok(Some(GossipSettings {
            listen: listen.to_owned(),
            advertise: advertise.to_owned(),
            detector,
        }))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::base::Status;

    fn read(settings: &[(&str, &str)]) -> Result<Option<GossipSettings>> {
        let mut config = Config::new();
        for (name, value) in settings {
            config.set(name, value).unwrap();
        }
        GossipSettings::read(&config)
    }

    #[test]
    fn conflicting_settings_are_named_in_error() {
        assert!(read(&[("connect", "h:1")]).unwrap().is_none(), "gossip is disabled");
        let valid = [("connect", "h:1"), ("gossip_listen", "127.0.0.1:0")];
        assert_eq!(read(&valid).unwrap().unwrap().detector.interval_ms, 1_000);
        let cases: &[(&str, &[(&str, &str)])] = &[
            ("gossip_listen: ", &[("gossip_listen", "127.0.0.1:1")]),
            ("gossip_listen: ", &[("connect", "h:1"), ("gossip_listen", "127.0.0.1")]),
            ("gossip_advertise: ", &[("connect", "h:1"), ("gossip_advertise", "h:2")]),
            ("gossip_advertise: ", &[("connect", "h:1"), ("gossip_listen", "0.0.0.0:1")]),
            ("gossip_advertise: ", &[valid[0], valid[1], ("gossip_advertise", "h:0")]),
            ("gossip_interval_ms: ", &[valid[0], valid[1], ("gossip_interval_ms", "600")]),
            ("gossip_interval_ms: ", &[valid[0], valid[1], ("gossip_direct_ms", "700")]),
            (
                "gossip_suspicion_min_ms: ",
                &[valid[0], valid[1], ("gossip_suspicion_min_ms", "599")],
            ),
        ];
        for (prefix, settings) in cases {
            let error = read(settings).unwrap_err();
            assert_eq!(error.status(), Status::InvalidArgument);
            assert!(error.message().starts_with(prefix), "{settings:?}: {error}");
        }
    }
}
