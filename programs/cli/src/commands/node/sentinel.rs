//! The `sentinel_*` settings, which turn on Sentinel discovery.

use std::path::PathBuf;

use tenure_sentinel::{Access, Address, ServerOptions};

use crate::error::{Error, Result};
use crate::settings::Settings;

/// Returns the options of the discovery server; `None` without `sentinel_listen`.
pub fn options(settings: &Settings) -> Result<Option<ServerOptions>> {
    let get = |name| settings.get(name).filter(|value| !value.is_empty());
    let (password, peers) = (get("sentinel_password_file"), get("sentinel_peers"));
    let alternate = get("sentinel_alternate_password_file").map(PathBuf::from);
    if alternate.is_some() && matches!(password, None | Some("off")) {
        return Err(Error::usage("sentinel_alternate_password_file requires a password file"));
    }
    let certificate = match (get("sentinel_tls_cert"), get("sentinel_tls_key")) {
        (Some(chain), Some(key)) => Some((PathBuf::from(chain), PathBuf::from(key))),
        (None, None) => None,
        _ => return Err(Error::usage("TLS requires both sentinel_tls_cert and sentinel_tls_key")),
    };
    let Some(listen) = get("sentinel_listen") else {
        if password.or(peers).is_some() || certificate.is_some() {
            return Err(Error::usage("the other sentinel_* settings require sentinel_listen"));
        }
        return Ok(None);
    };
    let peers = peers.into_iter().flat_map(|list| list.split(','));
    Ok(Some(ServerOptions {
        listen: address("sentinel_listen", listen)?,
        access: match password {
            None => Access::Unspecified,
            Some("off") => Access::Public,
            Some(path) => Access::Password { file: path.into(), alternate },
        },
        certificate,
        sentinels: peers.map(|peer| address("sentinel_peers", peer)).collect::<Result<_>>()?,
    }))
}

fn address(setting: &str, text: &str) -> Result<Address> {
    text.trim().parse().map_err(|cause| Error::usage(format!("{setting}: {cause}")))
}
