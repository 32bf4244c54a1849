//! The policy file, in which operators define timing parameters, targets and policies. It contains no
//! addresses and no secrets.
//!
//! Target owners and agents' public keys can be set in the file or supplied when the cluster is created.
//! Invariant: a [`PolicyFile`] is valid input for the planner, except that owners and agent keys may be
//! missing.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::Path,
};
use toml::Spanned;

use self::action::{KnownTargets, check_then_clause};
pub use self::advice::warnings_under_rules;
use self::expression::ParsedCondition;
use self::pattern::FilePattern;
pub use self::proposal::{DiscoveredState, DiscoveryProposal, EngineListing};
use self::target::FileTarget;
use self::text::{CycleText, ForEachText, PolicyFileText, PolicyText, RelayText, SeriesText, WhenText};
pub(crate) use self::{calendar::DAY_NAMES, each::ROW_KEYS};
use crate::values::{Decimal, SilenceLimit};
pub use quorate_documents::pattern::MetricLabel;
use quorate_documents::{
    genesis::{
        Genesis, GenesisError, Parameters, check_capacity, check_detection, check_event_count_period,
        check_fallback, format_truncated_names,
    },
    governance::Governance,
    pattern::{Pattern, display_name},
    pattern::{resolve_protected_names, resolve_target_name},
    plan::DecimalValue,
    policy::{Condition, ForEach, IfWorse, Indicator, Policy, Selector, ThresholdSide},
    rules::Rules,
};
use quorate_plan::{WitnessError, check_witness_independence};
use quorate_runtime::config_file::{ConfigError, ConfigText, DurationText};
use quorate_types::{Millis, PublicKey, SecretKey, ShortName, TargetId};

/// The maximum length of a metric name. It equals OpenTelemetry's limit for instrument names.
const MAX_METRIC_NAME_BYTES: usize = 255;

/// The maximum number of targets in a file. It is five times the number that `for_each` can cover.
const MAX_FILE_TARGETS: usize = 5 * quorate_documents::genesis::MAX_INSTANCES;

/// A validated policy file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyFile {
    /// The rules that the file specifies, if any.
    rules: Option<Rules>,
    /// The genesis of the file, with placeholders for missing owners and keys. It uses the newest rules if
    /// the file specifies none.
    outline: Box<Genesis>,
    mentions: MentionedTables,
    /// The timing parameters as rules version 1 interprets them. That version has different defaults for
    /// omitted keys.
    rules_1_parameters: Box<Parameters>,
    targets: Vec<FileTarget>,
    patterns: Vec<FilePattern>,
    /// The policies that keep added capacity only because rules 4 make that the default.
    keep_by_default: BTreeSet<String>,
}

/// Which optional tables a file has. A running cluster keeps its settings for the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MentionedTables {
    cycle: bool,
    sources: bool,
    relays: bool,
}

/// The reason why a target cannot be included in a genesis.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IncompleteTarget {
    #[error("target {} has no agent: its key is missing or was replaced; set `agent` in the policy file to the current public key", display_name(.0))]
    Agent(TargetId),
    #[error("target {} has no owner: set `owner` to the name of one of the root's owners", display_name(.0))]
    Owner(TargetId),
}

/// Default values for the settings that a policy file omits. They never override the file.
#[derive(Clone, Debug, Default)]
pub struct GenesisDefaults {
    /// The agent key for each of [`PolicyFile::targets_without_agent`].
    pub agents: BTreeMap<TargetId, PublicKey>,
    /// The owner of the targets that specify none.
    pub owner: Option<String>,
    /// The rules version to use if the policy file specifies none. Use version 1 when reading the genesis of
    /// an existing cluster.
    pub rules: Rules,
}

