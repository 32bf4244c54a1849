//! Checks links between Markdown pages: each must point to an existing file and, if it has an anchor, to a
//! heading in that file.
//!
//! External links are not followed. Invariant: heading anchors are computed as on GitHub.

use std::path::{Component, Path, PathBuf};

use super::rules::TidyViolation;

/// Returns a violation for each broken link in `files`, whose paths are relative to `root`.
pub(crate) fn check_links(root: &Path, files: &[(String, String)]) -> Vec<TidyViolation> {
    let pages = files.iter().filter(|(path, _)| path.ends_with(".md"));
    let broken = |(page, text): &(String, String)| -> Vec<TidyViolation> {
        let broken = find_links(text).filter(|(_, link)| is_broken_link(root, files, page, link));
        broken.map(|(line, link)| TidyViolation::new(page, line, format!("broken link: {link}"))).collect()
    };
    pages.flat_map(broken).collect()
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
