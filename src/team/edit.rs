//! Changes top-level keys in the text of a TOML file.
//!
//! Invariant: the rest of the text, including the user's comments and layout, stays as it is.

use std::ops::Range;
use toml::{Table, de::DeTable};

use quorate_runtime::config_file::{ConfigError, ConfigText};

/// Returns the text with each of `keys` set. A new key goes on the first line, which is outside any table.
pub(crate) fn set_keys(source: ConfigText<'_>, keys: &Table) -> Result<String, ConfigError> {
    let current: Table = source.parse()?;
    let mut text = source.text.to_owned();
    for (key, value) in keys.iter().filter(|(key, value)| current.get(*key) != Some(value)) {
        match find_key(&text, key) {
            Some(spans) => text.replace_range(spans.value, &value.to_string()),
            None => text.insert_str(0, &format!("{key} = {value}\n")),
        }
    }
    Ok(text)
}

/// Returns `text` without `key` and its value.
pub(crate) fn remove_key(text: &str, key: &str) -> String {
    let mut text = text.to_owned();
    if let Some(spans) = find_key(&text, key) {
        text.replace_range(spans.key.start..spans.value.end, "");
    }
    text
}

struct KeySpans {
    key: Range<usize>,
    value: Range<usize>,
}

fn find_key(text: &str, key: &str) -> Option<KeySpans> {
    let table = DeTable::parse(text).ok()?.into_inner();
    let (key, value) = table.iter().find(|(name, _)| name.get_ref() == key)?;
    Some(KeySpans { key: key.span(), value: value.span() })
}

#[cfg(test)]
mod tests {
    use toml::toml;

    use super::{ConfigText, remove_key, set_keys};

    #[test]
    fn only_the_changed_values_are_replaced() {
        let text =
            "# why\nsame='x'\nold = 1\npeers = [\n 'a',\n] # here\nroot = '''\n{}'''\n[table]\nnew = 1\n";
        let keys = toml! {
            same = "x"
            peers = ["b"]
            root = "c"
            new = 2
        };
        let edited = set_keys(ConfigText { file: "file", text: &remove_key(text, "old") }, &keys).unwrap();
        assert_eq!(
            edited,
            "new = 2\n# why\nsame='x'\n\npeers = [\"b\"] # here\nroot = \"c\"\n[table]\nnew = 1\n"
        );
    }
}
