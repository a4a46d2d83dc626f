//! [`RightsTable`]: the rights and shares that an operator has written, as a table.

use crate::base::key::KEY_MAX;
use crate::base::suggestions::did_you_mean;
use crate::base::{Error, Result};

use super::super::key_range::KeyRange;

/// Longest text of rights, in bytes.
pub const RIGHTS_MAX: usize = 64 << 10;
/// Share of a client that no line names, percent.
const SHARE: u32 = 10;
/// Longest name of a client, in bytes.
const CLIENT_MAX: usize = 255;

/// Things that a right allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// To see locks, offices, schedules and sessions. Every other verb but [`Verb::Operate`]
    /// includes it.
    Read,
    /// To take locks, and to give offices to holders.
    Lock,
    /// To take locks away from their holders.
    Revoke,
    /// To write schedules, to start their runs and to stop them.
    Schedule,
    /// To change the cluster itself: its members, its leader and its rights.
    Operate,
    /// To change the objects of the catalog.
    Define,
}

impl Verb {
    pub(super) const ALL: [Verb; 6] =
        [Verb::Read, Verb::Lock, Verb::Revoke, Verb::Schedule, Verb::Operate, Verb::Define];

    /// Returns the word that stands for the verb.
    pub const fn as_str(self) -> &'static str {
        match self {
            Verb::Read => "read",
            Verb::Lock => "lock",
            Verb::Revoke => "revoke",
            Verb::Schedule => "schedule",
            Verb::Operate => "operate",
            Verb::Define => "define",
        }
    }
}

/// A text of which only the beginning counts if it ends with `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ClientPattern(String);

impl ClientPattern {
    /// Returns whether the pattern stands for a client. A client without a certificate has no
    /// name, and only `*` stands for it.
    fn matches(&self, client: Option<&str>) -> bool {
        match (self.0.strip_suffix('*'), client) {
            (Some(""), _) => true,
            (Some(beginning), Some(client)) => client.starts_with(beginning),
            (None, Some(client)) => client == self.0,
            (_, None) => false,
        }
    }
}

/// One line that gives a right.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Right {
    client: ClientPattern,
    /// Beginning of the names to which the right extends.
    prefix: String,
    verbs: Vec<Verb>,
}

impl Right {
    fn includes(&self, verb: Verb) -> bool {
        let includes = |given| given == verb || (verb == Verb::Read && given != Verb::Operate);
        self.verbs.iter().copied().any(includes)
    }
}

/// One line that gives a share.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Share {
    client: ClientPattern,
    percent: u32,
}

/// The rights of all clients, and their shares of the cluster's limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RightsTable {
    rights: Vec<Right>,
    shares: Vec<Share>,
}

