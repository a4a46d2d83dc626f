//! [`RightsTable`]: the parsed ACL and quotas.

use crate::base::key::KEY_MAX;
use crate::base::suggestions::did_you_mean;
use crate::base::{Error, Result};

use super::super::key_range::KeyRange;

/// Maximum size of the ACL text, in bytes.
pub const RIGHTS_MAX: usize = 64 << 10;
/// The default client quota, in percent.
const SHARE: u32 = 10;
/// Maximum length of a client name, in bytes.
const CLIENT_MAX: usize = 255;

/// A permission that an ACL rule can grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// View locks, leases, schedules and sessions. Implied by every other permission except
    /// [`Permission::Admin`].
    Read,
    /// Acquire locks, and issue leases as a granter.
    Lock,
    /// Revoke or forcibly release locks.
    Revoke,
    /// Define schedules, and start and stop their runs.
    Schedule,
    /// Administer the cluster: its membership, leadership and ACL.
    Operate,
    /// Modify catalog objects.
    Define,
}

impl Verb {
    pub(super) const ALL: [Verb; 6] =
        [Verb::Read, Verb::Lock, Verb::Revoke, Verb::Schedule, Verb::Operate, Verb::Define];

    /// Returns the permission's keyword in the ACL syntax.
    pub const fn as_str(self) -> &'static str {
        match self {
            Verb::Read => "read",
            Verb::Lock => "lock",
            Verb::Revoke => "revoke",
            Verb::Schedule => "schedule",
            Verb::Operate => "admin",
            Verb::Define => "ddl",
        }
    }
}

/// An exact client name, or a prefix followed by `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ClientPattern(String);

impl ClientPattern {
    /// Returns whether the pattern matches a client. A client without a certificate is anonymous
    /// and matches only `*`.
    fn matches(&self, client: Option<&str>) -> bool {
        match (self.0.strip_suffix('*'), client) {
            (Some(""), _) => true,
            (Some(beginning), Some(client)) => client.starts_with(beginning),
            (None, Some(client)) => client == self.0,
            (_, None) => false,
        }
    }
}

/// An ACL rule.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Right {
    client: ClientPattern,
    /// The rule applies to names with this prefix.
    prefix: String,
    verbs: Vec<Verb>,
}

impl Right {
    fn includes(&self, verb: Verb) -> bool {
        let includes = |given| given == verb || (verb == Verb::Read && given != Verb::Operate);
        self.verbs.iter().copied().any(includes)
    }
}

/// A quota rule.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Share {
    client: ClientPattern,
    percent: u32,
}

/// The permissions and quotas of all clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RightsTable {
    rights: Vec<Right>,
    shares: Vec<Share>,
}

impl RightsTable {
    /// Parses an ACL text, which has one permission or quota rule per line:
    ///
    /// ```text
    /// # client   prefix    permissions
    /// web*       orders/   lock
    /// metrics    *         read
    /// ops        *         revoke schedule admin
    /// # client   quota, as a percentage of each limit
    /// batch      quota     50%
    /// ```
    ///
    /// A trailing `*` in a client name matches any suffix. The second column is always a prefix:
    /// `order` also matches `orders/1`, and `*` matches everything. It applies to the names of
    /// locks, leases, schedules and sessions.
    ///
    /// If the text has no permission rules, everything is allowed. Otherwise, anything that no rule
    /// allows is denied.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] for a malformed line, with its line number. Also
    /// returned if the text is too long, or if it has permission rules but none grants `admin`,
    /// because nobody could then change the ACL.
    pub fn parse(text: &str) -> Result<RightsTable> {
        if text.len() > RIGHTS_MAX {
            let why = format_args!("{} bytes exceeds the limit of {RIGHTS_MAX}", text.len());
            return Err(Error::invalid("acl", why));
        }
        let mut table = RightsTable::default();
        for (number, line) in text.lines().enumerate() {
            table.add(line).map_err(|why| {
                Error::invalid("acl", format_args!("line {}: {why}", number + 1))
            })?;
        }
        let operates = |right: &Right| right.verbs.contains(&Verb::Operate);
        if !table.rights.is_empty() && !table.rights.iter().any(operates) {
            let why = "no client could change the ACL afterwards; grant `admin` on * to a client";
            return Err(Error::invalid("acl", why));
        }
        Ok(table)
    }

    /// Parses previously validated text. Lines that this version cannot parse grant nothing.
    pub(super) fn read(text: &str) -> RightsTable {
        let mut table = RightsTable::default();
        for line in text.lines() {
            // Fail closed. A table without rules allows everything, so replace an unknown line with
            // a rule that grants nothing.
            if table.add(line).is_err() {
                table.rights.push(Right {
                    client: ClientPattern(String::new()),
                    prefix: String::new(),
                    verbs: Vec::new(),
                });
            }
        }
        table
    }

