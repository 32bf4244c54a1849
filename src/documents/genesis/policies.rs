//! Validation of the policies in a genesis.

use std::collections::BTreeSet;

use super::{
    Genesis, GenesisError, MAX_CONSERVATION_WINDOWS, MAX_OPERATORS, MAX_PLAN_LIFETIME, MAX_POLICIES,
    MAX_POLICIES_BYTES, MAX_POLICY_NAME_BYTES, PLAN_HISTORY_RETENTION, Parameters, Template,
};
use crate::{
    plan::{DecimalValue, OnStale},
    policy::{
        ActionKind, Approvals, Condition, DetectorSpec, DirectionLimits, IfWorse, Indicator, JobSeries,
        Policy, PolicyAction, PolicyControls, SeriesAggregation, Statistic, Target, TargetKind,
        ThresholdSide, goal::check_brake_policies, split_instance_name,
    },
    rules::Rules,
};
use quorate_types::{Millis, Quantity, Sensitivity, ShortName, TargetId};

/// The maximum number of witnesses of one policy: other policies that must also have a finding before it
/// acts. Each additional witness only makes the policy less likely to act.
pub const MAX_WITNESSES: usize = 8;
/// The maximum horizon of a forecast of when a series will reach a limit. A trend fitted to recent values
/// cannot predict further ahead.
const MAX_FORECAST_HORIZON: Millis = Millis::from_secs(30 * 24 * 3600);
/// The maximum period (`over`) across which a policy may sum events. It is long enough to include one run of
/// a monthly job.
const MAX_EVENT_COUNT_PERIOD: Millis = Millis::from_secs(31 * 24 * 3600);

impl Genesis {
    /// Returns the policies that only decide when a goal may resize its pool (since rules version 4). A goal also shrinks
    /// an idle pool, so their condition holds in a healthy system, and is no symptom. The same applies to the policies
    /// that a paging expression refers to, which are included.
    #[doc(hidden)]
    #[must_use]
    pub fn goal_witnesses(&self) -> BTreeSet<&str> {
        let is_goal = |policy: &&Policy| {
            matches!(policy.condition, Condition::Goal(_)) && self.rules.counts_failures_in_a_row()
        };
        let actions = self.policies.iter().filter(is_goal).filter_map(|goal| goal.action.as_ref());
        let names = actions.flat_map(|action| &action.witnesses).map(String::as_str);
        let parts = self.page_inputs(&self.policies);
        let witnesses = names.chain(parts).filter_map(|name| self.policy(name));
        witnesses.filter(|witness| self.only_reports(witness)).map(|witness| witness.name.as_str()).collect()
    }

