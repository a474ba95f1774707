//! The commands and settings in `docs/guides/install.md` and `docs/guides/sharding.md`, as they are.

use std::path::Path;
use std::process::Command;

use quorate_harness::{Client, Plan, binary, free_port, quorate};
use tempfile::TempDir;

use crate::clients::redis_clients::installed;

const SECURED: &str = "A secured cluster on three machines";
const EXPLICIT: &str = "Servers with explicit members";

/// The blocks in this language in a section of the page.
fn blocks(section: &str, language: &str) -> Vec<String> {
    blocks_of("install.md", section, language)
}

fn blocks_of(page: &str, section: &str, language: &str) -> Vec<String> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guides").join(page);
    let page = std::fs::read_to_string(page).unwrap();
    let (_, section) = page.split_once(&format!("\n## {section}\n")).expect("the section");
    let section = section.split("\n## ").next().unwrap();
    let begin = format!("```{language}\n");
    let blocks = section.split(&begin).skip(1);
    blocks.filter_map(|rest| Some(rest.split_once("```")?.0.to_owned())).collect()
}

/// The archive that the page names, with the binary of these tests.
fn release(folder: &Path, program: &str) {
    let name = program.split_whitespace().find_map(|word| word.strip_suffix(".tar.gz")).expect("an archive");
    let inside = folder.join("release").join(name);
    std::fs::create_dir_all(&inside).unwrap();
    std::fs::copy(binary(), inside.join("quorate")).unwrap();
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy");
    let copied = Command::new("cp").arg("-r").args([&deploy, &inside]).status().unwrap();
    let archive = folder.join(format!("{name}.tar.gz"));
    let packed =
        Command::new("tar").arg("czf").arg(archive).arg("-C").arg(folder.join("release")).arg(name).status();
    assert!(copied.success() && packed.unwrap().success());
}

#[test]
fn the_manual_works_word_for_word_on_bare_machines() {
    follow_on_bare_machines(&blocks(SECURED, "sh")[0], "Healthy: 3 of 3 servers are up, 1 may fail.");
}

/// `scripts/machines` follows the rest of that page, with the Debian package.
#[test]
fn the_page_about_groups_works_word_for_word_on_bare_machines() {
    let [commands] = &blocks_of("sharding.md", "Install three machines", "sh")[..] else {
        panic!("one block")
    };
    let (_package, commands) = commands.split_once('\n').unwrap();
    follow_on_bare_machines(commands, "Healthy: all 4 groups.");
}

/// Installs the release archive on three machines, and creates a cluster with these commands.
#[expect(clippy::print_stdout, reason = "it is part of a test")]
fn follow_on_bare_machines(create: &str, verdict: &str) {
    if !rustix::process::geteuid().is_root() {
        return println!("only root can create such machines; nothing was tried");
    }
    let debian = installed("debian-with-rsync", |folder| {
        let release = std::fs::read_to_string("/etc/os-release").unwrap();
        // The binary of these tests needs the C library of this machine.
        let suite = release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
        let mut command = Command::new("debootstrap");
        command.args(["--variant=minbase", "--include=systemd,rsync", suite.unwrap_or("stable")]);
        let output = command.arg(folder).output().expect("./check installs debootstrap");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    });
    let folder = TempDir::new().unwrap();
    let [program] = &blocks("Binary", "sh")[..] else { panic!("one block") };
    let [service] = &blocks("Other systems with systemd", "sh")[..] else { panic!("one block") };
    let [_, connect, elsewhere] = &blocks(SECURED, "sh")[..] else { panic!("three blocks") };
    release(folder.path(), program);
    // The demo has tests of its own.
    let program = program.lines().filter(|line| !line.starts_with("quorate demo"));
    let program = program.collect::<Vec<_>>().join("\n");
    let blocks = [
        ("program", &*program),
        ("service", service),
        ("create", create),
        ("connect", connect),
        ("elsewhere", elsewhere),
    ];
    for (name, text) in blocks {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/server/operation/installed.sh");
    let mut machines = Command::new("unshare");
    machines.args(["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "bash"]);
    let output = machines.args([&script, &debian, folder.path()]).output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success() && said.contains(verdict) && said.contains("hello"), "{said}");
}

#[test]
fn the_manual_creates_a_secured_cluster_with_explicit_members() {
    let folder = TempDir::new().unwrap();
    let programs = folder.path().join("bin");
    std::fs::create_dir(&programs).unwrap();
    std::os::unix::fs::symlink(binary(), programs.join("quorate")).unwrap();
    let plans: Vec<Plan> = (1..=3).map(|id| Plan { id, ..Plan::alone(folder.path()) }).collect();
    let here = |text: &str| {
        let text = text.replace("/etc/quorate", folder.path().to_str().unwrap());
        plans.iter().fold(text, |text, plan| {
            let text = text.replace(&format!("host{}:6379", plan.id), &format!("127.0.0.1:{}", plan.port));
            text.replace(&format!("host{}:7379", plan.id), &format!("127.0.0.1:{}", plan.peer_port))
        })
    };
    let run = |commands: &str| {
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
        let mut shell = Command::new("bash");
        let output = shell.args(["-euc", &here(commands)]).env("PATH", path).output().unwrap();
        assert!(output.status.success(), "{commands}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let commands = blocks(EXPLICIT, "sh");
    let [create, _owner, _check, _serve, connect] = &commands[..] else { panic!("five blocks") };
    run(create);

    let [settings] = &blocks(EXPLICIT, "toml")[..] else { panic!("one block") };
    let mut servers = Vec::new();
    for plan in &plans {
        let settings = here(&settings.replace("host1:6379", &format!("host{}:6379", plan.id)))
            .replace("id = 1", &format!("id = {}", plan.id))
            .replace("/var/lib/quorate", folder.path().join(plan.id.to_string()).to_str().unwrap())
            .replace("127.0.0.1:8080", &format!("127.0.0.1:{}", free_port()));
        let file = folder.path().join(format!("{}.toml", plan.id));
        std::fs::write(&file, settings).unwrap();
        let mut command = quorate();
        command.args(["serve", "--config"]).arg(&file).stdin(std::process::Stdio::null());
        command.stdout(std::process::Stdio::piped()).stderr(std::process::Stdio::piped());
        servers.push(plan.spawn_as(&mut command));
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
    let pages = [EXPLICIT, "Kubernetes"].map(|section| blocks(section, "sh"));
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
