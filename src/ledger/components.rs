//! The registry of [`Component`]s.
//!
//! A macro generates the types that carry each component's data in the log, the wire protocol and
//! snapshots.
//!
//! # Adding a component
//! 1. Create a module next to this file, implement [`Component`], and add a line to the list at the
//!    bottom.
//! 2. Declare its permissions in `acl::check`, and filter its lists in `acl::filter`. The compiler
//!    enforces both. If clients can add rows, charge them to a quota in `acl::charges`.
//! 3. Add each variable-length field to `testing::bounds_probe`, so that tests and fuzzers exercise
//!    it at and beyond its size limit.
//! 4. Fill its tables in `tests/cost`, which checks the estimates of [`Component::cost`].
//! 5. Expose it in `node` or in a layer above, and then in the bindings. For a planner that runs on
//!    one node at a time, use `node::planner_election`.

use std::time::Duration;

use crate::base::tagged::{self, Decode, Encode};
use crate::base::{FeatureLevel, Key, Result, SessionId};

use super::acl::Acl;
use super::catalog::{CatalogOp, CatalogState, CatalogStep};
use super::claims::Claims;
use super::command::Op;
use super::component::{Component, Peers, QueryContext};
use super::gates::GateCampaigns;
use super::gossip::GossipRegistry;
use super::history::History;
use super::issued_leases::{IssuedLeases, RequiredLock};
use super::locks::Eligibility;
use super::queries::{TypedQuery, unexpected};
use super::reads::{Query, QueryResult};
use super::rejection::Rejection;
use super::replication::ReplicationState;
use super::schedules::OrchestratorState;

/// Builds the context for a component operation and applies the operation.
pub(super) trait ComponentRunner {
    /// Applies an operation.
    ///
    /// # Errors
    /// The component's reason for rejecting the operation.
    fn run<C: Registered>(&mut self, op: &C::Op) -> std::result::Result<C::Outcome, Rejection>;
}