    /// Returns the names that the paging expressions among `policies` refer to (since rules version 4).
    #[doc(hidden)]
    #[must_use]
    pub fn page_inputs<'a>(&self, policies: &'a [Policy]) -> Vec<&'a str> {
        let mut names = Vec::new();
        for policy in policies {
            if let Condition::Expression { expression, .. } = &policy.condition
                && self.rules.counts_failures_in_a_row()
                && self.governance.asks_for_page(&policy.name)
            {
                names.extend(expression.referenced_policies().map(|(_, name)| name));
            }
        }
        names
    }

    /// Iterates over the policies whose symptom reaches a person only as a finding.
    #[doc(hidden)]
    pub fn reporting_policies(&self) -> impl Iterator<Item = &Policy> {
        let witnesses = self.goal_witnesses();
        self.policies
            .iter()
            .filter(move |policy| self.only_reports(policy) && !witnesses.contains(policy.name.as_str()))
    }

    fn only_reports(&self, policy: &Policy) -> bool {
        policy.action.is_none() && !self.governance.asks_for_page(&policy.name)
    }

    /// Validates all policies, including the per-target policies that `for_each` generates.
    pub fn check_policies(&self) -> Result<(), GenesisError> {
        let policies = &self.declared_policies();
        let bytes = borsh::object_length(policies).unwrap_or(usize::MAX);
        for (what, got, most) in
            [("policies", policies.len(), MAX_POLICIES), ("bytes of policies", bytes, MAX_POLICIES_BYTES)]
        {
            if got > most {
                return Err(GenesisError::TooMany { what, got, most });
            }
        }
        for index in 0..policies.len() {
            check_policy(self, policies, index)?;
        }
        self.check_rules_for_patterns()?;
        let agents = self.present_targets().map(|(_, target)| target.agent);
        let agents = agents.chain(self.patterns().iter().map(|pattern| pattern.agent));
        let agents = agents.map(|key| quorate_types::Digest::from_bytes(key.to_bytes()));
        self.governance.check(
            self.rules,
            policies,
            self.relays.iter().map(|relay| relay.ed25519).chain(agents),
        )?;
        self.templates().iter().try_for_each(|template| self.check_instances(template))?;
        self.check_patterns()
    }

    /// Checks that the templates that cover a new target would be valid for it.
    pub fn check_fits_templates(&self, target: &Target) -> Result<(), TemplateMisfit> {
        let covers = |template: &&Policy| {
            template.for_each.as_ref().is_some_and(|names| names.target_matcher()(&target.id))
        };
        let covering =
            Vec::from_iter(self.templates().iter().map(|template| &template.policy).filter(covers));
        let exists = |name: &str| match split_instance_name(name) {
            Some((template, _)) => covering.iter().any(|other| other.name == template),
            None => self.policy(name).is_some(),
        };
        let find_target = |id: &TargetId| if *id == target.id { Some(target) } else { self.target(id) };
        let names = self.template_names();
        for template in &covering {
            let misfit =
                |why, lacks_label| TemplateMisfit { policy: template.name.clone(), why, lacks_label };
            let instance = template.instantiate(target, &names).map_err(|why| misfit(why, true))?;
            if let Some(why) = instance_error(&instance, exists, find_target) {
                return Err(misfit(why, false));
            }
        }
        Ok(())
    }

    /// Validates each per-target policy that a policy with `for_each` expands to. Its action must fit its
    /// target's limits, and the policies that it depends on must cover the same target.
    fn check_instances(&self, template: &Template) -> Result<(), GenesisError> {
        let fault =
            |instance| instance_error(instance, |name| self.policy(name).is_some(), |id| self.target(id));
        let mut faults = Vec::new();
        for (instance, target) in self.policies[template.places.clone()].iter().zip(&template.targets) {
            if let Some(why) = fault(instance) {
                faults.push((&self.targets[*target].id, why));
            }
        }
        template.check_no_target_errors(&faults)
    }
}

/// The reason why a template would be invalid for a new target.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("policy {policy} does not fit: {why}")]
pub struct TemplateMisfit {
    pub policy: String,
    why: String,
    /// Whether a placeholder has no value for the target.
    pub lacks_label: bool,
}

/// Returns why a template's instance is invalid. `exists` tells whether there is a policy with some name.
fn instance_error<'a>(
    instance: &Policy,
    exists: impl Fn(&str) -> bool,
    find_target: impl Fn(&TargetId) -> Option<&'a Target>,
) -> Option<String> {
    if let Some(missing) = instance.policy_dependencies().find(|name| !exists(name)) {
        let other = split_instance_name(missing).map_or(missing, |(template, _)| template);
        return Some(format!(
            "it depends on policy {other}, whose `for_each` does not include these targets"
        ));
    }
    let action = instance.action.as_ref()?;
    let kind = &find_target(&action.target)?.kind;
    let too_far = action
        .exceeded_max_step(kind)
        .map(|_| "its step is larger than the target's max_step (the largest change that one plan may make)");
    check_action(action, kind).err().or(too_far).map(str::to_owned)
}

impl PolicyAction {
    /// Returns the target's `max_step` if the action's step exceeds it.
    #[must_use]
    pub fn exceeded_max_step(&self, kind: &TargetKind) -> Option<u32> {
        let (TargetKind::Pool { max_step, .. } | TargetKind::Number { max_step, .. }) = *kind else {
            return None;
        };
        let added = if let ActionKind::AddSlots(slots) = self.change { slots.unsigned_abs() } else { 0 };
        (self.controls.max_step.unwrap_or(0).max(added) > max_step).then_some(max_step)
    }
}

