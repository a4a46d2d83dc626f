//! What the ledger tells a group watch.
#![allow(clippy::unwrap_used, clippy::panic)]

use super::fixture::TableFixture;
use crate::base::Key;
use crate::ledger::KeyPattern;
use crate::ledger::replication::*;

impl TableFixture {
    fn topologies(&self, prefix: &str, range: TopologyRange) -> TopologyPage {
        let query = TopologyQuery { prefix: prefix.into(), range };
        match self.query(ReplicationQuery::Topologies(query)) {
            ReplicationQueryResult::Topologies(page) => page,
            other => panic!("{other:?}"),
        }
    }

    /// Returns whether `action` notifies a watch on `prefix`.
    fn notifies(&mut self, prefix: &str, action: impl FnOnce(&mut TableFixture)) -> bool {
        let patterns =
            topology_watch_keys(prefix).map(|key| KeyPattern::Key(Key::new(&key).unwrap()));
        patterns.iter().for_each(|pattern| self.watches.add(pattern));
        let before = self.watches.revision();
        action(self);
        patterns.iter().for_each(|pattern| self.watches.remove(pattern));
        self.watches.revision() != before
    }
}

#[test]
fn watch_hears_only_of_the_topologies_that_it_matches() {
    let mut c = TableFixture::new(4);
    c.group(1, &["n1", "n2"]);
    let since = TopologyRange::Changes(c.table().rev);
    assert!(!c.notifies("g1", |c| c.group(2, &["n3", "n4"])));
    assert!(!c.notifies("g1", |c| c.stop("n3")));
    assert!(!c.notifies("g1", |c| _ = c.execute(ReplicationCommand::Pause("g1".into())).unwrap()));
    assert_eq!(c.topologies("g1", since.clone()).groups, []);

    let moved = c.spec_with("n2", |host| host.address = "elsewhere:1".into());
    let join = ReplicationOp::Join { spec: Box::new(moved), exited: None };
    assert!(c.notifies("g", |c| _ = c.replication("n2", join)));
    assert_eq!(c.topologies("g1", since).groups[0].replicas[1].address, "elsewhere:1");
}

#[test]
fn primary_is_named_only_after_its_promotion() {
    let mut c = TableFixture::new(1);
    c.create(1, &["n1"], GroupSpec::default()).unwrap();
    c.report(1, "n1", ReplicaPosition::Empty);
    assert_eq!(c.elected(1), "n1");
    let primary = |c: &TableFixture| {
        c.topologies("", TopologyRange::Page(None)).groups[0].primary.clone().map(|(node, _)| node)
    };
    assert_eq!(primary(&c), None);
    assert!(c.notifies("", |c| c.promote(1)));
    assert_eq!(primary(&c).as_deref(), Some("n1"));
}
