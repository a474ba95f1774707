//! Assertions about a command that has ended.

/// The exit code of a command, with all its output, or with its standard output and standard error.
pub trait Outcome {
    /// Expects exit code 0, and returns the output: only standard output, if that is separate.
    #[track_caller]
    fn succeeded(self) -> String;

    /// Expects exit code 1, and this text in the output: in standard error, if that is separate.
    #[track_caller]
    fn failed_with(self, text: &str);

    /// Like [`Outcome::succeeded`], and expects this text in that output.
    #[track_caller]
    fn succeeded_with(self, text: &str)
    where
        Self: Sized,
    {
        assert_says(&self.succeeded(), &[text]);
    }
}

impl Outcome for (i32, String) {
    fn succeeded(self) -> String {
        let (code, said) = self;
        assert_eq!(code, 0, "{said}");
        said
    }

    fn failed_with(self, text: &str) {
        let (code, said) = self;
        assert!(code == 1 && said.contains(text), "exit code {code}: {said}");
    }
}

impl Outcome for (i32, String, String) {
    fn succeeded(self) -> String {
        let (code, out, err) = self;
        assert_eq!(code, 0, "{out}{err}");
        out
    }

    fn failed_with(self, text: &str) {
        let (code, out, err) = self;
        assert!(code == 1 && err.contains(text), "exit code {code}: {out}{err}");
    }
}

/// Expects that the text contains each of these parts.
#[track_caller]
pub fn assert_says(said: &str, parts: &[&str]) {
    for part in parts {
        assert!(said.contains(part), "'{part}' is missing in:\n{said}");
    }
}
