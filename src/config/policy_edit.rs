//! Edits the text of a policy file, and leaves its comments and its layout as they are.

use serde::Deserialize;
use toml::Spanned;

use crate::{GenesisDefaults, PolicyFile};
use quorate_runtime::config_file::{ConfigError, ConfigText, suggestion_suffix};

#[derive(Deserialize)]
struct Policies {
    #[serde(default)]
    policy: Vec<NamedPolicy>,
}

#[derive(Deserialize)]
struct NamedPolicy {
    name: String,
    then: Option<Action>,
}

#[derive(Deserialize)]
struct Action {
    mode: Option<Spanned<String>>,
    risk: Option<Spanned<String>>,
}

/// Returns whether a policy belongs to a group, as `pool-size.up` does to `pool-size`.
#[must_use]
pub fn is_in_group(policy: &str, group: &str) -> bool {
    policy.strip_prefix(group).is_some_and(|rest| rest.starts_with('.'))
}

/// Returns the names of the policies with an action in the group `name`. Returns `name` itself if a policy
/// has that name, or if there is no such group.
///
/// # Errors
/// Returns [`ConfigError`] if the file is invalid.
pub fn expand_group(source: ConfigText<'_>, name: &str) -> Result<Vec<String>, ConfigError> {
    let Policies { policy: policies } = source.parse()?;
    let is_policy = policies.iter().any(|policy| policy.name == name);
    let members =
        policies.into_iter().filter(|policy| policy.then.is_some() && is_in_group(&policy.name, name));
    let members = Vec::from_iter(members.map(|policy| policy.name));
    Ok(if is_policy || members.is_empty() { vec![name.to_owned()] } else { members })
}

/// Returns the text in which the policy `name` has `mode = "act"`.
///
/// # Errors
/// Returns [`ConfigError`] if the file is invalid, or has no such policy with an action.
pub fn enable_policy(source: ConfigText<'_>, name: &str) -> Result<String, ConfigError> {
    let file_error = |message: String| ConfigError::for_whole_file(source.file, message);
    let action_in = |text: &str| {
        let Policies { policy: policies } = ConfigText { text, ..source }.parse()?;
        let suggestion = suggestion_suffix(name, policies.iter().map(|policy| policy.name.as_str()));
        let policy = policies.into_iter().find(|policy| policy.name == name);
        let policy =
            policy.ok_or_else(|| file_error(format!("there is no policy named {name:?}{suggestion}")))?;
        policy.then.ok_or_else(|| file_error(format!("policy {name} has no action, so it is always enabled")))
    };

    let Action { mode, risk } = action_in(source.text)?;
    let text = source.text;
    if let Some(span) = mode.map(|mode| mode.span()) {
        return Ok(format!("{}\"act\"{}", &text[..span.start], &text[span.end..]));
    }
    // There is no `mode`, so insert one after `risk`, which every action has. The action may be an inline
    // table, dotted keys or a table, so try the syntax of each, and keep the first that parses.
    let insertions = [", mode = \"act\"", "\nthen.mode = \"act\"", "\nmode = \"act\""];
    let (before, after) = text.split_at(risk.map_or(text.len(), |risk| risk.span().end));
    let mut edits = insertions.into_iter().map(|insertion| format!("{before}{insertion}{after}"));
    let edited = edits.find(|edited| action_in(edited).is_ok_and(|action| action.mode.is_some()));
    edited.ok_or_else(|| file_error(format!("add `mode = \"act\"` to the action of policy {name}")))
}

/// Removes each setting from a complete policy file whose removal leaves the genesis unchanged, except
/// `rules`. An invalid file is returned as it is.
#[must_use]
pub fn without_defaults(text: &str) -> String {
    let genesis = |lines: &[&str]| {
        PolicyFile::parse("", &lines.join("\n")).ok()?.genesis(&GenesisDefaults::default()).ok()
    };
    let mut lines = Vec::from_iter(text.lines());
    let Some(original) = genesis(&lines) else { return text.to_owned() };
    // Go backwards, so that a removal does not shift the lines that are still to be tried.
    for index in (0..lines.len()).rev() {
        // Headers, comments and list items do not start with a letter.
        let is_setting = lines[index].starts_with(|first: char| first.is_ascii_lowercase());
        // Keep `rules`, because its default depends on the release and the cluster that read the file.
        if is_setting && !lines[index].starts_with("rules ") {
            let line = lines.remove(index);
            if genesis(&lines).as_ref() != Some(&original) {
                lines.insert(index, line);
            }
        }
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::{ConfigText, GenesisDefaults, PolicyFile, enable_policy, without_defaults};
    use crate::policy_text;

    #[test]
    fn only_the_named_policy_is_enabled_however_its_action_is_written() {
        for (action, enabled) in [
            (
                "then = { risk = 'low', mode = 'shadow' } # why",
                "then = { risk = 'low', mode = \"act\" } # why",
            ),
            ("then = { risk = 'low' }", "then = { risk = 'low', mode = \"act\" }"),
            ("[policy.then]\nrisk = 'low'", "[policy.then]\nrisk = 'low'\nmode = \"act\""),
            ("then.risk = 'low'", "then.risk = 'low'\nthen.mode = \"act\""),
        ] {
            let file =
                |second| format!("[[policy]]\nname = 'one'\n{action}\n[[policy]]\nname = 'two'\n{second}\n");
            let source = ConfigText { file: "policy.toml", text: &file(action) };
            assert_eq!(enable_policy(source, "two").expect("it exists"), file(enabled));
            assert!(
                enable_policy(source, "twoo")
                    .expect_err("it is misspelled")
                    .to_string()
                    .contains("did you mean")
            );
        }
    }

    #[test]
    fn a_brief_file_means_the_same() {
        let file =
            PolicyFile::parse("", include_str!("../../examples/starters/airflow.toml")).expect("it is valid");
        let text = policy_text(file.placeholder_genesis());
        let brief = without_defaults(&text);
        let genesis = |text| {
            PolicyFile::parse("", text).expect("it is valid").genesis(&GenesisDefaults::default()).ok()
        };
        assert_eq!(genesis(&brief), genesis(&text));
        assert!(
            text.contains("\nwindow =") && !brief.contains("\nwindow =") && brief.contains("\nrules ="),
            "{brief}"
        );
    }
}
