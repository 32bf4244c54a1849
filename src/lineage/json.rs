//! Lazy JSON access. Most of an event consists of unused facets, so no tree is built.
//!
//! Invariant: a value that is missing, null or of the wrong type reads as absent, and nesting depth does not
//! use stack space.

use serde::{
    Deserializer as _,
    de::{MapAccess, SeqAccess, Visitor},
};
use serde_json::{Deserializer, value::RawValue};
use std::fmt;

/// The text of one valid JSON value, or an empty string if the value is absent.
#[derive(Clone, Copy, Default)]
pub(crate) struct Json<'a>(&'a str);

impl<'a> Json<'a> {
    pub(crate) fn parse(text: &'a str) -> serde_json::Result<Self> {
        serde_json::from_str::<&RawValue>(text).map(|raw| Self(raw.get()))
    }

    pub(crate) fn is_object(self) -> bool {
        self.0.starts_with('{')
    }

    pub(crate) fn is_list(self) -> bool {
        self.0.starts_with('[')
    }

    pub(crate) fn is_false(self) -> bool {
        self.0 == "false"
    }

    /// Returns the named members of an object, in one pass.
    pub(crate) fn fields<const N: usize>(self, names: [&str; N]) -> [Self; N] {
        let mut found = [Self::default(); N];
        self.for_each_member(&mut |name, value| {
            if let Some(index) = names.iter().position(|wanted| *wanted == name) {
                found[index] = value;
            }
        });
        found
    }

    pub(crate) fn field(self, name: &str) -> Self {
        self.fields([name])[0]
    }

    /// Returns the items of a list, or `None` if there are more than `most`.
    pub(crate) fn list_items(self, most: usize) -> Option<Vec<Self>> {
        let mut items = Vec::new();
        if self.is_list() {
            self.for_each_member(&mut |_, item| {
                // Keep one item more than the limit, to detect that it is exceeded.
                if items.len() <= most {
                    items.push(item);
                }
            });
        }
        (items.len() <= most).then_some(items)
    }

    /// Calls `visit` with the name and value of each member of an object. For a list, calls it with an empty
    /// name and each item.
    pub(crate) fn for_each_member(self, visit: &mut dyn FnMut(&str, Self)) {
        if self.is_object() || self.is_list() {
            // Only a member name that is not valid Unicode fails here. The members after it read as absent.
            let _ = Deserializer::from_str(self.0).deserialize_any(MemberVisitor(visit));
        }
    }

    /// Returns a non-empty string, or a number as written.
    pub(crate) fn text(self) -> Option<String> {
        match self.0.as_bytes().first()? {
            b'"' => serde_json::from_str(self.0).ok().filter(|text: &String| !text.is_empty()),
            b'-' | b'0'..=b'9' => Some(self.0.to_owned()),
            _ => None,
        }
    }

    /// Returns an enum-like string in upper case, or an empty string if there is none.
    pub(crate) fn uppercase_text(self) -> String {
        self.text().unwrap_or_default().to_ascii_uppercase()
    }

    pub(crate) fn integer_part(self) -> Option<u64> {
        if self.0.contains(['e', 'E']) {
            return None; // With an exponent, the digits before the point are not the integer part.
        }
        self.0.split('.').next()?.parse().ok()
    }
}

struct MemberVisitor<'v, 'a>(&'v mut dyn FnMut(&str, Json<'a>));

impl<'a> Visitor<'a> for MemberVisitor<'_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or a list")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some((name, value)) = members.next_entry::<String, &RawValue>()? {
            self.0(&name, Json(value.get()));
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element::<&RawValue>()? {
            self.0("", Json(item.get()));
        }
        Ok(())
    }
}