impl ActionKind {
    /// Returns a target kind that this action applies to, with the widest possible limits. A policy with
    /// `for_each` is validated against that kind, so that it is checked even if it currently covers no
    /// targets.
    #[must_use]
    pub fn most_permissive_target_kind(self, fallback: Option<Self>) -> TargetKind {
        match self {
            Self::AddSlots(_) | Self::SetSlots(_) | Self::Scale => {
                TargetKind::Pool { initial: 0, min: 0, max: u32::MAX, max_step: u32::MAX }
            }
            Self::Pause | Self::Resume | Self::ResumeManualPause => {
                TargetKind::Switch { initially_paused: false }
            }
            Self::Retry => TargetKind::Tasks { most: 1, within: PLAN_HISTORY_RETENTION },
            Self::Choose(initial) => {
                let other = if let Some(Self::Choose(other)) = fallback { other } else { initial };
                TargetKind::Choice { initial, values: vec![initial, other] }
            }
            Self::Notify => TargetKind::Notice,
        }
    }
}

/// Validates a policy's `over` setting (the period across which it sums events, or its duration of silence), and the
/// statistic that a policy with an `inactive` condition reads.
pub fn check_event_count_period(policy: &Policy) -> Result<(), &'static str> {
    if matches!(policy.condition, Condition::Inactivity { .. })
        && policy.indicator.statistic != Statistic::Increase
    {
        return Err(
            "`inactive` watches a counter, so the statistic must be `increase`; use `absent` for a gauge",
        );
    }
    let Some(over) = policy.over else { return Ok(()) };
    if let Condition::Absence { after_milli_intervals: 1000 }
    | Condition::Inactivity { after_milli_intervals: 1000 } = policy.condition
    {
        let is_in_range = over > Millis::ZERO && over <= MAX_EVENT_COUNT_PERIOD;
        if !is_in_range {
            return Err("the duration of `absent` or `inactive` must be more than 0 and at most 31 days");
        }
        return Ok(());
    }
    let is_sum = policy.indicator.statistic == Statistic::Increase
        && policy.indicator.combine == SeriesAggregation::Sum;
    if !is_sum || !matches!(policy.condition, Condition::Threshold { .. }) {
        return Err(
            "`over` sums events, so it requires `above` or `below`, the statistic `increase`, and no \
             `combine`",
        );
    }
    if over == Millis::ZERO || over > MAX_EVENT_COUNT_PERIOD {
        return Err("`over` must be more than 0 and at most 31 days");
    }
    if policy.evaluates_plan_effects()
        && policy.action.as_ref().is_some_and(|action| action.verify_within < over)
    {
        return Err("`verify_within` must be at least `over`; otherwise events from before a plan would be \
                 counted when that plan's effect is evaluated");
    }
    Ok(())
}

/// Checks that a policy's name and settings do not conflict with the use of `for_each`, in this policy or in
/// others.
fn check_templates(genesis: &Genesis, policy: &Policy) -> Result<(), &'static str> {
    let is_template = |name: &str| genesis.templates().iter().any(|template| template.policy.name == name);
    if !genesis.templates().is_empty() && split_instance_name(&policy.name).is_some() {
        return Err("a policy name cannot contain `@`, which is reserved for template instances");
    }
    match (&policy.for_each, &policy.condition) {
        (Some(_), Condition::Conservation { .. }) => Err("a conservation check cannot use `for_each`"),
        (None, _) if policy.policy_dependencies().any(is_template) => {
            Err("this policy depends on a policy with `for_each`, which has one instance per target; add \
                 `for_each` to this policy too, so that each target uses its own instance")
        }
        (_, _) => Ok(()),
    }
}

