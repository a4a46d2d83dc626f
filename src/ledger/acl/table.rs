//! [`AclTable`]: the parsed ACL and quotas.

use crate::base::key::KEY_MAX;
use crate::base::suggestions::did_you_mean;
use crate::base::{Error, Result};

use super::super::key_range::KeyRange;

/// Maximum size of the ACL text, in bytes.
pub const ACL_MAX: usize = 64 << 10;
/// The default client quota, in percent.
const DEFAULT_QUOTA_PERCENT: u32 = 10;
/// Maximum length of a client name, in bytes.
const CLIENT_MAX: usize = 255;

/// A permission that an ACL rule can grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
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
    Admin,
    /// Modify catalog objects.
    Ddl,
}

impl Permission {
    pub(super) const ALL: [Permission; 6] = [
        Permission::Read,
        Permission::Lock,
        Permission::Revoke,
        Permission::Schedule,
        Permission::Admin,
        Permission::Ddl,
    ];

    /// Returns the permission's keyword in the ACL syntax.
    pub const fn as_str(self) -> &'static str {
        match self {
            Permission::Read => "read",
            Permission::Lock => "lock",
            Permission::Revoke => "revoke",
            Permission::Schedule => "schedule",
            Permission::Admin => "admin",
            Permission::Ddl => "ddl",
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
            (Some(prefix), Some(client)) => client.starts_with(prefix),
            (None, Some(client)) => client == self.0,
            (_, None) => false,
        }
    }
}

/// An ACL rule.
#[derive(Clone, Debug, PartialEq, Eq)]
struct AclRule {
    client: ClientPattern,
    /// The rule applies to names with this prefix.
    prefix: String,
    permissions: Vec<Permission>,
}

impl AclRule {
    fn includes(&self, permission: Permission) -> bool {
        let includes = |granted| {
            granted == permission
                || (permission == Permission::Read && granted != Permission::Admin)
        };
        self.permissions.iter().copied().any(includes)
    }
}

/// A quota rule.
#[derive(Clone, Debug, PartialEq, Eq)]
struct QuotaRule {
    client: ClientPattern,
    percent: u32,
}

/// The permissions and quotas of all clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AclTable {
    rules: Vec<AclRule>,
    quotas: Vec<QuotaRule>,
}

impl AclTable {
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
    /// `order` also matches `orders/1`, and `*` matches everything. The prefix applies to the names
    /// of locks, leases, jobs, schedules, budgets, catalog objects and sessions.
    ///
    /// If the text has no permission rules, everything is allowed. Otherwise, anything that no rule
    /// allows is denied.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] for a malformed line, with its line number. The
    /// same error is returned if the text is too long. It is also returned if the text has
    /// permission rules and no rule grants `admin`, because nobody could then change the ACL.
    pub fn parse(text: &str) -> Result<AclTable> {
        if text.len() > ACL_MAX {
            let reason = format_args!("{} bytes exceeds the limit of {ACL_MAX}", text.len());
            return Err(Error::invalid("acl", reason));
        }
        let mut table = AclTable::default();
        for (number, line) in text.lines().enumerate() {
            table.parse_line(line).map_err(|reason| {
                Error::invalid("acl", format_args!("line {}: {reason}", number + 1))
            })?;
        }
        let grants_admin = |rule: &AclRule| rule.permissions.contains(&Permission::Admin);
        if !table.rules.is_empty() && !table.rules.iter().any(grants_admin) {
            let reason =
                "no client could change the ACL afterwards; grant `admin` on * to a client";
            return Err(Error::invalid("acl", reason));
        }
        Ok(table)
    }

    /// Parses previously validated text. Lines that this version cannot parse grant nothing.
    pub(super) fn parse_lenient(text: &str) -> AclTable {
        let mut table = AclTable::default();
        for line in text.lines() {
            // Fail closed. A table without rules allows everything, so replace an unknown line with
            // a rule that grants nothing.
            if table.parse_line(line).is_err() {
                table.rules.push(AclRule {
                    client: ClientPattern(String::new()),
                    prefix: String::new(),
                    permissions: Vec::new(),
                });
            }
        }
        table
    }

