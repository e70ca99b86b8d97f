//! Random operations on images, snapshots and clones, compared with a model. It runs on a pool in memory whose
//! clients die in the middle of them, and on real clusters whose OSDs are killed (`tests/cluster/model.rs`).

use bytes::Bytes;
use cairn_client::ObjectIo;
use cairn_client::image::*;
use cairn_core::kit::Rng;
use futures_util::stream::TryStreamExt;
use std::collections::BTreeMap;

const BLOCK: u64 = 4096;
const SMALL: CreateOptions = CreateOptions { size: 16 * BLOCK, order: 13 };
const SHARED: OpenMode = OpenMode::ReadWrite(LockPolicy::HandOver);
const CLIENTS: usize = 3;
const OBJECT: usize = 2 * BLOCK as usize;

/// Where the images are, and how their clients die.
pub trait Clients {
    /// A client's access to the pool.
    type Io: ObjectIo;

    /// Starts a client.
    async fn start(&self) -> Self::Io;

    /// Lets a client die after a number of requests.
    fn die_after(&self, _: &Self::Io, _: u64) {}

    /// Undoes [`Clients::die_after`].
    fn survive(&self, _: &Self::Io) {}

    fn is_dead(&self, _: &Self::Io) -> bool {
        false
    }

    /// Returns when a client is dead.
    async fn death(&self, _: &Self::Io) {
        std::future::pending().await
    }

    /// Lets all other tasks end what they do.
    async fn settle(&self) {}
}

/// Size of the test.
pub struct Scale {
    /// Start of the names of all images.
    pub prefix: String,
    pub seed: u64,
    pub steps: u64,
    /// Number of operations after which everything is compared.
    pub steps_between_checks: u64,
    pub images_max: usize,
    /// Snapshots of each image.
    pub snaps_max: usize,
    /// No snapshot is removed until all images together have this many, and again when they have fewer than half.
    pub snaps_peak: usize,
    /// Reads, writes and discards, on average, before each operation of any kind.
    pub steps_of_io: u64,
    /// Operations, on average, after which another client goes on. It takes the locks of the images over.
    pub steps_of_client: u64,
}

/// Contents of an image and of its snapshots.
#[derive(Clone, Default)]
struct Disk {
    now: Vec<u8>,
    snaps: BTreeMap<String, Bytes>,
    /// It was made as a clone, and never flattened.
    is_clone: bool,
}

/// An operation. Names are those of the model.
#[derive(Clone, Debug)]
enum Step {
    Write { at: usize, data: Bytes },
    Discard { at: usize, len: usize },
    Read { at: usize, len: usize },
    Snap(String),
    RemoveSnap(String),
    Rollback(String),
    Clone { snap: String, to: String },
    Flatten,
    Resize(usize),
    Rename(String),
    Remove,
}

struct World<C: Clients> {
    place: C,
    scale: Scale,
    clients: Vec<C::Io>,
    /// Client that executes operations now.
    client: usize,
    /// Open images, by client and name.
    open: BTreeMap<(usize, String), Image<C::Io>>,
    disks: BTreeMap<String, Disk>,
    /// Image that is to be removed, so that there is room for another clone.
    leaving: Option<String>,
    /// Snapshots are on their way to [`Scale::snaps_peak`].
    is_growing: bool,
    done: Done,
    rng: Rng,
    last_name: u64,
}

/// Numbers of successful operations, and the most snapshots that existed at a time.
#[derive(Clone, Default, Debug)]
pub struct Done {
    pub steps: BTreeMap<&'static str, u64>,
    pub snaps_max: usize,
}

async fn content(image: &Image<impl ObjectIo>) -> Vec<u8> {
    let size = image.size();
    read(image, 0, size).await.unwrap()
}

async fn read(image: &Image<impl ObjectIo>, at: u64, len: u64) -> Result<Vec<u8>, ImageError> {
    image.read(at, len).await.map(Piece::concat)
}

/// The image as a client has it open.
async fn opened<I: ObjectIo>(io: &I, known: Option<Image<I>>, name: &str) -> Result<Image<I>, ImageError> {
    match known {
        Some(image) => Ok(image),
        None => Image::open(io, name, SHARED).await,
    }
}

/// Result of an operation, the data that it read, and the image if it is open now.
type Outcome<I> = (Result<Vec<u8>, ImageError>, Option<Image<I>>);

