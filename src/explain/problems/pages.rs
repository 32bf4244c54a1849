//! The pages that policies ask for, and the one page of a template at its cap on pauses.
//!
//! Invariant: a page that was once part of a template's page stays part of it. Otherwise, resuming the first target after an
//! outage would start a page for each of the others.

use std::collections::{BTreeMap, BTreeSet};

use super::{Fault, ProblemKind, Subject};
use quorate_documents::{genesis::Genesis, pattern::split_halt_name, policy::split_instance_name};
use quorate_knowledge::fold::ReplicatedState;
use quorate_types::TargetId;

#[derive(Debug, Default)]
pub(super) struct PolicyPages {
    faults: Vec<Fault>,
    /// The instances whose pages are part of their template's.
    merged: BTreeSet<String>,
    /// The policies whose pages are kept although the newest window does not show their symptom.
    unconfirmed: BTreeSet<String>,
}

impl PolicyPages {
    pub(super) fn unconfirmed(&self) -> impl Iterator<Item = &str> {
        self.unconfirmed.iter().map(String::as_str)
    }

    pub(super) fn is_unconfirmed(&self, policy: &str) -> bool {
        self.unconfirmed.contains(policy)
    }

    pub(super) fn restore<'a>(&mut self, policies: impl Iterator<Item = &'a str>) {
        for policy in policies {
            let cause = "its data stopped during the symptom, and has shown no recovery";
            self.faults.push(Fault::new(ProblemKind::Symptom, Subject::Policy(policy.to_owned()), cause));
            self.unconfirmed.insert(policy.to_owned());
        }
    }

    /// Replaces the pages with those of the newest window. Lost data is no recovery, so the `undecided` policies keep
    /// the pages that they have.
    pub(super) fn update(
        &mut self,
        mut pages: Vec<Fault>,
        mut undecided: BTreeSet<&str>,
        state: &ReplicatedState,
    ) {
        for page in &pages {
            undecided.remove(page.problem.subject.name());
        }
        self.faults.retain(|page| undecided.contains(page.problem.subject.name()));
        self.unconfirmed = self.faults.iter().map(|page| page.problem.subject.name().to_owned()).collect();
        pages.append(&mut self.faults);
        let caps = reached_caps(state, &pages);
        self.merge(pages, caps);
    }

    /// `caps` has the cause for each template that is at its cap.
    fn merge(&mut self, pages: Vec<Fault>, caps: BTreeMap<String, String>) {
        let before = std::mem::take(&mut self.merged);
        let mut left_over = BTreeMap::new();
        self.faults.clear();
        for page in pages {
            let name = page.problem.subject.name().to_owned();
            let template = split_instance_name(&name).map(|(template, _)| template.to_owned());
            let Some(template) =
                template.filter(|template| caps.contains_key(template) || before.contains(&name))
            else {
                self.faults.push(page);
                continue;
            };
            self.faults
                .push(page.caused_by([ProblemKind::PauseCap.about(Subject::Policy(template.clone()))]));
            left_over.insert(
                template,
                "it is below its cap again, but some of the targets still need a person".to_owned(),
            );
            self.merged.insert(name);
        }
        left_over.extend(caps);
        let fault = |(template, cause)| Fault::new(ProblemKind::PauseCap, Subject::Policy(template), cause);
        self.faults.extend(left_over.into_iter().map(fault));
    }

    /// Iterates over the pages, except those of members that have retired since the newest window.
    pub(super) fn faults<'a>(&'a self, genesis: &'a Genesis) -> impl Iterator<Item = &'a Fault> {
        self.faults.iter().filter(|page| {
            page.problem.kind != ProblemKind::Symptom || genesis.policy(page.problem.subject.name()).is_some()
        })
    }
}

/// Returns the templates that are at their cap, with the cause. Targets that page count too, because their pauses are
/// logged a moment later, and one outage must not page for each of them until then.
fn reached_caps(state: &ReplicatedState, pages: &[Fault]) -> BTreeMap<String, String> {
    let mut paging = BTreeMap::<String, usize>::new();
    for (template, target) in pages.iter().filter_map(|page| split_instance_name(page.problem.subject.name()))
    {
        if let Some(target) = TargetId::new(target).ok().and_then(|id| state.genesis().target(&id)) {
            *paging.entry(target.halt_name(template)).or_default() += 1;
        }
    }
    let mut caps = BTreeMap::new();
    for (name, quota) in state.pause_quotas() {
        let affected = quota.held.max(paging.get(&name).copied().unwrap_or(0));
        if affected >= quota.cap && quota.cap < quota.targets {
            let cause = format!(
                "{affected} of {} targets are paused or have the symptom, so look for a common cause",
                quota.targets
            );
            caps.insert(split_halt_name(&name).0.to_owned(), cause);
        }
    }
    caps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_stays_one_page_until_its_last_target_is_resumed() {
        let mut pages = PolicyPages::default();
        let mut separate_pages = |targets: &[&str], is_at_cap: bool| {
            let page =
                |target| Fault::new(ProblemKind::Symptom, Subject::Policy(format!("failing@{target}")), "");
            let caps = is_at_cap.then(|| ("failing".to_owned(), String::new()));
            pages.merge(targets.iter().map(page).collect(), caps.into_iter().collect());
            let separate = pages.faults.iter().filter(|fault| fault.causes.is_empty());
            Vec::from_iter(separate.map(|fault| fault.problem.subject.name().to_owned()))
        };
        assert_eq!(separate_pages(&["a"], false), ["failing@a"]);
        assert_eq!(separate_pages(&["a", "b", "c"], true), ["failing"]);
        assert_eq!(separate_pages(&["c", "new"], false), ["failing@new", "failing"]);
        assert_eq!(separate_pages(&["new"], false), ["failing@new"]);
    }
}
