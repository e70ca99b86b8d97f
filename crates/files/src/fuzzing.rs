//! The bodies of the fuzz targets `disk_file`, `template`, `vm_definition` and `vm_archive`.

use crate::data::{Data, Meter};
use crate::rootfs::Role;
use crate::spool::Spool;
use crate::unpack::{Findings, Found, Place, Treatment, Unpacker};
use std::sync::Arc;

pub use crate::vm::fuzzing::{vm_archive, vm_definition};

/// Unpacks any bytes as an upload. That must end without a panic, and within its limit.
pub fn disk_file(bytes: &[u8]) {
    const ALLOWED: u64 = 4 << 20;
    let wanted = Arc::new(());
    let mut spool = Spool::new(&wanted);
    spool.allowed = ALLOWED;
    if bytes.starts_with(b"QFI")
        && let Ok(file) = spool.save(&mut &*bytes, None)
    {
        let _ = crate::qcow2::needed_len(&file);
    }
    let unpacker = Unpacker {
        spool,
        meter: Meter::default(),
        image: String::new(),
        size: None,
        treatment: Treatment::Detect,
        must_save: true,
    };
    let data = Data::Stream(Box::new(std::io::Cursor::new(bytes.to_vec())), None);
    if let Ok(Found::Raw(disk)) = unpacker.unpack(data, Place::Alone(String::new()), &mut Findings::default())
    {
        assert!(disk.len().is_some_and(|len| len <= ALLOWED));
    }
    assert!(!crate::text::decode(bytes).is_ok_and(|text| text.contains(['\r', '\0'])));
}

/// Reads any bytes as the archive of a container. Each line for debugfs must be a known command that it reads whole.
pub fn template(mut bytes: &[u8]) {
    const VERBS: [&str; 9] = ["cd", "mkdir", "write", "mknod", "symlink", "rm", "ln", "sif", "ea_set"];
    let wanted = Arc::new(());
    let mut spool = Spool::new(&wanted);
    spool.allowed = 4 << 20;
    let _ = crate::rootfs::translate(&mut bytes, Role::Backup, 4 << 20, &mut spool, |commands, _| {
        for line in commands.split_inclusive(|byte| matches!(byte, b'\n' | b'\r' | 0)) {
            assert!(VERBS.iter().any(|verb| line.starts_with(format!("{verb} \"").as_bytes())));
            assert!(line.len() < 8000 && line.iter().filter(|byte| **byte == b'"').count() % 2 == 0);
        }
        Ok(())
    });
}

#[test]
fn mutants_of_the_seeds_are_unpacked_or_refused() {
    for seed in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/seeds/disk_file")).unwrap()
    {
        let seed = std::fs::read(seed.unwrap().path()).unwrap();
        for at in (0..seed.len()).filter(|at| seed[*at] != 0) {
            let mut mutant = seed.clone();
            mutant[at] ^= 1 << (at % 8);
            disk_file(&mutant);
            disk_file(&seed[..at]);
        }
    }
}
