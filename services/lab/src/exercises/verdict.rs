//! Whether an exercise is solved.

/// What a check has found.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ExerciseVerdict {
    Solved,
    /// With a hint.
    Unsolved(String),
}

impl ExerciseVerdict {
    pub(super) fn solved_if(is_solved: bool, hint: impl Into<String>) -> Self {
        if is_solved { Self::Solved } else { Self::Unsolved(hint.into()) }
    }
}
