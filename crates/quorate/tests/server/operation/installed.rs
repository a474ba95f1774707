//! The commands and settings in the guides `install.md` and `without-supervisor.md`, as they are.

use std::path::Path;
use std::process::Command;

use quorate_harness::{Client, Plan, Server, binary, free_port, quorate, quorate_at};
use tempfile::TempDir;

const EXPLICIT: &str = "Servers with explicit members";

/// The blocks in this language in a section of the page.
pub(crate) fn blocks(section: &str, language: &str) -> Vec<String> {
    blocks_of("install.md", section, language)
}

pub(crate) fn blocks_of(page: &str, section: &str, language: &str) -> Vec<String> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guides").join(page);
    let page = std::fs::read_to_string(page).unwrap();
    let (_, section) = page.split_once(&format!("\n## {section}\n")).expect("the section");
    let section = section.split("\n## ").next().unwrap();
    let begin = format!("```{language}\n");
    let blocks = section.split(&begin).skip(1);
    blocks.filter_map(|rest| Some(rest.split_once("```")?.0.to_owned())).collect()
}

#[test]
fn the_manual_creates_a_secured_cluster_with_explicit_members() {
    let directory = TempDir::new().unwrap();
    let programs = directory.path().join("bin");
    std::fs::create_dir(&programs).unwrap();
    std::os::unix::fs::symlink(binary(), programs.join("quorate")).unwrap();
    let plans: Vec<Plan> = (1..=3).map(|id| Plan { id, ..Plan::alone(directory.path()) }).collect();
    let here = |text: &str| {
        let text = text.replace("/etc/quorate", directory.path().to_str().unwrap());
        plans.iter().fold(text, |text, plan| {
            let text = text.replace(&format!("host{}:6379", plan.id), &plan.address());
            text.replace(&format!("host{}:7379", plan.id), &plan.peer_address())
        })
    };
    let run = |commands: &str| {
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        let mut shell = quorate_at("bash");
        let output = shell.args(["-euc", &here(commands)]).env("PATH", path).output().unwrap();
        assert!(output.status.success(), "{commands}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let commands = blocks_of("without-supervisor.md", EXPLICIT, "sh");
    let [create, _owner, _check, _serve, connect] = &commands[..] else { panic!("five blocks") };
    run(create);

    let [settings] = &blocks_of("without-supervisor.md", EXPLICIT, "toml")[..] else { panic!("one block") };
    let mut servers = Vec::new();
    for plan in &plans {
        let settings = here(&settings.replace("host1:6379", &format!("host{}:6379", plan.id)))
            .replace("id = 1", &format!("id = {}", plan.id))
            .replace("/var/lib/quorate", directory.path().join(plan.id.to_string()).to_str().unwrap())
            .replace("127.0.0.1:8080", &format!("127.0.0.1:{}", free_port()));
        let file = directory.path().join(format!("{}.toml", plan.id));
        std::fs::write(&file, settings).unwrap();
        servers.push(Server::spawn(quorate().args(["serve", "--config"]).arg(&file), plan.port));
    }
    for (server, plan) in servers.iter_mut().zip(&plans) {
        server.ready(plan.id);
    }
    let printed = run(connect);
    assert!(printed.contains("3 of 3 servers are up, 1 may fail."), "{printed}");

    let refused = Client::connect(plans[0].port).call(&["GET", "greeting"]);
    assert!(format!("{refused:?}").contains("TLS"), "{refused:?}");
}

#[test]
fn a_password_of_the_manual_fits_into_a_url() {
    let pages = [EXPLICIT, "Kubernetes without Helm"]
        .map(|section| blocks_of("without-supervisor.md", section, "sh"));
    let lines = pages.iter().flatten().flat_map(|block| block.lines());
    let commands: Vec<&str> = lines.filter(|line| line.contains("/dev/urandom")).collect();
    assert_eq!(commands.len(), 2, "{commands:?}");
    for command in commands {
        let (command, _) = command.rsplit_once('>').unwrap();
        let command = format!("{}{}", command, if command.starts_with('(') { ")" } else { "" });
        let output =
            Command::new("bash").args(["-c", &format!("for _ in {{1..50}}; do {command}; done")]).output();
        let passwords = String::from_utf8(output.unwrap().stdout).unwrap();
        let is_safe = |letter: char| letter.is_ascii_alphanumeric() || "-_\n".contains(letter);
        assert!(passwords.len() > 50 * 30 && passwords.chars().all(is_safe), "{passwords}");
    }
}
