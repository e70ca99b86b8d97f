//! The disk from which cloud-init reads how to set up a new guest: its data source `NoCloud`.

use cairn_ha::VmName;
use fatfs::{FileSystem, FormatVolumeOptions, FsOptions};
use std::io::{self, Cursor, Write};

/// Size of the disk in bytes.
pub const DISK_LEN: usize = 1 << 20;
/// Maximum length of the user data in bytes.
pub const USER_DATA_LEN_MAX: usize = 512 << 10;

/// The beginnings by which cloud-init recognises user data, in any case and after any white space.
const STARTS: [&str; 6] =
    ["#cloud-config", "#!", "#include", "#cloud-boothook", "#part-handler", "## template: jinja"];
/// Those of Cloudbase-Init, which reads the same disk in Windows.
const WINDOWS_STARTS: [&str; 4] = ["#ps1", "rem cmd", "<powershell>", "<script>"];

/// Returns the bytes of a disk for a VM. Its host name is that of the VM, unless the user data say otherwise.
///
/// `user_data` is a `#cloud-config` document or a script. `instance` is the VM's identifier: cloud-init sets a
/// guest up once for each.
pub fn disk(vm: &VmName, instance: u128, user_data: &[u8]) -> io::Result<Vec<u8>> {
    if user_data.len() > USER_DATA_LEN_MAX {
        return Err(io::Error::other(format!(
            "the user data have {} bytes; at most {USER_DATA_LEN_MAX} are possible",
            user_data.len()
        )));
    }
    let user_data =
        &usable(user_data).map_err(|why| io::Error::other(format!("invalid user data: {why}")))?[..];
    // Without quotes, YAML reads `100` as a number and `no` as a boolean.
    let meta_data = format!("instance-id: \"{instance:032x}\"\nlocal-hostname: \"{vm}\"\n");
    volume(&[("meta-data", meta_data.as_bytes()), ("user-data", user_data)])
}

pub(crate) fn volume(contents: &[(&str, &[u8])]) -> io::Result<Vec<u8>> {
    let mut disk = Cursor::new(vec![0; DISK_LEN]);
    // cloud-init finds the disk by this label.
    fatfs::format_volume(&mut disk, FormatVolumeOptions::new().volume_label(*b"CIDATA     "))?;
    let files = FileSystem::new(&mut disk, FsOptions::new())?;
    for (name, content) in contents {
        files.root_dir().create_file(name)?.write_all(content)?;
    }
    files.unmount()?;
    Ok(disk.into_inner())
}

/// Returns user data in a form that the guest recognises. It would ignore others, and then have no login.
fn usable(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let start = String::from_utf8_lossy(&bytes[..bytes.len().min(4096)]);
    // A script for Unix may hold any bytes.
    let is_script =
        start.starts_with("#!") && !start.split('\n').next().is_some_and(|line| line.contains('\r'));
    let is_gzip = bytes.starts_with(b"\x1f\x8b");
    if is_script || is_gzip {
        return Ok(bytes.to_vec());
    }
    let text = cairn_files::text::decode(bytes).map_err(|why| why.to_string())?;
    let lower = text.trim_start().to_lowercase();
    let has = |starts: &[&str]| starts.iter().any(|start| lower.starts_with(start));
    let is_mime =
        lower.lines().take_while(|line| !line.is_empty()).any(|line| line.starts_with("mime-version:"));
    if has(&WINDOWS_STARTS) {
        Ok(text.replace('\n', "\r\n").into())
    } else if has(&STARTS) || is_mime || lower.is_empty() {
        Ok(text.into())
    } else {
        Err("cloud-init would ignore them; the first line must be exactly `#cloud-config`, or start with `#!` for a script".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    #[test]
    fn a_guest_finds_its_files_by_the_label_of_the_disk() {
        let vm = "web".parse().unwrap();
        let bytes = disk(&vm, 5, b"#cloud-config\n").unwrap();
        assert_eq!(bytes.len(), DISK_LEN);
        let files = FileSystem::new(Cursor::new(bytes), FsOptions::new()).unwrap();
        assert_eq!(files.volume_label(), "CIDATA");
        let read = |name| {
            let mut text = String::new();
            files.root_dir().open_file(name).unwrap().read_to_string(&mut text).unwrap();
            text
        };
        assert_eq!(read("user-data"), "#cloud-config\n");
        assert_eq!(
            read("meta-data"),
            "instance-id: \"00000000000000000000000000000005\"\nlocal-hostname: \"web\"\n"
        );
        let script = |len| [b"#!".to_vec(), vec![b'a'; len - 2]].concat();
        assert!(disk(&vm, 5, &script(USER_DATA_LEN_MAX)).is_ok());
        assert!(disk(&vm, 5, &script(USER_DATA_LEN_MAX + 1)).is_err());
    }

    #[test]
    fn user_data_arrive_in_a_form_that_cloud_init_recognises() {
        for text in [
            "#cloud-config\nhostname: gr\u{fc}n\n",
            "#!/bin/sh\nid\n",
            "Content-Type: a/b\nMIME-Version: 1.0\n\n",
            "",
        ] {
            let windows = text.replace('\n', "\r\n");
            let marked = format!("\u{feff}{windows}");
            let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for saved in [text.as_bytes(), windows.as_bytes(), marked.as_bytes(), &wide] {
                assert_eq!(usable(saved).unwrap(), text.as_bytes());
            }
        }
        for unchanged in [&b"\x1f\x8b\x08\0\r"[..], b"#!/bin/sh\nexit\n\0\r\xff", b"rem cmd\r\ndir\r\n"] {
            assert_eq!(usable(unchanged).unwrap(), unchanged);
        }
        for ignored in ["---\n#cloud-config\n", "# cloud-config\n", "password: a\n"] {
            let error = disk(&"web".parse().unwrap(), 5, ignored.as_bytes()).unwrap_err();
            assert!(error.to_string().contains("first line must be exactly `#cloud-config`"), "{error}");
        }
    }
}
