//! Tests how expressions are parsed, which are rejected, and at which byte offset.

use super::{ExpressionParseError, LoweredExpression, compile_expression, offset_in_raw_string};
use quorate_documents::policy::expression::Expression;

const INPUT_NAMES: &[&str] = &["backlog", "done", "started"];

/// Parses an expression and returns its canonical text.
fn canonical_text(text: &str) -> Result<String, ExpressionParseError> {
    let LoweredExpression { names, steps, offsets } = compile_expression(text, INPUT_NAMES)?;
    let expression = Expression::new(names, steps);
    expression
        .map(|expression| expression.text())
        .map_err(|error| ExpressionParseError::new(offsets[error.at], error.why))
}

#[test]
fn expressions_round_trip_without_redundant_parentheses() {
    let rows = [
        ("backlog > 20 && done / started < 0.5 && !found('silent')", ""),
        ("(backlog>20)&&((done/started)<.5e0||found(\"a/b:c\"))", "refused"),
        (
            "(backlog>20)&&((done/started)<0.50||found(\"a/b:c\"))",
            "backlog > 20 && (done / started < 0.5 || found('a/b:c'))",
        ),
        (
            "backlog > 1 && (backlog > 2 && (backlog > 3 && backlog > 4)) && backlog > 5",
            "backlog > 1 && backlog > 2 && backlog > 3 && backlog > 4 && backlog > 5",
        ),
        ("backlog - (done - started) * 2 >= min(1, max(done, -2.5), 3) + abs(-started)", ""),
        ("found('busy') ? backlog > 20 : backlog > 5", ""),
        ("(backlog > 3 ? done : started) != - 0.000000001", "(backlog > 3 ? done : started) != -0.000000001"),
        ("backlog - done - started == 9223372036", ""),
        ("backlog > 1 ? done > 1 : done > 2 ? started > 1 : started > 2", ""),
        ("!(!found('x')) && -(-backlog) < 123456789.123456789", ""),
    ];
    for (text, expected) in rows {
        match canonical_text(text) {
            Ok(written) => {
                assert_eq!(written, if expected.is_empty() { text } else { expected });
                assert_eq!(canonical_text(&written), Ok(written.clone()), "{text}");
            }
            Err(fault) => assert_eq!(expected, "refused", "{text}: {fault:?}"),
        }
    }
}

#[test]
fn errors_are_reported_at_their_byte_offset() {
    let deep = format!("{}backlog{} > 1", "(".repeat(17), ")".repeat(17));
    let long = format!("backlog > 1{}", " ".repeat(2000));
    let rows = [
        ("backlgo > 1", 0, "backlgo is not an input of the policy; did you mean backlog?"),
        ("backlog > other.one", 15, ", and nothing else"),
        ("backlog > 1 && done", 15, "expected a condition"),
        ("backlog + (done > 1) > 1", 16, "expected a number"),
        ("backlog > 1 || 2 > 1", 17, "is always true"),
        ("backlog > 1 && 2 < 1", 17, "is never true"),
        ("done / (started * 0) > 1", 5, "this divides by zero"),
        ("done / 0 > 1", 5, "this divides by zero"),
        ("backlog > 1 && ", 15, "Syntax error"),
        ("backlog > 1 &&& done > 1", 14, "Syntax error"),
        ("backlog > 'a'", 10, "text is allowed only in found"),
        ("backlog > 1 && found(silent)", 15, "found() takes the name of one policy, in quotes"),
        ("backlog > 1 && fuond('x')", 15, "there is no function fuond; did you mean found?"),
        ("backlog % 2 == 1", 8, ", and nothing else"),
        ("backlog in [1, 2]", 8, ", and nothing else"),
        ("[1, 2].exists(x, x > backlog)", 13, ", and nothing else"),
        ("abs(1, 2) > backlog", 0, "abs takes one number"),
        ("min(backlog) > 1", 0, "at least two arguments"),
        ("backlog > 1 && true", 15, "remove them"),
        ("backlog > 0.1234567891", 10, "at most 9 decimal places"),
        ("backlog > 1 \u{2227} done > 1", 12, "ASCII"),
        (&deep, 16, "nest at most 16 deep"),
        (&long, 2000, "at most 2000 characters"),
        ("", 0, ""),
    ];
    let mut wrong = Vec::new();
    for (text, at, why) in rows {
        match canonical_text(text) {
            Err(fault) if fault.at == at && fault.why.contains(why) => {}
            other => wrong.push(format!("{text}: {other:?}")),
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
}

#[test]
fn only_nested_conditionals_count_towards_the_depth() {
    let sum = ["(done > 1 ? 1 : 0)"; 17].join(" + ");
    let arguments = ["done > 1 ? 1 : 0"; 17].join(", ");
    for text in [format!("{sum} > backlog"), format!("max({arguments}) > backlog")] {
        canonical_text(&text).expect("the conditionals are side by side");
    }
    let chain = format!("({}0) > backlog", "done > 1 ? 1 : ".repeat(16));
    assert!(canonical_text(&chain).is_err_and(|error| error.why.contains("nest at most 16 deep")));
}

/// Parses expressions of the maximum length, including every kind of nesting that needs no parentheses.
#[test]
fn deeply_nested_expressions_do_not_overflow_the_parser_stack() {
    let rows = [
        format!("backlog{} > 1", "+1".repeat(990)),
        format!("backlog{} > 1", ".a".repeat(990)),
        format!("backlog{} > 1", "[0]".repeat(660)),
        format!("{}backlog > 1", "!".repeat(1980)),
        format!("{}backlog > 1", "-".repeat(1980)),
        format!("backlog > 1{}", "||done>1".repeat(240)),
        format!("backlog{}", ">1".repeat(990)),
        format!("{}backlog{} > 1", "(".repeat(16), ")".repeat(16)),
        format!("{}1", "backlog>1?1:".repeat(16)),
        format!("{}backlog{} > 1", "f(".repeat(16), ")".repeat(16)),
        "\"".repeat(2000),
        "(".repeat(2000),
        ")".repeat(2000),
    ];
    for text in rows {
        if let Err(fault) = canonical_text(&text) {
            assert!(!fault.why.contains("panicked"), "{text}");
        }
    }
}

#[test]
fn an_offset_in_a_string_accounts_for_quotes_and_escapes() {
    let rows = [
        ("'ab'", 1, 2),
        ("\"ab\"", 0, 1),
        (r#""a\"b""#, 2, 4),
        (r#""\u0061\x62c""#, 2, 11),
        ("'''\nab'''", 1, 5),
        ("\"\"\"a \\\n   b\"\"\"", 2, 10),
        ("'a\\b'", 2, 3),
        ("'ab'", 9, 4),
    ];
    for (raw, at, index) in rows {
        assert_eq!(offset_in_raw_string(raw, at), index, "{raw}");
    }
}