/// A component that is a field of [`Components`].
pub(super) trait Registered: Component + Sized {
    /// Borrows the component, and the others that it uses.
    fn select(components: &mut Components) -> (&mut Self, Peers<'_>);
}

/// Like [`Registered::select`], for code that treats all components alike.
type Selector = fn(&mut Components) -> (&mut (dyn Component + 'static), Peers<'_>);

/// Generates the enums that wrap each component's operations, outcomes, queries and snapshot parts.
macro_rules! components {
    ($(
        $tag:tt => $name:ident($field:ident: $state:ty) uses [$($peer:ident),*] if $in_use:expr,
    )*) => {
        /// The state of all components.
        #[derive(Default)]
        pub(super) struct Components {
            $(pub(super) $field: $state,)*
        }

        $(impl Registered for $state {
            #[allow(clippy::needless_update, reason = "only the catalog uses all peers")]
            fn select(components: &mut Components) -> (&mut Self, Peers<'_>) {
                let peers = Peers { $($peer: Some(&mut components.$peer),)* ..Peers::default() };
                (&mut components.$field, peers)
            }
        })*

        impl Components {
            /// The selectors of all components, in registration order.
            pub(super) const SELECTORS: &[Selector] = &[$(|components| {
                let (component, peers) = <$state>::select(components);
                (component, peers)
            },)*];

            /// Iterates over all components in registration order.
            pub(super) fn all(&self) -> impl Iterator<Item = &dyn Component> {
                let all: [&dyn Component; _] = [$(&self.$field,)*];
                all.into_iter()
            }

            /// Dispatches to [`Component::cost`].
            pub(super) fn cost(&self, op: &ComponentOp) -> Duration {
                let own = match op {
                    $(ComponentOp::$name(op) => self.$field.cost(op),)*
                };
                own + self.cost_of_schedule_steps(op)
            }

            /// Dispatches a query to its component.
            pub(super) fn query(
                &self,
                query: &ComponentQuery,
                cx: &QueryContext<'_>,
            ) -> ComponentResult {
                match query {
                    $(ComponentQuery::$name(query) => {
                        ComponentResult::$name(self.$field.query(query, cx))
                    })*
                }
            }

            /// Writes the snapshot parts of all components.
            ///
            /// # Errors
            /// Any error returned by `out`.
            pub(super) fn write_snapshot(
                &self,
                out: &mut dyn FnMut(ComponentImage) -> Result<()>,
            ) -> Result<()> {
                $(self.$field.write_snapshot(&mut |part| out(ComponentImage::$name(part)))?;)*
                Ok(())
            }

            /// Loads a snapshot part into its component.
            pub(super) fn load_snapshot_part(&mut self, image: ComponentImage) {
                match image {
                    $(ComponentImage::$name(part) => self.$field.load_snapshot_part(part),)*
                }
            }
        }

        /// An operation on a component.
        #[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
        pub enum ComponentOp {
            $(#[doc = concat!("An operation of [`", stringify!($state), "`].")]
            #[n($tag)] $name(#[n(0)] <$state as Component>::Op),)*
        }

        /// The outcome of a [`ComponentOp`]. The variant matches that of the operation.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
        pub enum ComponentOutcome {
            $(#[doc = concat!("An outcome of [`", stringify!($state), "`].")]
            #[n($tag)] $name(#[n(0)] <$state as Component>::Outcome),)*
        }

        $(impl From<<$state as Component>::Op> for Op {
            fn from(op: <$state as Component>::Op) -> Op {
                Op::Component(ComponentOp::$name(op))
            }
        })*

        impl ComponentOp {
            /// Dispatches the operation to its component.
            ///
            /// # Errors
            /// The component's reason for rejecting the operation.
            pub(super) fn run(
                &self,
                runner: &mut impl ComponentRunner,
            ) -> std::result::Result<ComponentOutcome, Rejection> {
                Ok(match self {
                    $(ComponentOp::$name(op) => {
                        // This lets the compiler drop the code of operations that nothing sends.
                        if !$in_use {
                            unreachable!("the minimal build omits the senders of this operation");
                        }
                        ComponentOutcome::$name(runner.run::<$state>(op)?)
                    })*
                })
            }

            /// Dispatches to [`Component::check`].
            pub(super) fn check(&self) -> Result<()> {
                match self {
                    $(ComponentOp::$name(op) => <$state>::check(op),)*
                }
            }

            /// Dispatches to [`Component::is_idempotent`].
            pub(super) fn is_idempotent(&self) -> bool {
                match self {
                    $(ComponentOp::$name(op) => <$state>::is_idempotent(op),)*
                }
            }

            /// Dispatches to [`Component::overwrites`].
            pub(super) fn overwrites(&self) -> bool {
                match self {
                    $(ComponentOp::$name(op) => <$state>::overwrites(op),)*
                }
            }

            /// Dispatches to [`Component::required_lock`].
            pub(super) fn required_lock(&self) -> Option<&RequiredLock> {
                match self {
                    $(ComponentOp::$name(op) => <$state>::required_lock(op),)*
                }
            }

            /// Dispatches to [`Component::grows_state`].
            pub(super) fn grows_state(&self) -> bool {
                match self {
                    $(ComponentOp::$name(op) => <$state>::grows_state(op),)*
                }
            }

            /// Dispatches to [`Component::feature_level`].
            pub(super) fn feature_level(&self) -> FeatureLevel {
                match self {
                    $(ComponentOp::$name(op) => <$state>::feature_level(op),)*
                }
            }
        }

        /// A query of a component's state.
        #[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
        pub enum ComponentQuery {
            $(#[doc = concat!("A query of [`", stringify!($state), "`].")]
            #[n($tag)] $name(#[n(0)] <$state as Component>::Query),)*
        }

        $(impl TypedQuery for <$state as Component>::Query {
            type Output = <$state as Component>::QueryResult;

            fn execute(
                self,
                run: impl FnOnce(Query) -> Result<QueryResult>,
            ) -> Result<Self::Output> {
                match run(Query::Component(ComponentQuery::$name(self)))? {
                    QueryResult::Component(ComponentResult::$name(result)) => Ok(result),
                    other => Err(unexpected(&other)),
                }
            }
        })*

        impl ComponentQuery {
            /// Dispatches to [`Component::query_level`].
            pub(super) fn feature_level(&self) -> FeatureLevel {
                match self {
                    $(ComponentQuery::$name(query) => <$state>::query_level(query),)*
                }
            }
        }

        /// The result of a [`ComponentQuery`]. The variant matches that of the query.
        #[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
        pub enum ComponentResult {
            $(#[doc = concat!("A result of [`", stringify!($state), "`].")]
            #[n($tag)] $name(#[n(0)] <$state as Component>::QueryResult),)*
        }

        /// A snapshot part of one component.
        #[derive(Debug, Encode, Decode)]
        pub(super) enum ComponentImage {
            $(#[n($tag)] $name(#[n(0)] <$state as Component>::Image),)*
        }
    };
}

tagged::embed!(ComponentOp, ComponentOp::feature_level);
tagged::embed!(ComponentOutcome);
tagged::embed!(ComponentQuery, ComponentQuery::feature_level);
tagged::embed!(ComponentResult);
tagged::embed!(ComponentImage);

// The numbers are persisted: never change or reuse one. The condition says whether this build has
// code that sends the component's operations.
components! {
    0 => IssuedLeases(issued_leases: IssuedLeases) uses [acl] if true,
    1 => Schedules(schedules: OrchestratorState) uses [acl] if cfg!(feature = "cluster"),
    2 => Acl(acl: Acl) uses [] if true,
    3 => Replication(replication: ReplicationState) uses [acl] if cfg!(feature = "cluster"),
    4 => Claims(claims: Claims) uses [acl] if true,
    5 => History(history: History) uses [] if true,
    6 => Gates(gates: GateCampaigns) uses [acl] if true,
    7 => Catalog(catalog: CatalogState) uses [acl, schedules] if cfg!(feature = "cluster"),
    8 => Gossip(gossip: GossipRegistry) uses [] if cfg!(feature = "cluster"),
}

impl Components {
    /// Returns whether a session may be granted a lock. The most restrictive result applies.
    pub(super) fn eligibility(&self, key: &Key, session: SessionId) -> Eligibility {
        if !key.is_reserved() {
            return Eligibility::Unrestricted;
        }
        let rules = self.all().map(|component| component.eligibility(key, session));
        rules.max().unwrap_or(Eligibility::Unrestricted)
    }

    /// Returns the revision of the component whose watch key, or one of whose topics, is `key`.
    pub(super) fn revision_of(&self, key: &Key) -> Option<u64> {
        let is_named = |name| matches!(key.as_bytes().strip_prefix(name), Some([] | [b'/', ..]));
        let mut watched = self.all().filter_map(Component::watch_revision);
        watched.find(|(name, _)| is_named(*name)).map(|(_, revision)| revision)
    }

    /// Returns the sum of [`Component::session_cost`].
    pub(super) fn session_cost(&self, session: SessionId) -> Duration {
        self.all().map(|component| component.session_cost(session)).sum()
    }

    /// Returns the cost of the schedule changes in a catalog batch, which the catalog cannot know.
    fn cost_of_schedule_steps(&self, op: &ComponentOp) -> Duration {
        let ComponentOp::Catalog(CatalogOp::Commit { steps, .. }) = op else {
            return Duration::ZERO;
        };
        let cost = |step: &CatalogStep| match step {
            CatalogStep::Schedule { op, .. } => self.schedules.cost(op),
            _ => Duration::ZERO,
        };
        steps.iter().map(cost).sum()
    }
}
