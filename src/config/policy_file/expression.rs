//! Parses the CEL expressions of policies: names, numbers, comparisons and a few supported functions. The
//! `cel` crate is used only for parsing, and its syntax tree is lowered to quorate's own evaluation steps.
//! Invariant: each step records its offset in the file.

use cel::{
    IdedExpr,
    common::ast::{CallExpr, Expr, LiteralValue, SourceInfo, operators},
};
use std::collections::BTreeMap;
use toml::Spanned;

use super::{
    fields::check_series,
    text::{InputText, SeriesText},
};
use quorate_documents::{
    genesis::referenced_policy,
    policy::{
        Condition, Indicator, Policy, Selector, SeriesAggregation, Statistic,
        expression::{Comparison, Expression, ExpressionStep, MAX_TEXT_BYTES, is_valid_series_name},
    },
};
use quorate_runtime::config_file::{ConfigError, ConfigText, closest_name, suggestion_suffix};
use quorate_types::{Millis, Quantity};

/// The maximum length of an expression's source text. It is twice the limit of the canonical text, to allow
/// for whitespace and comments.
const MAX_SOURCE_BYTES: usize = 2 * MAX_TEXT_BYTES;
/// The maximum nesting depth of parentheses and conditionals. It is more than a readable expression needs.
const MAX_NESTING: usize = 16;
/// The stack size of the parser thread. A debug build uses about 100 KiB per nesting level, and untouched
/// pages use no memory.
const PARSER_STACK_BYTES: usize = 64 * 1024 * 1024;

/// A validated policy condition, with the first series that it reads and the file offset of each evaluation
/// step of its expression.
pub(super) struct ParsedCondition {
    pub(super) indicator: Indicator,
    pub(super) condition: Condition,
    pub(super) offsets: Vec<usize>,
}

#[derive(Debug, PartialEq, Eq)]
struct ExpressionParseError {
    at: usize,
    why: String,
}

impl ExpressionParseError {
    fn new(at: usize, why: impl Into<String>) -> Self {
        Self { at, why: why.into() }
    }
}

/// The steps of an expression with their byte offsets, and its input names in order of first use.
#[derive(Debug, Default, PartialEq, Eq)]
struct LoweredExpression {
    names: Vec<String>,
    steps: Vec<ExpressionStep>,
    offsets: Vec<usize>,
}

/// Compiles a policy's `expr`, and checks that it reads exactly the series in `inputs`. `hold` is how long
/// the expression must be true.
pub(super) fn check_expression(
    text: &Spanned<String>,
    inputs: BTreeMap<Spanned<String>, InputText>,
    hold: Millis,
    source: ConfigText<'_>,
) -> Result<ParsedCondition, ConfigError> {
    let span = text.span();
    let file_offset = |at: usize| span.start + offset_in_raw_string(&source.text[span.clone()], at);
    let to_config_error =
        |fault: ExpressionParseError| source.error(file_offset(fault.at)..span.end, fault.why);
    if let Some(invalid_name) = inputs.keys().find(|name| !is_valid_series_name(name.get_ref())) {
        let message =
            "an input name must consist of letters, digits and `_`, so that an expression can refer to it";
        return Err(source.error(invalid_name.span(), message));
    }

    let known: Vec<&str> = inputs.keys().map(|name| name.get_ref().as_str()).collect();
    let LoweredExpression { names, steps, offsets } =
        compile_expression(text.get_ref(), &known).map_err(to_config_error)?;
    let offsets: Vec<usize> = offsets.into_iter().map(file_offset).collect();
    let expression = Expression::new(names, steps).map_err(|error| {
        // Here, `at` is the index of the invalid step, and not an offset in the text.
        let step_offset = offsets.get(error.at).copied().unwrap_or(span.start);
        source.error(step_offset..span.end, error.why)
    })?;

    let indicators = check_inputs(&expression, inputs, source)?;
    // A policy stores its first input as its indicator, and the others in its condition.
    let mut indicators = indicators.into_iter();
    Ok(ParsedCondition {
        indicator: indicators.next().unwrap_or_else(placeholder_indicator),
        condition: Condition::Expression {
            expression: Box::new(expression),
            others: indicators.collect(),
            hold,
        },
        offsets,
    })
}