impl PolicyFile {
    /// Reads and validates a policy file.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let file = path.display().to_string();
        let text = quorate_runtime::text_file::read(path)
            .map_err(|error| ConfigError::for_whole_file(&file, format!("cannot be read: {error}")))?;
        Self::parse(&file, &text)
    }

    /// Parses and validates the text of a policy file. `file` is the name to show in errors.
    pub fn parse(file: &str, text: &str) -> Result<Self, ConfigError> {
        let source = ConfigText { file, text };
        check_target_count(file, Self::count_target_tables(text))?;
        let parsed = source.parse::<PolicyFileText>()?;
        // Check the count first, because some checks compare every policy with every other.
        let count = parsed.policy.len() + parsed.conservation.len();
        if count > quorate_documents::genesis::MAX_POLICIES {
            let most = quorate_documents::genesis::MAX_POLICIES;
            let message = format!(
                "the file has {count} policies, but at most {most} are allowed; use `for_each` to apply one policy to many targets"
            );
            return Err(ConfigError::for_whole_file(file, message));
        }
        check_target_count(file, parsed.target.iter().map(|table| table.get_ref().target_count()).sum())?;
        parsed.into_policy_file(source)
    }

    /// Counts the `[[target]]` tables without parsing the text, which takes seconds for a huge file.
    #[doc(hidden)]
    #[must_use]
    pub fn count_target_tables(text: &str) -> usize {
        text.lines().filter(|line| line.trim_start().starts_with("[[target]]")).count()
    }

    /// Returns the timing parameters and limits of the control cycle.
    #[must_use]
    pub const fn parameters(&self) -> &Parameters {
        &self.outline.parameters
    }

    /// Returns the policies and template instances in the order in which they are tried.
    #[must_use]
    pub fn policies(&self) -> &[Policy] {
        &self.outline.policies
    }

    /// Returns the file's genesis, for inspection only. Its owners and agent keys are placeholders.
    #[doc(hidden)]
    pub const fn placeholder_genesis(&self) -> &Genesis {
        &self.outline
    }

    /// Returns the target IDs in sorted order.
    pub fn targets(&self) -> impl Iterator<Item = &TargetId> {
        self.targets.iter().map(|target| &target.id)
    }

    /// Returns each target that has a `seen` key, with the selectors in that key. They select the series that
    /// report the target's actual state.
    pub fn state_series_selectors(&self) -> impl Iterator<Item = (&TargetId, &[Selector])> {
        let targets = self.targets.iter().filter(|target| !target.seen.is_empty());
        targets.map(|target| (&target.id, target.seen.as_slice()))
    }

    /// Returns the targets that have no agent key in the file, and a name that stands for each such pattern.
    pub fn targets_without_agent(&self) -> impl Iterator<Item = &TargetId> {
        let patterns = self.patterns.iter().filter(|pattern| pattern.agent.is_none());
        let targets = self.targets.iter().filter(|target| target.agent.is_none());
        targets.map(|target| &target.id).chain(patterns.map(|pattern| &pattern.stand_in))
    }

    /// Returns advisory notes about the file for the operator. They are not errors.
    #[must_use]
    pub fn advisory_notes(&self) -> Vec<String> {
        let mut tables: BTreeMap<usize, Vec<&TargetId>> = BTreeMap::new();
        for target in self.targets.iter().filter(|target| target.agent.is_none()) {
            tables.entry(target.table).or_default().push(&target.id);
        }
        let agents = tables.into_values().collect::<BTreeSet<_>>().into_iter().map(|ids| {
            let (targets, have) = if ids.len() == 1 { ("target", "has") } else { ("targets", "have") };
            format!(
                "{targets} {} {have} no agent key in this file; `quorate init` and `quorate dev` \
                 generate one",
                format_truncated_names(ids)
            )
        });
        agents.chain(self.policy_notes()).chain(governance::unmatched_pattern_notes(&self.outline)).collect()
    }

    /// Returns advisory notes about the policies, such as which policies only raise findings and never act,
    /// and which are in shadow mode and why.
    pub fn policy_notes(&self) -> impl Iterator<Item = String> {
        let declared = self.outline.declared_policies();
        let witnesses = declared
            .iter()
            .filter_map(|policy| policy.action.as_ref())
            .flat_map(|action| action.witnesses.clone())
            .chain(self.outline.page_inputs(&declared).into_iter().map(str::to_owned));
        let needs_no_action =
            BTreeSet::from_iter(witnesses.chain(self.outline.governance.pages.iter().cloned()));
        let risks_of = |policy| [advice::cron_job_note(policy), advice::false_reading_note(policy)];
        let risks = Vec::from_iter(declared.iter().flat_map(risks_of).flatten());
        let notes = self.outline.declarations().filter_map(move |(policy, indices)| match &policy.action {
            None if matches!(policy.condition, Condition::Conservation { .. }) => None,
            None if needs_no_action.contains(&policy.name) => None,
            Some(_) if matches!(policy.condition, Condition::Brake { .. }) => None,
            None => Some(format!("policy {} has no action: it only raises findings", policy.name)),
            Some(action) => match self.check_required_witnesses(indices) {
                Ok(()) => advice::policy_action_note(policy, action, &self.outline, &declared),
                Err(why) => Some(format!(
                    "policy {} has medium or high risk and stays in shadow mode: {why}",
                    policy.name
                )),
            },
        });
        notes.chain(risks)
    }

    /// Returns a warning for each policy that works against another one or against the setting `ha_labels`, for each
    /// goal whose series may cover different jobs, and for each calendar that rarely means what it says.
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

    /// Builds the genesis. `completion` supplies the owners and agent keys that the file omits.
    ///
    /// # Errors
    /// Returns [`IncompleteTarget`] for the first target that has no owner or no agent key.
    pub fn genesis(&self, completion: &GenesisDefaults) -> Result<Genesis, IncompleteTarget> {
        let complete = |id: &TargetId, owner: &Option<String>, agent: Option<PublicKey>| {
            let agent = agent.or_else(|| completion.agents.get(id).copied());
            let owner = owner.clone().or_else(|| completion.owner.clone());
            let owner = owner.ok_or_else(|| IncompleteTarget::Owner(id.clone()))?;
            Ok((owner, agent.ok_or_else(|| IncompleteTarget::Agent(id.clone()))?))
        };
        let targets = self.targets.iter().map(|target| {
            complete(&target.id, &target.owner, target.agent)
                .map(|(owner, agent)| target.to_target(owner, agent))
        });
        let patterns = self.patterns.iter().map(|pattern| {
            let (owner, agent) = complete(&pattern.stand_in, &pattern.owner, pattern.agent)?;
            Ok(Pattern { owner, agent, ..pattern.outline.clone() })
        });
        let rules = self.rules.unwrap_or(completion.rules);
        let genesis = Genesis {
            rules,
            parameters: if rules.has_fixed_default_grace() {
                *self.parameters()
            } else {
                *self.rules_1_parameters
            },
            targets: targets.collect::<Result<_, _>>()?,
            governance: Governance {
                patterns: patterns.collect::<Result<_, _>>()?,
                ..self.outline.governance.clone()
            },
            ..Genesis::clone(&self.outline)
        };
        Ok(if rules.keeps_added_capacity() { genesis } else { self.with_earlier_defaults(genesis) })
    }

    /// Gives the policies the default of `if_worse` that rules 1 to 3 have.
    fn with_earlier_defaults(&self, genesis: Genesis) -> Genesis {
        let mut policies = genesis.declared_policies();
        let defaulted = policies.iter_mut().filter(|policy| self.keep_by_default.contains(&policy.name));
        for action in defaulted.filter_map(|policy| policy.action.as_mut()) {
            action.controls.if_worse = IfWorse::Rollback;
        }
        genesis.with_policies(&policies).expect("`if_worse` does not change the set of instances")
    }
}