/// Validates the policy at index `index` of `policies`, which are the genesis' current or proposed policies.
fn check_policy(genesis: &Genesis, policies: &[Policy], index: usize) -> Result<(), GenesisError> {
    let policy = &policies[index];
    let is_named = (1..=MAX_POLICY_NAME_BYTES).contains(&policy.name.len());
    if !is_named || policies[..index].iter().any(|other| other.name == policy.name) {
        return Err(GenesisError::PolicyName { name: policy.name.clone() });
    }
    let refused = |why| GenesisError::Policy { name: policy.name.clone(), why };
    check_condition(&policy.condition).map_err(refused)?;
    if let Condition::Failing(failing) = &policy.condition {
        failing.check(&policy.indicator).map_err(refused)?;
    }
    check_capacity(policy).map_err(refused)?;
    check_brake_policies(policies, index).map_err(refused)?;
    check_detection(policy).map_err(refused)?;
    check_rules(genesis.rules, policy).map_err(refused)?;
    check_event_count_period(policy).map_err(refused)?;
    check_templates(genesis, policy).map_err(refused)?;
    check_conservation(policy, &genesis.parameters).map_err(refused)?;
    check_expression(policies, index).map_err(refused)?;
    let is_conservation_check = |policy: &Policy| matches!(policy.condition, Condition::Conservation { .. });
    if !is_conservation_check(policy) && policies[..index].last().is_some_and(is_conservation_check) {
        return Err(refused(
            "conservation checks (which compare a queue's inflow, outflow and size) must come after all \
             other policies",
        ));
    }
    check_fallback(policy).map_err(refused)?;
    if let Some(action) = &policy.action {
        let widest = action
            .change
            .most_permissive_target_kind(action.controls.fallback.map(|fallback| fallback.change));
        let named = genesis.target(&action.target).map(|target| &target.kind);
        let kind = if policy.acts_on_each_target() { Some(&widest) } else { named };
        let kind = kind.ok_or_else(|| GenesisError::UnknownTarget {
            policy: policy.name.clone(),
            target: action.target.clone(),
        })?;
        check_action(action, kind).map_err(refused)?;
        if action.change == ActionKind::Notify && ShortName::new(&policy.name).is_err() {
            return Err(refused("the name of a policy that notifies may contain only a-z A-Z 0-9 . _ - / :"));
        }
        check_approvals(action, &genesis.parameters).map_err(refused)?;
        check_witnesses(policy, action, policies)?;
    }
    Ok(())
}

/// Checks that a policy's expression has a metric query for each series name that it uses, and refers only to
/// policies that are evaluated earlier.
fn check_expression(policies: &[Policy], index: usize) -> Result<(), &'static str> {
    let policy = &policies[index];
    let Condition::Expression { expression, others, .. } = &policy.condition else { return Ok(()) };
    let mut first = None;
    for (_, name) in expression.referenced_policies() {
        let asked = referenced_policy(policies, index, name)?;
        if first.is_none() && asked.name != policy.name {
            first = Some(asked);
        }
    }
    let has_indicators = match first {
        // An expression without series copies the indicator of the first other policy that it refers to.
        Some(first) if expression.names().is_empty() => {
            others.is_empty() && policy.indicator == first.indicator
        }
        Some(_) | None => others.len() + 1 == expression.names().len(),
    };
    if has_indicators {
        Ok(())
    } else {
        Err("an expression needs exactly one indicator (a series selector and a statistic) for each series \
             that it names")
    }
}

/// Looks up a policy that is named in a `found()` call. `asking` is the index of the policy whose expression
/// contains the call.
///
/// # Errors
/// Returns a message if that policy does not exist or the expression may not refer to it.
pub fn referenced_policy<'a>(
    policies: &'a [Policy],
    asking: usize,
    name: &str,
) -> Result<&'a Policy, &'static str> {
    let asked = policies.iter().enumerate().find(|(_, policy)| policy.name == name);
    match asked {
        None => Err("the expression refers to a policy that does not exist"),
        Some((_, policy)) if policy.recommends() => {
            Err("an expression cannot refer to a capacity model or a goal, because those produce a \
                 finding in every window, even when nothing is wrong")
        }
        Some((index, Policy { condition: Condition::Expression { .. }, .. })) if index > asking => {
            Err("an expression cannot refer to an expression that is declared after it; reorder the \
                 policies")
        }
        Some((_, policy)) => Ok(policy),
    }
}

fn check_witnesses(policy: &Policy, action: &PolicyAction, policies: &[Policy]) -> Result<(), GenesisError> {
    let refused = |why| GenesisError::Policy { name: policy.name.clone(), why };
    if action.witnesses.len() > MAX_WITNESSES {
        return Err(refused(
            "a policy may have at most 8 witnesses (other policies that must confirm its symptom)",
        ));
    }
    for (index, name) in action.witnesses.iter().enumerate() {
        let unknown = || GenesisError::UnknownWitness { policy: policy.name.clone(), witness: name.clone() };
        let witness = policies.iter().find(|other| other.name == *name).ok_or_else(unknown)?;
        check_witness(policy, witness).map_err(refused)?;
        if action.witnesses[..index].contains(name) {
            return Err(refused("the same policy is listed twice in `witness`"));
        }
    }
    Ok(())
}