/// Validates the inputs, and returns them in the order of the expression's names. Fails if one is never read.
fn check_inputs(
    expression: &Expression,
    inputs: BTreeMap<Spanned<String>, InputText>,
    source: ConfigText<'_>,
) -> Result<Vec<Indicator>, ConfigError> {
    let mut indicators = Vec::new();
    let mut unread = inputs;
    for name in expression.names() {
        let (_name, input) =
            unread.remove_entry(name.as_str()).expect("the expression refers only to declared inputs");
        indicators.push(check_input(input, source)?);
    }
    if let Some(name) = unread.keys().next() {
        let message = format!("the expression does not read {}: remove this input", name.get_ref());
        return Err(source.error(name.span(), message));
    }
    Ok(indicators)
}

/// Parses an arithmetic formula over one input. An [`Expression`] must be a condition, so the formula is
/// stored as `formula == input`.
pub(super) fn parse_formula(text: &str, input: &str) -> Option<Expression> {
    let mut steps = compile_expression(text, &[input]).ok()?.steps;
    steps.extend([ExpressionStep::Input(0), ExpressionStep::Compare(Comparison::Equal)]);
    Expression::new(vec![input.to_owned()], steps)
        .ok()
        .filter(|rule| rule.referenced_policies().next().is_none())
}

/// Returns a placeholder indicator (the series and statistic that a policy reads) for an expression without
/// inputs. Once all policies are parsed, [`resolve_policy_references`] replaces it with the indicator of the
/// first policy that the expression refers to.
fn placeholder_indicator() -> Indicator {
    let selector = Selector { source: None, name: String::new(), attributes: Default::default() };
    Indicator { selector, statistic: Statistic::Last, combine: SeriesAggregation::Sum }
}

fn check_input(input: InputText, source: ConfigText<'_>) -> Result<Indicator, ConfigError> {
    let InputText { name, source: engine, attributes, statistic, combine } = input;
    let selector = check_series(SeriesText { name, source: engine, attributes }, source)?;
    Ok(Indicator { selector, statistic, combine })
}

/// Checks that each `found('NAME')` in an expression names a policy that [`referenced_policy`] accepts. An
/// expression with no inputs gets the indicator of the first other policy that it names, because every policy
/// needs one.
///
/// `step_offsets[policy][step]` is the file offset at which an error in that step is reported.
pub(super) fn resolve_policy_references(
    policies: &mut [Policy],
    step_offsets: &[Vec<usize>],
    source: ConfigText<'_>,
) -> Result<(), ConfigError> {
    for (policy_index, offsets) in step_offsets.iter().enumerate() {
        let Condition::Expression { expression, .. } = &policies[policy_index].condition else { continue };
        let mut first_referenced_indicator = None;
        for (step, name) in expression.referenced_policies() {
            let referenced = referenced_policy(policies, policy_index, name).map_err(|why| {
                let offset = offsets[step];
                let known = policies.iter().map(|policy| policy.name.as_str());
                let message = if known.clone().any(|known| known == name) {
                    why.to_owned()
                } else {
                    format!("there is no policy {name}{}", suggestion_suffix(name, known))
                };
                source.error(offset..offset, message)
            })?;
            // A policy may refer to its own finding, but cannot borrow an indicator from itself.
            if referenced.name != policies[policy_index].name {
                first_referenced_indicator.get_or_insert_with(|| referenced.indicator.clone());
            }
        }
        let has_no_inputs = expression.names().is_empty();
        if has_no_inputs && let Some(first_referenced_indicator) = first_referenced_indicator {
            policies[policy_index].indicator = first_referenced_indicator;
        }
    }
    Ok(())
}

