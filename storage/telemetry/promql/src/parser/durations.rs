//! Parses the durations of ranges and offsets, which may be arithmetic such as `[2 * step() + 5m]`, and computes them at once.

use super::Parser;
use crate::duration::{ms_to_seconds, seconds_to_ms};
use crate::error::SyntaxError;
use crate::lexer::Token;
use crate::operators::{ArithmeticOperator, BinaryOperator, POWER_PRECEDENCE, ValueOperator};

impl Parser<'_> {
    /// The range or the step in brackets.
    pub(super) fn positive_duration_ms(&mut self) -> Result<i64, SyntaxError> {
        let offset = self.offset();
        match self.checked_ms(|parser| parser.duration_seconds(0))? {
            ..=0 => Err(SyntaxError::new(offset, "the duration must be greater than 0")),
            duration_ms => Ok(duration_ms),
        }
    }

    /// An operator after an offset belongs to the query, so arithmetic needs parentheses there.
    pub(super) fn offset_ms(&mut self) -> Result<i64, SyntaxError> {
        Ok(self.sign() * self.checked_ms(Self::duration_operand)?)
    }

    fn checked_ms(&mut self, parse: fn(&mut Self) -> Result<f64, SyntaxError>) -> Result<i64, SyntaxError> {
        let (offset, uses_before) = (self.offset(), self.query_duration_uses);
        let seconds = parse(self)?;
        if self.query_durations.is_none() && self.query_duration_uses > uses_before {
            return Ok(1);
        }
        let why =
            if seconds.is_finite() { "the duration is too long" } else { "the duration is NaN or infinite" };
        let length_ms = seconds_to_ms(seconds.abs()).ok_or_else(|| SyntaxError::new(offset, why))?;
        Ok(if seconds < 0.0 { -length_ms } else { length_ms })
    }

    /// Computes operands joined by operators of at least `precedence_min`.
    fn duration_seconds(&mut self, precedence_min: u8) -> Result<f64, SyntaxError> {
        self.depth += 1;
        self.check_depth(self.depth)?;
        let mut seconds = match self.is_next("-") || self.is_next("+") {
            true => self.sign() as f64 * self.duration_seconds(POWER_PRECEDENCE)?,
            false => self.duration_operand()?,
        };
        while let Some((BinaryOperator::Value(ValueOperator::Arithmetic(operator)), precedence)) =
            self.peek_operator()
            && operator != ArithmeticOperator::Atan2
            && precedence >= precedence_min
        {
            self.next += 1;
            seconds = operator.apply(seconds, self.duration_seconds(POWER_PRECEDENCE.min(precedence + 1))?);
        }
        self.depth -= 1;
        Ok(seconds)
    }

    fn duration_operand(&mut self) -> Result<f64, SyntaxError> {
        if let Token::Number(seconds) = *self.peek() {
            self.next += 1;
            return Ok(seconds);
        }
        if self.accept("(") {
            let seconds = self.duration_seconds(0)?;
            return self.expect(")").map(|()| seconds);
        }
        let offset = self.offset();
        let Some(name) = ["step", "range", "min_of", "max_of"].into_iter().find(|name| self.accept(name))
        else {
            return Err(self.unexpected("a duration"));
        };
        match (name, &self.list("(", ")", |parser| parser.duration_seconds(0))?[..]) {
            ("min_of" | "max_of", [a, b]) if a.is_nan() || b.is_nan() => Ok(f64::NAN),
            ("min_of", [a, b]) => Ok(a.min(*b)),
            ("max_of", [a, b]) => Ok(a.max(*b)),
            ("step" | "range", []) => {
                self.query_duration_uses += 1;
                let ms = self
                    .query_durations
                    .map_or(0, |it| if name == "step" { it.step_ms } else { it.range_ms });
                Ok(ms_to_seconds(ms))
            }
            _ => Err(SyntaxError::new(offset, format!("wrong number of arguments in call to {name:?}"))),
        }
    }
}
