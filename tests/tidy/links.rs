//! Checks links between Markdown pages, and the pages that messages, comments and alerts name. Each must
//! point to an existing file and, if it has an anchor, to a heading in that file.
//!
//! External links are not followed. Invariant: heading anchors are computed as on GitHub.

use std::path::{Component, Path, PathBuf};

use super::rules::TidyViolation;

/// Returns a violation for each broken link in `files`, whose paths are relative to `root`.
pub(crate) fn check_links(root: &Path, files: &[(String, String)]) -> Vec<TidyViolation> {
    let mut violations = Vec::new();
    // The tests of these checks name pages that do not exist.
    for (path, text) in files.iter().filter(|(path, _)| !path.starts_with("tests/tidy/")) {
        let links = find_links(text).filter(|_| path.ends_with(".md"));
        let links = links.filter(|(_, link)| is_broken_link(root, files, path, link));
        let names = find_page_names(text).filter(|(_, name)| is_broken_link(root, files, "README.md", name));
        let violation = |(line, link)| TidyViolation::new(path, line, format!("broken link: {link}"));
        violations.extend(links.chain(names).map(violation));
    }
    violations
}

/// Finds the paths of pages that start at the repository root or at its installed copy.
fn find_page_names(text: &str) -> impl Iterator<Item = (usize, &str)> {
    const PAGE_DIRECTORIES: &[&str] = &["docs/", "spec/", "benches/", "src/", "tests/"];
    (1..).zip(text.lines()).filter(|(_, text)| text.contains(".md")).flat_map(|(line, text)| {
        let words = text.split(|letter: char| !letter.is_alphanumeric() && !"./#_-".contains(letter));
        let paths =
            words.map(|word| word.rsplit("/doc/quorate/").next().unwrap_or(word).trim_end_matches('.'));
        let pages = paths.filter(|path| path.contains(".md"));
        let pages = pages.filter(|path| PAGE_DIRECTORIES.iter().any(|directory| path.starts_with(directory)));
        pages.map(move |page| (line, page))
    })
}

fn find_links(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines()).flat_map(|(line, text)| {
        let targets = text.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
        targets.map(move |(target, _)| (line, target))
    })
}

fn is_broken_link(root: &Path, files: &[(String, String)], page: &str, link: &str) -> bool {
    if link.contains(':') {
        return false;
    }
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let path = if file.is_empty() { PathBuf::from(page) } else { resolve_relative(page, file) };
    let text = files.iter().find(|(known, _)| Path::new(known) == path).map(|(_, text)| text);
    match text {
        Some(text) => !heading.is_empty() && !heading_anchors(text).any(|known| known == heading),
        None => !root.join(path).exists(),
    }
}

/// Resolves `file` relative to the directory of `page`, and returns its path from the repository root.
fn resolve_relative(page: &str, file: &str) -> PathBuf {
    let directory = Path::new(page).parent().unwrap_or(Path::new(""));
    let mut path = PathBuf::new();
    for part in directory.join(file).components() {
        if part == Component::ParentDir {
            path.pop();
        } else {
            path.push(part);
        }
    }
    path
}

fn heading_anchors(text: &str) -> impl Iterator<Item = String> {
    let outside_of_code = text.split("```").step_by(2).flat_map(str::lines);
    let titles = outside_of_code.filter(|line| line.starts_with('#')).filter_map(|line| line.split_once(' '));
    titles.map(|(_, title)| {
        let kept = title.to_lowercase().replace(' ', "-");
        kept.chars().filter(|letter| letter.is_alphanumeric() || ['-', '_'].contains(letter)).collect()
    })
}

#[test]
fn links_must_point_to_an_existing_page_and_heading() {
    let page = |name: &str, text: &str| (name.to_owned(), text.to_owned());
    let other = "# Other\n```sh\n# no heading\n```\n## 2. The `end`, at last\n";
    let files =
        |link: &str| [page("docs/one.md", &format!("# One\nSee [it]({link}).\n")), page("other.md", other)];
    let broken = |link: &str| !check_links(Path::new("/nowhere"), &files(link)).is_empty();
    for link in ["../other.md", "../other.md#2-the-end-at-last", "#one", "https://example.org/#any"] {
        assert!(!broken(link), "{link}");
    }
    for link in ["other.md", "../other.md#no-heading", "../other.md#2-the-end", "#two"] {
        assert!(broken(link), "{link}");
    }
}

#[test]
fn a_page_that_a_message_or_an_alert_names_must_exist() {
    let broken = |text: &str| {
        let files = [("src/a.rs", text), ("docs/one.md", "# One\n")];
        let files = files.map(|(path, text)| (path.to_owned(), text.to_owned()));
        !check_links(Path::new("/nowhere"), &files).is_empty()
    };
    for text in ["see docs/one.md.", "file:///usr/share/doc/quorate/docs/one.md#one", "notes.md", "a[0](b)"] {
        assert!(!broken(text), "{text}");
    }
    for text in ["(docs/two.md)", "`spec/one.md`", "file:///usr/share/doc/quorate/docs/one.md#two"] {
        assert!(broken(text), "{text}");
    }
}