/// Checks that `witness` may be a witness of `policy`, that is, a policy that must also have a finding before
/// `policy` acts.
pub fn check_witness(policy: &Policy, witness: &Policy) -> Result<(), &'static str> {
    if witness.name == policy.name {
        return Err("a policy cannot be its own witness; `witness` must name another policy");
    }
    match witness.condition {
        Condition::Capacity(_) | Condition::Goal(_) | Condition::Brake { .. } => Err(
            "a capacity model or a goal cannot be a witness, because it produces a finding in every window and \
                 so would confirm any symptom",
        ),
        Condition::Threshold { .. }
        | Condition::Absence { .. }
        | Condition::Inactivity { .. }
        | Condition::Conservation { .. }
        | Condition::Detection { .. }
        | Condition::Failing(_)
        | Condition::Expression { .. } => Ok(()),
    }
}

/// Checks that an action requires enough approvals for its risk, and allows enough time for them.
fn check_approvals(action: &PolicyAction, parameters: &Parameters) -> Result<(), &'static str> {
    let Approvals { needed, within, .. } = action.controls.approvals;
    if needed < action.risk.min_approvals() {
        return Err("a medium-risk plan needs at least 1 approval, and a high-risk plan at least 2");
    }
    if !usize::try_from(needed).is_ok_and(|needed| needed <= MAX_OPERATORS) {
        return Err("a plan can require at most 64 approvals, which is the maximum number of operators");
    }
    match (needed, within) {
        (0, _) if action.controls.approvals == Approvals::NONE => Ok(()),
        (0, _) => Err("the approval settings have no effect because 0 approvals are required; remove them"),
        (_, Millis::ZERO) => Err("the time allowed for approvals must be more than 0"),
        (_, _) if action.expiry < within.plus(parameters.activation_limit) => {
            Err("expiry must be at least the time allowed for approvals plus activation_limit, because \
             agents refuse expired plans")
        }
        (_, _) => Ok(()),
    }
}

fn check_condition(condition: &Condition) -> Result<(), &'static str> {
    match condition {
        Condition::Threshold { side: ThresholdSide::Above, enter, leave, .. } if leave > enter => Err(
            "the threshold that ends the symptom must not exceed the one that starts it, for an `above` threshold",
        ),
        Condition::Threshold { side: ThresholdSide::Below, enter, leave, .. } if leave < enter => Err(
            "the threshold that ends the symptom must not be below the one that starts it, for a `below` threshold",
        ),
        Condition::Threshold { enter, leave, .. }
            if [enter, leave]
                .iter()
                .any(|bound| DecimalValue::from_quantity_exact(**bound, "").is_none()) =>
        {
            Err("enter and leave must have at most 18 digits to fit into a plan")
        }
        Condition::Absence { after_milli_intervals } | Condition::Inactivity { after_milli_intervals }
            if *after_milli_intervals < 1000 =>
        {
            Err("the limit for `absent` or `inactive` must be at least one learned interval of the series \
                 (which is encoded as 1000)")
        }
        Condition::Capacity(capacity) if !(1..=1000).contains(&capacity.utilization_milli) => {
            Err("utilization must be more than 0 and at most 1")
        }
        Condition::Capacity(capacity) if capacity.drain == Millis::ZERO => {
            Err("drain must be more than 0, because a queue cannot be emptied instantly")
        }
        Condition::Capacity(capacity)
            if [capacity.drain, capacity.lead, capacity.smooth, capacity.keep].iter().max()
                > Some(&PLAN_HISTORY_RETENTION) =>
        {
            Err("the capacity model's `drain`, `lead`, `smooth` and `keep` must each be at most 1 hour")
        }
        Condition::Threshold { .. }
        | Condition::Absence { .. }
        | Condition::Inactivity { .. }
        | Condition::Conservation { .. }
        | Condition::Capacity(_)
        | Condition::Goal(_)
        | Condition::Brake { .. }
        | Condition::Failing(_)
        | Condition::Detection { .. } => Ok(()),
        Condition::Expression { expression, .. } => expression.check().map_err(|error| error.why),
    }
}

