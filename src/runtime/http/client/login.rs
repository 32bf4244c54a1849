//! The user and password that a URL may contain.

use std::borrow::Cow;

use axum::http::HeaderValue;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// Returns a URL without its login, and the decoded user and password. An [ambiguous](has_ambiguous_login) URL is
/// returned whole, so that [`without_logins`] can still recognise it.
#[doc(hidden)]
#[must_use]
pub fn split_login(url: &str) -> (Cow<'_, str>, Option<(String, String)>) {
    if let Some((scheme, rest)) = url.split_once("://")
        && let LoginEnd::At(at) = find_end_of_login(rest)
    {
        let (user, password) = rest[..at].split_once(':').unwrap_or((&rest[..at], ""));
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let public = format!("{scheme}://{}", &rest[at + 1..]);
        return (Cow::Owned(public), Some((decode(user), decode(password))));
    }
    (Cow::Borrowed(url), None)
}

/// Returns whether an `@` after a URL's host could instead end a password that contains `/`, `?` or `#`.
#[doc(hidden)]
#[must_use]
pub fn has_ambiguous_login(url: &str) -> bool {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    matches!(find_end_of_login(rest), LoginEnd::PerhapsAt(_))
}

/// Returns text that may not be a valid URL, without everything before its last `@`.
#[doc(hidden)]
#[must_use]
pub fn without_possible_login(address: &str) -> Cow<'_, str> {
    match address.rsplit_once('@') {
        Some((_, public)) => Cow::Owned(format!("...@{public}")),
        None => Cow::Borrowed(address),
    }
}

/// Returns the advice for an address that was refused, if a login may be the cause.
pub(super) fn hint_for(address: &str) -> &'static str {
    if address.contains('@') {
        "; in a password, write `/`, `?` and `#` as %2F, %3F and %23, and in a path, write `@` as %40"
    } else {
        ""
    }
}

/// The position of the `@` after a login.
enum LoginEnd {
    None,
    At(usize),
    /// `ada:7/x@host` is either a login, or the host `ada` with a port and a path.
    PerhapsAt(usize),
}

/// Finds the `@` that ends a login, in the part of a URL that follows its scheme.
fn find_end_of_login(rest: &str) -> LoginEnd {
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    // The colons of an IPv6 address in brackets do not start a password.
    let may_have_password = authority.contains(':') && !authority.starts_with('[');
    // An `@` after the authority is either in the path, or ends a password that contains `/`, `?` or `#`.
    if may_have_password
        && let Some(last_at) = rest.rfind('@')
        && last_at > authority.len()
    {
        return LoginEnd::PerhapsAt(last_at);
    }
    authority.rfind('@').map_or(LoginEnd::None, LoginEnd::At)
}

pub(crate) fn basic_authorization(login: &(String, String)) -> HeaderValue {
    let (user, password) = login;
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
    // Each later part starts right after a URL's scheme, which is at the end of `cleaned`.
    let mut parts = text.split("://");
    let mut cleaned = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_http = ["http", "https"].iter().any(|scheme| ends_with_scheme(&cleaned, scheme));
        let url = part.split(ends_url).next().unwrap_or_default();
        let login_end = if is_http { find_end_of_login(url) } else { LoginEnd::None };
        cleaned.push_str("://");
        match login_end {
            LoginEnd::None => cleaned.push_str(part),
            LoginEnd::At(at) => cleaned.push_str(&part[at + 1..]),
            // The removed text may have been a host and a path, so mark the omission.
            LoginEnd::PerhapsAt(at) => cleaned.extend(["...", &part[at..]]),
        }
    }
    Cow::Owned(cleaned)
}

fn ends_with_scheme(text: &str, scheme: &str) -> bool {
    let end = text.get(text.len().saturating_sub(scheme.len())..);
    end.is_some_and(|end| end.eq_ignore_ascii_case(scheme))
}

/// Returns whether a character ends a URL in a message or in a line of JSON.
fn ends_url(letter: char) -> bool {
    letter.is_whitespace() || "\"\\".contains(letter)
}

/// Percent-encodes the characters in a URL's login that would end a URL in running text, such as spaces.
/// [`without_logins`] can then find and remove the whole login. Use it to store a URL that is printed later.
#[doc(hidden)]
#[must_use]
pub fn with_encoded_login(url: &str) -> String {
    let Some((before_host, rest)) = url.rsplit_once('@') else { return url.to_owned() };
    let mut encoded = String::new();
    for letter in before_host.chars() {
        if ends_url(letter) {
            encoded.extend(utf8_percent_encode(&letter.to_string(), NON_ALPHANUMERIC));
        } else {
            encoded.push(letter);
        }
    }
    format!("{encoded}@{rest}")
}

#[cfg(test)]
mod tests {
    use super::{has_ambiguous_login, split_login, with_encoded_login, without_logins};

    #[test]
    fn a_password_that_was_not_encoded_is_neither_split_nor_printed() {
        for password in ["7/xyz", "p@ss/word", "pa/ss", "secret#1", "8?x@y", "/x"] {
            let url = format!("https://ada:{password}@host/api");
            assert!(has_ambiguous_login(&url), "{url}");
            assert_eq!(split_login(&url), (url.as_str().into(), None));
            assert_eq!(without_logins(&format!("at {url} by a@b")), "at https://...@host/api by a@b");
        }
        for url in ["https://host/a@b", "https://[::1]:8/a@b", "https://host:8/a%40b"] {
            assert!(!has_ambiguous_login(url), "{url}");
            assert_eq!(without_logins(url), url);
        }
    }

    #[test]
    fn a_password_with_spaces_or_quotes_is_not_printed_whatever_the_case_of_the_scheme() {
        for (scheme, password) in [("http", "12 p@ss word"), ("https", "\"se\\cret"), ("HTTPS", "secret")] {
            let url = format!("{scheme}://ada:{password}@host:8/api");
            let stored = with_encoded_login(&url);
            assert_eq!(split_login(&stored), split_login(&url));
            assert_eq!(without_logins(&format!("{stored} by a@b")), format!("{scheme}://host:8/api by a@b"));
        }
        let line = r#"{"error":"see <http://db:8080>","owner":"ada@example"}"#;
        assert_eq!(without_logins(line), line);
    }

    #[test]
    fn a_login_is_separated_from_its_url_and_removed_from_text() {
        let (url, login) = split_login("https://ada:p%2Fa@ss@host:8/a");
        assert_eq!((&*url, login), ("https://host:8/a", Some(("ada".to_owned(), "p/a@ss".to_owned()))));
        assert_eq!(
            without_logins("http://ada:secret@host/x, \"http://host\" by a@b, postgres://me@db"),
            "http://host/x, \"http://host\" by a@b, postgres://me@db"
        );
    }
}
