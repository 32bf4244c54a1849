//! Names the policies that may behave differently once their cluster moves to newer rules.
//!
//! It reads no telemetry, so it cannot tell how many senders a series has. Invariant: a difference is listed only if the
//! move enables its feature.

use quorate_documents::{
    genesis::Genesis,
    policy::{ActionKind, Condition, DetectorSpec, Indicator, Policy, Statistic, expression::ExpressionStep},
    rules::Rules,
};
use quorate_types::Millis;

struct Difference {
    feature: fn(Rules) -> bool,
    affects: fn(&Policy) -> bool,
    text: &'static str,
}

const DIFFERENCES: &[Difference] = &[
    Difference {
        feature: Rules::has_tunable_detectors,
        affects: |policy| matches!(policy.condition, Condition::Detection { .. }),
        text: "the hourly limit on findings applies to each source, and `holt` and `range` mean `outlier`",
    },
    Difference {
        feature: Rules::holds_by_measured_time,
        affects: |policy| matches!(policy.condition, Condition::Threshold { hold, .. } | Condition::Expression { hold, .. } if hold > Millis::ZERO),
        text: "`for` is measured only between actual samples",
    },
    Difference {
        feature: Rules::reports_name_unconfirmed_sources,
        affects: |policy| policy.condition.watches_silence(),
        text: "a source whose relay is down is unknown, and not silent",
    },
    Difference {
        feature: Rules::partial_values_are_bounds,
        affects: |policy| {
            matches!(policy.condition, Condition::Threshold { .. } | Condition::Expression { .. })
        },
        text: "partial telemetry is a lower bound, and the whole range of a reading must meet the condition",
    },
    Difference {
        feature: Rules::quantiles_are_intervals,
        affects: |policy| inputs(policy).any(|input| input.statistic.quantile().is_some()),
        text: "a quantile is the range of its bucket, so set thresholds to bucket bounds",
    },
    Difference {
        feature: Rules::protects_pauses,
        affects: |policy| policy.action.as_ref().is_some_and(|action| action.change == ActionKind::Pause),
        text: "a pause is rolled back only with `if_worse = \"resume\"`, and the same events cannot cause it twice",
    },
    Difference {
        feature: Rules::halts_templates,
        affects: |policy| policy.acts_on_each_target(),
        text: "a template halts if its plans fail on several targets",
    },
    Difference {
        feature: Rules::learns_scaling,
        affects: |policy| matches!(policy.condition, Condition::Capacity(_)),
        text: "a capacity model stops growing a pool at a bottleneck, and keeps it from shrinking below its load",
    },
    Difference {
        feature: Rules::tracks_senders,
        affects: |policy| {
            policy.calendar_condition().is_none()
                && !policy.condition.watches_silence()
                && (policy.over.is_none()
                    || inputs(policy).any(|input| input.statistic != Statistic::Increase))
        },
        text: "a series with several senders combines them all, so check values that were tuned to one process",
    },
    Difference {
        feature: Rules::holds_at_the_threshold,
        affects: |policy| matches!(policy.condition, Condition::Threshold { enter, leave, hold, .. } if enter != leave && hold > Millis::ZERO),
        text: "the value must stay past `above` or `below` throughout `for`, and not only past `until`",
    },
    Difference {
        feature: Rules::tracks_senders,
        affects: |policy| policy.summed_period().is_some(),
        text: "an increase is certain only if both samples lie within `over`, so make it at least two exports long",
    },
    Difference {
        feature: Rules::tracks_senders,
        affects: |policy| {
            matches!(policy.condition, Condition::Absence { .. })
                && policy.indicator.statistic == Statistic::Increase
        },
        text: "a delta counter that an export omits is not `absent`, so use `inactive` for one",
    },
    Difference {
        feature: Rules::measures_silence_by_duration,
        affects: |policy| policy.condition.watches_silence(),
        text: "silence is measured in each sender's export interval, so prefer a duration after the move",
    },
    Difference {
        feature: Rules::finds_only_observed_symptoms,
        affects: |policy| {
            let Condition::Expression { expression, .. } = &policy.condition else { return false };
            expression.steps().iter().any(|step| matches!(step, ExpressionStep::Found(_)))
        },
        text: "`found` is unknown for a silent `last`, `min` or `max`, and false for the policy itself during `for`",
    },
    Difference {
        feature: Rules::learns_from_quiet_periods,
        affects: |policy| {
            let Condition::Detection { detection, .. } = &policy.condition else { return false };
            matches!(
                **detection,
                DetectorSpec::BurnRate { .. } | DetectorSpec::Stall { .. } | DetectorSpec::Frozen
            )
        },
        text: "detectors warm up without a backlog or errors, and a reported stall does not become normal",
    },
    Difference {
        feature: Rules::caps_pauses,
        affects: |policy| policy.has_pause_cap(Rules::NEWEST),
        text: "a template pauses only a share of its targets, and pages at that cap; earlier pauses count, so resume \
               them, or set `max_paused` after the move",
    },
    Difference {
        feature: Rules::caps_pauses,
        affects: |policy| policy.resumes() && policy.evaluates_plan_effects(),
        text: "a resume is not evaluated, so it is never rolled back as worse",
    },
    Difference {
        feature: Rules::reads_work_in_seconds,
        affects: |policy| !policy.job_series().is_empty(),
        text: "`work` is converted to seconds, and a histogram gives its sum instead of its count",
    },
    Difference {
        feature: Rules::checks_goals,
        affects: |policy| matches!(policy.condition, Condition::Goal(_)),
        text: "a goal pages if it keeps being missed, or if its series contradict each other",
    },
    Difference {
        feature: Rules::limits_belong_to_targets,
        affects: |policy| {
            policy.action.as_ref().is_some_and(|action| action.controls.changing_milli.is_some())
        },
        text: "`changing_at_once` also limits other policies and proposals for the same targets",
    },
    Difference {
        feature: Rules::calendars_set_bounds,
        affects: |policy| policy.calendar_bound().is_some(),
        text: "other policies can no longer undo the size that the calendar sets",
    },
    Difference {
        feature: Rules::derives_modes,
        affects: |policy| {
            let lasts = |change: &ActionKind| !matches!(change, ActionKind::Retry | ActionKind::Notify);
            matches!(policy.condition, Condition::Threshold { .. })
                && matches!(
                    policy.indicator.statistic,
                    Statistic::Last | Statistic::Min | Statistic::Max | Statistic::Mean
                )
                && policy.calendar_condition().is_none()
                && policy.action.as_ref().is_some_and(|action| lasts(&action.change))
        },
        text: "a plan that waits for an approval or an agent is withdrawn if its gauge recovers",
    },
    Difference {
        feature: Rules::doubts_unread_comparisons,
        affects: |policy| {
            policy
                .selectors()
                .into_iter()
                .filter_map(|selector| selector.source.as_ref())
                .any(|source| source.as_str() == "lineage")
        },
        text: "a race that depends on SQL parameters or differing expressions is only possible, and triggers no policy",
    },
];

