//! A command that encrypts or decrypts, such as `age --recipient age1…`: it reads standard input, and writes
//! standard output.

use std::fs::File;
use std::io::{Read, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use anyhow::{Context as _, anyhow, bail};

#[derive(Clone, Debug)]
pub(crate) struct Filter(pub(crate) String);

impl Filter {
    pub(super) fn run(&self, input: &[u8]) -> anyhow::Result<Vec<u8>> {
        let context = || format!("the command `{}`", self.0);
        let mut child =
            self.command().stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().with_context(context)?;
        let (mut stdin, stdout) = (child.stdin.take(), child.stdout.take());
        let mut output = Vec::new();
        // Write and read at the same time, because the command may write before it has read everything.
        let written = thread::scope(|scope| {
            let writer = scope.spawn(move || stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(input)));
            let read = stdout.map_or(Ok(0), |mut stdout| stdout.read_to_end(&mut output));
            let written = writer.join().map_err(|_| anyhow!("the thread that writes to it has ended"))?;
            written.and(read).map_err(anyhow::Error::from)
        });
        let status = child.wait().with_context(context)?;
        if !status.success() {
            bail!("the command `{}` has failed: {status}", self.0);
        }
        written.with_context(context)?;
        Ok(output)
    }

    pub(super) fn run_on_file(&self, from: &Path, to: &Path) -> anyhow::Result<()> {
        let (from, to) =
            (File::open(from)?, File::options().write(true).create(true).truncate(true).open(to)?);
        let output = to.try_clone()?;
        let status = self.command().stdin(from).stdout(output).status();
        let status = status.with_context(|| format!("the command `{}`", self.0))?;
        if !status.success() {
            bail!("the command `{}` has failed: {status}", self.0);
        }
        Ok(to.sync_all()?)
    }

    fn command(&self) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", &self.0]);
        command
    }
}
