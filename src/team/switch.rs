//! Replaces the starter that reads pushed metrics with the remedies, in the text of a team's policy file.
//!
//! Invariant: the team's own policies, targets and comments stay, and no remedy covers an object that it had excepted.

use toml::{Table, Value};

use crate::{TeamDirectory, TeamError, watcher::find_agents_engine};
use quorate_runtime::config_file::ConfigText;

/// The step of the remedies' pools, with which one plan reaches either limit.
const FULL_STEP: i64 = 256;

/// A table at the top level with its subtables, and the comments above it.
#[derive(Debug)]
struct Block {
    text: String,
    keys: Table,
}

/// Returns the new text of the team's policy file.
pub fn switch_to_remedies(directory: &TeamDirectory, source: ConfigText<'_>) -> Result<String, TeamError> {
    // Report a syntax error with its position, because `switch` would ignore it.
    source.parse::<Table>()?;
    let (starter, _) = find_agents_engine(directory)?;
    let remedies = starter.remedies_for(starter.into()).ok_or(TeamError::NoRemedies)?;
    switch(source.text, starter.on_pushed_metrics(), &remedies)
}

/// Returns a team's policy file `text`, converted from an old starter (its initial policies) to the
/// `remedies`, which are the policies that act on the watcher's metrics. The old starter's policies are
/// replaced, and its patterns of pools get tighter limits. A file without those policies is returned
/// unchanged.
fn switch(text: &str, old_starter: &str, remedies: &str) -> Result<String, TeamError> {
    // The old starter's introduction describes what it did. In a file of 0.3.0, it has no notice above it.
    let introduction = old_starter.split_inclusive("\n\n").next().unwrap_or_default();
    let (notice, description) =
        introduction.split_at(introduction.find("# The starter policy").unwrap_or_default());
    let team_blocks = split(&text.replacen(notice, "", 1).replacen(description, "", 1));
    let old_blocks = split(old_starter);
    // A remedy can have the name of an old policy, but it reads the watcher's metrics.
    let is_old_policy = |block: &Block| {
        block.name().is_some()
            && old_blocks.iter().any(|old| old.name() == block.name())
            && !block.reads_watcher()
    };

    let (old_policies, other_blocks): (Vec<&Block>, Vec<&Block>) =
        team_blocks.iter().partition(|block| is_old_policy(block));
    if old_policies.is_empty() {
        return Ok(text.to_owned());
    }

    let (mut switched, smallest_step) = tighten_pool_patterns(&other_blocks, &old_blocks)?;
    for remedy in split(remedies) {
        // A remedy is added only if the team still has the policy that it replaces.
        if let Some(predecessor) = find_predecessor(&remedy, &old_policies) {
            switched += &adapt_remedy(&remedy, predecessor, smallest_step);
        }
    }
    Ok(switched)
}

/// Returns the text of `blocks`, with tighter limits in those that are the old starter's patterns of pools.
/// Also returns the smallest step of those pools. A step is the most by which one plan may change a pool's
/// size.
fn tighten_pool_patterns(blocks: &[&Block], old_blocks: &[Block]) -> Result<(String, i64), TeamError> {
    let mut text = String::new();
    let mut smallest_step = FULL_STEP;
    for block in blocks {
        if let Some(old_pattern) = old_blocks.iter().find(|old| block.is_pattern_within(old))
            && let Some((tightened, step)) = block.limit_pool()
        {
            // The rewrite makes the step a constant, which would loosen a formula that the team wrote itself.
            let has_own_formula =
                block.step_formula().is_some_and(|formula| Some(formula) != old_pattern.step_formula());
            if has_own_formula {
                return Err(TeamError::StepFormula(block.pattern().unwrap_or_default().to_owned()));
            }
            smallest_step = smallest_step.min(step);
            text += &tightened;
        } else {
            text += &block.text;
        }
    }
    Ok((text, smallest_step))
}

/// Finds the old policy that a remedy replaces. That is `NAME` for a remedy called `NAME` or `NAME.SUFFIX`.
fn find_predecessor<'a>(remedy: &Block, old_policies: &[&'a Block]) -> Option<&'a Block> {
    let name = remedy.name()?.split('.').next()?;
    old_policies.iter().copied().find(|policy| policy.name() == Some(name))
}

/// Returns a remedy's text, with the `for_each` of the policy that it replaces, and `step` in place of
/// [`FULL_STEP`].
fn adapt_remedy(remedy: &Block, predecessor: &Block, step: i64) -> String {
    let old_targets = predecessor.table("policy").and_then(|policy| policy.get("for_each"));
    let mut text = String::new();
    for line in remedy.text.lines() {
        text += &match old_targets {
            Some(targets) if line.starts_with("for_each =") => format!("for_each = {targets}"),
            Some(_) | None => line.replace(&FULL_STEP.to_string(), &step.to_string()),
        };
        text.push('\n');
    }
    text
}

/// Splits a policy file at its top-level tables. Comments and blank lines belong to the code below them.
fn split(text: &str) -> Vec<Block> {
    let mut texts = vec![String::new()];
    // Comments and blank lines wait here until the next line of code shows which block they belong to.
    let mut pending_lines = String::new();
    for line in text.lines() {
        pending_lines += line;
        pending_lines.push('\n');
        let code = line.split('#').next().unwrap_or_default().trim();
        if is_top_level_header(code) {
            texts.push(String::new());
        }
        if !code.is_empty()
            && let Some(current) = texts.last_mut()
        {
            *current += &std::mem::take(&mut pending_lines);
        }
    }
    texts.push(pending_lines);
    texts.into_iter().map(|text| Block { keys: text.parse().unwrap_or_default(), text }).collect()
}