/// Validates the settings of a policy that uses a detector.
pub fn check_detection(policy: &Policy) -> Result<(), &'static str> {
    let Condition::Detection { detection, hold } = &policy.condition else { return Ok(()) };
    if detection.fires_on_single_value() && *hold > Millis::ZERO {
        return Err("this detector fires on a single value, so it cannot have a hold time (`for`)");
    }
    let counts = policy.indicator.statistic == Statistic::Increase;
    match detection.as_ref() {
        DetectorSpec::BurnRate { objective, .. }
            if *objective <= Quantity::ZERO || *objective >= Quantity::ONE =>
        {
            Err("the objective must be a fraction above 0 and below 1, such as 0.999")
        }
        DetectorSpec::BurnRate { .. } if !counts => {
            Err("a burn rate counts errors, so the statistic must be `increase`")
        }
        DetectorSpec::Stall { .. } if !counts => {
            Err("a stall detector counts completions, so the statistic must be `increase`")
        }
        DetectorSpec::Frozen if counts => {
            Err("`frozen` applies to gauges, because a steady counter always has the same increase; use \
                 `stalls_while` for a counter")
        }
        DetectorSpec::Limit { within, .. } if *within == Millis::ZERO || *within > MAX_FORECAST_HORIZON => {
            Err("the forecast period of a limit must be more than 0 and at most 30 days")
        }
        DetectorSpec::Novelty
        | DetectorSpec::Holt
        | DetectorSpec::Range
        | DetectorSpec::LevelShift
        | DetectorSpec::BurnRate { .. }
        | DetectorSpec::Limit { .. }
        | DetectorSpec::Stall { .. }
        | DetectorSpec::Outlier
        | DetectorSpec::Frozen
        | DetectorSpec::Auto
        | DetectorSpec::Tuned { sensitivity: Sensitivity::Low | Sensitivity::High, .. } => Ok(()),
        DetectorSpec::Tuned { sensitivity: Sensitivity::Normal, .. } => {
            Err("normal sensitivity is the default and must be omitted")
        }
    }
}

/// Checks that the cluster's rules support every feature that the policy uses.
fn check_rules(rules: Rules, policy: &Policy) -> Result<(), &'static str> {
    let needs_tunable_detectors = match &policy.condition {
        Condition::Detection { detection, .. } => {
            matches!(**detection, DetectorSpec::Outlier | DetectorSpec::Frozen | DetectorSpec::Tuned { .. })
        }
        Condition::Threshold { .. }
        | Condition::Absence { .. }
        | Condition::Inactivity { .. }
        | Condition::Conservation { .. }
        | Condition::Capacity(_)
        | Condition::Goal(_)
        | Condition::Brake { .. }
        | Condition::Failing(_)
        | Condition::Expression { .. } => false,
    };
    if (policy.for_each.is_some() || policy.over.is_some()) && !rules.policies_have_for_each_and_over() {
        return Err("`for_each` and `over` need rules 2, but this cluster uses rules 1");
    }
    // Release 0.2.0 can decode such a policy, so it must be refused here and not as an unsupported setting.
    if policy.silence_duration().is_some() && !rules.measures_silence_by_duration() {
        return Err(
            "a duration for `absent` or `inactive` needs rules 4: see docs/upgrade.md, or use a multiple of the \
             series' interval",
        );
    }
    if let Some(why) = policy.unsupported_setting(rules) {
        return Err(why);
    }
    if needs_tunable_detectors && !rules.has_tunable_detectors() {
        return Err("`outlier`, `frozen` and `sensitivity` need rules 2, but this cluster uses rules 1");
    }
    Ok(())
}