impl PolicyFileText {
    const fn mentioned_tables(&self) -> MentionedTables {
        MentionedTables {
            cycle: self.cycle.is_some(),
            sources: self.source.is_some(),
            relays: self.relay.is_some(),
        }
    }

    fn into_policy_file(self, source: ConfigText<'_>) -> Result<PolicyFile, ConfigError> {
        let rules = self.cycle.as_ref().and_then(|cycle| cycle.get_ref().rules.clone());
        let rules = rules.map(|number| check_rules(&number, source)).transpose()?;
        let times = |rules| check_cycle(self.cycle.as_ref(), rules, source);
        let (parameters, rules_1_parameters) =
            (times(rules.unwrap_or(Rules::NEWEST))?, Box::new(times(Rules::OLDEST)?));
        let (mut governance, locations) = governance::check_governance(&self, source)?;
        let mentions = self.mentioned_tables();
        let patterns = pattern::check_patterns(self.pattern, source)?;
        governance.patterns = patterns.iter().map(|pattern| pattern.outline.clone()).collect();
        let targets = each::check_targets(self.target, source)?;
        let sources = trust::check_sources(self.source.unwrap_or_default(), source)?;
        let mut names = BTreeMap::new();
        let mut witnesses = Vec::new();
        let mut keep_by_default = BTreeSet::new();
        let known = KnownTargets { rows: &targets, patterns: &governance.patterns };
        let (mut policies, mut step_offsets) = (Vec::new(), Vec::new());
        for policy in self.policy {
            let whole = policy.span();
            let policy = policy.into_inner();
            let name = policy.name.clone();
            if names.insert(name.get_ref().clone(), name.span()).is_some() {
                let message = format!("policy {} appears twice", name.get_ref());
                return Err(source.error(name.span(), message));
            }
            let witness = policy.then.as_ref().and_then(|then| then.get_ref().witness.as_ref());
            witnesses.extend(witness.map(|witness| (policies.len(), witness.span())));
            let is_default = policy.then.as_ref().is_some_and(|then| then.get_ref().if_worse.is_none());
            let (mut policy, steps) = policy.into_policy(whole, known, &parameters, source)?;
            if is_default
                && rules.unwrap_or(Rules::NEWEST).keeps_added_capacity()
                && known.keep_added_capacity(&mut policy)
            {
                keep_by_default.insert(policy.name.clone());
            }
            let brakes = policy.brake_policies();
            policies.push(policy);
            step_offsets.push(steps);
            policies.extend(brakes);
            step_offsets.resize(policies.len(), Vec::new());
        }
        for conservation in self.conservation {
            let conservation = conservation.into_inner();
            let name = conservation.name.clone();
            if names.insert(name.get_ref().clone(), name.span()).is_some() {
                let message = format!("{} is already the name of a policy or another check", name.get_ref());
                return Err(source.error(name.span(), message));
            }
            policies.push(conservation.into_policy(&parameters, source)?);
        }
        expression::resolve_policy_references(&mut policies, &step_offsets, source)?;
        for (policy, written) in witnesses {
            trust::check_witnesses(&policies[policy], &written, &policies, source)?;
        }
        let any_key = placeholder_key();
        let completed = targets.iter().map(|target| target.to_target("owner".to_owned(), any_key)).collect();
        let relays = trust::sorted_relays(self.relay.as_deref().unwrap_or_default());
        let locate =
            |error: GenesisError| match locate_error(&error, &names, self.relay.as_deref(), &locations) {
                Some(span) => source.error(span, error.to_string()),
                None => ConfigError::for_whole_file(source.file, error.to_string()),
            };
        let plain = Genesis::new(rules.unwrap_or(Rules::NEWEST), parameters, completed, sources);
        let outline =
            Box::new(Genesis { relays, governance, ..plain }.with_policies(&policies).map_err(locate)?);
        outline.check().map_err(locate)?;
        Ok(PolicyFile { rules, outline, mentions, rules_1_parameters, targets, patterns, keep_by_default })
    }
}

