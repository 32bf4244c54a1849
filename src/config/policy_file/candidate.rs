//! Decides whether a pool or workflow that was discovered in an engine can become a target, so that an
//! unusable one is skipped and does not invalidate the file.
//!
//! Only its name and number of slots are checked. A problem in the `[[target]]` table, such as an invalid
//! key, is still an error in the file.

use super::{PolicyFile, fields::placeholder_key, text::TargetTableText};
use quorate_documents::{
    genesis::{Genesis, check_labels},
    policy::{PolicyMode, Target, TargetLabels},
};
use quorate_runtime::config_file::ConfigText;
use quorate_types::{Millis, PublicKey, TargetId};

const INVALID_NAME_REASON: &str =
    "not added, because its name is empty, has control characters or is longer than 255 bytes";
const DUPLICATE_ID_REASON: &str = "not added, because another target already has this `id`";
const INVALID_SIZE_REASON: &str = "not added, because its size conflicts with the `min`, `max` or `max_step` of the [[target]] table \
         that it would join";
const INCOMPATIBLE_TEMPLATE_REASON: &str = "not added, because a policy with `for_each` would be invalid with this target's name or limits; \
     change the policy, or list the target in the policy's `except`";

/// A resource that was discovered in an engine and may become a target, with the values that its row in the
/// policy file would have.
pub(super) struct TargetCandidate {
    pub(super) id: TargetId,
    pub(super) labels: TargetLabels,
    /// The item's size, if it is a pool.
    pub(super) slots: Option<u32>,
    /// Whether the target ID differs from the resource's name in the engine, because that name is not a valid
    /// ID.
    pub(super) is_renamed: bool,
}

/// Checks whether resources discovered in an engine can be added to a policy file as targets without making
/// the file invalid.
pub(super) struct CandidateValidator<'a> {
    outline: &'a Genesis,
    /// The `[[target]]` table to which discovered targets are added as rows.
    table: TargetTableText,
    /// A placeholder agent key. Validation does not depend on its value.
    agent: PublicKey,
}

impl<'a> CandidateValidator<'a> {
    pub(super) fn new(file: &'a PolicyFile, table: TargetTableText) -> Self {
        Self {
            outline: &file.outline,
            table: TargetTableText { each: None, ..table },
            agent: placeholder_key(),
        }
    }

    /// Returns the reason why a discovered resource cannot be added as a target, or `None` if the resource
    /// itself is fine. An error in the `[[target]]` table also gives `None`, because parsing the file reports
    /// it.
    pub(super) fn rejection_reason(&self, candidate: TargetCandidate) -> Option<&'static str> {
        let TargetCandidate { id, labels: mut candidate_labels, slots, is_renamed } = candidate;
        if check_labels(&candidate_labels).is_err() {
            return Some(INVALID_NAME_REASON);
        }
        if self.outline.target(&id).is_some() {
            return Some(DUPLICATE_ID_REASON);
        }

        // Validate the table as if it defined only this candidate, with the candidate's size.
        let mut table = self.table.clone();
        if let Some(amount) = table.pool.as_mut().or(table.number.as_mut()) {
            amount.get_mut().initial = slots;
        }
        // The error is not shown, so it needs no file name or text.
        let Ok(kind) = table.check_target_kind(ConfigText { file: "", text: "" }) else {
            // The candidate contributes only its size. If it has none, the table itself is invalid, which is
            // an error in the file and no reason to skip the candidate.
            return if slots.is_some() { Some(INVALID_SIZE_REASON) } else { None };
        };

        if self.outline.templates().is_empty() {
            return None;
        }
        table.labels.append(&mut candidate_labels);
        // Check the candidate against the templates. Its mode, rate limits, owner and agent are placeholders.
        let target = Target {
            id,
            kind,
            labels: table.labels,
            mode: PolicyMode::Shadow,
            cooldown: Millis::ZERO,
            plans_per_hour: 1,
            owner: "owner".to_owned(),
            agent: self.agent,
            seen: Vec::new(),
        };
        match self.outline.check_fits_templates(&target) {
            Ok(()) => None,
            // A template needs a label that the table should have supplied. That too is an error in the file,
            // and no reason to skip the candidate, unless its name had to be changed to form an ID.
            Err(misfit) if misfit.lacks_label && !is_renamed => None,
            Err(_) => Some(INCOMPATIBLE_TEMPLATE_REASON),
        }
    }
}
