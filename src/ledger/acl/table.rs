//! [`AclTable`]: the parsed ACL and quotas.

use crate::base::key::KEY_MAX;
use crate::base::suggestions::did_you_mean;
use crate::base::text::excerpt;
use crate::base::{Error, Key, Result};

use super::super::key_range::KeyRange;
use super::super::pattern_map::PatternMap;
use super::super::replication::{GROUP_LOCK_PREFIX, GroupSet, ServerPermissions};
use super::super::snapshot::SnapshotDigest;
use super::super::view::KeyPattern;
use super::op::ClientKind;

/// Maximum size of the ACL text, in bytes.
pub const ACL_MAX: usize = 64 << 10;
/// The default client quota, in percent.
pub(super) const DEFAULT_QUOTA_PERCENT: u32 = 10;
/// The quota while there is no ACL. The clients then trust each other, and are usually one
/// application. The remainder lets an operator work beside a client that has a leak.
const TRUSTED_QUOTA_PERCENT: u32 = 90;
/// Maximum length of a client name, in bytes.
const CLIENT_MAX: usize = 255;
/// Maximum number of permission rules that apply to one client. Each check visits all of them.
const CLIENT_RULES_MAX: usize = 256;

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
    /// Be a server of replica groups, receive their replicas automatically, and rebalance them.
    Serve,
}

impl Permission {
    pub(super) const ALL: [Permission; 7] = [
        Permission::Read,
        Permission::Lock,
        Permission::Revoke,
        Permission::Schedule,
        Permission::Admin,
        Permission::Ddl,
        Permission::Serve,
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
            Permission::Serve => "serve",
        }
    }
}

/// An exact client name, or a prefix followed by `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ClientPattern(String);

impl ClientPattern {
    fn to_key_pattern(&self) -> Option<KeyPattern> {
        match self.0.strip_suffix('*') {
            Some(prefix) => Some(KeyPattern::Prefix(prefix.into())),
            None => Key::new(self.0.as_bytes()).ok().map(KeyPattern::Key),
        }
    }
}

/// The positions of rules in a list, by their client patterns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct RuleIndex(PatternMap<Vec<usize>>);

impl RuleIndex {
    fn add(&mut self, client: &ClientPattern, position: usize) {
        if let Some(pattern) = client.to_key_pattern() {
            self.0.get_or_default(&pattern).push(position);
        }
    }

    /// Returns the positions for each pattern that matches a client. A client without a certificate
    /// is anonymous and matches only `*`.
    fn matching(&self, client: Option<&str>) -> impl Iterator<Item = &Vec<usize>> {
        self.0.matching(client.unwrap_or_default().as_bytes())
    }
}

/// An ACL rule.
#[derive(Clone, Debug, PartialEq, Eq)]
struct AclRule {
    client: ClientPattern,
    /// The rule applies to names with this prefix.
    prefix: String,
    /// True if the rule names one group, and so applies to no longer name.
    is_exact: bool,
    permissions: Vec<Permission>,
}

impl AclRule {
    fn matches(&self, name: &[u8]) -> bool {
        let rest = name.strip_prefix(self.prefix.as_bytes());
        rest.is_some_and(|rest| rest.is_empty() || !self.is_exact)
    }

    /// Returns the groups to which the rule applies, as a pattern of a [`GroupSet`].
    fn group_pattern(&self) -> Option<String> {
        match strip_group_prefix(&self.prefix) {
            Some(group) if self.is_exact => Some(group.to_owned()),
            Some(prefix) => Some(format!("{prefix}*")),
            None => self.matches(GROUP_LOCK_PREFIX).then(|| "*".to_owned()),
        }
    }

    fn includes(&self, permission: Permission) -> bool {
        let includes = |granted| {
            granted == permission
                || (permission == Permission::Read && granted != Permission::Admin)
        };
        self.permissions.iter().copied().any(includes)
    }
}