async fn carry_out<I: ObjectIo>(io: I, known: Option<Image<I>>, name: String, step: Step) -> Outcome<I> {
    let done = match &step {
        Step::Rollback(snap) => rollback(&io, &name, snap, |_, _| {}).await,
        Step::Clone { snap, to } => clone(&io, &name, snap, &io, to).await,
        Step::Rename(to) => rename(&io, &name, to).await,
        Step::Remove => remove(&io, &name, |_, _| {}).await,
        _ => {
            return match opened(&io, known, &name).await {
                Ok(image) => (use_image(&image, step).await, Some(image)),
                Err(error) => (Err(error), None),
            };
        }
    };
    (done.map(|()| Vec::new()), known)
}

async fn use_image(image: &Image<impl ObjectIo>, step: Step) -> Result<Vec<u8>, ImageError> {
    match step {
        Step::Write { at, data } => image.write(at as u64, data).await?,
        Step::Discard { at, len } => image.discard(at as u64, len as u64).await?,
        Step::Snap(snap) => image.create_snapshot(&snap).await?,
        Step::RemoveSnap(snap) => image.remove_snapshot(&snap).await?,
        Step::Flatten => match image.flatten(|_, _| {}).await {
            Err(error) if error.to_string().ends_with("is not a clone") => {}
            flattened => flattened?,
        },
        Step::Resize(size) => image.resize(size as u64, true).await?,
        Step::Read { at, len } => return read(image, at as u64, len as u64).await,
        other => panic!("{other:?} needs no open image"),
    }
    Ok(Vec::new())
}

impl Step {
    fn name(&self) -> &'static str {
        match self {
            Step::Write { .. } => "writes",
            Step::Discard { .. } => "discards",
            Step::Read { .. } => "reads",
            Step::Snap(_) => "snapshots",
            Step::RemoveSnap(_) => "removed snapshots",
            Step::Rollback(_) => "rollbacks",
            Step::Clone { .. } => "clones",
            Step::Flatten => "flattened images",
            Step::Resize(_) => "resized images",
            Step::Rename(_) => "renamed images",
            Step::Remove => "removed images",
        }
    }
}

impl<C: Clients> World<C> {
    fn name(&mut self) -> String {
        self.last_name += 1;
        format!("{}{}", self.scale.prefix, self.last_name)
    }

    /// Number of snapshots of all images.
    fn snaps(&self) -> usize {
        self.disks.values().map(|disk| disk.snaps.len()).sum()
    }

    /// The next operation that removes an image with its snapshots.
    fn draw_of_leaving(&mut self, disk: &Disk) -> Step {
        let snaps: Vec<String> = disk.snaps.keys().cloned().collect();
        self.rng.choose(&snaps).cloned().map_or(Step::Remove, Step::RemoveSnap)
    }

    fn draw(&mut self, disk: &Disk, is_io: bool) -> Step {
        let size = disk.now.len();
        let at = self.rng.below(size as u64) as usize;
        // Many ranges are whole blocks or objects.
        let align = [1, BLOCK as usize, OBJECT][self.rng.below(3) as usize];
        let at = at / align * align;
        let len = (1 + self.rng.below(3 * OBJECT as u64) as usize).next_multiple_of(align).min(size - at);
        let snaps: Vec<String> = disk.snaps.keys().cloned().collect();
        let snap = self.rng.choose(&snaps).cloned();
        match (self.rng.below(if is_io { 56 } else { 100 }), snap) {
            (0..=29, _) => {
                let byte = 1 + self.rng.below(255) as u8;
                Step::Write { at, data: vec![byte; len].into() }
            }
            (30..=41, _) => Step::Discard { at, len },
            (42..=55, _) => Step::Read { at, len },
            (56..=67, _) if disk.snaps.len() < self.scale.snaps_max => Step::Snap(self.name()),
            (68..=75, Some(snap)) if !self.is_growing => Step::RemoveSnap(snap),
            (76..=81, Some(snap)) => Step::Rollback(snap),
            (82..=87, Some(snap)) if self.disks.len() < self.scale.images_max => {
                Step::Clone { snap, to: self.name() }
            }
            (88..=90, _) => Step::Flatten,
            (91..=94, _) => Step::Resize((1 + self.rng.below(24) as usize) * BLOCK as usize),
            (95..=96, _) => Step::Rename(self.name()),
            (97, _) if self.disks.len() > 1 => Step::Remove,
            _ => Step::Read { at: 0, len: size },
        }
    }

