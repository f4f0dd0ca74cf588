//! Converts between the errors of `flotilla-backup` and a command's failures.

use flotilla_backup::Error;
use service_cli::Failure;

/// The message and the exit code for `error`.
pub(crate) fn into_failure(error: Error) -> Failure {
    let class = error.class();
    match error {
        // The options are the command line.
        Error::Invalid(why) => Failure::Usage(why),
        Error::Indeterminate(why) => Failure::Unknown(why),
        // These two gain the advice on tokens and certificates.
        Error::Client(error) => error.into(),
        Error::Unfinished { state, cause, advice } => {
            Failure::from_class(class, format!("{state}{}{advice}", into_failure(*cause)))
        }
        error => Failure::from_class(class, error.to_string()),
    }
}

/// For the failure of a request or a question that the command has handled for the library.
pub(crate) fn from_failure(failure: Failure) -> Error {
    match failure {
        Failure::Usage(why) => Error::Invalid(why),
        Failure::Unknown(why) => Error::Indeterminate(why),
        Failure::NotFound | Failure::Missing(_) => Error::Missing(failure.to_string()),
        failure => Error::Failed(failure.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A failure keeps its message and its exit code on its way through the library.
    #[test]
    fn failures_pass_through_unchanged() {
        let kinds: [fn(String) -> Failure; 4] =
            [Failure::Usage, Failure::Failed, Failure::Missing, Failure::Unknown];
        for kind in kinds {
            let passed = into_failure(from_failure(kind("why".into())));
            assert_eq!(format!("{passed:?}"), format!("{:?}", kind("why".into())));
        }
    }

    /// An operation that must be resumed exits with 1, whatever stopped it.
    #[test]
    fn an_unfinished_operation_has_failed() {
        let cause = Box::new(Error::Invalid("b".into()));
        let failure = into_failure(Error::Unfinished { state: "a: ".into(), cause, advice: "; c".into() });
        assert!(matches!(failure, Failure::Failed(why) if why == "a: b; c"));
    }
}
