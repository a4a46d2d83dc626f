//! The table of group settings. The command's options, the bindings, the status and the reference
//! page all derive from it. To add a setting, append it with the feature level that introduces it,
//! and run `make fix`.

use std::collections::BTreeMap;
use std::time::Duration;

use minicbor::{Decoder, Encoder, decode, encode};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::base::config::{self, BOOL, Setting, SettingType};
use crate::base::suggestions::did_you_mean;
use crate::base::tagged::{Decode, Encode};
use crate::base::time::millis;
use crate::base::{Error, FeatureLevel, Result};
use crate::ledger::bounds::check_bytes;
use crate::ledger::replication::{Persistence, REPLICAS_MAX, ReplicationMode};

/// Maximum length of a setting's name or value, in bytes.
const TEXT_MAX: usize = 64;
/// The shortest lease that a group can have.
pub(crate) const LEASE_TTL_MIN: Duration = Duration::from_millis(100);
/// The floor is only as recent as the reports, however high the lag limit is.
const ROUTINE_INTERVAL_MAX: Duration = Duration::from_millis(2_500);
const MODE: SettingType = SettingType::Choice(&["sync", "async"]);
const PERSISTENCE: SettingType = SettingType::Choice(&["fsync", "buffered", "none"]);
const REPLICAS: SettingType = SettingType::Number(1, REPLICAS_MAX as u64);
/// Below the minimum, ordinary round trips to the ledger would count as failures.
const TIMEOUT: SettingType = SettingType::Number(100, u32::MAX as u64);

/// How a group setting may be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupSettingKind {
    /// The setting is chosen when the group is created, and cannot be altered.
    Fixed,
    /// The setting can be altered while the group runs.
    Alterable,
    /// An alterable flag that weakens a guarantee. The status shows it while it is on.
    Unsafe,
}

/// A row of [`GROUP_SETTINGS`].
#[derive(Clone, Copy, Debug)]
pub struct GroupSetting {
    /// The name, type, default and description. If the default depends on the group, the
    /// description states it instead.
    pub setting: Setting,
    /// How the setting may be used.
    pub kind: GroupSettingKind,
    /// The feature level that introduced the setting.
    level: FeatureLevel,
}

/// Defines [`GROUP_SETTINGS`], the fields of [`GroupSettings`] and the setters of [`GroupConfig`].
macro_rules! group_settings {
    ($($field:ident: $type:ty {
        name: $name:literal,
        values: $values:expr,
        $(default: $default:literal,)?
        kind: $kind:ident,
        level: $level:expr,
        description: $description:literal,
    })*) => {
        /// All group settings.
        pub const GROUP_SETTINGS: &[GroupSetting] = &[$(GroupSetting {
            setting: Setting {
                name: $name,
                value_type: $values,
                default: concat!($($default)?),
                description: $description,
            },
            kind: GroupSettingKind::$kind,
            level: $level,
        }),*];

        /// The value of every setting of a group. All servers read it from the ledger, so they
        /// agree on it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct GroupSettings {
            $(#[doc = $description] pub $field: $type,)*
        }

        impl GroupSettings {
            /// Returns the defaults that do not depend on the group.
            fn table_defaults() -> GroupSettings {
                GroupSettings {
                    $($field: SettingValue::parse(concat!($($default)?)).unwrap_or_default(),)*
                }
            }

            /// Returns these settings with the values of `config` applied.
            pub(crate) fn with(self, config: &GroupConfig) -> GroupSettings {
                GroupSettings { $($field: config.value($name).unwrap_or(self.$field),)* }
            }

            /// Returns each setting with its value.
            pub fn values(&self) -> impl Iterator<Item = (&'static GroupSetting, Value)> + use<> {
                GROUP_SETTINGS.iter().zip([$(self.$field.to_json()),*])
            }
        }

        impl<C> Encode<C> for GroupSettings {
            fn encode<W: encode::Write>(
                &self,
                out: &mut Encoder<W>,
                context: &mut C,
            ) -> std::result::Result<(), encode::Error<W::Error>> {
                out.array(GROUP_SETTINGS.len() as u64)?;
                $(out.encode_with(self.$field, context)?;)*
                Ok(())
            }
        }

        /// A setting that the writer did not know has its default. Unknown settings are skipped.
        impl<'b, C> Decode<'b, C> for GroupSettings {
            fn decode(
                input: &mut Decoder<'b>,
                context: &mut C,
            ) -> std::result::Result<GroupSettings, decode::Error> {
                let unsized_array = || decode::Error::message("expected an array with a length");
                let mut items = 0..input.array()?.ok_or_else(unsized_array)?;
                let mut settings = GroupSettings::table_defaults();
                $(if items.next().is_some() {
                    settings.$field = input.decode_with(context)?;
                })*
                items.try_for_each(|_| input.skip())?;
                Ok(settings)
            }
        }

        impl GroupConfig {
            $(#[doc = $description]
            #[must_use]
            pub fn $field(mut self, value: $type) -> GroupConfig {
                self.0.insert($name.to_owned(), text(value.to_json()));
                self
            })*
        }
    };
}

