//! A folder against a model of its disk. The diffs are written and read here by the documented format.

use crate::*;
use cairn_core::kit::Rng;
use cairn_mon_api::Hardware;
use cairn_mon_api::hardware::ImageId;
use cairn_types::{Level, PoolId, Timestamp};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

struct Model {
    dir: tempfile::TempDir,
    folder: Folder,
    rng: Rng,
    disk: Vec<u8>,
    state: State,
    saved: BTreeMap<BackupId, Vec<u8>>,
}

impl Model {
    async fn with_backups(seed: u64, count: usize) -> Model {
        Model::with_key(seed, count, None).await
    }

    async fn with_key(seed: u64, count: usize, key: Option<Key>) -> Model {
        let dir = tempfile::tempdir().unwrap();
        let target = Target::open(dir.path()).unwrap().with_key(key).unwrap();
        target.mark(5).unwrap();
        let folder = target.folder_for(&"web".parse().unwrap(), 7).unwrap();
        let (rng, saved) = (Rng::new(seed), BTreeMap::new());
        let mut model = Model { dir, folder, rng, disk: Vec::new(), state: State::EMPTY, saved };
        for _ in 0..count {
            model.back_up().await;
        }
        model
    }

    /// Resizes the disk, writes and discards. Returns the diff.
    fn change(&mut self, from: State) -> Vec<u8> {
        let mut diff = b"rbd diff v1\n".to_vec();
        for (tag, state) in [('f', from), ('t', self.state)] {
            diff.extend(
                state.snapshot().map(|name| format!("{tag}\x10\0\0\0{name}")).unwrap_or_default().bytes(),
            );
        }
        let size = self.rng.between(100, 200);
        self.disk.resize(size as usize, 0);
        if from == State::EMPTY {
            self.disk.fill(0);
        }
        diff.extend([&b"s"[..], &size.to_le_bytes()].concat());
        let mut at = self.rng.below(40);
        while at < size {
            let (len, has_data) = (self.rng.between(1, 30).min(size - at), !self.rng.one_in(4));
            let range = &mut self.disk[at as usize..][..len as usize];
            range.fill_with(|| if has_data { self.rng.next() as u8 } else { 0 });
            let (tag, data) = if has_data { (b"w", &*range) } else { (b"z", &[][..]) };
            diff.extend([&tag[..], &at.to_le_bytes(), &len.to_le_bytes(), data].concat());
            at += len + self.rng.below(60);
        }
        diff.push(b'e');
        diff
    }

    async fn back_up(&mut self) {
        let writer = self.folder.writer().unwrap();
        writer.check_touched().await.unwrap();
        let from =
            if writer.contents().unwrap().chains.is_sound(self.state) { self.state } else { State::EMPTY };
        self.state = State::of(&self.rng.next().to_le_bytes());
        let diff = self.change(from);
        let (layer, ()) =
            writer.add_layer(from, self.state, async |out| Ok(out.write_all(&diff).await?)).await.unwrap();
        let (name, hardware) = ("web".parse().unwrap(), Hardware::new(7));
        let image = ImageId { pool: PoolId(1), name: "web".into(), id: None };
        let size = self.disk.len() as u64;
        let manifest = Manifest {
            format: FORMAT,
            cluster: String::new(),
            scheduled: false,
            frozen: false,
            note: String::new(),
            stored: layer.len,
            vm: Some(Definition { name, level: Level::FIRST, hardware, spec: Default::default() }),
            disks: None,
            images: vec![SavedImage {
                image,
                pool: "vms".into(),
                size,
                order: 22,
                state: self.state,
                metadata: Default::default(),
            }],
            full_at: None,
            surroundings: None,
            series: None,
        };
        let time = self.saved.keys().last().map_or(Timestamp(0), |id| id.time());
        assert_eq!(self.saved.insert(writer.commit(time, &manifest).unwrap(), self.disk.clone()), None);
    }