    fn parse_line(&mut self, line: &str) -> std::result::Result<(), String> {
        let mut words = line.split('#').next().unwrap_or("").split_whitespace();
        let Some(client) = words.next() else { return Ok(()) };
        let client = pattern(client)?;
        let name_pattern =
            words.next().ok_or("missing prefix; expected CLIENT PREFIX PERMISSION...")?;
        let arguments: Vec<&str> = words.collect();
        if let ("quota", [percent]) = (name_pattern, arguments.as_slice())
            && let Some(number) = percent.strip_suffix('%')
        {
            let percent = number.parse().ok().filter(|n| (1..=100).contains(n));
            let percent =
                percent.ok_or_else(|| format!("quota {number}% is not between 1% and 100%"))?;
            self.quotas.push(QuotaRule { client, percent });
            return Ok(());
        }
        let prefix = name_pattern.strip_suffix('*').unwrap_or(name_pattern);
        if prefix.len() > KEY_MAX {
            return Err(format!("prefix of {} bytes exceeds the limit of {KEY_MAX}", prefix.len()));
        }
        if name_pattern == "quota" && arguments.len() == 1 && arguments[0].parse::<u32>().is_ok() {
            return Err(format!("a quota must be a percentage; write {}%", arguments[0]));
        }
        if name_pattern.contains(['"', '\'']) {
            return Err(format!("prefix {name_pattern} must not be quoted"));
        }
        let mut permissions = Vec::new();
        for word in arguments.iter().flat_map(|words| words.split(',')).filter(|w| !w.is_empty()) {
            let permission =
                Permission::ALL.into_iter().find(|permission| permission.as_str() == word);
            permissions.push(permission.ok_or_else(|| {
                let known = Permission::ALL.map(Permission::as_str);
                let suggestion = did_you_mean(word, known);
                format!(
                    "unknown permission {word:?}; expected one of {}{suggestion}",
                    known.join(", ")
                )
            })?);
        }
        if permissions.is_empty() {
            return Err("missing permission; expected CLIENT PREFIX PERMISSION...".to_owned());
        }
        if permissions.contains(&Permission::Admin) && !prefix.is_empty() {
            return Err("`admin` applies to the whole cluster; grant it on *".to_owned());
        }
        self.rules.push(AclRule { client, prefix: prefix.to_owned(), permissions });
        Ok(())
    }

    /// Returns whether the table has no permission rules and no quota rules.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty() && self.quotas.is_empty()
    }

    /// Combines this table's permissions with the quotas of `other`.
    pub(crate) fn with_quotas_of(&self, other: &AclTable) -> AclTable {
        AclTable { rules: self.rules.clone(), quotas: other.quotas.clone() }
    }

    /// Returns whether the table has no permission rules, in which case everything is allowed.
    pub fn allows_all(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns whether a client has `permission` on `name`. `client` is the name in its
    /// certificate, or `None` if it has no certificate. An empty `name` requires the permission on
    /// all names.
    pub(crate) fn allows(&self, client: Option<&str>, permission: Permission, name: &[u8]) -> bool {
        self.allows_all()
            || self.rules.iter().any(|rule| {
                rule.client.matches(client)
                    && name.starts_with(rule.prefix.as_bytes())
                    && rule.includes(permission)
            })
    }

    /// Returns the range of names under `prefix` that a client may read.
    pub(super) fn readable<'a>(&'a self, client: Option<&str>, prefix: &'a [u8]) -> KeyRange<'a> {
        if self.allows(client, Permission::Read, prefix) {
            return KeyRange::prefix(prefix);
        }
        let parts = self.prefixes(client, Permission::Read).map(str::as_bytes);
        KeyRange::prefixes(parts.filter(|part| part.starts_with(prefix)).collect())
    }

    /// Returns the name prefixes on which a client has `permission`.
    pub(super) fn prefixes(
        &self,
        client: Option<&str>,
        permission: Permission,
    ) -> impl Iterator<Item = &str> {
        let applies =
            move |rule: &&AclRule| rule.client.matches(client) && rule.includes(permission);
        let granted = self.rules.iter().filter(applies).map(|rule| rule.prefix.as_str());
        granted.chain(self.allows_all().then_some(""))
    }

    /// Returns whether a client has any permission.
    pub(crate) fn has_any_permission(&self, client: Option<&str>) -> bool {
        self.allows_all() || self.rules.iter().any(|rule| rule.client.matches(client))
    }

    /// Returns a client's quota as a percentage of each cluster limit. The first matching rule
    /// applies.
    pub(crate) fn quota(&self, client: &str) -> u32 {
        let rule = self.quotas.iter().find(|quota| quota.client.matches(Some(client)));
        rule.map_or(DEFAULT_QUOTA_PERCENT, |quota| quota.percent)
    }
}

fn pattern(client: &str) -> std::result::Result<ClientPattern, String> {
    if client.len() > CLIENT_MAX {
        return Err(format!(
            "client name of {} bytes exceeds the limit of {CLIENT_MAX}",
            client.len()
        ));
    }
    if client.strip_suffix('*').unwrap_or(client).contains('*') {
        return Err(format!("{client}: `*` is allowed only at the end"));
    }
    Ok(ClientPattern(client.to_owned()))
}