// The order is part of the stored format: append new settings, and give each a default.
group_settings! {
    mode: ReplicationMode {
        name: "mode",
        values: MODE,
        kind: Fixed,
        level: FeatureLevel::FIRST,
        description: "When a write is acknowledged: once all in-sync replicas have it (`sync`), or \
                      at once (`async`). Defaults to `sync` if all of the group's hosts support \
                      it, and otherwise to `async`. Required if the hosts' modes differ.",
    }
    persistence: Persistence {
        name: "persistence",
        values: PERSISTENCE,
        kind: Alterable,
        level: FeatureLevel::FIRST,
        description: "What a server keeps in a crash: everything that it has confirmed or reported \
                      (`fsync`), all but the end of its log (`buffered`), or nothing (`none`). \
                      Decides whether the group elects a primary after all replicas have lost \
                      records. Defaults to `fsync` in `sync` mode if all hosts declare it, and \
                      otherwise to `buffered`, unless a host declares that it keeps less.",
    }
    size: u32 {
        name: "size",
        values: REPLICAS,
        kind: Alterable,
        level: FeatureLevel::FIRST,
        description: "Target number of replicas. Lowering it removes no replica. Defaults to the \
                      number of initial replicas.",
    }
    min_in_sync: u32 {
        name: "min_in_sync",
        values: REPLICAS,
        kind: Alterable,
        level: FeatureLevel::FIRST,
        description: "Minimum number of replicas, including the primary, that must have a write \
                      before it is acknowledged. Defaults to half of `size`, rounded up, in `sync` \
                      mode. Always 1 in `async` mode.",
    }
    lease_ttl: Duration {
        name: "lease_ttl_ms",
        values: SettingType::Number(LEASE_TTL_MIN.as_millis() as u64, 86_400_000),
        default: "2000",
        kind: Alterable,
        level: FeatureLevel::FIRST,
        description: "TTL of the primary's lease, at most the session TTL of each server. A new \
                      value applies from the next switchover or failover.",
    }
    lag_limit: Duration {
        name: "lag_limit_ms",
        values: TIMEOUT,
        kind: Alterable,
        level: FeatureLevel::FIRST,
        description: "How long a replica may lack a client's write before it leaves the in-sync \
                      set. In `sync` mode, a lagging replica can delay writes for this long. \
                      Defaults to 1 s in `sync` mode, and to 5 s in `async` mode, where a lower \
                      value applies from the next switchover or failover.",
    }
    switchover_timeout: Duration {
        name: "switchover_timeout_ms",
        values: TIMEOUT,
        default: "5000",
        kind: Alterable,
        level: FeatureLevel::FIRST,
        description: "A switchover is cancelled if the successor has not caught up within this \
                      time. It also limits how long a switchover pauses writes for a long one.",
    }
    replace_after: Duration {
        name: "replace_after_ms",
        values: TIMEOUT,
        default: "300000",
        kind: Alterable,
        level: FeatureLevel::FIRST,
        description: "A replica is replaced once its server has had no session for this long.",
    }
    unclean_election: bool {
        name: "unclean_election",
        values: BOOL,
        default: "false",
        kind: Unsafe,
        level: FeatureLevel::FIRST,
        description: "Unsafe: if no safe election is possible for 10 s, elect the replica with the \
                      highest position anyway.",
    }
    failure_timeout: Duration {
        name: "failure_timeout_ms",
        values: TIMEOUT,
        default: "10000",
        kind: Alterable,
        level: FeatureLevel::FIRST,
        description: "How long a running primary may be unable to serve before it is replaced.",
    }
    require_majority: bool {
        name: "require_majority",
        values: BOOL,
        default: "false",
        kind: Alterable,
        level: FeatureLevel::FIRST,
        description: "In `async` mode, block an election rather than risk a write that a majority \
                      of the replicas has confirmed, such as with Redis's `WAIT`.",
    }
}

