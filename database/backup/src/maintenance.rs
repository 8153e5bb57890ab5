//! Merges and deletes layers, as [`retention`] decides. It reads only the repository.

use std::sync::{Arc, Mutex};

use quorate_core::lsn::Lsn;
use quorate_core::page_set::PageSet;
use quorate_fs::space::Extent;

use crate::catalog::Catalog;
use crate::layer::{Kind, Layer};
use crate::repository::Repository;
use crate::retention::{self, Limits, Step};
use crate::snapshot::Reader;
use crate::upload::Upload;
use crate::{Result, lock};

/// The maintenance of one repository.
pub(crate) struct Maintenance<'a> {
    pub(crate) repository: &'a Arc<Repository>,
    pub(crate) catalog: &'a Mutex<Catalog>,
    /// Fails if the process is stopping.
    pub(crate) proceed: &'a dyn Fn() -> Result<()>,
    /// Fails unless this is still the active writer, whose catalog is complete.
    pub(crate) confirm: &'a dyn Fn() -> Result<()>,
}

impl Maintenance<'_> {
    /// Shortens the newest chain if it has too many layers.
    pub(crate) fn merge(&self) -> Result<()> {
        loop {
            let Some((layer, run)) = retention::merge(&lock(self.catalog)) else { return Ok(()) };
            self.write(layer, &run)?;
        }
    }

    /// Brings the repository within `limits`, to which it adds the snapshots and leases.
    pub(crate) fn enforce(&self, limits: &Limits) -> Result<()> {
        let mut has_rebased = false;
        // Without them, most passes need no request.
        while retention::plan(&self.view(), limits).is_some() {
            let limits = Limits { pinned: self.repository.pinned(limits.now)?, ..limits.clone() };
            let catalog = self.view();
            match retention::plan(&catalog, &limits) {
                Some(Step::Rebase(base)) if !has_rebased => {
                    self.write(base, &catalog.chain(base.to)?)?;
                    has_rebased = true;
                }
                // A base of another size than estimated moves the cutoff a little.
                Some(Step::Rebase(_)) => {
                    let newest = catalog.layers().iter().rfind(|layer| layer.is_base());
                    let cutoff = newest.map_or(Lsn::ZERO, |base| base.to.lsn);
                    return self.delete(&retention::expired(&catalog, cutoff, &limits.pinned));
                }
                Some(Step::Delete(layers)) => return self.delete(&layers),
                None => break,
            }
        }
        Ok(())
    }

    /// Deletes all layers that no snapshot or lease needs.
    pub(crate) fn clear(&self, now: i64) -> Result<()> {
        let pinned = self.repository.pinned(now)?;
        self.repository.forget_heartbeat()?;
        lock(self.catalog).set_heartbeat(None);
        self.delete(&retention::expired(&self.view(), Lsn::new(u64::MAX), &pinned))
    }

    /// Returns a copy of the catalog, so that the archiver does not wait for the planning.
    fn view(&self) -> Catalog {
        lock(self.catalog).clone()
    }

    fn delete(&self, layers: &[Layer]) -> Result<()> {
        (self.confirm)()?;
        self.repository.delete(layers)?;
        lock(self.catalog).remove(layers);
        Ok(())
    }

    /// Writes `layer` with the pages of `sources`.
    fn write(&self, layer: Layer, sources: &[Layer]) -> Result<()> {
        let snapshot = Reader::new(Arc::clone(self.repository)).overlay(&self.view(), sources)?;
        // Only a base may drop free pages: a rewind relies on the others to name every change.
        let used = if layer.is_base() { snapshot.used()? } else { None };
        let used: Option<PageSet> = used.map(|it| it.into_iter().flat_map(Extent::pages).collect());
        let pages =
            snapshot.pages().filter(|it| used.as_ref().is_none_or(|used| used.contains(*it)));
        let mut upload = Upload::new(self.repository, layer, &|_| false)?;
        upload.copy(pages, |pages| (self.proceed)().and_then(|()| snapshot.images(pages)))?;
        let layer = upload.finish(Kind::Exact)?;
        lock(self.catalog).add(layer);
        Ok(())
    }
}