/// Returns a key for targets and patterns that are only validated. No limit depends on it.
fn placeholder_key() -> PublicKey {
    SecretKey::from_seed(&[0; 32]).public()
}

fn check_rules(number: &Spanned<u32>, source: ConfigText<'_>) -> Result<Rules, ConfigError> {
    let unknown = || {
        let newest = Rules::NEWEST.number();
        let message =
            format!("this version of quorate supports rules 1 to {newest}; omit `rules` to use the newest");
        source.error(number.span(), message)
    };
    Rules::from_number(*number.get_ref()).ok_or_else(unknown)
}

fn check_cycle(
    text: Option<&Spanned<CycleText>>,
    rules: Rules,
    source: ConfigText<'_>,
) -> Result<Parameters, ConfigError> {
    let Some(text) = text else {
        return Ok(Parameters::defaults_for_rules(rules, DEFAULT_WINDOW));
    };
    let span = text.span();
    let text = text.get_ref();
    let defaults =
        Parameters::defaults_for_rules(rules, text.window.map_or(DEFAULT_WINDOW, |window| window.0));
    let or = |given: Option<DurationText>, default| given.map_or(default, |given| given.0);
    let parameters = Parameters {
        window: defaults.window,
        grace: or(text.grace, defaults.grace),
        settle: or(text.settle, defaults.settle),
        deadline: or(text.deadline, defaults.deadline),
        activation_limit: or(text.activation_limit, defaults.activation_limit),
        head_slot: or(text.head_slot, defaults.head_slot),
        stale_after: or(text.stale_after, defaults.stale_after),
        longest_hold: or(text.longest_hold, defaults.longest_hold),
        series_limit: text.series_limit.unwrap_or(defaults.series_limit),
        checkpoint_interval: text.checkpoint_interval.unwrap_or(defaults.checkpoint_interval),
        changing_milli: match &text.changing_at_once {
            Some(share) => check_fraction("changing_at_once", share, source)?,
            None => defaults.changing_milli,
        },
    };
    match parameters.check() {
        Err(error) => Err(source.error(span, error.to_string())),
        Ok(()) => Ok(parameters),
    }
}

