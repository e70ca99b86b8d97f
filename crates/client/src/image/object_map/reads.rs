//! Reads that the object map spares a request: those of objects that do not exist.

use crate::Canary;
use crate::image::Inner;
use crate::io::ObjectIo;
use cairn_wire::rbd::object_map::NONE;

impl<I: ObjectIo> Inner<I> {
    /// Reads the map of a parent. A snapshot's content never changes, so this is needed once.
    pub async fn load_map_for_reads(&self) {
        match self.read_once(self.map_of(self.snap)).await {
            Ok(Some(map)) => _ = self.snapshot_map.set(map),
            Ok(None) => {}
            // OSDs are asked for each object instead.
            Err(error) => {
                tracing::debug!(image = self.name, %error, "cannot read the object map of a parent")
            }
        }
    }

    /// Returns whether an object is known not to exist in the version that is read.
    #[inline(always)]
    pub fn is_absent(&self, object: u64) -> bool {
        if self.snap.is_some() {
            return self.state_in(self.snapshot_map.get(), object) == NONE;
        }
        if self.marks.may_exist(object) {
            return false;
        }
        // Again, because the first look may have been at the map of an earlier time with the lock.
        self.is_certain_owner() && !self.marks.may_exist(object)
    }

    /// Returns whether nobody else can have written. No OSD would tell a former owner that an object has changed.
    pub fn is_certain_owner(&self) -> bool {
        Canary::MapOutlivesLock.is_on()
            || Canary::MapOutlivesLease.is_on() && self.lock.is_held()
            || self.subject().is_ok_and(|subject| self.lock.is_certain(&subject))
    }
}