    /// Starts a client again that has died.
    async fn replace(&mut self, n: usize) {
        self.open.retain(|(client, _), _| *client != n);
        self.clients[n] = self.place.start().await;
    }

    async fn close_all(&mut self, name: &str) {
        for (_, image) in self.open.extract_if(.., |(_, open), _| open == name).collect::<Vec<_>>() {
            image.close().await.unwrap();
        }
    }

    /// Executes a random operation.
    async fn step(&mut self) {
        let names: Vec<String> = self.disks.keys().cloned().collect();
        // It may have got another name.
        self.leaving.take_if(|name| !self.disks.contains_key(name));
        let peak = self.scale.snaps_peak;
        self.is_growing = self.snaps() < if self.is_growing { peak } else { peak / 2 };
        let is_io = self.scale.steps_of_io > 0 && !self.rng.one_in(self.scale.steps_of_io + 1);
        let may_leave = !is_io && !self.is_growing;
        if may_leave && self.leaving.is_none() && names.len() >= self.scale.images_max && self.rng.one_in(16)
        {
            self.leaving = self.rng.choose(&names).cloned();
        }
        let is_leaving = may_leave && self.leaving.is_some() && self.rng.one_in(4);
        let leaving = self.leaving.clone().filter(|_| is_leaving);
        let name = leaving.unwrap_or_else(|| self.rng.choose(&names).unwrap().clone());
        let disk = self.disks[&name].clone();
        let step = if is_leaving { self.draw_of_leaving(&disk) } else { self.draw(&disk, is_io) };
        if matches!(step, Step::Rollback(_) | Step::Rename(_) | Step::Remove) {
            self.close_all(&name).await;
        }
        if self.rng.one_in(self.scale.steps_of_client) {
            self.client = self.rng.below(CLIENTS as u64) as usize;
        }
        let n = self.client;
        let io = self.clients[n].clone();
        if self.rng.one_in(12) {
            self.place.die_after(&io, self.rng.below(24));
        }
        let known = self.open.get(&(n, name.clone())).cloned();
        let mut task = tokio::spawn(carry_out(io.clone(), known, name.clone(), step.clone()));
        let outcome = tokio::select! {
            biased;
            outcome = &mut task => Some(outcome.unwrap()),
            () = self.place.death(&io) => None,
        };
        match outcome {
            Some((outcome, image)) => {
                self.place.survive(&io);
                self.open.extend(image.map(|image| ((n, name.clone()), image)));
                self.done(&name, disk, step, outcome);
                if self.place.is_dead(&io) {
                    // It died of what it did beside the operation.
                    self.replace(n).await;
                }
            }
            None => {
                task.abort();
                self.replace(n).await;
                // The owner of the lock may still do what the dead client has asked for.
                self.place.settle().await;
                self.look_after(&name, disk, step).await;
            }
        }
    }

    /// Checks the result of an operation, and repeats it in the model.
    fn done(&mut self, name: &str, mut disk: Disk, step: Step, outcome: Result<Vec<u8>, ImageError>) {
        let read = match outcome {
            Ok(read) => read,
            Err(ImageError::SnapCloned { .. }) if matches!(step, Step::RemoveSnap(_)) => {
                self.leaving = None;
                return;
            }
            Err(ImageError::Refused { why, .. })
                if matches!(step, Step::RemoveSnap(_)) && why.contains(" clone") =>
            {
                self.leaving = None;
                return;
            }
            Err(ImageError::HasSnapshots { count, .. }) if matches!(step, Step::Remove) => {
                return assert_eq!(count, disk.snaps.len());
            }
            Err(error) => panic!("{step:?} of {name}: {error}"),
        };
        *self.done.steps.entry(step.name()).or_default() += 1;
        match step {
            Step::Write { at, data } => disk.now[at..at + data.len()].copy_from_slice(&data),
            Step::Discard { at, len } => disk.now[at..at + len].fill(0),
            Step::Read { at, len } => assert!(read == disk.now[at..at + len], "{name} is read wrong at {at}"),
            Step::Snap(snap) => _ = disk.snaps.insert(snap, disk.now.clone().into()),
            Step::RemoveSnap(snap) => _ = disk.snaps.remove(&snap),
            Step::Rollback(snap) => disk.now = disk.snaps[&snap].to_vec(),
            Step::Clone { snap, to } => {
                *self.done.steps.entry("clones of clones").or_default() += u64::from(disk.is_clone);
                let now = disk.snaps[&snap].to_vec();
                self.disks.insert(to, Disk { now, is_clone: true, ..Disk::default() });
            }
            Step::Flatten => disk.is_clone = false,
            Step::Resize(size) => disk.now.resize(size, 0),
            Step::Rename(to) => {
                self.disks.remove(name);
                self.disks.insert(to, disk);
                return;
            }
            Step::Remove => {
                self.disks.remove(name);
                return;
            }
        }
        self.disks.insert(name.to_owned(), disk);
        self.done.snaps_max = self.done.snaps_max.max(self.snaps());
    }