/// Checks that a capacity model counts arriving jobs, and that its policy has no action other than `scale`.
/// Also checks that a policy with the `scale` action has a capacity model as its condition, because no other
/// condition produces a slot count.
pub fn check_capacity(policy: &Policy) -> Result<(), &'static str> {
    if let Condition::Goal(goal) = &policy.condition {
        goal.check(policy)?;
    }
    let is_model = matches!(policy.condition, Condition::Capacity(_) | Condition::Goal(_));
    if policy.job_series().first() == Some(&JobSeries::Arrivals)
        && policy.indicator.statistic != Statistic::Increase
    {
        return Err("a capacity model or a goal counts arrivals, so the statistic must be `increase`");
    }
    match policy.action.as_ref().map(|action| action.change) {
        Some(ActionKind::Scale) if !is_model => {
            Err("the `scale` action needs a goal or a capacity model as the policy's condition")
        }
        Some(ActionKind::Scale) | None => Ok(()),
        Some(_) if is_model => Err("the only action allowed with a capacity model or a goal is `scale`"),
        Some(_) => Ok(()),
    }
}

/// Validates the metric query, sources, tolerance and period of a conservation check, which verifies that
/// inflow minus outflow equals the change in stock.
fn check_conservation(policy: &Policy, parameters: &Parameters) -> Result<(), &'static str> {
    let Condition::Conservation { outflow, stock, tolerance, over } = &policy.condition else {
        return Ok(());
    };
    let Indicator { selector: inflow, statistic, combine } = &policy.indicator;
    if *statistic != Statistic::Increase || *combine != SeriesAggregation::Sum {
        return Err(
            "a conservation check must read its inflow with the statistic `increase`, summed over all \
             matching series",
        );
    }
    if inflow.source.is_none() || [outflow, stock].iter().any(|part| part.source != inflow.source) {
        return Err("all series of a conservation check must name the same source");
    }
    if policy.action.is_some() {
        return Err(
            "a conservation check cannot have an action, because it does not identify the cause of a \
             mismatch",
        );
    }
    if *tolerance < Quantity::ZERO {
        return Err("tolerance must not be below zero");
    }
    let longest = parameters.window.times(MAX_CONSERVATION_WINDOWS);
    if *over < parameters.window || *over > longest {
        return Err("`over` must be a duration of 1 to 512 windows");
    }
    Ok(())
}

fn check_controls(controls: &PolicyControls, kind: &TargetKind) -> Result<(), &'static str> {
    let PolicyControls { max_step, plans_per_hour, changing_milli, up, down, .. } = controls;
    let has_no_numeric_limits =
        max_step.is_none() && *up == DirectionLimits::OPEN && *down == DirectionLimits::OPEN;
    if changing_milli.is_some_and(|share| !(1..=1000).contains(&share)) {
        return Err("changing_at_once must be more than 0 and at most 1");
    }
    if *plans_per_hour == Some(0) || up.slots_per_hour == Some(0) || down.slots_per_hour == Some(0) {
        return Err("an hourly limit must be at least 1; omit it for no limit, or pause the policy");
    }
    if up.after_reversal > PLAN_HISTORY_RETENTION || down.after_reversal > PLAN_HISTORY_RETENTION {
        return Err("the wait after a change in the opposite direction must be at most 1 hour");
    }
    match kind {
        TargetKind::Pool { max_step: largest, .. } | TargetKind::Number { max_step: largest, .. }
            if up.dead_band.max(down.dead_band) > max_step.unwrap_or(*largest) =>
        {
            Err("dead_band must be at most the largest allowed step; otherwise every allowed change would \
                 be ignored as too small")
        }
        TargetKind::Pool { .. } | TargetKind::Number { .. } if controls.max_step == Some(0) => {
            Err("the policy's max_step must be at least 1; to block all changes, pause both directions (up \
                 and down) instead")
        }
        TargetKind::Pool { .. } | TargetKind::Number { .. } => Ok(()),
        TargetKind::Switch { .. }
        | TargetKind::Tasks { .. }
        | TargetKind::Choice { .. }
        | TargetKind::Notice
        | TargetKind::Removed
            if has_no_numeric_limits =>
        {
            Ok(())
        }
        TargetKind::Switch { .. }
        | TargetKind::Tasks { .. }
        | TargetKind::Choice { .. }
        | TargetKind::Notice
        | TargetKind::Removed => Err("max_step, up and down apply only to pool and number targets"),
    }
}

