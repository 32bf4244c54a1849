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

/// The maximum number of findings of one kind that may start within [`BUDGET_SPAN`]. Operators can follow
/// about one finding every five minutes, and a detector that reports more has a wrong idea of what is normal.
pub(crate) const BUDGET: usize = 12;
/// The period over which findings count against a budget.
const BUDGET_SPAN: Millis = Millis::from_secs(60 * 60);

/// The start times of the findings in the last hour, by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Budget(BTreeMap<Symptom, Vec<UnixMillis>>);

impl Budget {
    /// Counts a new finding of this kind and returns true, or returns false if the budget is exhausted.
    pub(crate) fn spend(&mut self, kind: Symptom, now: UnixMillis) -> bool {
        let begun = self.0.entry(kind).or_default();
        begun.retain(|at| now.since(*at) < BUDGET_SPAN);
        let has_room = begun.len() < BUDGET;
        if has_room {
            begun.push(now);
        }
        has_room
    }

    fn is_sound(&self) -> bool {
        self.0.values().all(|begun| begun.len() <= BUDGET)
    }
}

/// The finding budgets of all policies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Budgets {
    /// The budget key of each policy: the instance name for a template instance, otherwise the name of the
    /// source that the policy reads. Policies that name no source share the key `None`.
    payers: Vec<Option<String>>,
    spent: BTreeMap<Option<String>, Budget>,
}

impl Budgets {
    pub(crate) fn new(rules: Rules, policies: &[Policy]) -> Self {
        Self { payers: payers(rules, policies), spent: BTreeMap::new() }
    }

    /// Returns the budget of the policy with this index.
    pub(crate) fn of(&mut self, policy: usize) -> &mut Budget {
        let payer = self.payers.get(policy).cloned().flatten();
        self.spent.entry(payer).or_default()
    }

    /// Switches to a new list of policies. Budgets that are still in use keep their counts.
    pub(crate) fn change_policies(&mut self, rules: Rules, policies: &[Policy]) {
        self.payers = payers(rules, policies);
        let payers: BTreeSet<_> = self.payers.iter().collect();
        self.spent.retain(|payer, _| payer.is_none() || payers.contains(payer));
    }

    pub(crate) fn begin_anew(&mut self) {
        self.spent.clear();
    }

    /// Returns whether every budget belongs to a policy and is within its limit.
    pub(crate) fn is_sound(&self) -> bool {
        let payers: BTreeSet<_> = self.payers.iter().collect();
        let has_payer = |payer: &Option<String>| payer.is_none() || payers.contains(payer);
        self.spent.iter().all(|(payer, budget)| has_payer(payer) && budget.is_sound())
    }

    /// Serializes the budgets in the format of the given rules.
    pub(crate) fn write<W: io::Write>(&self, rules: Rules, writer: &mut W) -> io::Result<()> {
        if rules.budgets_findings_per_source() {
            (&self.payers, &self.spent).serialize(writer)
        } else {
            self.spent.get(&None).unwrap_or(&Budget::default()).serialize(writer)
        }
    }

    /// Deserializes the output of [`Self::write`]. `policies` is the number of policies.
    pub(crate) fn read<R: io::Read>(rules: Rules, policies: usize, reader: &mut R) -> io::Result<Self> {
        let (payers, spent) = if rules.budgets_findings_per_source() {
            BorshDeserialize::deserialize_reader(reader)?
        } else {
            (vec![None; policies], BTreeMap::from([(None, Budget::deserialize_reader(reader)?)]))
        };
        Ok(Self { payers, spent })
    }
}

fn payers(rules: Rules, policies: &[Policy]) -> Vec<Option<String>> {
    // Only series detectors use a budget.
    let has_its_own = |policy: &Policy| {
        matches!(policy.condition, Condition::Detection { .. }) && split_instance_name(&policy.name).is_some()
    };
    let source = |policy: &Policy| match rules.budgets_findings_per_source() {
        false => None,
        true if has_its_own(policy) => Some(policy.name.clone()),
        true => policy.indicator.selector.source.clone().map(String::from),
    };
    policies.iter().map(source).collect()
}

#[cfg(test)]
mod tests {
    use super::{BUDGET, Budgets, Condition, Millis, Policy, Rules, Symptom, UnixMillis};
    use quorate_documents::{fixtures::finding_policy, policy::Detection};

    #[test]
    fn instances_have_their_own_budgets_while_other_policies_share_their_sources() {
        let policies = ["odd@a", "odd@b", "one", "other"].map(|name| Policy {
            condition: Condition::Detection { detection: Box::new(Detection::Outlier), hold: Millis::ZERO },
            ..finding_policy(name)
        });
        let mut budgets = Budgets::new(Rules::Two, &policies);
        let granted = [0, 1, 2, 3].map(|place| {
            (0..20).filter(|_| budgets.of(place).spend(Symptom::Outlier, UnixMillis::ZERO)).count()
        });
        assert_eq!(granted, [BUDGET, BUDGET, BUDGET, 0]);
    }
}
