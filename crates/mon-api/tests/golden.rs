//! Recorded encodings of the messages of clients and daemons with the monitors.

#[path = "../../wire/tests/recorded/mod.rs"]
mod recorded;

use cairn_mon_api::message::KINDS;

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
    recorded::compare_layouts(|layouts| cairn_mon_api::message::visit_kinds(layouts));
}
