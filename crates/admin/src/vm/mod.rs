//! A VM as a whole: its definition and all of its images at one moment.
//!
//! | what | module |
//! |---|---|
//! | snapshots, and going back to one | `snapshots`, `rollback` |
//! | what pools keep about them | `records` |
//! | one change at a time | `lease` |
//! | the images of a clone or of a restored VM | `copies` |
//! | new images until their VM has them | `unclaimed` |
//! | a mirror in another cluster | `mirror`, `promotions`, `demotions` |
//! | backups, and where they are | `backup`, [`targets`] |
//! | one run of a schedule | [`scheduled`] |

pub(crate) mod backup;
pub(crate) mod copies;
pub(crate) mod demotions;
pub(crate) mod lease;
pub(crate) mod mirror;
pub(crate) mod owner;
pub(crate) mod promotions;
pub(crate) mod records;
pub(crate) mod rollback;
pub mod scheduled;
pub(crate) mod snapshots;
pub mod targets;
pub(crate) mod unclaimed;

pub use promotions::forget_promotions;
pub use unclaimed::remove_abandoned;

use crate::Admin;
use crate::session::OPERATION_TIMEOUT;
use anyhow::{Context as _, bail, ensure};
use aws_lc_rs::digest::{Context, SHA256};
use cairn_backup::{Definition, State};
use cairn_client::image::{self, Image, ImageError, OpenMode};
use cairn_client::{Client, ObjectIo, Pool};
use cairn_ha::{Spec, VmName};
use cairn_mon_api::hardware::{Hold, ImageId};
use cairn_mon_api::{Hardware, Request, VmCommand, VmPatch, WholeVm};
use cairn_types::ShellWord;
use cairn_wire::ErrorCode;
use records::Shelf;
use std::fmt;

/// An image that exists, under its current name.
pub(crate) struct Found {
    pub pool: Pool,
    pub name: String,
    pub id: String,
}

impl fmt::Display for Found {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.pool.pool_name(), self.name)
    }
}

impl Found {
    /// `None` if the image or its pool was removed.
    pub async fn find(client: &Client, image: &ImageId) -> anyhow::Result<Option<Found>> {
        if client.map().is_some_and(|map| image.pool <= map.pool_max && !map.pools.contains_key(&image.pool))
        {
            return Ok(None);
        }
        let pool = client.pool_with_id(image.pool).await?.with_timeout(OPERATION_TIMEOUT);
        let found = match &image.id {
            Some(id) => image::name_by_id(&pool, id).await?.map(|name| (name, id.clone())),
            None => match image::id_of(&pool, &image.name).await {
                Err(ImageError::NotFound { .. }) => None,
                id => Some((image.name.clone(), id?)),
            },
        };
        Ok(found.map(|(name, id)| Found { pool, name, id }))
    }

    pub async fn get(client: &Client, image: &ImageId) -> anyhow::Result<Found> {
        let gone = || {
            format!("image {} was removed: restore it from the trash, or take it out of the VM", image.name)
        };
        Found::find(client, image).await?.with_context(gone)
    }

    pub fn reference(&self) -> ImageId {
        ImageId { pool: self.pool.id(), name: self.name.clone(), id: Some(self.id.clone()) }
    }

    pub async fn open(&self, mode: OpenMode) -> Result<Image<Pool>, ImageError> {
        Image::open_by_id(&self.pool, &self.id, &self.name, mode).await
    }

    pub async fn is_mirror(&self) -> Result<bool, ImageError> {
        Ok(image::standing(&self.pool, &self.name).await?.mirror.is_some())
    }

    /// For work that holds a VM first, and could then never end.
    pub async fn check_promoted(&self) -> anyhow::Result<()> {
        ensure!(
            !self.is_mirror().await?,
            "image {self} is a mirror: `cairn image promote {}` makes it usable here",
            ShellWord(&self.to_string())
        );
        Ok(())
    }

    /// Names the content of an image that guests only read. Those get no snapshots, since many VMs share them.
    pub async fn state(&self) -> Result<State, ImageError> {
        let mut digest = Context::new(&SHA256);
        self.open(OpenMode::ReadOnly).await?.revision(|bytes| digest.update(bytes)).await?;
        Ok(State::of(digest.finish().as_ref()))
    }
}