    fn add(&mut self, line: &str) -> std::result::Result<(), String> {
        let mut words = line.split('#').next().unwrap_or("").split_whitespace();
        let Some(client) = words.next() else { return Ok(()) };
        let client = pattern(client)?;
        let names = words.next().ok_or("missing prefix; expected CLIENT PREFIX PERMISSION...")?;
        let rest: Vec<&str> = words.collect();
        if let ("quota", [percent]) = (names, rest.as_slice())
            && let Some(number) = percent.strip_suffix('%')
        {
            let percent = number.parse().ok().filter(|n| (1..=100).contains(n));
            let percent = percent.ok_or_else(|| format!("quota {number}% is not between 1% and 100%"))?;
            self.shares.push(Share { client, percent });
            return Ok(());
        }
        let prefix = names.strip_suffix('*').unwrap_or(names);
        if prefix.len() > KEY_MAX {
            return Err(format!("prefix of {} bytes exceeds the limit of {KEY_MAX}", prefix.len()));
        }
        if names == "quota" && rest.len() == 1 && rest[0].parse::<u32>().is_ok() {
            return Err(format!("a quota must be a percentage; write {}%", rest[0]));
        }
        if names.contains(['"', '\'']) {
            return Err(format!("prefix {names} must not be quoted"));
        }
        let mut verbs = Vec::new();
        for word in rest.iter().flat_map(|words| words.split(',')).filter(|w| !w.is_empty()) {
            let verb = Verb::ALL.into_iter().find(|verb| verb.as_str() == word);
            verbs.push(verb.ok_or_else(|| {
                let known = Verb::ALL.map(Verb::as_str);
                let near = did_you_mean(word, known);
                format!("unknown permission {word:?}; expected one of {}{near}", known.join(", "))
            })?);
        }
        if verbs.is_empty() {
            return Err("missing permission; expected CLIENT PREFIX PERMISSION...".to_owned());
        }
        if verbs.contains(&Verb::Operate) && !prefix.is_empty() {
            return Err("`admin` applies to the whole cluster; grant it on *".to_owned());
        }
        self.rights.push(Right { client, prefix: prefix.to_owned(), verbs });
        Ok(())
    }

    /// Returns whether the table has no permission rules and no quota rules.
    pub fn is_empty(&self) -> bool {
        self.rights.is_empty() && self.shares.is_empty()
    }

    /// Combines this table's permissions with the quotas of `other`.
    pub(crate) fn with_shares_of(&self, other: &RightsTable) -> RightsTable {
        RightsTable { rights: self.rights.clone(), shares: other.shares.clone() }
    }

    /// Returns whether the table has no permission rules, in which case everything is allowed.
    pub fn allows_all(&self) -> bool {
        self.rights.is_empty()
    }

    /// Returns whether a client has `permission` on `name`. `client` is the name in its
    /// certificate, or `None` if it has no certificate. An empty `name` requires the permission on
    /// all names.
    pub(crate) fn allows(&self, client: Option<&str>, verb: Verb, name: &[u8]) -> bool {
        self.allows_all()
            || self.rights.iter().any(|right| {
                right.client.matches(client)
                    && name.starts_with(right.prefix.as_bytes())
                    && right.includes(verb)
            })
    }

    /// Returns the range of names under `prefix` that a client may read.
    pub(super) fn readable<'a>(&'a self, client: Option<&str>, prefix: &'a [u8]) -> KeyRange<'a> {
        if self.allows(client, Verb::Read, prefix) {
            return KeyRange::prefix(prefix);
        }
        let reads = |right: &&Right| right.client.matches(client) && right.includes(Verb::Read);
        let mut parts: Vec<&[u8]> =
            self.rights.iter().filter(reads).map(|right| right.prefix.as_bytes()).collect();
        parts.retain(|part| part.starts_with(prefix));
        KeyRange::prefixes(parts)
    }

    /// Returns whether a client has any permission.
    pub(crate) fn knows(&self, client: Option<&str>) -> bool {
        self.allows_all() || self.rights.iter().any(|right| right.client.matches(client))
    }

    /// Returns a client's quota as a percentage of each cluster limit. The first matching rule
    /// applies.
    pub(crate) fn share(&self, client: &str) -> u32 {
        let found = self.shares.iter().find(|share| share.client.matches(Some(client)));
        found.map_or(SHARE, |share| share.percent)
    }
}

fn pattern(client: &str) -> std::result::Result<ClientPattern, String> {
    if client.len() > CLIENT_MAX {
        return Err(format!("client name of {} bytes exceeds the limit of {CLIENT_MAX}", client.len()));
    }
    if client.strip_suffix('*').unwrap_or(client).contains('*') {
        return Err(format!("{client}: `*` is allowed only at the end"));
    }
    Ok(ClientPattern(client.to_owned()))
}