/// Two settings that contradict each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum SettingsConflict {
    /// `min_in_sync` exceeds `size`.
    #[n(0)]
    MinInSyncAboveSize,
    /// `min_in_sync` exceeds 1 in `async` mode.
    #[n(1)]
    MinInSyncInAsyncMode,
    /// `require_majority` is on in `sync` mode.
    #[n(2)]
    MajorityInSyncMode,
}

impl GroupSettings {
    /// Returns the settings of a new group. `mode` and `size` apply unless `config` sets them.
    pub fn new(config: &GroupConfig, mode: ReplicationMode, size: u32) -> GroupSettings {
        let mut settings =
            GroupSettings { mode, size, ..GroupSettings::table_defaults() }.with(config);
        settings.persistence = Persistence::default_for(settings.mode, []);
        match settings.mode {
            ReplicationMode::Sync => {
                settings.min_in_sync = settings.size.div_ceil(2);
                settings.lag_limit = Duration::from_secs(1);
            }
            ReplicationMode::Async => {
                settings.min_in_sync = 1;
                settings.lag_limit = Duration::from_secs(5);
            }
        }
        settings.with(config)
    }

    pub(crate) fn check(&self) -> std::result::Result<(), SettingsConflict> {
        if self.mode == ReplicationMode::Async && self.min_in_sync > 1 {
            return Err(SettingsConflict::MinInSyncInAsyncMode);
        }
        if self.min_in_sync > self.size {
            return Err(SettingsConflict::MinInSyncAboveSize);
        }
        if self.mode == ReplicationMode::Sync && self.require_majority {
            return Err(SettingsConflict::MajorityInSyncMode);
        }
        Ok(())
    }