/// Parses an expression and lowers it to steps. `known` lists the valid input names.
fn compile_expression(text: &str, known: &[&str]) -> Result<LoweredExpression, ExpressionParseError> {
    if let Some(at) = text.find(|character: char| !character.is_ascii()) {
        return Err(ExpressionParseError::new(at, "an expression must contain only ASCII characters"));
    }
    if text.len() > MAX_SOURCE_BYTES {
        let why = format!(
            "an expression can have at most {MAX_SOURCE_BYTES} characters; move part of it to another \
             policy and refer to that with found('policy')"
        );
        return Err(ExpressionParseError::new(MAX_SOURCE_BYTES, why));
    }
    // The parser is recursive. Limit the nesting and give it a large stack, so that no input overflows it.
    check_nesting(text)?;
    std::thread::scope(|scope| {
        let parser = std::thread::Builder::new().stack_size(PARSER_STACK_BYTES);
        let parser = parser.spawn_scoped(scope, || parse(text, known));
        let parser = parser.map_err(|error| {
            ExpressionParseError::new(0, format!("cannot start a thread to parse the expression: {error}"))
        })?;
        parser.join().unwrap_or_else(|_| Err(ExpressionParseError::new(0, "the expression parser panicked")))
    })
}

/// Fails if brackets and conditionals (`a ? b : c`) nest deeper than [`MAX_NESTING`]. A conditional has no
/// closing token, so it ends with the brackets or the argument that contain it.
fn check_nesting(text: &str) -> Result<(), ExpressionParseError> {
    let mut depth = 0_usize;
    // The depth just inside each bracket that is still open.
    let mut bracket_depths = Vec::new();
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'(' | b'[' | b'{' => {
                depth += 1;
                bracket_depths.push(depth);
            }
            b'?' => depth += 1,
            // A comma ends the conditionals of the argument before it.
            b',' => depth = bracket_depths.last().copied().unwrap_or(depth),
            b')' | b']' | b'}' => depth = bracket_depths.pop().unwrap_or(depth).saturating_sub(1),
            _ => {}
        }
        if depth > MAX_NESTING {
            let why = format!("parentheses and conditionals can nest at most {MAX_NESTING} deep");
            return Err(ExpressionParseError::new(at, why));
        }
    }
    Ok(())
}

/// Parses a CEL expression and lowers it to evaluation steps. `known` lists the valid input names. Of several
/// syntax errors, the first is returned.
fn parse(text: &str, known: &[&str]) -> Result<LoweredExpression, ExpressionParseError> {
    let parsed = cel::parser::Parser::new().parse_with_source_info(text);
    let (expression, info) = parsed.map_err(|errors| {
        let first = errors.errors.into_iter().next();
        first.map_or_else(
            || ExpressionParseError::new(0, "the expression cannot be parsed"),
            |error| syntax_error(text, &error),
        )
    })?;
    let mut lowering = ExpressionCompiler { text, known, info, lowered: LoweredExpression::default() };
    lowering.lower_expression(&expression)?;
    Ok(lowering.lowered)
}

/// Converts the parser's position, a line and a column that start at 1, into a byte offset.
fn syntax_error(text: &str, error: &cel::ParseError) -> ExpressionParseError {
    let (line, column) = error.pos;
    let above = text.split_inclusive('\n').take(usize::try_from(line - 1).unwrap_or(0));
    let at = above.map(str::len).sum::<usize>() + usize::try_from(column - 1).unwrap_or(0);
    ExpressionParseError::new(at.min(text.len()), error.msg.clone())
}

/// The state for lowering a syntax tree to steps.
struct ExpressionCompiler<'a> {
    text: &'a str,
    known: &'a [&'a str],
    info: SourceInfo,
    lowered: LoweredExpression,
}