    async fn remove(&mut self, index: usize) -> anyhow::Result<()> {
        let writer = self.folder.writer()?;
        let backup = &writer.contents()?.backups[index];
        self.saved.remove(&backup.id);
        writer.remove(backup)?;
        writer.compact().await
    }

    async fn check(&self) {
        let (reader, mut found) = (self.folder.reader().unwrap(), BTreeMap::new());
        for backup in &reader.contents.backups {
            found.insert(backup.id, content(&reader, &backup.described().unwrap().images[0]).await);
        }
        assert_eq!(found, self.saved);
    }

    async fn damaged(&self) -> usize {
        let reader = self.folder.reader().unwrap();
        reader
            .verify(&reader.contents.backups.iter().collect::<Vec<_>>(), Timestamp(1), |_, _| {})
            .await
            .len()
    }

    fn files(&self, part: &str) -> Vec<PathBuf> {
        let all = file::list(&self.folder.path).unwrap().into_iter();
        all.filter(|(name, _)| name.contains(part)).map(|(_, entry)| entry.path()).collect()
    }

    fn layer(&self, index: usize) -> PathBuf {
        self.folder.path.join(self.folder.contents().unwrap().chains.to(self.state).unwrap()[index].name())
    }
}

async fn content(reader: &Reader, saved: &SavedImage) -> Vec<u8> {
    let mut disk = Vec::new();
    for layer in reader.contents.chain(saved).unwrap() {
        let applied = reader.read(layer, async |diff| {
            diff.read_exact(&mut [0; 12]).await?;
            loop {
                match diff.read_u8().await? {
                    b'f' | b't' => _ = diff.read_exact(&mut [0; 20]).await?,
                    b's' => disk.resize(diff.read_u64_le().await? as usize, 0),
                    b'e' => return Ok(()),
                    tag => {
                        let (at, len) =
                            (diff.read_u64_le().await? as usize, diff.read_u64_le().await? as usize);
                        disk[at..][..len].fill(0);
                        diff.read_exact(&mut disk[at..][..if tag == b'w' { len } else { 0 }]).await?;
                    }
                }
            }
        });
        applied.await.unwrap();
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    reader.unpack(saved, file.as_file()).await.unwrap();
    assert_eq!(std::fs::read(file.path()).unwrap(), disk);
    disk
}

#[tokio::test]
async fn backups_survive_the_removal_of_any_others() {
    for seed in 0..4 {
        let mut model = Model::with_key(seed, 4, Key::generate().ok().filter(|_| seed > 1)).await;
        for round in 0..14 {
            if round < 10 {
                model.back_up().await;
            }
            let index = model.rng.below(model.saved.len() as u64);
            model.remove(index as usize).await.unwrap();
            model.check().await;
            assert_eq!(model.files(".zst").len(), model.saved.len(), "seed {seed}");
        }
    }
}

#[tokio::test]
async fn verify_finds_a_flipped_bit_in_any_byte() {
    let model = Model::with_backups(1, 1).await;
    for path in [model.files(".zst"), model.files(".json")].concat() {
        let good = std::fs::read(&path).unwrap();
        let flipped =
            (0..good.len()).map(|at| [&good[..at], &[good[at] ^ 1 << (at % 8)], &good[at + 1..]].concat());
        for bad in flipped.chain([Vec::new(), good[..good.len() - 1].to_vec(), [&good[..], &[0]].concat()]) {
            fuzzing::backup_files(&bad);
            std::fs::write(&path, &bad).unwrap();
            assert_eq!(model.damaged().await, 1, "{bad:?}");
        }
        std::fs::write(&path, good).unwrap();
        assert_eq!((model.damaged().await, model.files(".damaged")), (0, vec![]));
    }
}

/// Changes a bit as a disk would, without a new modification time.
fn flip(path: &Path) {
    let (mut bytes, modified) = (std::fs::read(path).unwrap(), path.metadata().unwrap().modified().unwrap());
    bytes.iter_mut().skip(1).take(1).for_each(|byte| *byte ^= 1);
    std::fs::write(path, bytes).unwrap();
    std::fs::File::open(path).unwrap().set_modified(modified).unwrap();
}

#[tokio::test]
async fn after_damage_to_any_file_what_is_lost_is_known_and_the_next_backup_is_whole() {
    let cut: fn(&Path) = |path| std::fs::write(path, b"").unwrap();
    let harms = [(cut, false), (|path| std::fs::remove_file(path).unwrap(), false), (flip, true)];
    let kinds = [".zst", ".json", ".stamp", ".verified", ".lock", "cairn-backups"];
    for (kind, index) in kinds.into_iter().flat_map(|kind| [(kind, 0), (kind, 1)]) {
        for (turn, (harm, is_silent)) in harms.into_iter().enumerate() {
            let key = Key::generate().ok().filter(|_| (turn + index) % 2 == 0);
            let mut model = Model::with_key(6, 2, key.clone()).await;
            let markers = ["", ".copy"].map(|end| model.dir.path().join(format!("{kind}{end}")));
            let mut files = model.files(kind);
            files.sort();
            harm(files.get(index).unwrap_or(&markers[index]));

            Target::open(model.dir.path()).unwrap().marked(5, key).unwrap();
            if is_silent {
                model.damaged().await;
            }
            model.back_up().await;
            let reader = model.folder.reader().unwrap();
            let (lost, whole): (Vec<_>, Vec<_>) =
                reader.contents.backups.iter().partition(|it| reader.contents.problem(it).is_some());
            assert_eq!(lost.len() + whole.len(), 3, "{kind} {turn}");
            assert_eq!(!lost.is_empty(), kinds[..2].contains(&kind), "{kind} {turn}");
            assert_eq!(whole.last().map(|it| &it.id), model.saved.keys().last(), "{kind} {turn}");
            for backup in whole {
                assert_eq!(
                    content(&reader, &backup.described().unwrap().images[0]).await,
                    model.saved[&backup.id]
                );
            }
        }
    }
}

#[tokio::test]
async fn an_encrypted_directory_opens_only_with_its_key() {
    let (model, plain) = (Model::with_key(7, 1, Key::generate().ok()).await, Model::with_backups(7, 1).await);
    let refusal = |model: &Model, key| {
        let marked = Target::open(model.dir.path()).unwrap().with_key(key).and_then(|target| target.mark(6));
        format!("{:#}", marked.unwrap_err())
    };
    assert!(refusal(&model, None).contains("--key-file"));
    assert!(refusal(&model, Key::generate().ok()).contains("wrong key"));
    assert!(refusal(&plain, Key::generate().ok()).contains("not encrypted"));
    assert!(Target::open(model.dir.path()).and_then(|target| target.marked(5, None)).is_err());
    for marker in ["cairn-backups", "cairn-backups.copy"] {
        std::fs::remove_file(model.dir.path().join(marker)).unwrap();
    }
    assert!(refusal(&model, None).contains("--key-file"));
    assert!(refusal(&model, Key::generate().ok()).contains("another key"));
    for path in [model.files(".json"), model.files(".zst")].concat() {
        let text = String::from_utf8_lossy(&std::fs::read(path).unwrap()).into_owned();
        assert!(!text.contains("hardware") && !text.contains("rbd diff"));
    }
}

#[tokio::test]
async fn damage_is_neither_merged_nor_built_on() {
    let mut model = Model::with_backups(2, 3).await;
    flip(&model.layer(1));
    let error = model.remove(1).await.unwrap_err();
    assert!(format!("{error:#}").contains("is damaged"), "{error:#}");
    model.back_up().await;
    assert_eq!(model.damaged().await, 1);
    model.remove(1).await.unwrap();
    model.check().await;
}

#[tokio::test]
async fn nothing_is_deleted_while_a_file_is_missing_or_read() {
    let mut model = Model::with_backups(3, 3).await;
    let (middle, away) = (model.layer(1), model.dir.path().join("away"));
    std::fs::rename(&middle, &away).unwrap();
    assert!(model.remove(0).await.unwrap_err().to_string().contains("no space is freed"));
    assert_eq!(model.damaged().await, 2);
    std::fs::rename(&away, &middle).unwrap();
    let reader = model.folder.reader().unwrap();
    model.remove(1).await.unwrap();
    assert_eq!(
        content(&reader, &reader.contents.backups[1].described().unwrap().images[0]).await,
        model.disk
    );
}

#[tokio::test]
async fn what_a_killed_writer_leaves_is_ignored_and_then_deleted() {
    let mut model = Model::with_backups(4, 2).await;
    let parts = [0, 1].map(|index| (model.layer(index), std::fs::read(model.layer(index)).unwrap()));
    model.remove(0).await.unwrap();
    for (path, bytes) in parts.into_iter().chain([(model.folder.path.join("partial-x"), vec![1])]) {
        std::fs::write(path, bytes).unwrap();
        model.check().await;
    }
    let writer = model.folder.writer().unwrap();
    assert!(model.folder.writer().unwrap_err().to_string().contains("another backup"));
    let failed =
        writer.add_layer::<()>(model.state, State::of(b"x"), async |_| anyhow::bail!("no OSD")).await;
    assert_eq!(failed.unwrap_err().to_string(), "no OSD");
    assert!(writer.collect().unwrap());
    assert_eq!((model.files(".zst").len(), model.files("partial")), (1, vec![]));
    model.check().await;
}

#[tokio::test]
async fn links_do_not_lead_out_of_a_target() {
    let (model, outside) = (Model::with_backups(5, 0).await, tempfile::tempdir().unwrap());
    std::os::unix::fs::symlink(outside.path(), model.dir.path().join(format!("db-{:032x}", 8))).unwrap();
    assert!(Target::open(model.dir.path()).unwrap().folder_for(&"db".parse().unwrap(), 8).is_err());
    std::os::unix::fs::symlink(outside.path().join("new"), model.folder.path.join("write.lock")).unwrap();
    assert!(model.folder.writer().is_err());
    assert!(file::list(outside.path()).unwrap().is_empty());
}

#[test]
fn a_newer_format_is_refused_by_name() {
    assert!(Manifest::decode(br#"{"format":3,"vm":3}"#).unwrap_err().to_string().contains("newer release"));
}

/// Whether all that was recorded is still there. A field that was renamed would silently get its default.
fn is_kept(recorded: &Value, now: &Value) -> bool {
    match recorded {
        Value::Object(fields) => {
            fields.iter().all(|(key, value)| now.get(key).is_some_and(|now| is_kept(value, now)))
        }
        Value::Array(values) => values.iter().enumerate().all(|(at, value)| is_kept(value, &now[at])),
        _ => recorded == now,
    }
}

/// These files stand for the backups of users. Never change them.
#[tokio::test]
async fn the_recorded_backups_of_format_1_are_read() {
    let target = Target::open(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/format-1").as_ref()).unwrap();
    let folder = target.folders().unwrap().remove(0);
    let mut first: Vec<u8> = (1..=2_000).flat_map(|number| format!("{number}\n").into_bytes()).collect();
    first.resize(1 << 20, 0);
    let mut second = vec![0; 2 << 20];
    second[1 << 20..][..6].copy_from_slice(b"second");
    let (reader, mut disks) = (folder.reader().unwrap(), Vec::new());
    for backup in &reader.contents.backups {
        let (manifest, recorded) =
            (backup.described().unwrap(), std::fs::read(folder.path.join(&backup.file)).unwrap());
        manifest.vm().unwrap().check(Level::NEWEST).unwrap();
        let now = serde_json::to_vec(manifest).unwrap();
        assert!(is_kept(&serde_json::from_slice(&recorded).unwrap(), &serde_json::from_slice(&now).unwrap()));
        disks.push(content(&reader, &manifest.images[0]).await);
    }
    assert!(disks == [first, second]);
    for seed in
        std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../fuzz/seeds/backup_files")).unwrap()
    {
        fuzzing::backup_files(&std::fs::read(seed.unwrap().path()).unwrap());
    }
}
