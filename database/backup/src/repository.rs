//! The objects that make up the backup of one volume.

use std::collections::{BTreeMap, HashSet};

use quorate_runtime::env::real::random;
use quorate_wire::config::VolumeId;
use serde::{Deserialize, Serialize};

use crate::bucket::{Bucket, Listed, concurrently};
use crate::catalog::{Catalog, Heartbeat};
use crate::cipher::{LayerKey, MasterKey};
use crate::credentials::AccessKey;
use crate::format::VERSION;
use crate::layer::{self, LAYERS, Layer, PARTS};
use crate::settings::{BackupSettings, Location};
use crate::{BackupError, Result};

/// The object that identifies a repository. It is written once.
const MANIFEST: &str = "repository.json";

/// The only object that is overwritten.
const HEARTBEAT: &str = "heartbeat.json";

#[derive(Debug, Deserialize, Serialize)]
struct Manifest {
    format: u32,
    volume: String,
    encryption: Option<Encryption>,
}

#[derive(Debug, Deserialize, Serialize)]
struct Encryption {
    salt: String,
    key_check: String,
}

/// An open repository.
#[derive(Debug)]
pub struct Repository {
    bucket: Bucket,
    volume: VolumeId,
    /// The contents of the manifest.
    manifest: Vec<u8>,
    is_encrypted: bool,
    key: Option<MasterKey>,
}

impl Repository {
    /// Opens an existing repository, and checks the key.
    pub fn open(settings: &BackupSettings) -> Result<Self> {
        Self::over(Bucket::open(settings)?, settings)?.with_key()
    }

    /// Opens an existing repository for listings and markers, which need no key.
    pub fn browse(settings: &BackupSettings) -> Result<Self> {
        Self::over(Bucket::open(settings)?, settings)
    }

    /// Opens the repository of `volume`, and creates it if the location has none.
    pub fn create(settings: &BackupSettings, volume: VolumeId) -> Result<Self> {
        Self::create_in(Bucket::create(settings)?, settings, volume)
    }

    /// Like [`Self::create`], for an unencrypted location that no other volume can have used. A
    /// manifest that is lost is written again.
    pub(crate) fn claim(settings: &BackupSettings, volume: VolumeId) -> Result<Self> {
        let bucket = Bucket::create(settings)?;
        if read_manifest(&bucket).is_err_and(|error| error.is_loss()) {
            create_manifest(&bucket, settings, volume)?;
        }
        Self::create_in(bucket, settings, volume)
    }

    /// Checks that [`Self::create`] would succeed, and that objects can be written. A `volume` that
    /// does not exist yet needs an unused location.
    pub fn check(settings: &BackupSettings, volume: Option<VolumeId>) -> Result<()> {
        let bucket = Bucket::create(settings)?;
        match read_manifest(&bucket) {
            Err(BackupError::NoRepository(_)) => drop(new_encryption(settings)?),
            found => {
                let manifest = found?;
                check_volume(&bucket, &manifest, volume)?;
                Self::with_manifest(Bucket::open(settings)?, &manifest, settings)?.with_key()?;
            }
        }
        bucket.put("write-test", b"\n").and_then(|()| bucket.delete("write-test"))
    }

    /// Checks that the credentials and the key exist, without sending a request.
    pub fn check_secrets(settings: &BackupSettings) -> Result<()> {
        settings.key_file.iter().try_for_each(|path| MasterKey::load(path, "").map(drop))?;
        match settings.url {
            Location::Directory(_) => Ok(()),
            Location::S3 { .. } => AccessKey::find(settings).map(drop),
        }
    }

    pub(crate) fn create_in(
        bucket: Bucket,
        settings: &BackupSettings,
        volume: VolumeId,
    ) -> Result<Self> {
        let manifest = match read_manifest(&bucket) {
            Err(BackupError::NoRepository(_)) => create_manifest(&bucket, settings, volume)?,
            found => found?,
        };
        check_volume(&bucket, &manifest, Some(volume))?;
        Self::with_manifest(bucket, &manifest, settings)?.with_key()
    }

    fn over(bucket: Bucket, settings: &BackupSettings) -> Result<Self> {
        let manifest = read_manifest(&bucket)?;
        Self::with_manifest(bucket, &manifest, settings)
    }

    fn with_manifest(
        bucket: Bucket,
        manifest: &Manifest,
        settings: &BackupSettings,
    ) -> Result<Self> {
        let mismatch = |problem| BackupError::Key { location: settings.url.to_string(), problem };
        let key = match (&manifest.encryption, &settings.key_file) {
            (_, None) => None,
            (None, Some(_)) => {
                return Err(mismatch(
                    "is not encrypted, but a key file is set. Hint: omit the key file, or choose a \
                     new prefix to start an encrypted backup",
                ));
            }
            (Some(encryption), Some(path)) => {
                let key = MasterKey::load(path, &encryption.salt)?;
                if key.check_value()? != encryption.key_check {
                    return Err(mismatch("is encrypted with another key: the key file is wrong"));
                }
                Some(key)
            }
        };
        let volume = manifest.volume.parse().map_err(|_| damaged_manifest())?;
        let is_encrypted = manifest.encryption.is_some();
        Ok(Self { bucket, volume, manifest: to_json(manifest), is_encrypted, key })
    }

    fn with_key(self) -> Result<Self> {
        self.require_key().map(|()| self)
    }

    fn require_key(&self) -> Result<()> {
        if self.is_encrypted && self.key.is_none() {
            let problem = "is encrypted, and no key file is set";
            return Err(BackupError::Key { location: self.location().to_string(), problem });
        }
        Ok(())
    }