const UNSUPPORTED_SYNTAX: &str = "an expression can contain numbers, series, comparisons, `&&`, `||`, `!`, `? :`, min, max, abs and \
     found('policy'), and nothing else";

impl ExpressionCompiler<'_> {
    /// Returns the byte offset at which an expression node starts.
    fn offset_of(&self, expression: &IdedExpr) -> usize {
        self.info.offset_for(expression.id).map_or(0, |(start, _)| start as usize)
    }

    fn push(&mut self, step: ExpressionStep, at: usize) {
        self.lowered.steps.push(step);
        self.lowered.offsets.push(at);
    }

    /// Emits the evaluation steps of a syntax tree node: a number, an input, or an operator or function call.
    fn lower_expression(&mut self, expression: &IdedExpr) -> Result<(), ExpressionParseError> {
        let at = self.offset_of(expression);
        match &expression.expr {
            Expr::Literal(literal) => {
                let number = self.parse_number(literal, expression)?;
                self.push(ExpressionStep::Number(number), at);
                Ok(())
            }
            Expr::Ident(name) => self.lower_input(name, at),
            // Operators are calls too. A call with a `target` is a method call, which is not supported.
            Expr::Call(CallExpr { func_name, target: None, args }) => self.lower_call(func_name, args, at),
            Expr::Call(_)
            | Expr::Comprehension(_)
            | Expr::List(_)
            | Expr::Map(_)
            | Expr::Select(_)
            | Expr::Struct(_)
            | Expr::Unspecified => Err(ExpressionParseError::new(at, UNSUPPORTED_SYNTAX)),
        }
    }

    /// Parses a number from its source digits, which avoids floating-point rounding.
    fn parse_number(
        &self,
        literal: &LiteralValue,
        expression: &IdedExpr,
    ) -> Result<Quantity, ExpressionParseError> {
        let at = self.offset_of(expression);
        let refused = || {
            ExpressionParseError::new(
                at,
                "a number must be a plain decimal such as 20 or 0.5, with at most 9 decimal places",
            )
        };
        match literal {
            LiteralValue::Int(number) => Ok(Quantity::from_i64(*number.inner())),
            LiteralValue::Double(number) => {
                let (start, stop) = self.info.offset_for(expression.id).ok_or_else(refused)?;
                let digits = self.text.get(start as usize..=stop as usize).ok_or_else(refused)?;
                let magnitude: Quantity = digits.parse().map_err(|_| refused())?;
                // The parser's offsets cover only the digits, so the sign comes from the parsed value.
                Ok(if *number.inner() < 0.0 { magnitude.times(-1) } else { magnitude })
            }
            LiteralValue::Boolean(_) => Err(ExpressionParseError::new(
                at,
                "the literals true and false are not supported: remove them",
            )),
            LiteralValue::String(_) => {
                Err(ExpressionParseError::new(at, "text is allowed only in found('policy')"))
            }
            LiteralValue::Bytes(_) | LiteralValue::Null | LiteralValue::UInt(_) => {
                Err(ExpressionParseError::new(at, UNSUPPORTED_SYNTAX))
            }
        }
    }

    /// Emits the step that reads the input `name`. Inputs are numbered in order of first use.
    fn lower_input(&mut self, name: &str, at: usize) -> Result<(), ExpressionParseError> {
        if !self.known.contains(&name) {
            let near = closest_name(name, self.known.iter().copied());
            let hint = near.map_or_else(
                || "; declare each series of an expression under [policy.inputs]".to_owned(),
                |near| format!("; did you mean {near}?"),
            );
            return Err(ExpressionParseError::new(at, format!("{name} is not an input of the policy{hint}")));
        }
        let names = &mut self.lowered.names;
        let index = names.iter().position(|known| known == name).unwrap_or_else(|| {
            names.push(name.to_owned());
            names.len() - 1
        });
        let index = u8::try_from(index)
            .map_err(|_| ExpressionParseError::new(at, "the expression has too many inputs"))?;
        self.push(ExpressionStep::Input(index), at);
        Ok(())
    }

    /// Emits the steps of an operator or function call in postfix order: the operands, then the operation.
    fn lower_call(
        &mut self,
        name: &str,
        operands: &[IdedExpr],
        at: usize,
    ) -> Result<(), ExpressionParseError> {
        let compare = ExpressionStep::Compare;
        // `&&`, `||`, `found` and negation have their own functions, which emit all their steps. Any other
        // valid call is one step, which is emitted below after its operands.
        let step = match (name, operands) {
            (operators::LOGICAL_AND | operators::LOGICAL_OR, _) => {
                return self.lower_logical_chain(name, operands, at);
            }
            ("found", _) => return self.lower_found_call(operands, at),
            (operators::NEGATE, [_]) => return self.negate(operands, at),
            (operators::LOGICAL_NOT, [_]) => ExpressionStep::Not,
            (operators::CONDITIONAL, [_, _, _]) => ExpressionStep::Choose,
            (operators::ADD, [_, _]) => ExpressionStep::Add,
            (operators::SUBSTRACT, [_, _]) => ExpressionStep::Subtract,
            (operators::MULTIPLY, [_, _]) => ExpressionStep::Multiply,
            (operators::DIVIDE, [_, _]) => ExpressionStep::Divide,
            (operators::LESS, [_, _]) => compare(Comparison::Less),
            (operators::LESS_EQUALS, [_, _]) => compare(Comparison::AtMost),
            (operators::GREATER, [_, _]) => compare(Comparison::More),
            (operators::GREATER_EQUALS, [_, _]) => compare(Comparison::AtLeast),
            (operators::EQUALS, [_, _]) => compare(Comparison::Equal),
            (operators::NOT_EQUALS, [_, _]) => compare(Comparison::Unequal),
            ("abs", [_]) => ExpressionStep::Absolute,
            ("min", numbers) => ExpressionStep::Min(check_operand_count(numbers.len(), at)?),
            ("max", numbers) => ExpressionStep::Max(check_operand_count(numbers.len(), at)?),
            ("abs", _) => {
                return Err(ExpressionParseError::new(
                    self.function_name_offset(name, at),
                    "abs takes one number",
                ));
            }
            (_, _) => return Err(self.unknown_function_error(name, at)),
        };
        for operand in operands {
            self.lower_expression(operand)?;
        }
        let at = self.function_name_offset(name, at);
        self.push(step, at);
        Ok(())
    }

    /// Returns the offset of a function's name. The parser reports the offset of the opening parenthesis that
    /// follows it.
    fn function_name_offset(&self, name: &str, at: usize) -> usize {
        self.text.get(..at).and_then(|before| before.rfind(name)).unwrap_or(at)
    }

    /// Returns the error for an unsupported function or operator at the offset `at`, with a suggestion if its
    /// name is close to that of a supported function.
    fn unknown_function_error(&self, name: &str, at: usize) -> ExpressionParseError {
        // Users never write the parser's internal names for operators, so suggest no alternative for those.
        let is_written = name.starts_with(|first: char| first.is_ascii_alphabetic());
        let known = ["min", "max", "abs", "found"].into_iter();
        let near = if is_written { closest_name(name, known) } else { None };
        let why = near.map_or_else(
            || UNSUPPORTED_SYNTAX.to_owned(),
            |near| format!("there is no function {name}; did you mean {near}?"),
        );
        ExpressionParseError::new(self.function_name_offset(name, at), why)
    }

    /// Lowers a chain of `&&` or of `||` to a single step, regardless of how the parser grouped the operands.
    fn lower_logical_chain(
        &mut self,
        name: &str,
        operands: &[IdedExpr],
        at: usize,
    ) -> Result<(), ExpressionParseError> {
        let mut flattened = Vec::new();
        // Operands are pushed in reverse, so that they are popped from left to right.
        let mut pending: Vec<&IdedExpr> = operands.iter().rev().collect();
        while let Some(operand) = pending.pop() {
            if let Expr::Call(call) = &operand.expr
                && call.func_name == name
            {
                pending.extend(call.args.iter().rev());
            } else {
                flattened.push(operand);
            }
        }
        for operand in &flattened {
            self.lower_expression(operand)?;
        }
        let count = check_operand_count(flattened.len(), at)?;
        let is_conjunction = name == operators::LOGICAL_AND;
        let step = if is_conjunction { ExpressionStep::All(count) } else { ExpressionStep::Any(count) };
        self.push(step, at);
        Ok(())
    }

    /// Emits the step for `found('NAME')`, which is true while the policy `NAME` has a finding.
    fn lower_found_call(&mut self, operands: &[IdedExpr], at: usize) -> Result<(), ExpressionParseError> {
        let at = self.function_name_offset("found", at);
        let [IdedExpr { expr: Expr::Literal(LiteralValue::String(policy)), .. }] = operands else {
            return Err(ExpressionParseError::new(
                at,
                "found() takes the name of one policy, in quotes: found('backlog')",
            ));
        };
        self.push(ExpressionStep::Found(policy.inner().to_owned()), at);
        Ok(())
    }

    /// Lowers a negation. A negated literal is folded into a single number.
    fn negate(&mut self, operands: &[IdedExpr], at: usize) -> Result<(), ExpressionParseError> {
        operands.iter().try_for_each(|operand| self.lower_expression(operand))?;
        match self.lowered.steps.last_mut() {
            Some(ExpressionStep::Number(number)) => *number = number.times(-1),
            Some(_) | None => self.push(ExpressionStep::Negate, at),
        }
        Ok(())
    }
}