/// Validates a policy's fallback, the action that it takes when its input is missing. The fallback must set
/// an absolute state. It cannot be combined with an `absent` or `inactive` condition, which already acts on
/// missing input.
pub fn check_fallback(policy: &Policy) -> Result<(), &'static str> {
    let Some(fallback) = policy.action.as_ref().and_then(|action| action.controls.fallback) else {
        return Ok(());
    };
    if fallback.after == Millis::ZERO {
        return Err("a fallback's `after` must be more than 0");
    }
    match (&policy.condition, fallback.change) {
        (Condition::Absence { .. } | Condition::Inactivity { .. }, _) => {
            Err("a policy with `absent` or `inactive` cannot have a fallback, because it already acts on \
                 missing input")
        }
        (_, ActionKind::SetSlots(_) | ActionKind::Pause | ActionKind::Resume | ActionKind::Choose(_)) => {
            Ok(())
        }
        (
            _,
            ActionKind::AddSlots(_)
            | ActionKind::Retry
            | ActionKind::Scale
            | ActionKind::Notify
            | ActionKind::ResumeManualPause,
        ) => Err("a fallback must set an absolute state: use set_slots, set, choose, pause or resume"),
    }
}

fn check_action(action: &PolicyAction, kind: &TargetKind) -> Result<(), &'static str> {
    if action.cooldown > PLAN_HISTORY_RETENTION {
        return Err("cooldown must be at most 1 hour");
    }
    if !(Millis::new(1)..=MAX_PLAN_LIFETIME).contains(&action.expiry) {
        return Err("expiry must be more than 0 and at most 24 hours");
    }
    if action.verify_within == Millis::ZERO {
        return Err("verify_within must be more than 0");
    }
    if action.controls.if_worse == IfWorse::Resume && action.change != ActionKind::Pause {
        return Err("`if_worse = \"resume\"` is only for policies that pause");
    }
    check_controls(&action.controls, kind)?;
    if let Some(fallback) = action.controls.fallback {
        check_action_fits_target(fallback.change, action.on_stale, kind)?;
    }
    check_action_fits_target(action.change, action.on_stale, kind)
}

fn check_action_fits_target(
    change: ActionKind,
    on_stale: OnStale,
    kind: &TargetKind,
) -> Result<(), &'static str> {
    match (change, kind) {
        (ActionKind::AddSlots(0), TargetKind::Pool { .. } | TargetKind::Number { .. }) => {
            Err("the action adds 0, which changes nothing; use a non-zero amount")
        }
        (
            ActionKind::SetSlots(value),
            TargetKind::Pool { min, max, .. } | TargetKind::Number { min, max, .. },
        ) if !(*min..=*max).contains(&value) => {
            Err("the value that the policy sets is outside the target's min and max")
        }
        (ActionKind::Choose(choice), TargetKind::Choice { values, .. }) if !values.contains(&choice) => {
            Err("the policy's choice is not one of the target's values")
        }
        (ActionKind::Retry | ActionKind::Notify, TargetKind::Tasks { .. } | TargetKind::Notice)
            if on_stale == OnStale::Rollback =>
        {
            Err("a retry or a notification cannot be rolled back, so `on_stale` must be `hold`")
        }
        (
            ActionKind::AddSlots(_) | ActionKind::SetSlots(_),
            TargetKind::Pool { .. } | TargetKind::Number { .. },
        )
        | (ActionKind::Scale, TargetKind::Pool { .. })
        | (
            ActionKind::Pause | ActionKind::Resume | ActionKind::ResumeManualPause,
            TargetKind::Switch { .. },
        )
        | (ActionKind::Retry, TargetKind::Tasks { .. })
        | (ActionKind::Choose(_), TargetKind::Choice { .. })
        | (ActionKind::Notify, TargetKind::Notice) => Ok(()),
        (ActionKind::AddSlots(_) | ActionKind::SetSlots(_), _) => {
            Err("an action that adds to or sets a value needs a pool or number target")
        }
        (ActionKind::Scale, _) => Err("only a pool target can be scaled"),
        (ActionKind::Pause | ActionKind::Resume | ActionKind::ResumeManualPause, _) => {
            Err("only a switch target can be paused or resumed")
        }
        (ActionKind::Retry, _) => Err("only a target of kind `tasks` can be retried"),
        (ActionKind::Choose(_), _) => Err("`choose` requires a target of kind `choice`"),
        (ActionKind::Notify, _) => Err("`notify` requires a target of kind `notice`"),
    }
}