    /// Returns the volume that the backup is of.
    #[must_use]
    pub const fn volume(&self) -> VolumeId {
        self.volume
    }

    /// Returns where the repository is.
    #[must_use]
    pub const fn location(&self) -> &Location {
        self.bucket.location()
    }

    /// Returns whether its layers are encrypted.
    #[must_use]
    pub const fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    pub(crate) const fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    pub(crate) fn layer_key(&self, layer: &Layer) -> Result<Option<LayerKey>> {
        self.require_key()?;
        self.key.as_ref().map(|key| key.for_layer(&layer.identity())).transpose()
    }

    /// Lists the layers.
    pub fn catalog(&self) -> Result<Catalog> {
        self.survey().map(|(catalog, _)| catalog)
    }

    /// Lists the layers, and the parts that belong to none.
    pub(crate) fn survey(&self) -> Result<(Catalog, Vec<Listed>)> {
        let found = self.list()?;
        // A listing is not atomic, and may have a layer without the one that was written before it.
        if found.0.latest().is_err_and(|error| error.is_loss()) { self.list() } else { Ok(found) }
    }

    fn list(&self) -> Result<(Catalog, Vec<Listed>)> {
        // In the reverse order of writing, so that whatever an object refers to is found.
        let heartbeat = match self.bucket.get(HEARTBEAT) {
            Err(error) if error.is_loss() => None,
            found => serde_json::from_slice(&found?).ok(),
        };
        let listed = self.bucket.list(LAYERS)?;
        let mut layers: Vec<Layer> =
            listed.iter().filter_map(|it| Layer::parse(&it.name, it.bytes)).collect();
        let ids: HashSet<u64> = layers.iter().filter(|it| it.parts > 0).map(|it| it.id).collect();
        let (mut parts, mut orphans) = (BTreeMap::new(), Vec::new());
        for part in self.bucket.list(PARTS)? {
            match layer::parse_part(&part.name) {
                Some(key) if ids.contains(&key.0) => drop(parts.insert(key, part.bytes)),
                Some(_) => orphans.push(part),
                None => {}
            }
        }
        for layer in layers.iter_mut().filter(|layer| layer.parts > 0) {
            let own = parts.range((layer.id, 0)..(layer.id, layer.parts));
            layer.bytes += own.map(|(_, bytes)| bytes).sum::<u64>();
        }
        Ok((Catalog::new(layers, heartbeat).with_parts(parts), orphans))
    }

    /// Writes the manifest again if the repository has been emptied, and returns whether it has.
    pub(crate) fn restore_manifest(&self) -> Result<bool> {
        match self.bucket.get(MANIFEST) {
            Err(error) if error.is_loss() => {
                self.bucket.put(MANIFEST, &self.manifest).map(|()| true)
            }
            found => found.map(|_| false),
        }
    }

    /// Records up to which time the backup is complete.
    pub(crate) fn beat(&self, heartbeat: Heartbeat) -> Result<()> {
        self.bucket.put(HEARTBEAT, &to_json(&heartbeat))
    }

    /// Forgets the heartbeat, before the layer that it names is deleted.
    pub(crate) fn forget_heartbeat(&self) -> Result<()> {
        self.bucket.delete(HEARTBEAT)
    }

    /// Deletes `layers`, each before its parts.
    pub fn delete(&self, layers: &[Layer]) -> Result<()> {
        let deleted = concurrently(layers, |layer| {
            self.bucket.delete(&layer.name())?;
            (0..layer.parts).try_for_each(|number| self.bucket.delete(&layer.part_name(number)))
        });
        deleted.map(drop)
    }
}

fn create_manifest(
    bucket: &Bucket,
    settings: &BackupSettings,
    volume: VolumeId,
) -> Result<Manifest> {
    let encryption = new_encryption(settings)?;
    let manifest = Manifest { format: VERSION, volume: volume.to_string(), encryption };
    bucket.put(MANIFEST, &to_json(&manifest)).map(|()| manifest)
}

fn read_manifest(bucket: &Bucket) -> Result<Manifest> {
    #[derive(Deserialize)]
    struct Version {
        format: u32,
    }
    let bytes = match bucket.get(MANIFEST) {
        // A new manifest would make the layers unreadable, or another volume's.
        Err(error) if error.is_loss() && bucket.list(LAYERS)?.is_empty() => {
            return Err(BackupError::NoRepository(bucket.location().to_string()));
        }
        found => found?,
    };
    match serde_json::from_slice(&bytes) {
        Ok(Version { format }) if format != VERSION => Err(BackupError::Version(format)),
        _ => serde_json::from_slice(&bytes).map_err(|_| damaged_manifest()),
    }
}

fn check_volume(bucket: &Bucket, manifest: &Manifest, volume: Option<VolumeId>) -> Result<()> {
    let found = manifest.volume.parse().map_err(|_| damaged_manifest())?;
    if volume == Some(found) {
        return Ok(());
    }
    Err(BackupError::OtherVolume { location: bucket.location().to_string(), found })
}

fn new_encryption(settings: &BackupSettings) -> Result<Option<Encryption>> {
    let Some(path) = &settings.key_file else { return Ok(None) };
    let random = || random().map_err(|error| BackupError::Settings(error.to_string()));
    let salt = format!("{:016x}{:016x}", random()?, random()?);
    Ok(Some(Encryption { key_check: MasterKey::load(path, &salt)?.check_value()?, salt }))
}

fn damaged_manifest() -> BackupError {
    BackupError::Damaged { object: MANIFEST.into(), problem: "is corrupt: it cannot be decoded" }
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = serde_json::to_vec_pretty(value).unwrap_or_default();
    bytes.push(b'\n');
    bytes
}