fn check_operand_count(operands: usize, at: usize) -> Result<u8, ExpressionParseError> {
    u8::try_from(operands)
        .map_err(|_| ExpressionParseError::new(at, "an operator or function can have at most 255 operands"))
}

/// Maps a byte offset in the value of a TOML string to the offset in its source text, which includes quotes
/// and escapes. The value must be ASCII up to that offset.
fn offset_in_raw_string(raw: &str, at: usize) -> usize {
    // Strings in single quotes are literal.
    let has_escapes = raw.starts_with('"');

    // Advance through the source text (`index`) and the value (`value_offset`) together.
    let mut index = opening_delimiter_length(raw);
    let mut value_offset = 0;
    while let Some(rest) = raw.get(index..) {
        let escaped = if has_escapes { rest.strip_prefix('\\') } else { None };
        if let Some(escaped) = escaped
            && escaped.starts_with([' ', '\t', '\r', '\n'])
        {
            // This backslash continues the line. Skip it and the white space, which are not part of the value.
            let next_line = escaped.trim_start();
            index = raw.len() - next_line.len();
            continue;
        }
        if value_offset == at {
            break;
        }
        value_offset += 1;
        // One character of the value may be written as `\xHH`, `\uHHHH`, `\UHHHHHHHH` or an escape such as
        // `\n`.
        index += match escaped.and_then(|escaped| escaped.chars().next()) {
            Some('x') => 4,
            Some('u') => 6,
            Some('U') => 10,
            Some(_) => 2,
            None => 1,
        };
    }
    index.min(raw.len())
}

/// Returns the number of bytes before the value in a TOML string's source text: the opening quotes, and in a
/// multi-line string a newline that follows them directly.
fn opening_delimiter_length(raw: &str) -> usize {
    let body = match raw.strip_prefix("\"\"\"").or(raw.strip_prefix("'''")) {
        Some(lines) => lines.strip_prefix("\r\n").or(lines.strip_prefix('\n')).unwrap_or(lines),
        None => raw.get(1..).unwrap_or_default(),
    };
    raw.len() - body.len()
}

#[cfg(test)]
mod tests;