/// The permissions and quotas of all clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AclTable {
    text: String,
    rules: Vec<AclRule>,
    rule_index: RuleIndex,
    /// The percentages of the quota rules.
    quotas: Vec<u32>,
    quota_index: RuleIndex,
    /// A digest of the rules that grant `serve`.
    serve_digest: u64,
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
    /// A trailing `*` in a client name matches any suffix. The second column is a prefix:
    /// `order` also matches `orders/1`, and `*` matches everything. The prefix applies to the names
    /// of locks, leases, jobs, schedules, budgets, catalog objects and sessions. As an exception,
    /// `tenure/group/NAME` matches only that group, unless it ends with `*`.
    ///
    /// If the text has no permission rules, everything is allowed. Otherwise, anything that no rule
    /// allows is denied.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] for a malformed line, with its line number. The
    /// same error is returned if the text is too long, or has too many rules for one client. It is
    /// also returned if the text has permission rules and no rule grants `admin`, because nobody
    /// could then change the ACL.
    pub fn parse(text: &str) -> Result<AclTable> {
        if text.len() > ACL_MAX {
            let reason = format_args!("{} bytes exceeds the limit of {ACL_MAX}", text.len());
            return Err(Error::invalid("acl", reason));
        }
        let mut table = AclTable { text: text.to_owned(), ..AclTable::default() };
        for (number, line) in text.lines().enumerate() {
            table.parse_line(line).map_err(|reason| {
                Error::invalid("acl", format_args!("line {}: {reason}", number + 1))
            })?;
        }
        for ClientPattern(client) in table.rules.iter().map(|rule| &rule.client) {
            let name = client.strip_suffix('*').unwrap_or(client);
            let count: usize = table.rule_index.matching(Some(name)).map(Vec::len).sum();
            if count > CLIENT_RULES_MAX {
                let reason = format_args!(
                    "{count} rules apply to client {client}, but the limit is {CLIENT_RULES_MAX}; \
                     replace rules with one for their common prefix"
                );
                return Err(Error::invalid("acl", reason));
            }
        }
        let grants_admin = |rule: &AclRule| rule.permissions.contains(&Permission::Admin);
        if !table.rules.is_empty() && !table.rules.iter().any(grants_admin) {
            let reason =
                "no client could change the ACL afterwards; grant `admin` on * to a client";
            return Err(Error::invalid("acl", reason));
        }
        Ok(table)
    }

    /// Checks that `text` may replace this stored ACL. A text without permission rules would lift
    /// all its restrictions, which only the empty text asks for.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`].
    pub(crate) fn check_replacement(&self, text: &str) -> Result<()> {
        if self.allows_all() || text.is_empty() || !AclTable::parse(text)?.allows_all() {
            return Ok(());
        }
        let reason = "has no permission rule, and would replace the whole ACL; include the rules \
                      that `tenure acl show` prints, or first run `tenure acl remove`";
        Err(Error::invalid("acl", reason))
    }

    /// Parses previously validated text. Lines that this version cannot parse grant nothing.
    pub(super) fn parse_lenient(text: &str) -> AclTable {
        let mut table = AclTable { text: text.to_owned(), ..AclTable::default() };
        for line in text.lines() {
            // Fail closed. A table without rules allows everything, so replace an unknown line with
            // a rule that grants nothing.
            if table.parse_line(line).is_err() {
                table.rules.push(AclRule {
                    client: ClientPattern(String::new()),
                    prefix: String::new(),
                    is_exact: false,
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
            let percent = percent
                .ok_or_else(|| format!("quota {}% is not between 1% and 100%", excerpt(number)))?;
            self.quota_index.add(&client, self.quotas.len());
            self.quotas.push(percent);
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
            return Err(format!("prefix {} must not be quoted", excerpt(name_pattern)));
        }
        let mut permissions = Vec::new();
        for word in arguments.iter().flat_map(|words| words.split(',')).filter(|w| !w.is_empty()) {
            let permission =
                Permission::ALL.into_iter().find(|permission| permission.as_str() == word);
            let permission = permission.ok_or_else(|| {
                let known = Permission::ALL.map(Permission::as_str);
                let suggestion = did_you_mean(word, known);
                format!(
                    "unknown permission {:?}; expected one of {}{suggestion}",
                    excerpt(word),
                    known.join(", ")
                )
            })?;
            if !permissions.contains(&permission) {
                permissions.push(permission);
            }
        }
        if permissions.is_empty() {
            return Err("missing permission; expected CLIENT PREFIX PERMISSION...".to_owned());
        }
        if permissions.contains(&Permission::Admin) && !prefix.is_empty() {
            return Err("`admin` applies to the whole cluster; grant it on *".to_owned());
        }
        let group = strip_group_prefix(name_pattern);
        if permissions.contains(&Permission::Serve) && group.is_none() {
            return Err("`serve` applies to groups; grant it on tenure/group/NAME, or on \
                        tenure/group/* for all groups"
                .to_owned());
        }
        let is_exact = group.is_some_and(|name| !name.is_empty() && !name.ends_with('*'));
        if permissions.contains(&Permission::Serve) {
            let mut digest = SnapshotDigest(self.serve_digest);
            digest.add(client.0.as_bytes());
            digest.add(prefix.as_bytes());
            digest.add(&[is_exact.into()]);
            self.serve_digest = digest.0;
        }
        self.rule_index.add(&client, self.rules.len());
        self.rules.push(AclRule { client, prefix: prefix.to_owned(), is_exact, permissions });
        Ok(())
    }

    /// Returns the text from which the permissions were parsed.
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Returns whether the table has no permission rules and no quota rules.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty() && self.quotas.is_empty()
    }

    /// Combines this table's permissions with the quotas of `other`.
    pub(crate) fn with_quotas_of(&self, other: &AclTable) -> AclTable {
        AclTable {
            quotas: other.quotas.clone(),
            quota_index: other.quota_index.clone(),
            ..self.clone()
        }
    }

    /// Returns whether the table has no permission rules, in which case everything is allowed.
    pub fn allows_all(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns the number of permission rules.
    pub(in crate::ledger) fn rule_count(&self) -> usize {
        self.rules.len()
    }

    /// Returns whether a client has `permission` on `name`. `client` is the name in its
    /// certificate, or `None` if it has no certificate. An empty `name` requires the permission on
    /// all names.
    pub(crate) fn allows(&self, client: Option<&str>, permission: Permission, name: &[u8]) -> bool {
        self.allows_all() || self.granting(client, permission).any(|rule| rule.matches(name))
    }

    /// Returns whether a client may read all names that start with `prefix`.
    pub(super) fn may_read_prefix(&self, client: Option<&str>, prefix: &[u8]) -> bool {
        self.prefixes(client, Permission::Read).any(|own| prefix.starts_with(own.as_bytes()))
    }

    /// Returns the rules that grant `permission` to a client.
    fn granting(
        &self,
        client: Option<&str>,
        permission: Permission,
    ) -> impl Iterator<Item = &AclRule> {
        let rules = self.rule_index.matching(client).flatten().map(|at| &self.rules[*at]);
        rules.filter(move |rule| rule.includes(permission))
    }

    /// Returns the groups on which a client has `permission`.
    pub(crate) fn groups(&self, client: Option<&str>, permission: Permission) -> GroupSet {
        if self.allows_all() {
            return GroupSet::all();
        }
        self.granting(client, permission).filter_map(AclRule::group_pattern).collect()
    }

    /// Returns the permissions to record in the row of the server `name`.
    pub(crate) fn server_permissions(
        &self,
        name: &str,
        client: Option<ClientKind>,
    ) -> Option<ServerPermissions> {
        (!self.allows_all()).then(|| match client {
            Some(ClientKind::Certified) => self.client_permissions(Some(name)),
            Some(ClientKind::Anonymous) => self.client_permissions(None),
            None => self.permissions_on(GroupSet::all(), GroupSet::all()),
        })
    }

    /// Returns the prefixes of the schedules that the worker `name` may run. `client` is `None` for
    /// a member.
    pub(crate) fn schedule_prefixes<'a>(
        &'a self,
        name: &'a str,
        client: Option<ClientKind>,
    ) -> impl Iterator<Item = &'a str> {
        let certified = (client == Some(ClientKind::Certified)).then_some(name);
        let of_member = client.is_none().then_some("");
        of_member.into_iter().chain(self.prefixes(certified, Permission::Schedule))
    }

    pub(super) fn client_permissions(&self, client: Option<&str>) -> ServerPermissions {
        self.permissions_on(
            self.groups(client, Permission::Serve),
            self.groups(client, Permission::Lock),
        )
    }

    fn permissions_on(&self, serve: GroupSet, lock: GroupSet) -> ServerPermissions {
        let mut digest = SnapshotDigest::new();
        serve.patterns().for_each(|pattern| digest.add(pattern.as_bytes()));
        // A client keeps its locks when it loses a permission. The ID depends on the rules, so that
        // the remaining servers then move to another lock.
        digest.add(&self.serve_digest.to_le_bytes());
        ServerPermissions { serve, lock, balancer_id: digest.0 }
    }

    /// Returns the range of names under `prefix` that a client may read.
    pub(super) fn readable<'a>(&'a self, client: Option<&str>, prefix: &'a [u8]) -> KeyRange<'a> {
        if self.may_read_prefix(client, prefix) {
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
        let rules = self.granting(client, permission).filter(|rule| !rule.is_exact);
        let granted = rules.map(|rule| rule.prefix.as_str());
        granted.chain(self.allows_all().then_some(""))
    }

    /// Returns whether a client has any permission.
    pub(crate) fn has_any_permission(&self, client: Option<&str>) -> bool {
        self.allows_all() || self.rule_index.matching(client).next().is_some()
    }

    /// Returns a client's quota as a percentage of each cluster limit. The first matching rule
    /// applies.
    pub(crate) fn quota(&self, client: &str) -> u32 {
        if self.is_empty() {
            return TRUSTED_QUOTA_PERCENT;
        }
        let first = self.quota_index.matching(Some(client)).filter_map(|all| all.first()).min();
        first.map_or(DEFAULT_QUOTA_PERCENT, |at| self.quotas[*at])
    }
}

fn strip_group_prefix(name: &str) -> Option<&str> {
    let (prefix, group) = name.split_at_checked(GROUP_LOCK_PREFIX.len())?;
    (prefix.as_bytes() == GROUP_LOCK_PREFIX).then_some(group)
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
