//! A limit of a pool or a number: an integer, or a formula of its initial size such as `4 * initial`.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::policy::{
    TargetKind,
    expression::{Comparison, Expression, ExpressionStep, StepValue, ValueRange},
};
use quorate_types::Quantity;

/// An integer or a formula.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SizeLimit {
    Number(u32),
    /// It is stored as a comparison with `initial`, because an expression must be a condition.
    Formula(Expression),
}

/// The limits that a pattern gives to each of its pools.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PoolLimits {
    pub min: SizeLimit,
    pub max: SizeLimit,
    pub max_step: SizeLimit,
    /// No pool's `max` is higher, whatever size its agent has reported.
    pub ceiling: u32,
}

impl SizeLimit {
    /// Evaluates the limit for a target with this initial value, rounding down. Returns `None` if a formula
    /// has no value, or one that does not fit into a `u32`.
    #[must_use]
    pub fn evaluate(&self, initial: u32) -> Option<u32> {
        let formula = match self {
            Self::Number(number) => return Some(*number),
            Self::Formula(formula) => formula,
        };
        let input = ValueRange::from_exact_value(Quantity::from_u64(initial.into()));
        // An expression must be a condition, so the formula is stored as `FORMULA == initial`. Evaluation
        // returns the value of every step in postfix order, so the formula's value is the third from the end.
        let no_findings = |_: &str| None;
        let values = formula.evaluate(&[Some(input)], no_findings);
        let [.., StepValue::Number(limit), _initial, _comparison] = values[..] else { return None };
        u32::try_from(limit.upper_bound().as_nanos().div_euclid(Quantity::ONE.as_nanos())).ok()
    }

    /// Returns the formula as a policy file has it, or `None` for an integer.
    #[must_use]
    pub fn formula_text(&self) -> Option<String> {
        let Self::Formula(formula) = self else { return None };
        formula.format_subexpressions(|_| "initial".to_owned()).into_iter().nth_back(2)
    }

    fn is_well_formed(&self) -> bool {
        let Self::Formula(formula) = self else { return true };
        let ending = [ExpressionStep::Input(0), ExpressionStep::Compare(Comparison::Equal)];
        formula.check().is_ok()
            && formula.names() == ["initial"]
            && formula.steps().ends_with(&ending)
            && formula.referenced_policies().next().is_none()
    }
}

impl PoolLimits {
    pub(super) fn is_well_formed(&self) -> bool {
        self.ceiling > 0 && [&self.min, &self.max, &self.max_step].into_iter().all(SizeLimit::is_well_formed)
    }

    /// Returns the limits of a pool whose first logged size is `initial`. They may contradict each other.
    pub(super) fn for_size(&self, initial: u32) -> Option<TargetKind> {
        Some(TargetKind::Pool {
            initial,
            min: self.min.evaluate(initial)?,
            max: self.max.evaluate(initial)?.min(self.ceiling),
            max_step: self.max_step.evaluate(initial)?.min(self.ceiling),
        })
    }
}