/// A VM as the monitors had it when it was read.
pub(crate) struct Subject<'a> {
    pub admin: &'a Admin,
    pub client: &'a Client,
    pub name: VmName,
    pub whole: WholeVm,
}

pub(crate) async fn require_level(admin: &Admin) -> anyhow::Result<()> {
    ensure!(
        admin.has_ids().await?,
        "snapshots and backups of VMs need cluster level 2: run `cairn upgrade finish` first"
    );
    Ok(())
}

/// `None` if no VM has this name.
pub(crate) async fn vm_named(admin: &Admin, name: &VmName) -> anyhow::Result<Option<WholeVm>> {
    match admin.mon().vm(name).await {
        Err(error) if error.code() == ErrorCode::NOENT => Ok(None),
        found => Ok(Some(found?)),
    }
}

pub(crate) async fn name_of(admin: &Admin, uuid: u128) -> anyhow::Result<Option<VmName>> {
    Ok(admin.mon().vm_outlines().await?.into_iter().find(|vm| vm.uuid == uuid).map(|vm| vm.name))
}

impl<'a> Subject<'a> {
    pub async fn read(admin: &'a Admin, name: &VmName) -> anyhow::Result<Subject<'a>> {
        let whole = admin.mon().vm(name).await?;
        require_level(admin).await?;
        Ok(Subject { admin, client: admin.client().await?, name: name.clone(), whole })
    }

    /// The same VM as it is now.
    pub async fn again(&self) -> anyhow::Result<Subject<'a>> {
        let whole = self.admin.mon().vm(&self.name).await?;
        ensure!(
            whole.hardware.uuid == self.uuid(),
            "another VM has got the name {} meanwhile; retry",
            self.name
        );
        Ok(Subject { whole, name: self.name.clone(), ..*self })
    }

    pub fn uuid(&self) -> u128 {
        self.whole.hardware.uuid
    }

    pub fn hold(&self) -> Option<&Hold> {
        self.whole.hardware.hold.as_ref()
    }

    /// Where its new records go.
    pub async fn shelf(&self) -> anyhow::Result<Shelf> {
        let pool = self.whole.hardware.written_images().map(|image| image.pool).min();
        let pool = pool.with_context(|| format!("VM {} has no disk: add one first", self.name))?;
        Ok(Shelf::of_vm(&self.client.pool_with_id(pool).await?, self.uuid()))
    }

    /// What a snapshot or backup keeps of it. Images get their ids, so that no namesake is taken for them later.
    pub async fn definition(&self) -> anyhow::Result<Definition> {
        let mut hardware = Hardware { hold: None, ..self.whole.hardware.settled() };
        for image in hardware.images_mut() {
            *image = Found::get(self.client, image).await?.reference();
        }
        let level = self.client.refresh().await?.levels.cluster;
        Ok(Definition { name: self.name.clone(), level, hardware, spec: self.whole.vm.spec.clone() })
    }

    pub fn check_stopped(&self) -> anyhow::Result<()> {
        let (name, placement) = (&self.name, &self.whole.vm.placement);
        let state = placement.phase.in_words();
        ensure!(
            placement.occupies().is_none(),
            "VM {name} is {state}; stop it first: `cairn vm shutdown {name}`"
        );
        Ok(())
    }

    /// Fails if its images may show different moments.
    pub fn check_whole(&self) -> anyhow::Result<()> {
        let name = &self.name;
        match self.hold() {
            None | Some(Hold::Template) => Ok(()),
            Some(hold) => bail!(hold.explain(name)),
        }
    }

    /// A request that gives it another definition.
    pub fn patch(&self, hardware: Hardware, spec: Spec) -> VmCommand {
        let before = (self.whole.hardware.clone(), self.whole.vm.spec.clone());
        VmCommand::Patch(Box::new(VmPatch { vm: self.name.clone(), before, after: (hardware, spec) }))
    }

    /// The monitors hold only a VM that is stopped, and never start one that they hold.
    pub async fn set_hold(&self, hold: Option<Hold>) -> anyhow::Result<Subject<'a>> {
        let hardware = Hardware { hold, ..self.whole.hardware.clone() };
        self.admin.change(Request::Vm(self.patch(hardware, self.whole.vm.spec.clone()))).await?;
        self.again().await
    }
}
