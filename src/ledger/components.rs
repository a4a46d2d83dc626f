//! Registration of the [`Component`]s. A new one gets a folder beside this file and a line in the
//! list below; from then on its operations, queries and state go through the log, the wire and
//! snapshots.

use std::sync::Mutex;

use crate::base::codec::{Decode, Encode};
use crate::base::sync::lock;
use crate::base::{FeatureLevel, Result};

use super::catalog::CatalogState;
use super::claims::Claims;
use super::command::Op;
use super::component::{Component, QueryContext};
use super::gates::GateOffices;
use super::gossip::GossipRegistry;
use super::history::History;
use super::offices::Offices;
use super::refusal::Refusal;
use super::rights::Rights;
use super::routes::Routes;
use super::schedules::OrchestratorState;

/// Runs the operations of a component with the part of the ledger that its context needs.
pub(super) trait ComponentRunner {
    /// Applies an operation.
    ///
    /// # Errors
    /// The component's refusal.
    fn run<C: Component>(
        &mut self,
        component: &Mutex<C>,
        op: &C::Op,
    ) -> std::result::Result<C::Outcome, Refusal>;
}

/// Generates the enums that carry the components' operations, outcomes, queries and images.
macro_rules! components {
    ($($name:ident($field:ident: $state:ty),)*) => {
        /// The components' states, each behind a lock.
        #[derive(Default)]
        pub(crate) struct Components {
            $(pub(crate) $field: Mutex<$state>,)*
        }

        impl Components {
            /// Returns every component, in the order of the list.
            pub(super) fn all(&self) -> impl Iterator<Item = &Mutex<dyn Component>> {
                let all: [&Mutex<dyn Component>; _] = [$(&self.$field,)*];
                all.into_iter()
            }

            /// Runs an operation on its component.
            ///
            /// # Errors
            /// The component's refusal.
            pub(super) fn run(
                &self,
                op: &ComponentOp,
                runner: &mut impl ComponentRunner,
            ) -> std::result::Result<ComponentOutcome, Refusal> {
                Ok(match op {
                    $(ComponentOp::$name(op) => {
                        ComponentOutcome::$name(runner.run(&self.$field, op)?)
                    })*
                })
            }

            /// Answers a query of a component.
            pub(crate) fn query(
                &self,
                query: &ComponentQuery,
                cx: &QueryContext<'_>,
            ) -> ComponentResult {
                match query {
                    $(ComponentQuery::$name(query) => {
                        ComponentResult::$name(lock(&self.$field).query(query, cx))
                    })*
                }
            }

            /// Writes the state of every component in parts.
            ///
            /// # Errors
            /// The error of `out`.
            pub(super) fn image(
                &self,
                out: &mut dyn FnMut(ComponentImage) -> Result<()>,
            ) -> Result<()> {
                $(lock(&self.$field).image(&mut |part| out(ComponentImage::$name(part)))?;)*
                Ok(())
            }

            /// Adds a part to the state of its component.
            pub(super) fn load(&self, image: ComponentImage) {
                match image {
                    $(ComponentImage::$name(part) => lock(&self.$field).load(part),)*
                }
            }
        }

        /// An operation of a component.
        #[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
        pub enum ComponentOp {
            $(#[doc = concat!("An operation of [`", stringify!($state), "`].")]
            $name(<$state as Component>::Op),)*
        }

        /// Answer to a [`ComponentOp`], in the variant of the same name.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
        pub enum ComponentOutcome {
            $(#[doc = concat!("An answer of [`", stringify!($state), "`].")]
            $name(<$state as Component>::Outcome),)*
        }

        $(impl From<<$state as Component>::Op> for Op {
            fn from(op: <$state as Component>::Op) -> Op {
                Op::Component(ComponentOp::$name(op))
            }
        })*

        impl ComponentOp {
            /// As [`Component::check`].
            pub(super) fn check(&self) -> Result<()> {
                match self {
                    $(ComponentOp::$name(op) => <$state>::check(op),)*
                }
            }

            /// As [`Component::may_repeat`].
            pub(super) fn may_repeat(&self) -> bool {
                match self {
                    $(ComponentOp::$name(op) => <$state>::may_repeat(op),)*
                }
            }

            /// As [`Component::is_new_work`].
            pub(super) fn is_new_work(&self) -> bool {
                match self {
                    $(ComponentOp::$name(op) => <$state>::is_new_work(op),)*
                }
            }

            /// As [`Component::since`].
            pub(super) fn since(&self) -> FeatureLevel {
                match self {
                    $(ComponentOp::$name(op) => <$state>::since(op),)*
                }
            }
        }

        /// A query of a component's state.
        #[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
        pub enum ComponentQuery {
            $(#[doc = concat!("A query of [`", stringify!($state), "`].")]
            $name(<$state as Component>::Query),)*
        }

        /// Result of a [`ComponentQuery`], in the variant of the same name.
        #[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
        pub enum ComponentResult {
            $(#[doc = concat!("A result of [`", stringify!($state), "`].")]
            $name(<$state as Component>::QueryResult),)*
        }

        /// One part of a component's state in a snapshot.
        #[derive(Debug, Encode, Decode)]
        pub(super) enum ComponentImage {
            $($name(<$state as Component>::Image),)*
        }
    };
}

components! {
    Offices(offices: Offices),
    Schedules(schedules: OrchestratorState),
    Rights(rights: Rights),
    Routes(routes: Routes),
    Claims(claims: Claims),
    History(history: History),
    Gates(gates: GateOffices),
    Catalog(catalog: CatalogState),
    Gossip(gossip: GossipRegistry),
}
