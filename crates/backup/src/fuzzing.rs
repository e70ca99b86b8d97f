//! The body of the fuzz target `backup_files`.

use crate::{BackupId, Chains, Key, Layer, Manifest, cipher, layer};
use cairn_client::image::check_diff;
use std::io::{Cursor, Read};
use std::task::{Context, Waker};

/// Takes the bytes for a manifest, a list of file names, an encrypted file, and a layer.
pub fn backup_files(bytes: &[u8]) {
    if let Ok(manifest) = Manifest::decode(bytes) {
        let again = serde_json::to_vec(&manifest).expect("a manifest is JSON");
        assert_eq!(Manifest::decode(&again).ok(), Some(manifest));
    }
    let (text, mut layers) = (String::from_utf8_lossy(bytes), Vec::new());
    for name in text.lines() {
        assert!(name.parse::<BackupId>().ok().is_none_or(|id| id.to_string() == name));
        layers.extend(Layer::parse(name).inspect(|layer| assert_eq!(layer.name(), name)));
    }
    let chains = Chains::new(&layers);
    for chain in layers.iter().filter_map(|layer| chains.to(layer.to)) {
        assert!(
            chain[0].from.snapshot().is_none() && chain.windows(2).all(|pair| pair[0].to == pair[1].from)
        );
    }
    let key = Key::parse(&text).or_else(|_| Key::parse(&"0a".repeat(32))).ok();
    assert!(cipher::decrypt(bytes, key.as_ref()).ok().is_none_or(|plain| plain.len() < bytes.len()));
    let mut diff = Vec::new();
    // What came before an error has reached the reader of the diff.
    let _ = layer::decompress(bytes).and_then(|from| from.take(1 << 20).read_to_end(&mut diff));
    let mut diff = Cursor::new(diff);
    assert!(std::pin::pin!(check_diff(&mut diff)).poll(&mut Context::from_waker(Waker::noop())).is_ready());
}
