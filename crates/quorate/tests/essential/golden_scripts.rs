//! Golden scripts of the Redis protocol: commands, and the exact bytes of the answers. Each script runs with
//! its own server. `UPDATE_GOLDENFILES=1` writes the actual answers; review the difference.
//!
//! - `cmd WORD …` sends a command and shows the reply. `"@N"` is a word of N bytes.
//! - `raw "bytes" replies=N` sends bytes and shows N replies (default 1).
//! - `session` opens a session. After that, `THE_SESSION` is its id.
//! - `closed` waits until the server closes the connection.
//!
//! A prefix such as `b:` selects another connection. Replies are shown without line ends. A long line is
//! shown as its length, and values that change from run to run as a name.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::io::BufRead;

use quorate_harness::{Client, Server, eventually, text};

/// Longer lines are shown as their length.
const LINE_SHOWN_MAX: usize = 300;

struct Runner {
    server: Server,
    clients: BTreeMap<String, Client>,
    session: Option<String>,
}

impl Runner {
    fn client(&mut self, name: Option<&str>) -> &mut Client {
        let port = self.server.port;
        self.clients.entry(name.unwrap_or_default().to_owned()).or_insert_with(|| Client::connect(port))
    }

    fn word(&self, word: &str) -> Vec<u8> {
        if let Some(bytes) = word.strip_prefix('@').and_then(|bytes| bytes.parse().ok()) {
            return vec![b'x'; bytes];
        }
        match word {
            "THE_SESSION" => self.session.clone().expect("a session was opened").into_bytes(),
            word => word.as_bytes().to_vec(),
        }
    }

    fn show(&self, reply: &[u8]) -> String {
        let mut shown = String::new();
        let mut names_a_connection = false;
        // Without optimisation, the `split` of slices needs seconds for the largest replies.
        for line in BufRead::split(reply, b'\n').map(Result::unwrap) {
            let line = line.strip_suffix(b"\r").unwrap_or(&line);
            if line.len() > LINE_SHOWN_MAX {
                writeln!(shown, "<{} bytes>", line.len()).unwrap();
                continue;
            }
            let mut line = line.escape_ascii().to_string().replace("\\'", "'").replace("\\\"", "\"");
            line = line.replace(&format!("127.0.0.1:{}", self.server.port), "<server>");
            if let Some(session) = &self.session {
                line = line.replace(session, "<session>");
            }
            if names_a_connection {
                ":<id>".clone_into(&mut line);
            }
            names_a_connection = line == "id";
            writeln!(shown, "{line}").unwrap();
        }
        shown
    }
}

impl goldenscript::Runner for Runner {
    type Command = goldenscript::Command;

    fn run(
        &mut self,
        command: &goldenscript::Command,
        context: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let prefix = context.prefix.as_deref();
        let mut arguments = command.consume_args();
        let mut shown = String::new();
        match command.name.as_str() {
            "cmd" => {
                let mut words = Vec::new();
                while let Some(word) = arguments.next_pos() {
                    words.push(self.word(word));
                }
                arguments.reject_next()?;
                self.client(prefix).send(&words);
                let (_, reply) = self.client(prefix).receive_raw().ok_or("closed")?;
                shown = self.show(&reply);
            }
            "raw" => {
                let bytes = arguments.next_pos().ok_or("no bytes")?;
                let replies = arguments.take_key("replies").map_or(Ok(1), str::parse::<usize>)?;
                arguments.reject_next()?;
                self.client(prefix).send_raw(bytes.as_bytes());
                for _ in 0..replies {
                    let (_, reply) = self.client(prefix).receive_raw().ok_or("closed")?;
                    shown.push_str(&self.show(&reply));
                }
            }
            "session" => {
                let reply = self.client(prefix).call(&["SESSION", "OPEN"]);
                self.session = Some(text(&reply));
            }
            "closed" => {
                if let Some(reply) = self.client(prefix).receive_raw() {
                    return Err(format!("not closed, but {reply:?}").into());
                }
                shown.push_str("closed\n");
            }
            other => return Err(format!("no such command: {other}").into()),
        }
        Ok(shown)
    }
}

/// One test for each script, so that they run in parallel and failures have a name.
macro_rules! scripts {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                run(stringify!($name));
            }
        )*

        #[test]
        fn every_script_is_run() {
            let mut found: Vec<String> = std::fs::read_dir("tests/scripts")
                .unwrap()
                .map(|entry| entry.unwrap().file_name().into_string().unwrap())
                .collect();
            found.sort();
            assert_eq!(found, [$(stringify!($name)),*]);
        }
    };
}

scripts! {
    a_command_name_in_any_case
    a_value_of_the_maximum_size
    after_a_command_that_is_too_large_the_connection_still_works
    an_empty_key_and_an_empty_value_are_allowed
    append_answers_the_new_length
    auth_without_a_password
    client_names_and_ids
    client_reply_off_and_skip
    command_describes_the_commands
    config_get_knows_patterns
    exists_and_del_count_keys
    hello_changes_the_protocol
    hello_refuses_unknown_options
    inline_commands_and_empty_lines
    malformed_frames_end_the_connection
    members_accepts_changes_that_are_already_done
    members_refuses_invalid_changes
    nil_in_both_protocols
    once_answers_a_repeat_with_the_stored_reply
    once_of_an_unknown_session
    once_refuses_a_sequence_for_another_command
    once_refuses_an_acknowledged_sequence
    once_refuses_invalid_sequences
    once_wraps_reads_and_no_sessions
    once_wraps_transactions
    pipelined_replies_keep_their_order
    quit_and_reset
    scripts_run_on_the_servers
    select_chooses_a_database
    session_opens_and_closes
    session_use_continues_on_another_connection
    set_with_conditions
    set_with_ttls
    stored_distances_are_those_of_redis
    transactions
    unknown_commands_are_quoted
    unsupported_commands_are_refused_by_name
    wait_and_slowlog
    watch
    wrong_number_of_arguments
}

fn run(name: &str) {
    // The default depends on the machine.
    let server = Server::alone(&["--client-memory-max=1GiB"]);
    // The connections that checked whether it serves are closed.
    eventually("a server without clients", || server.info("connected_clients") == "1");
    let mut runner = Runner { server, clients: BTreeMap::new(), session: None };
    goldenscript::run(&mut runner, format!("tests/scripts/{name}")).unwrap();
}