/// The default window length. Ten seconds is long enough for several metric exports from an engine that
/// exports frequently. It is a sixth of the OpenTelemetry SDKs' default export interval.
const DEFAULT_WINDOW: Millis = Millis::from_secs(10);

/// Parses a flag that must be `true` or omitted. If it is set, returns `meaning` with the flag's location.
fn parse_true_flag<T>(
    flag: Option<&Spanned<bool>>,
    meaning: T,
    source: ConfigText<'_>,
) -> Result<Option<(T, Range<usize>)>, ConfigError> {
    match flag {
        Some(flag) if *flag.get_ref() => Ok(Some((meaning, flag.span()))),
        Some(flag) => {
            Err(source
                .error(flag.span(), "this key can only be true; omit it instead of setting it to false"))
        }
        None => Ok(None),
    }
}

impl PolicyText {
    /// Validates the policy and returns it with the file offset of each step of its expression. `whole` is
    /// the location of the policy's table.
    fn into_policy(
        mut self,
        whole: Range<usize>,
        targets: KnownTargets<'_>,
        parameters: &Parameters,
        source: ConfigText<'_>,
    ) -> Result<(Policy, Vec<usize>), ConfigError> {
        check_policy_name(&self.name, source)?;
        let (name, then) = (self.name.clone(), self.then.take());
        let for_each = self.for_each.take().map(|text| check_for_each(text, source)).transpose()?;
        let over = self.when.get_ref().period();
        if let Some(brake) = self.when.get_ref().goal.as_ref().and_then(|goal| goal.get_ref().brake.as_ref())
        {
            scaling::check_brake(brake, targets.rows, source)?;
        }
        let ParsedCondition { indicator, condition, offsets } = self.check_condition(whole, source)?;
        let mut policy =
            Policy { name: name.get_ref().clone(), indicator, condition, action: None, for_each, over };
        policy.action =
            then.map(|then| check_then_clause(then, &policy, targets, parameters, source)).transpose()?;
        check_capacity(&policy)
            .and_then(|()| check_detection(&policy))
            .and_then(|()| check_fallback(&policy))
            .and_then(|()| check_event_count_period(&policy))
            .map_err(|why| source.error(name.span(), why))?;
        Ok((policy, offsets))
    }