    /// Returns the names of the unsafe settings that are on.
    pub fn unsafe_options(&self) -> Vec<&'static str> {
        self.values()
            .filter(|(row, value)| row.kind == GroupSettingKind::Unsafe && *value == true)
            .map(|(row, _)| row.setting.name)
            .collect()
    }

    /// Returns an upper bound on the time span of the writes that are lost if a primary with this
    /// lease TTL fails.
    pub(crate) fn max_loss(&self, lease_ttl: Duration) -> Duration {
        match self.mode {
            ReplicationMode::Sync => Duration::ZERO,
            ReplicationMode::Async => self.lag_limit.saturating_add(lease_ttl),
        }
    }

    /// Returns the *reporting interval*, at which a primary measures its replicas' lag: 250 ms by
    /// default.
    pub(crate) fn report_interval(&self) -> Duration {
        let reports_per_limit = if self.mode == ReplicationMode::Sync { 4 } else { 20 };
        self.lag_limit / reports_per_limit
    }

    /// Returns the interval at which a replica reads its position if nobody awaits that. Only the
    /// loss bound of an `async` group depends on it.
    pub(crate) fn read_interval(&self) -> Duration {
        match self.mode {
            // A hung callback is noticed at most a second later than at the reporting interval.
            ReplicationMode::Sync => {
                self.lag_limit.min(self.report_interval() + Duration::from_secs(1))
            }
            ReplicationMode::Async => self.report_interval(),
        }
    }

    /// Returns the mean interval between *routine* reports, for which nothing is waiting: 1.25 s by
    /// default. Without failsafe, an `async` primary may overestimate a replica's lag by this
    /// interval and two reporting intervals.
    pub(crate) fn routine_interval(&self) -> Duration {
        (5 * self.report_interval()).min(ROUTINE_INTERVAL_MAX)
    }

    /// Returns how long a replica must be stalled before that counts against its primary. An
    /// `async` primary sees its replicas advance only as often as they report.
    pub(crate) fn stall_timeout(&self) -> Duration {
        match self.mode {
            ReplicationMode::Sync => self.failure_timeout,
            ReplicationMode::Async => {
                self.failure_timeout.max(2 * (self.routine_interval() + self.report_interval()))
            }
        }
    }
}

/// The settings of a `sync` group with one replica.
impl Default for GroupSettings {
    fn default() -> GroupSettings {
        GroupSettings::new(&GroupConfig::new(), ReplicationMode::Sync, 1)
    }
}

impl Serialize for GroupSettings {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_map(self.values().map(|(row, value)| (row.setting.name, value)))
    }
}

/// Formats the settings as `name=value` pairs that are separated by spaces.
impl std::fmt::Display for GroupSettings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let pairs =
            self.values().map(|(row, value)| format!("{}={}", row.setting.name, text(value)));
        f.write_str(&pairs.collect::<Vec<_>>().join(" "))
    }
}

/// The settings that a caller gives when it creates or alters a group. The others keep their
/// default or current value.
///
/// Settings travel by name, so a member of an older release rejects one that it does not know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct GroupConfig(#[n(0)] pub(in crate::ledger) BTreeMap<String, String>);

impl GroupConfig {
    /// Returns a configuration that sets nothing.
    pub fn new() -> GroupConfig {
        GroupConfig::default()
    }

    /// Sets a setting by its name in [`GROUP_SETTINGS`].
    ///
    /// # Errors
    /// [`crate::base::Status::InvalidArgument`] for an unknown name, an invalid value, or a setting
    /// that is already set.
    pub fn set(&mut self, name: &str, value: &str) -> Result<&mut GroupConfig> {
        checked_row(name, value)?;
        if self.0.contains_key(name) {
            return Err(Error::invalid(name, "is given twice"));
        }
        self.0.insert(name.to_owned(), value.to_owned());
        Ok(self)
    }

    pub(crate) fn has_mode(&self) -> bool {
        self.0.contains_key("mode")
    }

    pub(super) fn value<T: SettingValue>(&self, name: &str) -> Option<T> {
        T::parse(self.0.get(name)?)
    }

    /// Checks the settings of a new group.
    pub(crate) fn check(&self) -> Result<()> {
        self.0.iter().try_for_each(|(name, value)| checked_row(name, value).map(drop))
    }

    /// Checks new settings for an existing group.
    pub(crate) fn check_alterable(&self) -> Result<()> {
        if self.0.is_empty() {
            return Err(Error::invalid("settings", "give at least one setting to alter"));
        }
        for (name, value) in &self.0 {
            if checked_row(name, value)?.kind == GroupSettingKind::Fixed {
                return Err(Error::invalid(name, "can be set only when the group is created"));
            }
        }
        Ok(())
    }

    /// Returns the feature level that a member needs in order to apply these settings.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        let given = GROUP_SETTINGS.iter().filter(|row| self.0.contains_key(row.setting.name));
        given.map(|row| row.level).max().unwrap_or(FeatureLevel::FIRST)
    }
}