    /// Looks at what a dead client has left: the operation is done, not begun, or can be repeated.
    async fn look_after(&mut self, name: &str, mut disk: Disk, step: Step) {
        let io = self.clients[0].clone();
        let read = async |name: &str| match Image::open(&io, name, OpenMode::ReadOnly).await {
            Ok(image) => Ok(content(&image).await),
            Err(error) => Err(error),
        };
        match &step {
            Step::Read { .. } | Step::Flatten => {}
            Step::Write { .. } | Step::Discard { .. } => {
                let found = read(name).await.unwrap();
                let mut new = disk.clone().now;
                match &step {
                    Step::Write { at, data } => new[*at..at + data.len()].copy_from_slice(data),
                    Step::Discard { at, len } => new[*at..at + len].fill(0),
                    _ => {}
                }
                // Each object has all of the change or nothing.
                let old = disk.now.chunks(OBJECT).zip(new.chunks(OBJECT));
                for ((old, new), found) in old.zip(found.chunks(OBJECT)) {
                    assert!(found == old || found == new, "{step:?} of {name} is torn");
                }
                disk.now = found;
            }
            Step::Snap(snap) => {
                if snapshots(&io, name).await.unwrap().iter().any(|found| found.name == *snap) {
                    disk.snaps.insert(snap.clone(), disk.now.clone().into());
                }
            }
            Step::RemoveSnap(snap) => {
                if !snapshots(&io, name).await.unwrap().iter().any(|found| found.name == *snap) {
                    disk.snaps.remove(snap);
                }
            }
            Step::Rollback(snap) => match read(name).await {
                Ok(found) => {
                    assert!(found == disk.now || found == disk.snaps[snap], "{name} is rolled back in part");
                    disk.now = found;
                }
                Err(ImageError::RolledBackInPart { .. }) => {
                    rollback(&io, name, snap, |_, _| {}).await.unwrap();
                    disk.now = disk.snaps[snap].to_vec();
                }
                Err(error) => panic!("{name} after a rollback: {error}"),
            },
            Step::Clone { snap, to } => match read(to).await {
                Ok(found) => {
                    assert!(found == disk.snaps[snap], "{to} is not its parent");
                    self.disks.insert(to.clone(), Disk { now: found, is_clone: true, ..Disk::default() });
                }
                // The name may have been taken already.
                Err(ImageError::NotFound { .. } | ImageError::Unfinished { .. }) => {
                    match remove(&io, to, |_, _| {}).await {
                        Ok(()) | Err(ImageError::NotFound { .. }) => {}
                        Err(error) => panic!("what is left of {to} cannot be removed: {error}"),
                    }
                }
                Err(error) => panic!("{to} after its creation: {error}"),
            },
            Step::Resize(size) => {
                // Nobody may have told the others of the new size. They learn it with the lock.
                self.close_all(name).await;
                let found = read(name).await.unwrap();
                assert!(found.len() == disk.now.len() || found.len() == *size);
                disk.now.resize(found.len(), 0);
                // What would be cut off may be gone already.
                let is_old =
                    |(at, (old, found)): (usize, (&u8, &u8))| old == found || at >= *size && *found == 0;
                assert!(disk.now.iter().zip(&found).enumerate().all(is_old), "{name} changed");
                disk.now = found;
            }
            Step::Rename(to) => {
                match rename(&io, name, to).await {
                    Ok(()) | Err(ImageError::NotFound { .. }) => {}
                    Err(error) => panic!("{name} cannot be renamed again: {error}"),
                }
                self.disks.remove(name);
                self.disks.insert(to.clone(), disk);
                return;
            }
            Step::Remove => {
                match remove(&io, name, |_, _| {}).await {
                    Ok(()) | Err(ImageError::NotFound { .. }) => _ = self.disks.remove(name),
                    Err(ImageError::HasSnapshots { .. }) => {}
                    Err(error) => panic!("{name} cannot be removed again: {error}"),
                }
                return;
            }
        }
        self.disks.insert(name.to_owned(), disk);
    }