    /// Validates the policy's input and condition: either one series with a condition on it, or an expression
    /// over named inputs.
    fn check_condition(
        self,
        whole: Range<usize>,
        source: ConfigText<'_>,
    ) -> Result<ParsedCondition, ConfigError> {
        let when = self.when.get_ref();
        if let Some(schedule) =
            governance::check_schedule(when.during.as_ref(), when.outside.as_ref(), source)?
        {
            let has_series = self.series.is_some()
                || self.statistic.is_some()
                || self.combine.is_some()
                || !self.inputs.is_empty();
            let has_timing = when.hold.is_some() || when.over.is_some() || when.sensitivity.is_some();
            if has_series
                || has_timing
                || when.expr.is_some()
                || when.has_non_detector_condition()
                || when.has_detector()
            {
                let message = format!(
                    "a calendar as a condition takes no series and no other keys; to limit when this policy acts, move `{}` to `then`",
                    schedule.keyword()
                );
                return Err(source.error(self.when.span(), message));
            }
            let (indicator, condition) = schedule.to_condition();
            return Ok(ParsedCondition { indicator, condition, offsets: Vec::new() });
        }
        let Some(expression) = &when.expr else { return self.check_series_condition(whole, source) };
        if when.has_non_detector_condition() || when.has_detector() {
            let message = "`expr` can only be combined with `for`";
            return Err(source.error(expression.span(), message));
        }
        if self.series.is_some() || self.statistic.is_some() || self.combine.is_some() {
            let message = "an expression reads the series under [policy.inputs]; remove `series`, `statistic` \
                 and `combine`";
            return Err(source.error(whole, message));
        }
        let hold = when.hold.as_ref().map_or(Millis::ZERO, |hold| hold.get_ref().0);
        expression::check_expression(expression, self.inputs, hold, source)
    }

    /// Validates a condition that is neither a calendar nor an expression.
    fn check_series_condition(
        self,
        whole: Range<usize>,
        source: ConfigText<'_>,
    ) -> Result<ParsedCondition, ConfigError> {
        if let Some(name) = self.inputs.keys().next() {
            let message = "`inputs` can only be used with an expression: `when = { expr = \"...\" }`";
            return Err(source.error(name.span(), message));
        }
        let mut when = self.when;
        if let Some(failing) = when.get_mut().failing.take() {
            let has_series = self.series.is_some() || self.statistic.is_some() || self.combine.is_some();
            return failing::check_failing(failing, when.get_ref(), has_series, source);
        }
        if let Some(goal) = when.get_mut().goal.take_if(|_| self.series.is_none()) {
            if self.statistic.is_some() || self.combine.is_some() {
                return Err(source.error(whole, "a goal without `series` takes no `statistic` or `combine`"));
            }
            let goal = Box::new(scaling::check_goal(goal, when.get_ref(), false, source)?);
            let indicator = goal.backlog.clone();
            return Ok(ParsedCondition { indicator, condition: Condition::Goal(goal), offsets: Vec::new() });
        }
        let missing = |key| source.error(whole.clone(), format!("missing field `{key}`"));
        let indicator = Indicator {
            selector: check_series(self.series.ok_or_else(|| missing("series"))?, source)?,
            statistic: self.statistic.ok_or_else(|| missing("statistic"))?,
            combine: self.combine.unwrap_or_default(),
        };
        Ok(ParsedCondition { indicator, condition: check_when_clause(when, source)?, offsets: Vec::new() })
    }
}