/// Returns the row of the setting `name`, after checking that `value` is valid for it.
fn checked_row(name: &str, value: &str) -> Result<&'static GroupSetting> {
    check_bytes("settings", name, TEXT_MAX)?;
    check_bytes("settings", value, TEXT_MAX)?;
    let Some(row) = GROUP_SETTINGS.iter().find(|row| row.setting.name == name) else {
        let hint = did_you_mean(name, GROUP_SETTINGS.iter().map(|row| row.setting.name));
        return Err(Error::invalid(
            "settings",
            format_args!("unknown group setting {name:?}{hint}"),
        ));
    };
    config::check(&row.setting, value)?;
    Ok(row)
}

fn text(value: Value) -> String {
    match value {
        Value::String(text) => text,
        other => other.to_string(),
    }
}

/// The type of a setting.
pub(super) trait SettingValue: Sized {
    fn parse(text: &str) -> Option<Self>;
    fn to_json(self) -> Value;
}

impl SettingValue for bool {
    fn parse(text: &str) -> Option<bool> {
        text.parse().ok()
    }

    fn to_json(self) -> Value {
        json!(self)
    }
}

impl SettingValue for u32 {
    fn parse(text: &str) -> Option<u32> {
        text.parse().ok()
    }

    fn to_json(self) -> Value {
        json!(self)
    }
}

impl SettingValue for Duration {
    fn parse(text: &str) -> Option<Duration> {
        text.parse().ok().map(Duration::from_millis)
    }

    fn to_json(self) -> Value {
        json!(millis(self))
    }
}

impl SettingValue for Persistence {
    fn parse(text: &str) -> Option<Persistence> {
        text.parse().ok()
    }

    fn to_json(self) -> Value {
        json!(self)
    }
}

impl SettingValue for ReplicationMode {
    fn parse(text: &str) -> Option<ReplicationMode> {
        ReplicationMode::ALL.iter().copied().find(|mode| mode.as_str() == text)
    }

    fn to_json(self) -> Value {
        json!(self)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_valid() {
        for mode in ReplicationMode::ALL {
            let settings = GroupSettings::new(&GroupConfig::new(), *mode, 3);
            assert_eq!(settings.check(), Ok(()));
            for (row, value) in settings.values() {
                let value = text(value);
                checked_row(row.setting.name, &value).unwrap();
                assert!(row.setting.default.is_empty() || row.setting.default == value);
            }
        }
    }

    #[test]
    fn settings_of_an_older_or_a_newer_release_are_readable() {
        let older = minicbor::to_vec((ReplicationMode::Async, Persistence::None, 3, 1)).unwrap();
        let read: GroupSettings = minicbor::decode(&older).unwrap();
        assert_eq!((read.size, read.lease_ttl), (3, Duration::from_secs(2)));

        // The first byte of a short array holds its length.
        let mut newer = minicbor::to_vec(read).unwrap();
        newer[0] += 1;
        minicbor::encode("a later setting", &mut newer).unwrap();
        let mut input = Decoder::new(&newer);
        assert_eq!(input.decode::<GroupSettings>().unwrap(), read);
        assert_eq!(input.position(), newer.len());
    }

    #[test]
    fn invalid_settings_are_rejected_by_name() {
        for (name, value, expected) in [
            ("sizes", "1", "did you mean"),
            ("size", "0", "size: 0 is out of range"),
            ("mode", "", "mode: "),
            ("lease_ttl_ms", "99", "lease_ttl_ms: "),
        ] {
            let error = GroupConfig::new().set(name, value).unwrap_err();
            assert!(error.message().contains(expected), "{error}");
        }
        assert!(GroupConfig::new().size(0).check().is_err());
        assert!(GroupConfig::new().check_alterable().is_err());
        assert!(GroupConfig::new().mode(ReplicationMode::Sync).check_alterable().is_err());
    }
}
