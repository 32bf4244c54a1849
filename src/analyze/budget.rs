//! Limits how many findings of each kind may start per hour (rule ANA-U7). This module only counts findings
//! and does not evaluate them. Invariant: findings from one source never use another source's budget, except
//! under rules 1, where all policies share one budget.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::collections::{BTreeMap, BTreeSet};

use quorate_documents::{
    finding::Symptom,
    policy::{Condition, Policy, split_instance_name},
    rules::Rules,
};
use quorate_types::{Millis, UnixMillis};

/// The maximum number of new findings of one kind within [`BUDGET_PERIOD`]. Operators can follow about one
/// finding every five minutes, and a detector that reports more has learned a wrong baseline.
pub(crate) const MAX_FINDINGS_PER_PERIOD: usize = 12;
/// The sliding period over which the number of new findings is limited.
const BUDGET_PERIOD: Millis = Millis::from_secs(60 * 60);

/// The start times of the findings in the last hour, by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct FindingBudget(BTreeMap<Symptom, Vec<UnixMillis>>);

impl FindingBudget {
    /// Counts a new finding of this kind and returns true. Returns false instead if the hourly limit for such
    /// findings has been reached.
    pub(crate) fn try_spend(&mut self, kind: Symptom, now: UnixMillis) -> bool {
        let start_times = self.0.entry(kind).or_default();
        start_times.retain(|at| now.since(*at) < BUDGET_PERIOD);
        let has_capacity = start_times.len() < MAX_FINDINGS_PER_PERIOD;
        if has_capacity {
            start_times.push(now);
        }
        has_capacity
    }

    fn is_valid(&self) -> bool {
        self.0.values().all(|start_times| start_times.len() <= MAX_FINDINGS_PER_PERIOD)
    }
}

/// The hourly limits on new findings, and their usage, for all policies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FindingBudgets {
    /// For each policy, the key that selects which hourly limit on findings it counts against. A policy
    /// generated from a template uses its own name. Any other policy uses the name of the source that it
    /// reads, or `None` if it names no source.
    keys: Vec<Option<String>>,
    spent: BTreeMap<Option<String>, FindingBudget>,
}

impl FindingBudgets {
    pub(crate) fn new(rules: Rules, policies: &[Policy]) -> Self {
        Self { keys: budget_keys(rules, policies), spent: BTreeMap::new() }
    }

    /// Returns the hourly finding budget that applies to the policy with this index.
    pub(crate) fn policy_budget_mut(&mut self, policy: usize) -> &mut FindingBudget {
        let key = self.keys.get(policy).unwrap_or(&None);
        if !self.spent.contains_key(key) {
            self.spent.insert(key.clone(), FindingBudget::default());
        }
        self.spent.get_mut(key).expect("the budget was just added")
    }

    /// Switches to a new list of policies. Budgets that are still in use keep their counts.
    pub(crate) fn change_policies(&mut self, rules: Rules, policies: &[Policy]) {
        self.keys = budget_keys(rules, policies);
        let keys_in_use: BTreeSet<_> = self.keys.iter().collect();
        self.spent.retain(|key, _| key.is_none() || keys_in_use.contains(key));
    }

    pub(crate) fn reset(&mut self) {
        self.spent.clear();
    }

    /// Returns whether every budget belongs to a policy and is within its limit.
    pub(crate) fn is_valid(&self) -> bool {
        let keys_in_use: BTreeSet<_> = self.keys.iter().collect();
        let is_in_use = |key: &Option<String>| key.is_none() || keys_in_use.contains(key);
        self.spent.iter().all(|(key, budget)| is_in_use(key) && budget.is_valid())
    }

    pub(crate) fn write<W: io::Write>(&self, rules: Rules, writer: &mut W) -> io::Result<()> {
        if rules.budgets_findings_per_source() {
            (&self.keys, &self.spent).serialize(writer)
        } else {
            self.spent.get(&None).unwrap_or(&FindingBudget::default()).serialize(writer)
        }
    }

    /// Deserializes the output of [`Self::write`]. `policies` is the number of policies.
    pub(crate) fn read<R: io::Read>(rules: Rules, policies: usize, reader: &mut R) -> io::Result<Self> {
        // Under rules 1, all policies share one budget, and only that is encoded.
        let (keys, spent) = if rules.budgets_findings_per_source() {
            BorshDeserialize::deserialize_reader(reader)?
        } else {
            (vec![None; policies], BTreeMap::from([(None, FindingBudget::deserialize_reader(reader)?)]))
        };
        Ok(Self { keys, spent })
    }
}

/// Returns the key of each policy's budget, as described at [`FindingBudgets::keys`].
fn budget_keys(rules: Rules, policies: &[Policy]) -> Vec<Option<String>> {
    // Each instance of a template has its own budget (ANA-U7). Only series detectors use one at all.
    let has_own_budget = |policy: &Policy| {
        matches!(policy.condition, Condition::Detection { .. }) && split_instance_name(&policy.name).is_some()
    };
    let budget_key = |policy: &Policy| {
        // Under rules 1, all policies share one budget.
        if !rules.budgets_findings_per_source() {
            None
        } else if has_own_budget(policy) {
            Some(policy.name.clone())
        } else {
            policy.indicator.selector.source.clone().map(String::from)
        }
    };
    policies.iter().map(budget_key).collect()
}

#[cfg(test)]
mod tests {
    use super::{
        Condition, FindingBudgets, MAX_FINDINGS_PER_PERIOD, Millis, Policy, Rules, Symptom, UnixMillis,
    };
    use quorate_documents::{fixtures::policy_without_action, policy::DetectorSpec};

    #[test]
    fn template_instances_have_separate_budgets_and_other_policies_share_one_per_source() {
        let policies = ["odd@a", "odd@b", "one", "other"].map(|name| Policy {
            condition: Condition::Detection {
                detection: Box::new(DetectorSpec::Outlier),
                hold: Millis::ZERO,
            },
            ..policy_without_action(name)
        });
        let mut budgets = FindingBudgets::new(Rules::Two, &policies);
        let granted = [0, 1, 2, 3].map(|index| {
            (0..20)
                .filter(|_| budgets.policy_budget_mut(index).try_spend(Symptom::Outlier, UnixMillis::ZERO))
                .count()
        });
        assert_eq!(granted, [MAX_FINDINGS_PER_PERIOD, MAX_FINDINGS_PER_PERIOD, MAX_FINDINGS_PER_PERIOD, 0]);
    }
}
