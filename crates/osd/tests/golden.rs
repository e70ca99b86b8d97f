//! Recorded encodings of the messages between OSDs.

#[path = "../../wire/tests/recorded/mod.rs"]
mod recorded;

use cairn_osd::message::KINDS;
use cairn_osd::message::{PeerCodedWrite, PeerDurable, PeerShelf, PeerWrite};
use cairn_wire::Message;
use cairn_wire::registry::KindVisitor;

#[test]
fn every_kind_encodes_as_recorded() {
    recorded::compare_kinds(KINDS);
}

#[test]
fn every_recorded_form_is_read() {
    recorded::read_kinds(KINDS);
}

#[test]
fn every_level_has_its_recorded_layout() {
    recorded::compare_layouts(|layouts| cairn_osd::message::visit_kinds(&mut OfLevel(layouts)));
}

/// Leaves out the kinds that OSDs send only at a higher level.
struct OfLevel<'a, V>(&'a mut V);

impl<V: KindVisitor> KindVisitor for OfLevel<'_, V> {
    fn visit<M: Message>(&mut self, name: &str) {
        if cairn_types::Level(3).is_in_scope()
            || ![PeerWrite::KIND, PeerDurable::KIND, PeerCodedWrite::KIND, PeerShelf::KIND].contains(&M::KIND)
        {
            self.0.visit::<M>(name);
        }
    }
}