fn inputs(policy: &Policy) -> impl Iterator<Item = &Indicator> {
    std::iter::once(&policy.indicator).chain(policy.condition.additional_indicators())
}

/// Describes each difference that a move to the rules `next` makes, with the policies that it affects.
#[must_use]
pub fn describe_rules_differences(genesis: &Genesis, next: Rules) -> Vec<String> {
    let is_new =
        |difference: &&Difference| (difference.feature)(next) && !(difference.feature)(genesis.rules);
    let describe = |difference: &Difference| {
        let affected = genesis.declarations().filter(|(policy, _)| (difference.affects)(policy));
        let names = Vec::from_iter(affected.map(|(policy, _)| policy.name.as_str()));
        (!names.is_empty())
            .then(|| format!("under {next}, {}; affects {}", difference.text, names.join(", ")))
    };
    DIFFERENCES.iter().filter(is_new).filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use quorate_types::SecretKey;

    use super::{Rules, describe_rules_differences};
    use crate::{GenesisDefaults, PolicyFile};

    #[test]
    fn each_difference_names_only_the_policies_that_it_affects() {
        let policies = [
            ("at-once", "last", "above = 9, until = 1"),
            ("lasting", "last", "above = 9, until = 1, for = '1m'"),
            ("counted", "increase", "above = 3, until = 0, over = '5m'"),
            ("silent", "increase", "absent = 3"),
        ];
        let policies = policies.map(|(name, statistic, when)| {
            format!("[[policy]]\nname = '{name}'\nseries.name = 'x'\nstatistic = '{statistic}'\nwhen = {{ {when} }}\n")
        });
        let affected = |from: u32, to| {
            let text = format!("[cycle]\nrules = {from}\n{}", policies.concat());
            let file = PolicyFile::parse("policy.toml", &text).expect("the file is valid");
            let genesis = file.genesis(&GenesisDefaults::default()).expect("it has no targets");
            let lines = describe_rules_differences(&genesis, to);
            Vec::from_iter(lines.iter().filter_map(|line| Some(line.split_once("; affects ")?.1.to_owned())))
        };
        assert_eq!(affected(3, Rules::Four), ["at-once, lasting", "lasting", "counted", "silent", "silent"]);
        assert_eq!(affected(2, Rules::Three), ["at-once, lasting, counted"]);
        assert!(affected(4, Rules::Four).is_empty());
    }

    #[test]
    fn only_a_gauge_policy_that_acts_can_lose_a_waiting_plan() {
        let action = "then = { target = 'pool', add_slots = 1, risk = 'low' }";
        let policies = [("gauge", "last", action), ("counter", "increase", action), ("watching", "last", "")];
        let policies = policies.map(|(name, statistic, then)| {
            format!(
                "[[policy]]\nname = '{name}'\nseries.name = '{name}'\nstatistic = '{statistic}'\n\
                 when = {{ above = 9, until = 1 }}\n{then}\n"
            )
        });
        let target = "[[target]]\nid = 'pool'\npool = { initial = 3, min = 2, max = 12, max_step = 3 }\n\
                      cooldown = '2m'\nplans_per_hour = 6\n";
        let text = format!("[cycle]\nrules = 3\n{target}{}", policies.concat());
        let file = PolicyFile::parse("policy.toml", &text).expect("the file is valid");
        let key = SecretKey::from_seed(&[1; 32]).public();
        let agents = file.targets().map(|target| (target.clone(), key)).collect();
        let defaults = GenesisDefaults { agents, owner: Some("owner".to_owned()), rules: Rules::Three };
        let genesis = file.genesis(&defaults).expect("the target has an agent");
        let lines = describe_rules_differences(&genesis, Rules::Four);
        assert!(lines.iter().any(|line| line.ends_with("if its gauge recovers; affects gauge")), "{lines:?}");
    }
}
