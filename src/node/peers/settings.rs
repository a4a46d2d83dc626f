//! Parses and validates the gossip settings.

use std::net::IpAddr;

use super::super::member::{dialled, split};
use crate::base::{Config, Error, Result};
use crate::membership::DetectorOptions;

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
        let (host, _) = split("gossip_listen", listen)?;
        if config.get("listen")?.is_empty() && config.get("connect")?.is_empty() {
            let why = "requires listen or connect: only cluster members and clients can gossip";
            return Err(Error::invalid("gossip_listen", why));
        }
        if !advertise.is_empty() {
            dialled("gossip_advertise", advertise)?;
        } else if host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified()) {
            let why = format_args!("is required, because {listen} is a wildcard address");
            return Err(Error::invalid("gossip_advertise", why));
        }
        let detector = DetectorOptions {
            interval_ms: config.number("gossip_interval_ms")?,
            direct_ms: config.number("gossip_direct_ms")?,
            indirect_ms: config.number("gossip_indirect_ms")?,
            helpers: usize::try_from(config.number("gossip_indirect_probes")?).unwrap_or(usize::MAX),
            suspicion: u32::try_from(config.number("gossip_suspicion")?).unwrap_or(u32::MAX),
            suspicion_min_ms: config.number("gossip_suspicion_min_ms")?,
        };
        let answer_ms = detector.direct_ms + detector.indirect_ms;
        let bounds = [
            ("gossip_interval_ms", detector.interval_ms, answer_ms + 1),
            ("gossip_suspicion_min_ms", detector.suspicion_min_ms, answer_ms),
        ];
        for (name, ms, least) in bounds {
            if ms < least {
                let sum = format_args!("gossip_direct_ms + gossip_indirect_ms = {answer_ms}");
                return Err(Error::invalid(name, format_args!("{ms} must be at least {least}: {sum}")));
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
    fn contradictions_are_named() {
        assert!(read(&[("connect", "h:1")]).unwrap().is_none(), "gossip is disabled");
        let good = [("connect", "h:1"), ("gossip_listen", "127.0.0.1:0")];
        assert_eq!(read(&good).unwrap().unwrap().detector.interval_ms, 1_000);
        let cases: &[(&str, &[(&str, &str)])] = &[
            ("gossip_listen: ", &[("gossip_listen", "127.0.0.1:1")]),
            ("gossip_listen: ", &[("connect", "h:1"), ("gossip_listen", "127.0.0.1")]),
            ("gossip_advertise: ", &[("connect", "h:1"), ("gossip_advertise", "h:2")]),
            ("gossip_advertise: ", &[("connect", "h:1"), ("gossip_listen", "0.0.0.0:1")]),
            ("gossip_advertise: ", &[good[0], good[1], ("gossip_advertise", "h:0")]),
            ("gossip_interval_ms: ", &[good[0], good[1], ("gossip_interval_ms", "600")]),
            ("gossip_interval_ms: ", &[good[0], good[1], ("gossip_direct_ms", "700")]),
            ("gossip_suspicion_min_ms: ", &[good[0], good[1], ("gossip_suspicion_min_ms", "599")]),
        ];
        for (start, settings) in cases {
            let refused = read(settings).unwrap_err();
            assert_eq!(refused.status(), Status::InvalidArgument);
            assert!(refused.message().starts_with(start), "{settings:?}: {refused}");
        }
    }
}
