//! Serializes a draft to its file format.
//!
//! Invariant: parsing the output produces the same draft.

use std::fmt;

use super::{Draft, DraftKey, DraftParty, GenesisText};
use quorate_runtime::config_file::DurationText;
use quorate_types::format_duration;

const DRAFT_FILE_HEADER: &str = "\
# A cluster draft, which each party completes and passes on. See `quorate cluster draft --help`.
# It contains no secrets. `quorate root show` describes what the owners will sign.
";

impl fmt::Display for Draft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            expires,
            owners_needed,
            rules,
            protocol,
            standby,
            window,
            series_limit,
            checkpoint_interval,
            parties,
            closed,
            genesis,
        } = self;
        writeln!(f, "{DRAFT_FILE_HEADER}expires = {}", quote(expires))?;
        if let Some(needed) = owners_needed {
            writeln!(f, "owners_needed = {needed}")?;
        }
        if let Some(rules) = rules {
            writeln!(f, "rules = {rules}")?;
        }
        if let Some(protocol) = protocol {
            writeln!(f, "protocol = \"{}\"", protocol.name())?;
        }
        if *standby {
            writeln!(f, "standby = true")?;
        }
        if let Some(DurationText(window)) = window {
            writeln!(f, "window = \"{}\"", format_duration(*window))?;
        }
        if let Some(limit) = series_limit {
            writeln!(f, "series_limit = {limit}")?;
        }
        if let Some(interval) = checkpoint_interval {
            writeln!(f, "checkpoint_interval = {interval}")?;
        }
        for DraftParty { name, owner, replicas, operators } in parties {
            writeln!(f, "\n[[party]]\nname = {}", quote(name))?;
            if let Some(DraftKey { key, proof, .. }) = owner {
                writeln!(f, "owner = {{ key = \"{key}\"{} }}", proof_text(proof))?;
            }
            for (list, keys) in [("replicas", replicas), ("operators", operators)] {
                if !keys.is_empty() {
                    writeln!(f, "{list} = [\n{}]", keys.iter().map(format_key_line).collect::<String>())?;
                }
            }
        }
        closed.iter().try_for_each(|closed| write!(f, "{closed}"))?;
        match genesis {
            Some(GenesisText { policies }) => {
                writeln!(f, "\n[genesis]\npolicies = {}", quote_lines(policies))
            }
            None => Ok(()),
        }
    }
}

/// Formats one line of a party's `replicas` or `operators` list.
fn format_key_line(DraftKey { name, key, proof, api, scope }: &DraftKey) -> String {
    let name = quote(name);
    let api = api.as_ref().map_or_else(String::new, |api| format!(", api = {}", quote(api)));
    let scope = match toml::Value::try_from(scope) {
        Ok(limits) if !scope.is_unlimited() => format!(", scope = {limits}"),
        Ok(_) | Err(_) => String::new(),
    };
    format!("  {{ name = {name}{api}{scope}, key = \"{key}\"{} }},\n", proof_text(proof))
}

fn proof_text(proof: &str) -> String {
    if proof.is_empty() { String::new() } else { format!(", proof = {}", quote(proof)) }
}

/// Returns `text` as a TOML string. Every string needs this, because another party may have written it.
pub(super) fn quote(text: &str) -> toml::Value {
    text.into()
}

/// Returns `text` as a TOML string of several lines, without escapes if it can be written that way.
fn quote_lines(text: &str) -> String {
    let literal = format!("'''\n{text}'''");
    let quoted = quote(text);
    if literal.parse::<toml::Value>().is_ok_and(|read| read == quoted) { literal } else { quoted.to_string() }
}
