//! Reads the old cluster once before anything is written: damage and lack of space show before the copy.

use crate::reader::image::{self, DIRECTORY, HEADER_PREFIX, Header, ID_PREFIX};
use crate::reader::{Cluster, Entry, Object, ObjectName, PoolReader};
use anyhow::{Context, bail};
use cairn_client::image::data_ranges;
use cairn_command::progress;
use cairn_conf::{DaemonConf, Layout, Role};
use cairn_types::{OsdId, Weight};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

const BLOCK_BYTES: u64 = 4096;
/// Space of an object in the index and in the log of its PG.
const OBJECT_BYTES: u64 = 1024;
/// Space of a monitor, or of an OSD that is empty but for its log.
const DAEMON_BYTES: u64 = 16 << 20;
/// Smallest store on which an OSD can be created. Release 8da68bb accepted smaller ones.
const STORE_BYTES_MIN: u64 = 64 << 20;
/// A store fills its log when it is created. The log has a sixteenth of it, within these bounds.
const LOG_BYTES_MIN: u64 = 16 << 20;
const LOG_BYTES_MAX: u64 = 256 << 20;

/// The old cluster and its configuration.
pub struct Old {
    pub cluster: Cluster,
    pub monitors: u8,
    osds: Vec<NewOsd>,
}

/// An OSD of the new cluster.
#[derive(Clone)]
pub struct NewOsd {
    pub id: OsdId,
    pub host: String,
    pub store_bytes: u64,
    pub reweight: Weight,
}

impl Old {
    pub fn open(layout: &Layout) -> anyhow::Result<Old> {
        let (mut monitors, mut configured) = (Vec::new(), BTreeMap::new());
        for name in layout.daemons()? {
            match (DaemonConf::load(&layout.daemon_conf(&name))?.role, name.osd_id()) {
                (Role::Mon(mon), _) => monitors.push(mon.data),
                (Role::Osd(osd), Some(id)) => _ = configured.insert(id, osd),
                _ => {}
            }
        }
        let stores: BTreeMap<i32, PathBuf> =
            configured.iter().map(|(id, osd)| (id.0, osd.store.clone())).collect();
        let cluster = Cluster::open(&monitors, &stores)?;
        let mut osds = Vec::new();
        for (id, conf) in configured {
            let known = cluster.map().osds.get(&id.0);
            if known.is_none_or(|osd| osd.uuid.is_some()) {
                let host = conf.location.get("host").cloned().unwrap_or_else(|| format!("n{}", id.0 + 1));
                let reweight = known.map_or(Weight::ONE, |osd| Weight(osd.reweight));
                osds.push(NewOsd { id, host, store_bytes: conf.store_bytes, reweight });
            }
        }
        Ok(Old { cluster, monitors: monitors.len().try_into().context("too many monitors")?, osds })
    }
}

/// An image, which the new cluster gets with a new id.
pub struct OldImage {
    pub name: String,
    pub header: Header,
    /// Attributes of the header, without the lock.
    pub xattrs: Vec<(String, Vec<u8>)>,
}

/// What a pool has.
#[derive(Default)]
pub struct PoolSurvey {
    pub images: Vec<OldImage>,
    /// Objects that describe images. The client creates their successors.
    replaced: BTreeSet<String>,
    /// Indexes into `images`, by the prefix of their data objects.
    by_prefix: BTreeMap<String, Vec<usize>>,
    /// Data without holes.
    bytes: u64,
    /// Estimated space of one replica of everything.
    space_bytes: u64,
}

/// What becomes of an object.
pub enum Fate<'a> {
    Copied,
    Replaced,
    /// It is the data object with this index of these images. There are several if an image has several names.
    Data(&'a [usize], u64),
}

/// The name of an object that may belong to an image.
fn plain_name(name: &ObjectName) -> Option<&str> {
    (name.namespace.is_empty() && name.locator.is_empty()).then_some(&name.name)
}

impl PoolSurvey {
    pub fn fate(&self, name: &ObjectName) -> Fate<'_> {
        let Some(name) = plain_name(name) else { return Fate::Copied };
        let data =
            image::data_object(name).and_then(|(prefix, index)| Some((self.by_prefix.get(prefix)?, index)));
        match data {
            Some((images, index)) => Fate::Data(images, index),
            None if self.replaced.contains(name) => Fate::Replaced,
            None => Fate::Copied,
        }
    }

    /// Finds the images of a pool.
    fn with_images(pool: &PoolReader, notes: &mut Vec<String>) -> anyhow::Result<PoolSurvey> {
        let (mut ids, mut headers) = (BTreeMap::new(), BTreeMap::<String, Entry>::new());
        for entry in pool.entries() {
            let entry = entry?;
            let Some(name) = plain_name(&entry.name) else { continue };
            if let Some(name) = name.strip_prefix(ID_PREFIX) {
                ids.extend(pool.read(&entry)?.as_ref().and_then(image::id).map(|id| (name.to_owned(), id)));
            } else if let Some(id) = name.strip_prefix(HEADER_PREFIX) {
                headers.insert(id.to_owned(), entry);
            }
        }
        let mut survey = PoolSurvey::default();
        for (old_name, id) in &ids {
            let full = format!("{}/{}", pool.settings.name, old_name.escape_debug());
            survey.replaced.extend([DIRECTORY.to_owned(), format!("{ID_PREFIX}{old_name}")]);
            let object = headers.get(id).map(|entry| pool.read(entry)).transpose()?.flatten();
            let Some((header, mut object)) =
                object.and_then(|object| Some((Header::decode(&object)?, object)))
            else {
                notes.push(format!(
                    "image {full} is left out, because its creation or removal was interrupted"
                ));
                continue;
            };
            if !header.is_plain {
                bail!(
                    "cannot convert image {full}, which has snapshots, a parent or unknown features; export and remove it \
                     with release 8da68bb"
                );
            }
            // Names can no longer have control characters.
            let mut name = old_name.replace(char::is_control, "_");
            if name != *old_name {
                while ids.contains_key(&name) || survey.images.iter().any(|image| image.name == name) {
                    name.push('_');
                }
                notes.push(format!("image {full} is renamed to {name}"));
            }
            object.xattrs.retain(|(name, _)| !name.starts_with("lock."));
            survey.replaced.insert(format!("{HEADER_PREFIX}{id}"));
            survey.by_prefix.entry(header.object_prefix.clone()).or_default().push(survey.images.len());
            survey.images.push(OldImage { name, header, xattrs: object.xattrs });
        }
        Ok(survey)
    }

    fn count(&mut self, object: &Object) {
        let ranges = data_ranges(&object.data);
        let lengths = ranges.iter().map(|range| range.len() as u64);
        let omap = object.omap.iter().map(|(key, value)| key.len() + value.len());
        let metadata: usize = omap.chain(object.xattrs.iter().map(|(_, value)| value.len())).sum();
        self.bytes += lengths.clone().sum::<u64>();
        self.space_bytes += lengths.map(|len| len.next_multiple_of(BLOCK_BYTES)).sum::<u64>();
        // Pages of the index are about half full.
        self.space_bytes += OBJECT_BYTES + 2 * (metadata + object.omap_header.len()) as u64;
    }
}

