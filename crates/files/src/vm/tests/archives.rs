use super::*;
use crate::vm::vma::Vma;
use std::future::ready;
use std::io::{self, Cursor};

const CONFIG: &str = "memory: 64\nscsi0: local:vm-1-disk-0\n#qmdump#map:scsi0:drive-scsi0:local:raw:\n";

async fn import(bytes: &[u8]) -> anyhow::Result<(BTreeMap<String, Vec<u8>>, State)> {
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, bytes)?;
    imported(&Origin::Path(file.path().into())).await
}

/// Offset and length of each write.
fn runs(bytes: &[u8]) -> anyhow::Result<Vec<(u64, usize)>> {
    let (mut vma, mut all) = (Vma::open(Box::new(Cursor::new(bytes.to_vec())))?, Vec::new());
    while let Some(runs) = vma.next_extent()? {
        all.extend(runs.iter().map(|run| (run.offset, run.data.len())));
    }
    Ok(all)
}

#[tokio::test]
async fn a_vma_gives_its_disks_variables_and_tpm() {
    let mut disk = (0..1200).map(|block| [(block % 7) as u8; 4096]).collect::<Vec<_>>().concat();
    disk.extend([9; 512]);
    let mut variables = vec![0xff; 1 << 20];
    variables[32..44].copy_from_slice(b"\0\x40\x08\0\0\0\0\0_FVH");
    // The start of a file from `swtpm_setup --tpm2 --tpmstate file://…`.
    let tpm = include_bytes!("../../../tests/samples/tpmstate.raw");
    let devices =
        [("drive-efidisk0", &variables[..]), ("drive-scsi1", &disk), ("drive-tpmstate0-backup", tpm)];
    let (images, mut state) = import(&kit::vma(&sample("qemu-server.conf"), &devices)).await.unwrap();
    assert!(images == [("scsi1".into(), disk)].into());
    assert!(state.efi_variables.as_deref() == Some(&variables[..528 << 10]));
    let blob = state.tpm.take().unwrap();
    assert_eq!(blob, tpm[192..][..1315]);
    assert_eq!(kit::tpm_volume(&blob)[..1500], tpm[..1500]);
    assert_refused(state.set(DiskKind::TpmState, &tpm[..1000]), "truncated");
    assert_refused(state.set(DiskKind::EfiVariables, &variables[..8192]), "truncated");
}

#[test]
fn writes_are_merged_and_skip_zeros() {
    let mut disk = vec![1; 2 << 20];
    disk[4096..8192].fill(0);
    assert_eq!(
        runs(&kit::vma(CONFIG, &[("drive-scsi0", &disk)])).unwrap(),
        [(0, 4096), (8192, (1 << 20) - 8192), (1 << 20, 1 << 20)]
    );
}

#[tokio::test]
async fn a_cut_or_damaged_vma_is_refused() {
    let mut disk = vec![0; 8 << 20];
    disk[(8 << 20) - 1] = 1;
    let whole = kit::vma(CONFIG, &[("drive-scsi0", &disk)]);
    for len in (256..whole.len()).step_by(256) {
        assert_refused(runs(&whole[..len]), "truncated");
    }
    for at in (0..whole.len() - 4096).step_by(37) {
        let mut mutant = whole.clone();
        mutant[at] ^= 1 << (at % 8);
        assert_refused(runs(&mutant), "VMA archive");
    }
    let (header, extents) = whole.split_at(12_800);
    let (first, rest) = extents.split_at(512);
    assert!(import(&[header, rest, first].concat()).await.unwrap().0["scsi0"] == disk);
    assert_refused(import(&[header, rest].concat()).await, "\"drive-scsi0\" has 4521984 of 8388608 bytes");
    assert_refused(runs(&[header, first, first].concat()), "twice");
    let mut foreign = first.to_vec();
    foreign[8] ^= 1;
    vma::seal(&mut foreign, vma::EXTENT_SUM);
    assert_refused(runs(&[header, &foreign].concat()), "another backup");
    assert_refused(runs(&kit::vma_header(CONFIG, &[("a", 65 << 40)])), "more than 64 TiB");
}

#[tokio::test]
async fn a_failed_write_stops_the_reading_of_a_huge_vma() {
    let ((reader, writer), mut clusters) = (io::pipe().unwrap(), 0);
    let sender = std::thread::spawn(move || {
        let read = |_, _| {
            clusters += 1;
            vec![1; 64 << 10]
        };
        kit::write_vma(writer, CONFIG, &[("drive-scsi0", 100 << 30)], read).unwrap_err();
        clusters
    });
    let disks = [Disk::new("scsi0", DiskKind::Disk, DiskSource::Member("drive-scsi0".into()))];
    let (vma, write) = (Vma::open(Box::new(reader)).unwrap(), |_, _, _| ready(Err(anyhow::anyhow!("full"))));
    assert_refused(vma_copy::copy(vma, &disks, write, &|_, _, _| {}).await, "full");
    assert!(sender.join().unwrap() < 1024);
}

#[tokio::test]
async fn each_disk_of_an_ova_is_checked() {
    let [first, second] = [1, 2].map(|byte| vec![byte; 1152 << 10]);
    let (ovf, files) = (sample("web.ovf"), [("web-1.vmdk", &first[..]), ("web-2.vmdk", &second)]);
    let mut ova = kit::ova(&ovf, &files);
    let images = import(&ova).await.unwrap().0;
    assert!(images["disk0"] == first && images["disk1"] == second);
    assert_refused(import(&ova[..2 << 20]).await, "\"web-2.vmdk\": it is truncated");
    assert_refused(import(&kit::ova(&ovf, &files[..1])).await, "web-2.vmdk");
    ova[2 << 20] ^= 1;
    assert_refused(import(&ova).await, "\"web-2.vmdk\" does not match its checksum");
}
