//! Collects the notes and warnings about a valid policy file, in the order in which operators see them.
//!
//! Invariant: this module never rejects a file.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::{PolicyFile, advice, calendar, experimental, governance, opposition, trust};
use quorate_documents::{
    genesis::format_truncated_names,
    policy::{Condition, Policy},
};
use quorate_plan::{WitnessError, check_witness_independence};
use quorate_types::TargetId;

impl PolicyFile {
    /// Returns advisory notes about the file for the operator. They are not errors.
    #[must_use]
    pub fn advisory_notes(&self) -> Vec<String> {
        let mut keyless_by_table: BTreeMap<usize, Vec<&TargetId>> = BTreeMap::new();
        for target in self.targets.iter().filter(|target| target.agent.is_none()) {
            keyless_by_table.entry(target.table).or_default().push(&target.id);
        }
        // Each table gets one note. The set sorts the notes by target ID.
        let sorted_groups: BTreeSet<Vec<&TargetId>> = keyless_by_table.into_values().collect();
        let agent_notes = sorted_groups.into_iter().map(|ids| {
            let (targets, have) = if ids.len() == 1 { ("target", "has") } else { ("targets", "have") };
            format!(
                "{targets} {} {have} no agent key in this file; `quorate init` and `quorate dev` \
                 generate one",
                format_truncated_names(ids)
            )
        });
        agent_notes
            .chain(self.policy_notes())
            .chain(experimental::experimental_notes(&self.outline.declared_policies()))
            .chain(governance::unmatched_pattern_notes(&self.outline))
            .collect()
    }

    /// Returns advisory notes about the policies, such as which policies only raise findings and never act,
    /// and which are in shadow mode and why.
    pub fn policy_notes(&self) -> impl Iterator<Item = String> {
        let declared = self.outline.declared_policies();
        // A policy is useful without an action if it pages, feeds an expression that pages, or is a witness.
        let mut needs_no_action = BTreeSet::from_iter(self.outline.governance.pages.iter().cloned());
        needs_no_action.extend(self.outline.page_inputs(&declared).into_iter().map(str::to_owned));
        for action in declared.iter().filter_map(|policy| policy.action.as_ref()) {
            needs_no_action.extend(action.witnesses.iter().cloned());
        }
        let mut risks = Vec::new();
        for policy in &declared {
            risks.extend(advice::cron_job_note(policy));
            risks.extend(advice::false_reading_note(policy));
        }

        let notes = self.outline.declarations().filter_map(move |(policy, instances)| match &policy.action {
            // A conservation check cannot have an action.
            None if matches!(policy.condition, Condition::Conservation { .. }) => None,
            None if needs_no_action.contains(&policy.name) => None,
            None => Some(format!("policy {} has no action: it only raises findings", policy.name)),
            // A brake's policies are generated from a goal, which gets the note instead.
            Some(_) if matches!(policy.condition, Condition::Brake { .. }) => None,
            Some(action) => match self.check_required_witnesses(instances) {
                Ok(()) => advice::policy_action_note(policy, action, &self.outline, &declared),
                Err(why) => Some(format!(
                    "policy {} has medium or high risk and stays in shadow mode: {why}",
                    policy.name
                )),
            },
        });
        notes.chain(risks)
    }

    /// Returns warnings about policies that work against each other or against `ha_labels`, goals whose
    /// series may cover different jobs, and calendars that are probably mistaken.
    #[must_use]
    pub fn conflict_warnings(&self) -> Vec<String> {
        let declared = self.outline.declared_policies();
        let labels = &self.outline.governance.ha_labels;
        let rivals = declared.iter().filter_map(|policy| advice::conflict_warning(policy, &declared));
        rivals
            .chain(declared.iter().filter_map(|policy| advice::dropped_label_warning(policy, labels)))
            .chain(declared.iter().filter_map(advice::wider_series_warning))
            .chain(opposition::opposition_warnings(&self.outline))
            .chain(calendar::calendar_warnings(&self.outline.governance.calendars))
            .collect()
    }

    /// Returns a warning for each policy whose source and whose witness's source pass through one relay.
    #[must_use]
    pub fn relay_warnings(&self) -> Vec<String> {
        trust::shared_relay_warnings(&self.outline)
    }

    /// Checks that the policies at these indexes have the witnesses (other policies that must confirm the
    /// symptom) that their risk level requires. All instances of a template have the same result, so only the
    /// first is checked.
    fn check_required_witnesses(&self, indices: Range<usize>) -> Result<(), WitnessError> {
        let Some(policy @ Policy { action: Some(action), .. }) = self.policies()[indices].first() else {
            return Ok(());
        };
        check_witness_independence(policy, action, &self.outline)
    }
}
