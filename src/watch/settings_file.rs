//! The file that says what a team needs from its pipelines.
//!
//! Invariant: an unknown key, and a table that sets nothing, are errors.

use std::path::Path;

use serde::Deserialize;
use toml::Spanned;

use quorate_pipelines::{Override, Settings};
use quorate_runtime::{
    config_file::{ConfigError, ConfigText, DurationText},
    text_file,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawFile {
    #[serde(default)]
    pipeline: Vec<Spanned<RawOverride>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawOverride {
    name: Option<String>,
    tag: Option<String>,
    owner: Option<String>,
    deadline: Option<Spanned<DurationText>>,
    every: Option<Spanned<DurationText>>,
    ignore: Option<bool>,
    min_allowance: Option<Spanned<DurationText>>,
    min_period: Option<Spanned<DurationText>>,
}

pub fn read_overrides(path: &Path) -> Result<Vec<Override>, ConfigError> {
    let file = path.display().to_string();
    let text = text_file::read(path)
        .map_err(|error| ConfigError::for_whole_file(&file, format!("cannot be read: {error}")))?;
    parse_overrides(ConfigText { file: &file, text: &text })
}

pub fn parse_overrides(source: ConfigText<'_>) -> Result<Vec<Override>, ConfigError> {
    let duration = |text: Option<Spanned<DurationText>>| match text {
        Some(text) if text.get_ref().0 < Settings::MIN_DURATION => {
            Err(source.error(text.span(), "the duration must be at least 1s"))
        }
        Some(_) | None => Ok(text.map(|text| text.into_inner().0)),
    };
    let mut overrides = Vec::new();
    for table in source.parse::<RawFile>()?.pipeline {
        let span = table.span();
        let RawOverride { name, tag, owner, deadline, every, ignore, min_allowance, min_period } =
            table.into_inner();
        let settings = Override {
            deadline: duration(deadline)?,
            every: duration(every)?,
            ignore,
            min_allowance: duration(min_allowance)?,
            min_period: duration(min_period)?,
            ..Override::default()
        };
        if settings == Override::default() {
            return Err(source.error(span, "this table sets nothing; add `deadline`, `every` or `ignore`"));
        }
        overrides.push(Override { name, tag, owner, ..settings });
    }
    Ok(overrides)
}

#[cfg(test)]
mod tests {
    use super::{ConfigText, parse_overrides};
    use quorate_types::Millis;

    #[test]
    fn the_example_is_read_and_a_mistake_is_named_with_its_line() {
        let parse = |text| parse_overrides(ConfigText { file: "pipelines.toml", text });
        let example = parse(include_str!("pipelines.example.toml")).expect("the example is valid");
        assert_eq!(
            (example[0].owner.as_deref(), example[0].every),
            (Some("finance"), Some(Millis::from_secs(93_600)))
        );
        for (text, expected) in [
            ("[[pipeline]]\ndedline = \"2h\"", ":2:1: `dedline` is not known here; did you mean `deadline`?"),
            ("[[pipeline]]\nevery = \"0\"", ":2:9: the duration must be at least 1s"),
            ("[[pipeline]]\nname = \"etl\"", ":1:1: this table sets nothing"),
        ] {
            let error = parse(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