impl RightsTable {
    /// Parses a text with one line for each right or share:
    ///
    /// ```text
    /// # client   names     may
    /// web*       orders/   lock
    /// metrics    *         read
    /// ops        *         revoke schedule operate
    /// # client   share of each limit
    /// batch      share     50%
    /// ```
    ///
    /// A client's name may end with `*`, which stands for any rest. NAMES is always a beginning:
    /// `order` also stands for `orders/1`, and `*` for all. It concerns locks, offices, schedules
    /// and sessions. What no line allows is forbidden, unless no line gives a right.
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] with the number of the line, and for rights that
    /// nobody could change again.
    pub fn parse(text: &str) -> Result<RightsTable> {
        if text.len() > RIGHTS_MAX {
            let why = format_args!("{} bytes, at most {RIGHTS_MAX}", text.len());
            return Err(Error::invalid("rights", why));
        }
        let mut table = RightsTable::default();
        for (number, line) in text.lines().enumerate() {
            table.add(line).map_err(|why| {
                Error::invalid("rights", format_args!("line {}: {why}", number + 1))
            })?;
        }
        let operates = |right: &Right| right.verbs.contains(&Verb::Operate);
        if !table.rights.is_empty() && !table.rights.iter().any(operates) {
            let why = "nobody could change them again: give a client `operate` on *";
            return Err(Error::invalid("rights", why));
        }
        Ok(table)
    }

    /// Reads a text that was parsed before. Lines that this version does not know give nothing.
    pub(super) fn read(text: &str) -> RightsTable {
        let mut table = RightsTable::default();
        for line in text.lines() {
            // An unknown line may be the only one with a right, and must not open everything.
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
        let names = words.next().ok_or("says nothing of names: CLIENT NAMES VERB...")?;
        let rest: Vec<&str> = words.collect();
        if let ("share", [percent]) = (names, rest.as_slice())
            && let Some(number) = percent.strip_suffix('%')
        {
            let percent = number.parse().ok().filter(|n| (1..=100).contains(n));
            let percent = percent.ok_or_else(|| format!("{number}% is not in 1%..=100%"))?;
            self.shares.push(Share { client, percent });
            return Ok(());
        }
        let prefix = names.strip_suffix('*').unwrap_or(names);
        if prefix.len() > KEY_MAX {
            return Err(format!("names of {} bytes, at most {KEY_MAX}", prefix.len()));
        }
        if names == "share" && rest.len() == 1 && rest[0].parse::<u32>().is_ok() {
            return Err(format!("a share is a percentage: {}%", rest[0]));
        }
        if names.contains(['"', '\'']) {
            return Err(format!("{names}: names are written without quotes"));
        }
        let mut verbs = Vec::new();
        for word in rest.iter().flat_map(|words| words.split(',')).filter(|w| !w.is_empty()) {
            let verb = Verb::ALL.into_iter().find(|verb| verb.as_str() == word);
            verbs.push(verb.ok_or_else(|| {
                let known = Verb::ALL.map(Verb::as_str);
                let near = did_you_mean(word, known);
                format!("{word:?} is none of {}{near}", known.join(", "))
            })?);
        }
        if verbs.is_empty() {
            return Err("gives no right: CLIENT NAMES VERB...".to_owned());
        }
        if verbs.contains(&Verb::Operate) && !prefix.is_empty() {
            return Err("`operate` concerns the cluster as a whole: give it on *".to_owned());
        }
        self.rights.push(Right { client, prefix: prefix.to_owned(), verbs });
        Ok(())
    }

    /// Returns whether the table has neither a right nor a share.
    pub fn is_empty(&self) -> bool {
        self.rights.is_empty() && self.shares.is_empty()
    }

    /// Returns the rights of this table with the shares of another one.
    pub(crate) fn with_shares_of(&self, other: &RightsTable) -> RightsTable {
        RightsTable { rights: self.rights.clone(), shares: other.shares.clone() }
    }

    /// Returns whether everything is allowed to everybody.
    pub fn allows_all(&self) -> bool {
        self.rights.is_empty()
    }

    /// Returns whether a client may do something with a name. A client is known by the name in
    /// its certificate; `None` stands for one without a certificate. An empty name stands for all
    /// names together.
    pub(crate) fn allows(&self, client: Option<&str>, verb: Verb, name: &[u8]) -> bool {
        self.allows_all()
            || self.rights.iter().any(|right| {
                right.client.matches(client)
                    && name.starts_with(right.prefix.as_bytes())
                    && right.includes(verb)
            })
    }

    /// Returns the names that begin with `prefix` and that a client may read.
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

    /// Returns whether a client has any right.
    pub(crate) fn knows(&self, client: Option<&str>) -> bool {
        self.allows_all() || self.rights.iter().any(|right| right.client.matches(client))
    }

    /// Returns the share of a client of each of the cluster's limits, percent: that of the first
    /// line that stands for it.
    pub(crate) fn share(&self, client: &str) -> u32 {
        let found = self.shares.iter().find(|share| share.client.matches(Some(client)));
        found.map_or(SHARE, |share| share.percent)
    }
}

fn pattern(client: &str) -> std::result::Result<ClientPattern, String> {
    if client.len() > CLIENT_MAX {
        return Err(format!("a client of {} bytes, at most {CLIENT_MAX}", client.len()));
    }
    if client.strip_suffix('*').unwrap_or(client).contains('*') {
        return Err(format!("{client}: `*` may only stand at the end"));
    }
    Ok(ClientPattern(client.to_owned()))
}
