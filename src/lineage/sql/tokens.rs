//! Token-level SQL analysis: where statements end, which tables they read, and whether they are safe to
//! parse.
//!
//! Invariant: the output of `simplify_for_parser` is small and shallow enough not to overflow a thread's
//! stack.

use sqlparser::{keywords::Keyword, tokenizer::Token};

use crate::rows::NameHash;

/// The maximum number of tokens in a statement, excluding subqueries. The limit bounds stack use: a chain of
/// operators parses to a tree that is half as deep as the chain is long, and that tree is dropped
/// recursively.
const MAX_TOKENS: usize = 4_096;

/// The maximum parenthesis depth. This limit and the limits on joins are needed because the parser's
/// recursion limit misses some parentheses and joins.
const MAX_DEPTH: usize = 16;
const MAX_JOINS: usize = 32;
const MAX_NESTED_JOINS: usize = 4;

pub(super) fn keyword(token: &Token) -> Keyword {
    if let Token::Word(word) = token { word.keyword } else { Keyword::NoKeyword }
}

/// Returns by how much a token changes the parenthesis depth.
fn depth_change(token: &Token) -> i32 {
    i32::from(*token == Token::LParen) - i32::from(*token == Token::RParen)
}

/// Returns the hashed parts of a dotted name. BigQuery puts the whole name in one pair of quotes.
pub(super) fn hash_name_parts(name: &str) -> impl Iterator<Item = NameHash> {
    name.split('.').map(NameHash::hash_case_insensitive)
}

/// Removes whitespace, and converts the `%s` and `%(name)s` parameters of Python drivers into placeholders.
pub(super) fn normalize_tokens(tokens: Vec<Token>) -> Vec<Token> {
    let mut cleaned = Vec::new();
    for token in tokens {
        let is_letter_s = matches!(&token, Token::Word(word) if word.value == "s");
        // The tokenizer reads `%` as the modulo operator, so look back for `%` or `%(name)` before the `s`.
        let parameter_start = match cleaned.as_slice() {
            [before @ .., Token::Mod] | [before @ .., Token::Mod, Token::LParen, _, Token::RParen]
                if is_letter_s =>
            {
                Some(before.len())
            }
            _ => None,
        };
        if let Some(start) = parameter_start {
            cleaned.truncate(start);
            cleaned.push(Token::Placeholder("?".to_owned()));
        } else if !matches!(token, Token::Whitespace(_)) {
            cleaned.push(token);
        }
    }
    cleaned
}

