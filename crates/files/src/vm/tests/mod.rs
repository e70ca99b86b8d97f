//! Tests that need no programs. Those that do are in `import::tests::vms` and `rootfs::tests`.

mod archives;
mod definitions;

use super::*;
use crate::Origin;
use std::collections::BTreeMap;
use std::sync::Mutex;

pub const SAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/samples");

pub fn sample(name: &str) -> String {
    std::fs::read_to_string(format!("{SAMPLES}/{name}")).unwrap()
}

/// The bytes that each image would get.
pub async fn imported(origin: &Origin) -> anyhow::Result<(BTreeMap<String, Vec<u8>>, State)> {
    let mut contents = Source::open(origin).await?.prepare(&|_, _, _| {}).await?;
    let blank = |disk: &Disk| Some((disk.key.clone(), vec![0; contents.options(&disk.key)?.size as usize]));
    let images = Mutex::new(contents.disks.iter().filter_map(blank).collect::<BTreeMap<_, _>>());
    if let Some(vma) = contents.vma {
        let images = &images;
        let write = |key, offset, data: bytes::Bytes| async move {
            tokio::task::yield_now().await;
            images.lock().unwrap().get_mut::<str>(key).unwrap()[offset as usize..][..data.len()]
                .copy_from_slice(&data);
            Ok(())
        };
        contents.state = vma_copy::copy(vma, &contents.disks, write, &|_, _, _| {}).await?;
    }
    let mut images = images.into_inner()?;
    for (key, import) in contents.imports {
        images.insert(key, import.into_bytes().await?);
    }
    Ok((images, contents.state))
}

#[track_caller]
pub fn assert_refused<T>(outcome: anyhow::Result<T>, cause: &str) {
    let error = format!("{:#}", outcome.map(drop).expect_err(cause));
    assert!(error.contains(cause), "{cause}: {error}");
}

/// Gives `body` the seed with one changed bit, and cut, at some 150 places.
fn mutate(seed: &[u8], body: fn(&[u8])) {
    let places: Vec<_> = (0..seed.len()).filter(|at| seed[*at] != 0).collect();
    for &at in places.iter().step_by(places.len() / 150 + 1) {
        let mut mutant = seed.to_vec();
        mutant[at] ^= 1 << (at % 8);
        body(&mutant);
        body(&seed[..at]);
    }
}

#[test]
fn mutants_of_the_samples_are_read_or_refused() {
    for file in std::fs::read_dir(SAMPLES).unwrap() {
        mutate(&std::fs::read(file.unwrap().path()).unwrap(), fuzzing::vm_definition);
    }
    mutate(&kit::vma("memory: 64\nide0: a:b", &[("drive-ide0", b"a"), ("b", b"b")]), fuzzing::vm_archive);
    mutate(&kit::ova(&sample("virtualbox.ovf"), &[]), fuzzing::vm_archive);
}