/// Returns the place in the file to which an error refers. `names` has the places of the policies' names.
fn locate_error(
    error: &GenesisError,
    names: &BTreeMap<String, Range<usize>>,
    relays: Option<&[RelayText]>,
    locations: &governance::NameLocations,
) -> Option<Range<usize>> {
    if let GenesisError::Instances { name, .. } = error {
        names.get(name).cloned()
    } else if let GenesisError::Relay { name, .. } = error {
        relays?.iter().map(|relay| &relay.name).rfind(|written| name == written.get_ref()).map(Spanned::span)
    } else if let GenesisError::Governance(error) = error {
        locations.find(error)
    } else {
        None
    }
}

fn check_for_each(text: Spanned<ForEachText>, source: ConfigText<'_>) -> Result<Box<ForEach>, ConfigError> {
    let (span, ForEachText { target, except }) = (text.span(), text.into_inner());
    let for_each = ForEach { target: resolve_target_name(&target), except: resolve_names(&except) };
    for_each.check().map_err(|why| source.error(span, why))?;
    Ok(Box::new(for_each))
}

/// Returns the names that are signed, for exceptions or freezes that may spell them as the engine does.
fn resolve_names<'a>(names: impl IntoIterator<Item = &'a String>) -> BTreeSet<String> {
    names.into_iter().map(|name| resolve_protected_names(name)).collect()
}

fn check_policy_name(name: &Spanned<String>, source: ConfigText<'_>) -> Result<(), ConfigError> {
    if ShortName::new(name.get_ref()).is_err() {
        let message = "a policy name must have 1 to 64 characters of a-z A-Z 0-9 . _ - / :";
        return Err(source.error(name.span(), message));
    }
    Ok(())
}

fn check_series(series: SeriesText, source: ConfigText<'_>) -> Result<Selector, ConfigError> {
    if !(1..=MAX_METRIC_NAME_BYTES).contains(&series.name.get_ref().len()) {
        return Err(source.error(series.name.span(), "a metric name must have 1 to 255 bytes"));
    }
    let attributes = series.attributes.into_iter().map(|(name, value)| (name, value.0)).collect();
    Ok(Selector { source: series.source, name: series.name.into_inner(), attributes })
}

/// Validates a fraction from 0.001 to 1 and returns it in thousandths.
fn check_fraction(key: &str, share: &Spanned<Decimal>, source: ConfigText<'_>) -> Result<u32, ConfigError> {
    to_thousandths(share.get_ref()).filter(|milli| (1..=1000).contains(milli)).ok_or_else(|| {
        let message =
            format!("`{key}` must be a fraction from 0.001 to 1, with at most three decimal places");
        source.error(share.span(), message)
    })
}

fn to_thousandths(number: &Decimal) -> Option<u32> {
    number.0.times(1000).to_i64().and_then(|milli| u32::try_from(milli).ok())
}

