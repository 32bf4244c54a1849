//! Gives pages a link into the engine, for a sender that never talks to the engine itself.
//!
//! Invariant: a name cannot change anything in a link but the part that stands for it.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use crate::address::Address;
use quorate_paging::Labels;

const PLACEHOLDER: &str = "{name}";
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// Pairs of a name, in which `*` stands for any text, and a URL, in which `{name}` stands for the engine's own name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Vec<(String, String)>")]
pub struct PageLinks(Vec<(String, String)>);

/// The reason why a link was rejected. `name` is the name that the link is configured for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PageLinkError {
    #[error("the link of {name:?} has a login, which every page would show")]
    HasLogin { name: String },
    #[error("the link of {name:?} is not an http:// or https:// URL")]
    NotHttp { name: String },
}

impl TryFrom<Vec<(String, String)>> for PageLinks {
    type Error = PageLinkError;

    fn try_from(pairs: Vec<(String, String)>) -> Result<Self, Self::Error> {
        for (name, url) in &pairs {
            match Address::parse(&url.replace(PLACEHOLDER, "name")) {
                Some(Address { authorization: None, .. }) => {}
                Some(_) => return Err(PageLinkError::HasLogin { name: name.clone() }),
                None => return Err(PageLinkError::NotHttp { name: name.clone() }),
            }
        }
        Ok(Self(pairs))
    }
}

impl PageLinks {
    /// Returns the URL of the first entry whose pattern matches all subjects, with `{name}` filled in. That
    /// is a subject's first name, which is the one in its engine.
    #[must_use]
    pub fn find(&self, subjects: &[Labels]) -> Option<String> {
        let name = subjects.first()?.names.first()?;
        // `{name}` can be filled in only if all subjects have the same name, and it is not a pattern.
        let has_one_name =
            !name.contains('*') && subjects.iter().all(|subject| subject.names.first() == Some(name));
        let (_pattern, url) = self.0.iter().find(|(pattern, url)| {
            let can_be_filled_in = has_one_name || !url.contains(PLACEHOLDER);
            can_be_filled_in && subjects.iter().all(|subject| subject.has_name(pattern))
        })?;
        Some(url.replace(PLACEHOLDER, &utf8_percent_encode(name, ENCODED).to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::{Labels, PageLinks};

    #[test]
    fn a_page_about_several_things_gets_a_link_without_a_name() {
        let pairs = [("dag/*", "https://engine.example/dags/{name}"), ("*", "https://engine.example")];
        let links =
            PageLinks::try_from(Vec::from(pairs.map(|(name, url)| (name.into(), url.into())))).unwrap();
        let dag =
            |name: &str| Labels { names: vec![name.to_owned(), format!("dag/{name}")], ..Labels::default() };
        assert_eq!(links.find(&[dag("a b/>")]).unwrap(), "https://engine.example/dags/a%20b%2F%3E");
        assert_eq!(links.find(&[dag("a"), dag("b")]).unwrap(), "https://engine.example");
    }
}
