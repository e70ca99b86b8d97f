//! Recorded encodings of the messages between OSDs.

#[path = "../../wire/tests/recorded/mod.rs"]
mod recorded;

use cairn_osd::message::KINDS;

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
    recorded::compare_layouts(|layouts| cairn_osd::message::visit_kinds(layouts));
}