fn check_when_clause(when: Spanned<WhenText>, source: ConfigText<'_>) -> Result<Condition, ConfigError> {
    let whole = when.span();
    let mut text = when.into_inner();
    if let Some(goal) = text.goal.take() {
        return Ok(Condition::Goal(Box::new(scaling::check_goal(goal, &text, true, source)?)));
    }
    if let Some(condition) = text.take_detector_condition(whole.clone(), source)? {
        return Ok(condition);
    }
    if let (Some(_), Some(inactive)) = (&text.absent, &text.inactive) {
        return Err(source.error(
            inactive.span(),
            "`inactive` already covers `absent`, because it also fires when samples stop: use only one of \
             them",
        ));
    }
    let key = if text.inactive.is_some() { "inactive" } else { "absent" };
    let silence = text.absent.as_ref().or(text.inactive.as_ref());
    let (side, enter) = match (text.above, text.below, silence, text.capacity) {
        (Some(enter), None, None, None) => (ThresholdSide::Above, enter.0),
        (None, Some(enter), None, None) => (ThresholdSide::Below, enter.0),
        (None, None, None, Some(capacity)) if text.until.is_none() && text.hold.is_none() => {
            return scaling::check_capacity_model(capacity.into_inner(), source);
        }
        (None, None, None, Some(capacity)) => {
            let message = "a capacity model is evaluated in every window; remove `until` and `for`";
            return Err(source.error(capacity.span(), message));
        }
        (None, None, Some(absent), None) => {
            check_no_timing_keys(key, text.until.as_ref(), text.hold.as_ref(), source)?;
            if text.over.is_some() {
                let message =
                    format!("`{key}` takes no `over`; for a fixed duration, write `{key} = \"5m\"`");
                return Err(source.error(absent.span(), message));
            }
            let after_milli_intervals = check_silence_limit(key, absent, source)?;
            return Ok(match text.inactive {
                Some(_) => Condition::Inactivity { after_milli_intervals },
                None => Condition::Absence { after_milli_intervals },
            });
        }
        (_, _, _, _) => {
            let message = "a condition needs exactly one of `above`, `below`, `absent`, `inactive`, `failing`, `goal`, `capacity`, \
                 `unusual`, `burns`, `reaches`, `stalls_while`, `expr`, `during` and `outside`";
            return Err(source.error(whole, message));
        }
    };
    let Some(until) = &text.until else {
        let message = "`until` is missing: set it to the value at which the symptom ends";
        return Err(source.error(whole, message));
    };
    let leave = until.get_ref().0;
    let apart = match side {
        ThresholdSide::Above => leave < enter,
        ThresholdSide::Below => leave > enter,
    };
    if !apart {
        let message =
            "`until` must be on the healthy side of the threshold: less than `above`, or more than `below`";
        return Err(source.error(until.span(), message));
    }
    if [enter, leave].iter().any(|bound| DecimalValue::from_quantity_exact(*bound, "").is_none()) {
        return Err(
            source.error(whole, "a threshold has more than 18 digits, the most that a plan can store")
        );
    }
    let hold = text.hold.as_ref().map_or(Millis::ZERO, |hold| hold.get_ref().0);
    Ok(Condition::Threshold { side, enter, leave, hold })
}

/// Checks that the condition `key`, which watches for missing samples, has neither `until` nor `for`.
fn check_no_timing_keys(
    key: &str,
    until: Option<&Spanned<Decimal>>,
    hold: Option<&Spanned<DurationText>>,
    source: ConfigText<'_>,
) -> Result<(), ConfigError> {
    if let Some(until) = until {
        return Err(source.error(
            until.span(),
            "a symptom about a missing series ends with the next sample, so it needs no \
                         recovery threshold; remove `until`",
        ));
    }
    if let Some(hold) = hold {
        let message = format!("`{key}` already sets how long the condition must last; remove `for`");
        return Err(source.error(hold.span(), message));
    }
    Ok(())
}

/// Validates a limit on silence, and returns it in thousandths of an interval. A duration is one interval.
fn check_silence_limit(
    key: &str,
    limit: &Spanned<SilenceLimit>,
    source: ConfigText<'_>,
) -> Result<u32, ConfigError> {
    let SilenceLimit::Intervals(intervals) = limit.get_ref() else { return Ok(1000) };
    to_thousandths(intervals).filter(|milli| (1000..=1_000_000).contains(milli)).ok_or_else(|| {
        let message = format!(
            "`{key}` is a multiple of the series' usual sample interval and must be 1 to 1000, with at \
                 most three decimal places"
        );
        source.error(limit.span(), message)
    })
}

mod action;
mod advice;
mod calendar;
mod candidate;
mod conservation;
mod controls;
mod defaults;
mod detection;
mod each;
mod expression;
mod failing;
mod fallback;
mod governance;
mod limit;
mod opposition;
mod pattern;
mod proposal;
mod scaling;
mod target;

fn check_target_count(file: &str, count: usize) -> Result<(), ConfigError> {
    if count <= MAX_FILE_TARGETS {
        return Ok(());
    }
    let message = format!(
        "the file has {count} targets, but at most {MAX_FILE_TARGETS} are allowed; divide them among several clusters"
    );
    Err(ConfigError::for_whole_file(file, message))
}

#[cfg(test)]
mod tests;
mod text;
mod trust;
