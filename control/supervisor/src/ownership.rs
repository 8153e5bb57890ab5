//! Makes an operation's changes of the metadata conditional on its supervisor still owning it.
//!
//! The journal is part of the metadata, so the check and the change are one update.

use std::sync::Arc;

use quorate_api::operation::{Claim, Task, now};
use quorate_api::{ApiError, ErrorCode};
use quorate_plane::SOUND;

use crate::context::Context;
use crate::metadata::Metadata;
use crate::operations::confirm;

/// This machine's supervisor, on behalf of one operation.
#[derive(Clone, Debug)]
pub(crate) struct Owner {
    pub(crate) context: Arc<Context>,
    claim: Option<Claim>,
}

impl Owner {
    pub(crate) fn of(context: &Arc<Context>, task: &Task) -> Self {
        Self { context: Arc::clone(context), claim: Some(task.claim()) }
    }

    /// Returns the owner of work that is not in the journal, and so is never taken over.
    pub(crate) fn unrecorded(context: &Arc<Context>) -> Self {
        Self { context: Arc::clone(context), claim: None }
    }

    /// Like [`Context::update`], but fails without a change after a takeover.
    pub(crate) fn update(&self, change: &dyn Fn(&mut Metadata)) -> Result<Metadata, ApiError> {
        let is_owner = |metadata: &Metadata| {
            self.claim.as_ref().is_none_or(|claim| claim.holds(&metadata.operations))
        };
        let metadata = self.context.update(&|metadata| {
            if is_owner(metadata) {
                change(metadata);
            }
        })?;
        if !is_owner(&metadata) {
            return Err(
                ErrorCode::Conflict.error("another supervisor has taken the operation over")
            );
        }
        Ok(metadata)
    }

    /// Makes a `change` that only the attending client of `task` may cause, unless it `is_made`.
    pub(crate) fn update_attended(
        &self,
        task: &Task,
        is_made: fn(&Metadata) -> bool,
        change: &dyn Fn(&mut Metadata),
    ) -> quorate_spec::Result<()> {
        let mut metadata = self.update(&|_| ())?;
        while !is_made(&metadata) {
            let permit = confirm(task)?;
            metadata = self.update(&|metadata| {
                if !is_made(metadata) && permit.is_valid(SOUND, now()) {
                    change(metadata);
                }
            })?;
        }
        Ok(())
    }
}
