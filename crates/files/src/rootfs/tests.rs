use super::*;
use EntryType::{Directory, Fifo, Link, Regular, Symlink};
use std::process::Command;
use std::sync::Arc;

/// Each entry has a path, and a content or a target. `/sbin/init` comes first.
fn archive(entries: &[(EntryType, &str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_pax_extensions([("SCHILY.xattr.user.note", &b"kept"[..])]).unwrap();
    for (kind, path, text) in [(Regular, "./sbin/init", "first")].iter().chain(entries) {
        let (mut header, content) = (tar::Header::new_ustar(), if *kind == Regular { *text } else { "" });
        // The library's own setter refuses bad paths.
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_link_name_literal(if *kind == Regular { "" } else { text }).unwrap();
        header.set_entry_type(*kind);
        header.set_size(content.len() as u64);
        header.set_mode(0o4750);
        header.set_uid(100_000);
        header.set_gid(42);
        header.set_mtime(0x6000_0000);
        header.set_cksum();
        builder.append(&header, content.as_bytes()).unwrap();
    }
    builder.into_inner().unwrap()
}

fn disk(archive: Vec<u8>) -> anyhow::Result<File> {
    let wanted = Arc::new(());
    build(
        Data::Stream(Box::new(io::Cursor::new(archive)), None),
        Role::Template,
        DISK_LEN_MIN,
        Spool::new(&wanted),
        &Meter::default(),
    )
}

fn ask(disk: &File, command: &str) -> String {
    let mut debugfs = Command::new(ext4::program("debugfs", "e2fsprogs").unwrap());
    let output =
        debugfs.args(["-R", command, "/dev/stdin"]).stdin(disk.try_clone().unwrap()).output().unwrap();
    String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
}

// Needs: e2fsprogs
#[test]
fn files_keep_their_names_owners_and_links() {
    let names = ["a \"b\" c", "<2>", "-f", "back\\slash", "grün", "#", "\""];
    let many: Vec<_> =
        (0..300).map(|n| [format!("many/a-long-name-of-link-{n}"), format!("files/{n}")]).collect();
    let mut entries = vec![
        (Directory, "./", ""),
        (Symlink, "bin", "/usr/bin"),
        (Fifo, "run/pipe", ""),
        (Link, "run/<2>", "-f"),
    ];
    entries.splice(0..0, names.map(|name| (Regular, name, name)));
    entries.extend(
        many.iter().flat_map(|[link, file]| [(Link, &**link, "sbin/init"), (Regular, &**file, &**file)]),
    );
    let disk = disk(archive(&entries)).unwrap();
    let init = ask(&disk, "stat /sbin/init");
    for part in [
        "Mode: 04750",
        "User: 100000 Group: 42",
        "Links: 301",
        "mtime: 0x60000000",
        "user.note (4) = \"kept\"",
    ] {
        assert!(init.contains(part), "{part}: {init}");
    }
    for name in names.into_iter().chain(["files/299"]) {
        assert_eq!(ask(&disk, &format!("cat \"/{}\"", name.replace('"', "\"\""))), name);
    }
    assert_eq!(ask(&disk, "cat /run/<2>"), "-f");
    assert!(ask(&disk, "stat /bin").contains("dest: \"/usr/bin\""));
}

// Needs: e2fsprogs
#[test]
fn sparse_files_may_be_longer_than_the_disk() {
    for (format, block) in [
        ("gnu", 5000),
        ("pax --sparse-version=0.0", 1 << 26),
        ("pax --sparse-version=0.1", 1 << 26),
        ("pax", 1 << 26),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let script = format!(
            "mkdir sbin; touch sbin/init; echo first >log; echo last | dd of=log bs=4K seek={block}
             truncate -s +8K log; tar -Sc --format={format} ."
        );
        let packed = Command::new("sh").args(["-ec", &script]).current_dir(&dir).output().unwrap();
        let disk = disk(packed.stdout).expect(format);
        assert!(ask(&disk, "stat /log").contains(&format!("Size: {} ", block * 4096u64 + 8197)), "{format}");
        for (block, text) in [(0, b"first\n"), (block, b"last\n\0")] {
            let at: u64 = ask(&disk, &format!("bmap /log {block}")).parse().unwrap();
            assert_eq!(crate::data::part_of(&disk, at * 4096, 6).unwrap(), text, "{format}");
        }
    }
}

// Needs: e2fsprogs
#[test]
fn a_bad_archive_is_refused_with_its_fault() {
    let [large, huge] = [15 << 20, 17 << 20].map(|len| "x".repeat(len));
    let whole = archive(&[(Regular, "a", "text")]);
    for (bytes, why) in [
        (archive(&[(Regular, "../a", "")]), "has '..'"),
        (archive(&[(Regular, "a\nb", "")]), "control character"),
        (archive(&[(Symlink, "a", "b\rc")]), "control character"),
        (archive(&[(Symlink, "a", "/b"), (Regular, "a/c", "")]), "below a link"),
        (archive(&[(Link, "a", "/b")]), "no earlier file"),
        (archive(&[(Link, "a", "sbin")]), "no earlier file"),
        (archive(&[(Regular, "sbin", "")]), "twice"),
        (archive(&[(Regular, "a", &large)]), "larger --disk"),
        (archive(&[(Regular, "a", &huge)]), "larger --disk"),
        (whole[..2048].to_vec(), "truncated"),
        (whole[..2562].to_vec(), "truncated"),
        (whole[2048..].to_vec(), "no /sbin/init"),
        (vec![7; 4096], "not a tar archive"),
    ] {
        let said = format!("{:#}", disk(bytes).expect_err(why));
        assert!(said.contains(why), "{why}: {said}");
    }
}

// Needs: e2fsprogs
#[test]
fn mutants_of_an_archive_give_only_known_commands() {
    let seed = archive(&[(Symlink, "a\"", "b"), (Link, "c/d", "sbin/init")]);
    for at in (0..seed.len()).filter(|at| seed[*at] != 0) {
        let mut mutant = seed.clone();
        // A swap keeps the checksum of a header.
        mutant.swap(at, at / 512 * 512 + at * 7 % 148);
        crate::fuzzing::template(&mutant);
    }
}

// Needs: e2fsprogs
#[tokio::test]
async fn the_backup_of_a_container_keeps_its_identity() {
    use crate::vm::tests::{imported, sample};
    let file = tempfile::NamedTempFile::new().unwrap();
    let backup = archive(&[
        (Regular, "./etc/vzdump/pct.conf", &sample("pct.conf")),
        (Regular, "./etc/machine-id", "mine"),
    ]);
    std::fs::write(&file, &backup).unwrap();
    let (images, _) = imported(&crate::Origin::Path(file.path().into())).await.unwrap();
    std::fs::write(&file, &images["rootfs"]).unwrap();
    assert_eq!(ask(file.as_file(), "cat /etc/machine-id"), "mine");
    assert!(!ask(file.as_file(), "ls /etc").contains("vzdump"));
}