/// Returns the names in a statement's `FROM` clauses, at any depth. Some of these names may not be tables.
/// That is harmless, because a name is only used if it matches a known data set.
pub(super) fn from_clause_names(statement: &[Token]) -> Vec<Vec<NameHash>> {
    use Keyword as K;
    let mut names = Vec::new();
    let mut is_in_from = false;
    // The value of `is_in_from` outside each open parenthesis.
    let mut outer = Vec::new();
    for (index, token) in statement.iter().enumerate() {
        let follows = |word| index > 0 && keyword(&statement[index - 1]) == word;
        let word = keyword(token);
        // `DELETE FROM` names a table that is written, and `IS DISTINCT FROM` is a comparison.
        let introduces_table =
            [K::FROM, K::JOIN, K::USING].contains(&word) && !follows(K::DELETE) && !follows(K::DISTINCT);
        let continues_list = is_in_from && (*token == Token::Comma || word == K::ONLY);
        if *token == Token::LParen {
            outer.push(is_in_from);
            is_in_from = false;
        } else if *token == Token::RParen {
            is_in_from = outer.pop().unwrap_or(false);
        } else if introduces_table || continues_list {
            is_in_from = true;
            names.push(parse_leading_name(&statement[index + 1..]));
        } else if [K::WHERE, K::GROUP, K::ORDER, K::SELECT, K::SET, K::RETURNING].contains(&word) {
            is_in_from = false;
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

/// Hashes a statement's `WHERE` clause, or all of it if it has none or is a `MERGE`. Returns `None` if that text
/// has parameters, whose values may differ between runs.
pub(super) fn hash_condition(statement: &[Token]) -> Option<NameHash> {
    let is_merge = keyword(statement.first()?) == Keyword::MERGE;
    let condition = if is_merge { statement } else { find_where_clause(statement).unwrap_or(statement) };
    let text = Vec::from_iter(condition.iter().map(ToString::to_string)).join(" ");
    let has_parameters = text.contains("{{")
        || condition.iter().any(|token| matches!(token, Token::Placeholder(_) | Token::Colon));
    (!has_parameters).then(|| NameHash::hash_case_insensitive(&text))
}

/// Returns a statement's own `WHERE` clause, with that keyword. Keywords within parentheses are ignored.
fn find_where_clause(statement: &[Token]) -> Option<&[Token]> {
    let mut start = None;
    let mut depth = 0_i32;
    for (index, token) in statement.iter().enumerate() {
        depth += depth_change(token);
        // The first token is the statement's verb, and never starts a clause.
        if depth != 0 || index == 0 {
            continue;
        }
        match (start, keyword(token)) {
            (None, Keyword::WHERE) => start = Some(index),
            (Some(start), Keyword::GROUP | Keyword::ORDER | Keyword::RETURNING) => {
                return Some(&statement[start..index]);
            }
            _ => {}
        }
    }
    Some(&statement[start?..])
}

/// Returns the hashed parts of the dotted name at the start of `tokens`, or nothing if there is none.
fn parse_leading_name(tokens: &[Token]) -> Vec<NameHash> {
    /// The parts are the server, the database, the schema and the table.
    const MAX_NAME_PARTS: usize = 4;
    let mut name = Vec::new();
    // Each pair is one part of the name and the period after it.
    for pair in tokens.chunks(2).take(MAX_NAME_PARTS) {
        let Token::Word(word) = &pair[0] else { break };
        name.extend(hash_name_parts(&word.value));
        if pair.get(1) != Some(&Token::Period) {
            break;
        }
    }
    name
}

/// Simplifies a statement for the parser by emptying its subqueries and, if it is too long, its value lists.
/// Neither step changes the kind of write that the statement performs.
/// Returns `None` if the result is unbalanced, or still too large or too deep to parse safely.
pub(super) fn simplify_for_parser(statement: &[Token]) -> Option<Vec<Token>> {
    let is_long = statement.len() > MAX_TOKENS;
    let mut kept = Vec::new();
    let mut rest = statement;
    let mut depth = 0_usize;
    let null = || Token::make_keyword("NULL");
    while let [token, after @ ..] = rest {
        if starts_with_subquery(rest) {
            // Replace the subquery with `(SELECT NULL)`.
            kept.extend([Token::LParen, Token::make_keyword("SELECT"), null(), Token::RParen]);
            rest = skip_parenthesized_group(rest)?;
        } else if is_long && starts_with_value_list(rest) {
            // Replace the list with `(NULL)`.
            kept.extend([token.clone(), Token::LParen, null(), Token::RParen]);
            rest = skip_value_list(token, after)?;
        } else {
            if *token == Token::LParen {
                depth += 1;
            } else if *token == Token::RParen {
                depth = depth.checked_sub(1)?;
            }
            kept.push(token.clone());
            rest = after;
        }
        if depth > MAX_DEPTH || kept.len() > MAX_TOKENS {
            return None;
        }
    }
    are_joins_within_limits(&kept).then_some(kept)
}

fn starts_with_subquery(tokens: &[Token]) -> bool {
    matches!(tokens, [Token::LParen, first, ..] if [Keyword::SELECT, Keyword::WITH].contains(&keyword(first)))
}

fn starts_with_value_list(tokens: &[Token]) -> bool {
    matches!(tokens, [word, Token::LParen, ..] if [Keyword::VALUES, Keyword::IN].contains(&keyword(word)))
}

/// Skips the parenthesized `list` after the keyword `word`, and for `VALUES` all further rows too. Returns the
/// remaining tokens, or `None` if a parenthesis is not closed.
fn skip_value_list<'a>(word: &Token, list: &'a [Token]) -> Option<&'a [Token]> {
    let mut rest = skip_parenthesized_group(list)?;
    while keyword(word) == Keyword::VALUES && matches!(rest, [Token::Comma, Token::LParen, ..]) {
        rest = skip_parenthesized_group(&rest[1..])?;
    }
    Some(rest)
}

/// Returns whether the number and nesting of joins are within the limits. A join is nested if it starts
/// before the previous join's condition.
fn are_joins_within_limits(tokens: &[Token]) -> bool {
    use Keyword as K;
    /// A join whose condition has not appeared yet.
    struct OpenJoin {
        parenthesis_depth: i32,
        is_cross: bool,
    }
    let mut open: Vec<OpenJoin> = Vec::new();
    let mut depth = 0;
    let mut joins = 0;
    for (before, token) in tokens.iter().zip(tokens.iter().skip(1)) {
        depth += depth_change(token);
        // A closing parenthesis ends the joins within it.
        open.retain(|join| join.parenthesis_depth <= depth);
        // In these positions, `ON` or `USING` is an identifier, not the start of a condition.
        let is_name = *before == Token::Period || [K::JOIN, K::AS].contains(&keyword(before));
        if [K::JOIN, K::STRAIGHT_JOIN, K::APPLY].contains(&keyword(token)) {
            // A `CROSS JOIN` has no condition, so the next join closes it.
            open.pop_if(|join| join.parenthesis_depth == depth && join.is_cross);
            open.push(OpenJoin { parenthesis_depth: depth, is_cross: keyword(before) == K::CROSS });
            joins += 1;
        } else if [K::ON, K::USING].contains(&keyword(token)) && !is_name {
            open.pop_if(|join| join.parenthesis_depth == depth);
        }
        if open.len() > MAX_NESTED_JOINS || joins > MAX_JOINS {
            return false;
        }
    }
    true
}

/// Returns the tokens after the leading parenthesized group.
fn skip_parenthesized_group(tokens: &[Token]) -> Option<&[Token]> {
    let mut depth = 0_i32;
    let end = tokens.iter().position(|token| {
        depth += depth_change(token);
        depth == 0
    })?;
    Some(&tokens[end + 1..])
}