/// What the old cluster has, and what the new one needs.
pub struct Survey {
    /// In the order of [`Cluster::pools`].
    pub pools: Vec<PoolSurvey>,
    pub osds: Vec<NewOsd>,
    /// Number of hosts with an OSD that is in.
    pub hosts: usize,
    /// Number of objects that belong to no image.
    pub objects: u64,
    /// Estimated space of the new cluster in the file system.
    pub needed_bytes: u64,
    /// What the operator should know, as sentences.
    pub notes: Vec<String>,
}

impl Survey {
    pub fn of(old: &Old) -> anyhow::Result<Survey> {
        let left_out = |fault| format!("{fault}; the other daemons have its data");
        let hosts: BTreeSet<&str> =
            old.osds.iter().filter(|osd| osd.reweight.0 > 0).map(|osd| &*osd.host).collect();
        let mut survey = Survey {
            pools: Vec::new(),
            osds: old.osds.clone(),
            hosts: hosts.len(),
            objects: 0,
            needed_bytes: 0,
            notes: old.cluster.faults().iter().map(left_out).collect(),
        };
        let spinner = progress::spinner();
        spinner.set_message("checking the old cluster");
        for pool in old.cluster.pools() {
            let pool = pool?;
            let mut found = PoolSurvey::with_images(&pool, &mut survey.notes)?;
            for entry in pool.entries() {
                let entry = entry?;
                spinner.tick();
                let fate = found.fate(&entry.name);
                if matches!(fate, Fate::Replaced) {
                    continue;
                }
                let Some(object) = pool.read(&entry)? else { continue };
                if matches!(fate, Fate::Copied) {
                    survey.objects += 1;
                }
                found.count(&object);
            }
            let name = &pool.settings.name;
            if pool.settings.crush_rule != 0 {
                survey.notes.push(format!("pool '{name}' gets the default CRUSH rule instead of its own"));
            }
            if survey.hosts == 0 && (found.space_bytes > 0 || !found.images.is_empty()) {
                bail!(
                    "cannot copy pool '{name}', because all OSDs are out; mark one in with release 8da68bb"
                );
            }
            survey.pools.push(found);
        }
        spinner.finish_and_clear();
        survey.plan_space(old);
        Ok(survey)
    }

    /// Estimates the space, and enlarges the stores that would be nearly full: the new format has more metadata.
    fn plan_space(&mut self, old: &Old) {
        let weight = |osd: &NewOsd| osd.store_bytes as f64 * f64::from(osd.reweight.0);
        self.needed_bytes = u64::from(old.monitors) * DAEMON_BYTES;
        for osd in &mut self.osds {
            let share_among = |is_rival: &dyn Fn(&NewOsd) -> bool| {
                weight(osd)
                    / old.osds.iter().filter(|other| is_rival(other)).map(weight).sum::<f64>().max(1.0)
            };
            let (of_all, of_host) = (share_among(&|_| true), share_among(&|other| other.host == osd.host));
            let mut bytes = 0;
            for (pool, found) in old.cluster.map().pools.values().zip(&self.pools) {
                let is_on_all_hosts = usize::from(pool.size) >= self.hosts;
                let share =
                    if is_on_all_hosts { of_host } else { of_host.min(of_all * f64::from(pool.size)) };
                bytes += (found.space_bytes as f64 * share) as u64;
            }
            let least =
                (bytes + bytes / 2 + DAEMON_BYTES).next_multiple_of(DAEMON_BYTES).max(STORE_BYTES_MIN);
            if osd.store_bytes < least {
                osd.store_bytes = least;
                let size = cairn_command::text::size(least);
                self.notes
                    .push(format!("the store of {} grows to {size}, which the new format needs", osd.id));
            }
            let log_bytes = (osd.store_bytes / 16).clamp(LOG_BYTES_MIN, LOG_BYTES_MAX);
            self.needed_bytes += bytes + bytes / 32 + DAEMON_BYTES + log_bytes;
        }
    }

    /// Number of images in all pools.
    pub fn images(&self) -> usize {
        self.pools.iter().map(|pool| pool.images.len()).sum()
    }

    /// Data of objects and images, without holes and replicas.
    pub fn bytes(&self) -> u64 {
        self.pools.iter().map(|pool| pool.bytes).sum()
    }
}
