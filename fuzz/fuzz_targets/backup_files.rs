//! The files of a backup. Body: `crates/backup/src/fuzzing.rs`.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| cairn_backup::fuzzing::backup_files(bytes));
