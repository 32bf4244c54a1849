//! The user and password that a URL may contain.

use std::borrow::Cow;

use axum::http::HeaderValue;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use percent_encoding::percent_decode_str;

/// Returns a URL without its login, and the decoded user and password.
#[doc(hidden)]
#[must_use]
pub fn split_login(url: &str) -> (Cow<'_, str>, Option<(String, String)>) {
    let split = url.split_once("://").and_then(|(scheme, rest)| {
        let at = find_end_of_login(rest)?;
        let (user, password) = rest[..at].split_once(':').unwrap_or((&rest[..at], ""));
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        Some((format!("{scheme}://{}", &rest[at + 1..]), (decode(user), decode(password))))
    });
    split.map_or((Cow::Borrowed(url), None), |(url, login)| (Cow::Owned(url), Some(login)))
}

/// Returns the position of the `@` after the login, in what follows a URL's scheme.
fn find_end_of_login(rest: &str) -> Option<usize> {
    let authority = rest.split(['/', '?', '#']).next()?;
    // What seems to be an invalid port is the start of a password that was not encoded.
    let port = authority.rsplit_once(':').filter(|_| !authority.starts_with('[')).map(|(_, port)| port);
    let is_cut_short = port.is_some_and(|port| !port.bytes().all(|byte| byte.is_ascii_digit()));
    authority.rfind('@').or_else(|| rest.find('@').filter(|_| is_cut_short))
}

pub(crate) fn basic_authorization((user, password): &(String, String)) -> HeaderValue {
    let encoded = BASE64_STANDARD.encode(format!("{user}:{password}"));
    let mut value = HeaderValue::try_from(format!("Basic {encoded}")).expect("Base64 is valid in a header");
    value.set_sensitive(true);
    value
}

/// Removes the login from every HTTP URL in a text.
#[doc(hidden)]
#[must_use]
pub fn without_logins(text: &str) -> Cow<'_, str> {
    if !text.contains('@') {
        return Cow::Borrowed(text);
    }
    let mut parts = text.split("://");
    let mut cleaned = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_http = cleaned.ends_with("http") || cleaned.ends_with("https");
        let url = part.split(|letter: char| letter.is_whitespace() || "\"\\".contains(letter)).next();
        let at = url.and_then(find_end_of_login).filter(|_| is_http);
        cleaned.push_str("://");
        cleaned.push_str(at.map_or(part, |at| &part[at + 1..]));
    }
    Cow::Owned(cleaned)
}

#[cfg(test)]
mod tests {
    use super::{split_login, without_logins};

    #[test]
    fn a_login_is_separated_from_its_url_and_removed_from_text() {
        let (url, login) = split_login("https://ada:p%2Fa@ss@host:8/a@b");
        assert_eq!((&*url, login), ("https://host:8/a@b", Some(("ada".to_owned(), "p/a@ss".to_owned()))));
        assert_eq!(split_login("https://host:8/a@b").1, None);
        assert_eq!(split_login("https://ada:pa/ss@host").0, "https://host");
        assert_eq!(
            without_logins("http://ada:secret@host/x, \"http://host\" by a@b, postgres://me@db"),
            "http://host/x, \"http://host\" by a@b, postgres://me@db"
        );
    }
}
