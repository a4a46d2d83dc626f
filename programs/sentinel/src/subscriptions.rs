//! The channels and patterns to which one connection has subscribed.

use std::collections::BTreeMap;

use crate::resp::{Reply, integer, push, string};
use crate::topology::{CHANNELS, Event};

const MAX_SUBSCRIPTIONS: usize = 64;
const MAX_NAME_BYTES: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Channel,
    Pattern,
}

impl Kind {
    /// Returns the first element of a Pub/Sub reply, such as `message` or `pmessage`.
    fn label(self, word: &str) -> Reply {
        match self {
            Kind::Channel => string(word),
            Kind::Pattern => string(format!("p{word}")),
        }
    }

    fn matches(self, name: &[u8], channel: &str) -> bool {
        if self == Kind::Channel {
            return name == channel.as_bytes();
        }
        // The glob crate reserves `**`, negates with `!`, and has no escapes. No character of a
        // channel needs an escape.
        let mut pattern = name.to_vec();
        pattern.dedup_by(|a, b| (*a, *b) == (b'*', b'*'));
        let pattern = String::from_utf8_lossy(&pattern).replace("[^", "[!").replace('\\', "");
        glob::Pattern::new(&pattern).is_ok_and(|pattern| pattern.matches(channel))
    }
}

/// Each subscription, with the channels that it matches.
#[derive(Debug, Default)]
pub struct Subscriptions(BTreeMap<(Kind, Vec<u8>), Vec<&'static str>>);

impl Subscriptions {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Subscribes to all of `names`, or to none if that would exceed a limit.
    pub fn add(&mut self, kind: Kind, names: &[Vec<u8>]) -> Result<Vec<Reply>, String> {
        let new = names.iter().filter(|name| !self.0.contains_key(&(kind, name.to_vec())));
        if self.0.len() + new.count() > MAX_SUBSCRIPTIONS
            || names.iter().any(|name| name.len() > MAX_NAME_BYTES)
        {
            return Err(format!(
                "ERR cannot subscribe: a connection is limited to {MAX_SUBSCRIPTIONS} channels and \
                 patterns of {MAX_NAME_BYTES} bytes each; use PSUBSCRIBE * for all events"
            ));
        }
        let subscribe = |name: &Vec<u8>| {
            let channels = CHANNELS.into_iter().filter(|channel| kind.matches(name, channel));
            self.0.insert((kind, name.clone()), channels.collect());
            self.confirmation(kind.label("subscribe"), string(name))
        };
        Ok(names.iter().map(subscribe).collect())
    }

    /// Unsubscribes from `names`, or from everything of this kind if there are none.
    pub fn remove(&mut self, kind: Kind, names: &[Vec<u8>]) -> Vec<Reply> {
        let mut names = names.to_vec();
        if names.is_empty() {
            names.extend(self.0.keys().filter(|key| key.0 == kind).map(|key| key.1.clone()));
        }
        if names.is_empty() {
            return vec![self.confirmation(kind.label("unsubscribe"), Reply::Null)];
        }
        let unsubscribe = |name: Vec<u8>| {
            self.0.remove(&(kind, name.clone()));
            self.confirmation(kind.label("unsubscribe"), string(name))
        };
        names.into_iter().map(unsubscribe).collect()
    }

    fn confirmation(&self, label: Reply, name: Reply) -> Reply {
        push([label, name, integer(self.0.len() as i64)])
    }

    /// Returns one message for each subscription that matches the event.
    pub fn messages(&self, event: &Event) -> Vec<Reply> {
        let matching = self.0.iter().filter(|(_, channels)| channels.contains(&event.channel));
        let messages = matching.map(|((kind, name), _)| {
            let mut items = vec![kind.label("message")];
            items.extend((*kind == Kind::Pattern).then(|| string(name)));
            items.extend([string(event.channel), string(&event.message)]);
            push(items)
        });
        messages.collect()
    }
}
