//! Joins the pages of a template's targets into one while the template is at its cap on pauses.
//!
//! Invariant: a page that was once part of a template's page stays part of it. Otherwise, resuming the first target after an
//! outage would start a page for each of the others.

use std::collections::BTreeMap;

use super::{Fault, ProblemKind, Subject, tracker::Tracker};
use quorate_cycle::{Cycle, Veto};
use quorate_documents::{
    pattern::split_halt_name,
    policy::{PolicyMode, split_instance_name},
};
use quorate_knowledge::fold::ReplicatedState;
use quorate_types::TargetId;

/// Merges the pages of each template that has paused as many targets as it may (its "cap"), by making the cap
/// the cause of its paging symptoms. Returns one fault for each such template, and for each one that is below
/// its cap again while its merged page is still open.
pub(super) fn join_capped_pages(tracker: &mut Tracker, cycle: &Cycle) -> Vec<Fault> {
    // The templates that are at their cap, each with the text of its page.
    let mut caps = BTreeMap::from_iter(shared_caps(cycle));
    let paging = tracker.paging_symptoms().map(|fault| fault.problem.subject.name());
    caps.extend(reached_caps(cycle.state(), paging));
    let mut text_by_template = BTreeMap::new();
    for fault in tracker.paging_symptoms() {
        let Some((template, _)) = split_instance_name(fault.problem.subject.name()) else { continue };
        // A symptom that has joined the cap's page stays in it, even once the template is below its cap.
        let has_joined = !fault.causes.is_empty();
        if caps.contains_key(template) || has_joined {
            let left_over = "it is below its cap again, but some of the targets still need a person";
            text_by_template.insert(template.to_owned(), left_over.to_owned());
            fault.causes = [ProblemKind::PauseCap.about(Subject::Policy(template.to_owned()))].into();
        }
    }
    // A cap that is still reached overwrites the text above.
    text_by_template.extend(caps);
    let fault = |(template, cause)| Fault::new(ProblemKind::PauseCap, Subject::Policy(template), cause);
    text_by_template.into_iter().map(fault).collect()
}

/// Iterates over the templates that other authors' pauses hold back, with the cause.
fn shared_caps(cycle: &Cycle) -> impl Iterator<Item = (String, String)> {
    let vetoes = cycle.vetoes_in(cycle.state().cycle());
    let capped = vetoes.filter(|vetoed| !vetoed.is_advice && matches!(vetoed.veto, Veto::PauseCap { .. }));
    capped.filter_map(|vetoed| {
        let policy = cycle.state().genesis().policy(&vetoed.author)?;
        let (template, _) = split_instance_name(&policy.name)?;
        Some((template.to_owned(), format!("{}, so look for a common cause", vetoed.veto)))
    })
}

/// Returns each template that has paused as many targets as it may (its "cap"), with a text for its page.
///
/// `paging` has the names of the policies whose symptoms page. Their targets count as paused, because those
/// pauses are logged a moment later, and one outage must not page for each of them until then.
fn reached_caps<'a>(
    state: &ReplicatedState,
    paging: impl Iterator<Item = &'a str>,
) -> BTreeMap<String, String> {
    // Keyed like the quotas, by `halt_name`, from which `split_halt_name` recovers the template.
    let mut paging_counts = BTreeMap::<String, usize>::new();
    for (template, target) in paging.filter_map(split_instance_name) {
        if let Some(target) = TargetId::new(target).ok().and_then(|id| state.genesis().target(&id)) {
            *paging_counts.entry(target.halt_name(template)).or_default() += 1;
        }
    }
    let mut caps = BTreeMap::new();
    for (name, quota) in state.pause_quotas() {
        let (template, _) = split_halt_name(&name);
        // A template in shadow mode pauses nothing, so its cap holds nothing back.
        let paused_count = if is_in_shadow_mode(state, template) { 0 } else { quota.held };
        let paging_count = paging_counts.get(&name).copied().unwrap_or(0);
        let affected = paused_count.max(paging_count);
        // A cap that allows every target to be paused holds nothing back.
        let is_restrictive = quota.cap < quota.targets;
        if is_restrictive && affected >= quota.cap {
            let cause = format!(
                "{affected} of {} targets are paused or have the symptom, so look for a common cause",
                quota.targets
            );
            caps.insert(template.to_owned(), cause);
        }
    }
    caps
}

fn is_in_shadow_mode(state: &ReplicatedState, template: &str) -> bool {
    let mut policies = state.genesis().templates().iter().map(|known| &known.policy);
    let action = policies.find(|policy| policy.name == template).and_then(|policy| policy.action.as_ref());
    action.is_some_and(|action| action.controls.mode == PolicyMode::Shadow)
}