/// Returns whether a line of TOML is a header such as `[cycle]` or `[[policy]]`. The header of a subtable has
/// a dot in its name, and is not one.
fn is_top_level_header(code: &str) -> bool {
    let name = code.trim_matches(['[', ']', ' ']);
    code.starts_with('[') && name.chars().all(|letter| letter.is_ascii_lowercase() || letter == '_')
}

impl Block {
    fn table(&self, kind: &str) -> Option<&Table> {
        self.keys.get(kind)?.get(0)?.as_table()
    }

    fn name(&self) -> Option<&str> {
        self.table("policy")?.get("name")?.as_str()
    }

    fn pattern(&self) -> Option<&str> {
        self.table("pattern")?.get("target")?.as_str()
    }

    /// Returns whether both blocks are patterns, and this one starts with the other's prefix.
    fn is_pattern_within(&self, other: &Self) -> bool {
        let (Some(own), Some(wider)) = (self.pattern(), other.pattern()) else { return false };
        own.starts_with(wider.trim_end_matches('*'))
    }

    fn reads_watcher(&self) -> bool {
        let metric = || self.table("policy")?.get("series")?.get("name")?.as_str();
        metric().is_some_and(|metric| metric.starts_with("quorate_pipeline_"))
    }

    fn step_formula(&self) -> Option<&str> {
        self.table("pattern")?.get("pool")?.get("max_step")?.as_str()
    }

    /// Rewrites a pattern of pools so that `max_step` is a constant, no pool shrinks below its initial size,
    /// and a pool of one slot never grows. Returns its text and its `max_step`, or `None` for any other
    /// block.
    fn limit_pool(&self) -> Option<(String, i64)> {
        let mut pattern = self.table("pattern")?.clone();
        let pool = pattern.get_mut("pool")?.as_table_mut()?;
        // The old starter's formula becomes the remedies' step. The caller refuses any other formula.
        let step = pool.get("max_step").and_then(Value::as_integer).unwrap_or(FULL_STEP);
        // A limit is a number or a quoted formula, in which `initial` is the pool's initial size.
        let formula = |limit: &Value| limit.to_string().trim_matches('"').to_owned();
        let max = formula(pool.get("max")?);
        // A pool of one slot is a lock, so it must not grow. `initial * initial` is 1 for it, and rises fast.
        pool.insert("max".to_owned(), format!("min({max}, initial * initial)").into());
        pool.insert("max_step".to_owned(), step.into());
        let min = formula(pool.get("min")?);
        // A remedy only adds temporary capacity, so the team's own size is the minimum.
        if min != "initial" {
            pool.insert("min".to_owned(), format!("max({min}, initial)").into());
        }

        Some((self.format_pattern(&pattern), step))
    }

    /// Returns the text of `pattern`, to replace this block. A parsed table has no comments, so those of the
    /// block are collected above it.
    fn format_pattern(&self, pattern: &Table) -> String {
        let commented_lines = self.text.lines().filter_map(|line| line.split_once('#'));
        let comments = Vec::from_iter(commented_lines.map(|(_, comment)| format!("#{comment}\n"))).concat();
        let lines = pattern.iter().map(|(key, value)| format!("{key} = {value}\n"));
        format!("\n{comments}[[pattern]]\n{}", Vec::from_iter(lines).concat())
    }
}

#[cfg(test)]
mod tests {
    use super::switch;
    use crate::Starter;
    use quorate_config::PolicyFile;

    #[test]
    fn a_team_keeps_its_own_policies_and_exceptions() {
        let own = "\n# Not quorate_pool_moving_backlog.\n[[policy]]\nname = 'lag'\nseries = { name = 'lag' }\nstatistic = 'last'\n\
                   page = true\n[policy.when]\nabove = 2\nuntil = 1\n";
        for starter in [Starter::Airflow, Starter::Prefect, Starter::Dagster] {
            let old = starter.on_pushed_metrics();
            let (before, after) = old.split_once("name = \"pool-size\"\n").expect("it has that policy");
            let (targets, after) = after.split_once('\n').expect("its next line names the targets");
            let (pools, _) = targets.split_once("*\"").expect("it has a pattern");
            // The starter of 0.3.0 has no notice at its top, and no such limit for a pool of one slot.
            let before = &before[before.find("# The starter policy").expect("it has an introduction")..];
            let text =
                format!("{before}name = \"pool-size\"\n{pools}*\", except = ['*/db'] }}\n{after}{own}")
                    .replace("initial * initial", "9999");
            let remedies = starter.remedies_for(starter.into()).expect("it has remedies");
            let switched = switch(&text, old, &remedies).expect("it can be moved");
            let file = PolicyFile::parse("policy.toml", &switched).expect(&switched);
            let names = Vec::from_iter(
                file.placeholder_genesis().declarations().map(|(policy, _)| policy.name.clone()),
            );
            let expected = if starter == Starter::Airflow { "keeps-failing " } else { "" };
            assert_eq!(names.join(" "), format!("lag {expected}pool-size.up pool-size.down"));
            assert!(switched.contains(own) && switched.contains("initial * initial"), "{switched}");
            assert!(!switched.contains("# The starter policy"), "{switched}");
            assert_eq!(switched.matches("\"*/db\"").count(), 2, "{switched}");
            assert_eq!(switch(&switched, old, &remedies).ok(), Some(switched));
            assert!(switch(&text.replace("max_step = \"", "max_step = \"2 * "), old, &remedies).is_err());
        }
    }
}