    async fn check_all(&self) {
        let io = &self.clients[0];
        for (name, disk) in &self.disks {
            let image = Image::open(io, name, OpenMode::ReadOnly).await.unwrap();
            assert!(content(&image).await == disk.now, "{name} differs");
            let listed: Vec<String> =
                snapshots(io, name).await.unwrap().into_iter().map(|snap| snap.name).collect();
            assert_eq!(listed.len(), disk.snaps.len(), "{name} has {listed:?}");
            for (snap, then) in &disk.snaps {
                let image = Image::open_snapshot(io, name, snap).await.unwrap();
                assert!(content(&image).await == *then, "{name}@{snap} differs");
            }
            self.check_changes(name, disk, &listed).await;
        }
    }

    /// Applies the changes between two versions of an image to the older one. `snaps` are ordered by age. These are all
    /// pairs, or of many versions only each one with the one before it and with the oldest.
    async fn check_changes(&self, name: &str, disk: &Disk, snaps: &[String]) {
        let snaps = snaps.iter().map(|snap| (Some(&**snap), &disk.snaps[snap][..]));
        let versions: Vec<(Option<&str>, &[u8])> = snaps.chain([(None, &disk.now[..])]).collect();
        for (n, (to, after)) in versions.iter().enumerate() {
            let is_asked = |older: &usize| versions.len() <= 8 || *older == 0 || older + 1 == n;
            let older = (0..n).filter(is_asked).map(|older| (versions[older].0, versions[older].1.to_vec()));
            for (from, mut found) in [(None, Vec::new())].into_iter().chain(older) {
                found.resize(after.len(), 0);
                let comparison = Comparison::open(&self.clients[0], name, from, *to).await.unwrap();
                for change in comparison.changes().try_collect::<Vec<_>>().await.unwrap() {
                    let range = change.offset as usize..(change.offset + change.len) as usize;
                    if change.has_data {
                        found[range.clone()].copy_from_slice(&after[range])
                    } else {
                        found[range].fill(0)
                    }
                }
                assert!(found == *after, "changes of {name} from {from:?} to {to:?} are incomplete");
            }
        }
    }

    /// Removes everything. Nothing may be left in the pool.
    async fn clean_up(mut self) {
        let names: Vec<String> = self.disks.keys().cloned().collect();
        for name in &names {
            self.close_all(name).await;
        }
        let io = &self.clients[0];
        // Snapshots of clones may need their parents, so the newest clones come first.
        let mut left = names;
        while !left.is_empty() {
            let before = left.len();
            for name in std::mem::take(&mut left) {
                let image = Image::open(io, &name, SHARED).await.unwrap();
                let mut has_clones = false;
                for snap in snapshots(io, &name).await.unwrap() {
                    match image.remove_snapshot(&snap.name).await {
                        Ok(()) => {}
                        Err(ImageError::SnapCloned { .. }) => has_clones = true,
                        Err(error) => panic!("{name}@{}: {error}", snap.name),
                    }
                }
                image.close().await.unwrap();
                if has_clones { left.push(name) } else { remove(io, &name, |_, _| {}).await.unwrap() }
            }
            assert!(left.len() < before, "images that need each other: {left:?}");
        }
        self.place.settle().await;
    }
}

/// Runs the model on images of its own, and removes them. Calls `goes_on` with the number of operations so far, and
/// ends early if it returns false.
pub async fn compare(place: impl Clients, scale: Scale, goes_on: impl Fn(u64) -> bool) -> Done {
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(place.start().await);
    }
    let first = format!("{}0", scale.prefix);
    create(&clients[0], &first, SMALL).await.unwrap();
    let disk = Disk { now: vec![0; SMALL.size as usize], ..Disk::default() };
    let disks = BTreeMap::from([(first, disk)]);
    let (open, rng) = (BTreeMap::new(), Rng::new(scale.seed + 1_000));
    let (leaving, is_growing, done) = (None, false, Done::default());
    let mut world =
        World { place, scale, clients, client: 0, open, disks, leaving, is_growing, done, rng, last_name: 0 };
    for n in 1..=world.scale.steps {
        world.step().await;
        if n % world.scale.steps_between_checks == 0 {
            world.check_all().await;
        }
        if !goes_on(n) {
            break;
        }
    }
    world.check_all().await;
    let done = world.done.clone();
    world.clean_up().await;
    done
}
