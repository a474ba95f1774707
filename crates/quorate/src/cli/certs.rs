//! `quorate certs`: the key of a cluster, and the certificates of its servers.

use std::fs::{DirBuilder, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use pem::Pem;
use quorate_basis::address::parse_id;
use quorate_basis::certificates::{AUTHORITIES_FILE, CERTIFICATE_FILE, KEY_FILE, PEER_NAME};
use quorate_basis::cluster_key::ClusterKey;
use quorate_basis::text_file;
use quorate_basis::wording::{plural, shell_word};
use quorate_raft::NodeId;
use rcgen::{Certificate, KeyPair};
use rustls::pki_types::CertificateDer;

use super::{Failed, installation, print};

/// The most days that a certificate can be valid.
const DAYS_MAX: i64 = 10_000;

#[derive(Args, Debug)]
pub(crate) struct CertsArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Writes a new cluster key. Keep it secret: anyone who has the key can run a server of the cluster
    Init {
        /// The file to create
        #[arg(default_value = "cluster.key")]
        file: PathBuf,
    },
    /// Writes the certificate of one server, so that the cluster key need not be on that server
    Issue(IssueArgs),
    /// Writes a client certificate, which servers with --client-ca require
    Client(ClientArgs),
    /// Prints the certificate of the cluster's authority, with which clients verify the servers
    Ca {
        #[command(flatten)]
        key: KeyArgs,
    },
}

#[derive(Args, Debug)]
struct KeyArgs {
    /// The cluster key, from `quorate certs init` [default: cluster.key if that file exists, or else the key
    /// in the settings of this machine]
    #[arg(long, value_name = "FILE")]
    cluster_key: Option<PathBuf>,
}

/// The key that signs a certificate, and the directory for the result.
#[derive(Args, Debug)]
struct CertificateArgs {
    #[command(flatten)]
    key: KeyArgs,
    /// The directory to create for the certificate (tls.crt), its private key (tls.key) and the certificate
    /// of the authority (ca.crt)
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// How many days the certificate is valid
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=DAYS_MAX))]
    days: u32,
}

#[derive(Args, Debug)]
struct ClientArgs {
    /// Name of the client. With the setting client-cert-user = "cn", this is its user
    name: String,
    #[command(flatten)]
    certificate: CertificateArgs,
}

#[derive(Args, Debug)]
struct IssueArgs {
    /// Node id of the server
    #[arg(value_name = "N", value_parser = parse_id)]
    node: NodeId,
    #[command(flatten)]
    certificate: CertificateArgs,
    /// Names and addresses by which clients find the server
    #[arg(long, value_name = "HOST,…", value_delimiter = ',')]
    names: Vec<String>,
    /// The name that the certificates of all servers contain
    #[arg(long, value_name = "NAME", default_value = PEER_NAME)]
    peer_name: String,
}

pub(crate) fn certs(args: &CertsArgs) -> Result<(), Failed> {
    let text = match &args.action {
        Action::Init { file } => {
            create(file, &ClusterKey::create()?)?;
            let file = shell_word(file);
            format!("Copy {file} to each server, and start them with `--cluster-key {file}`.\n")
        }
        Action::Issue(IssueArgs { node, certificate: to, names, peer_name }) => {
            let issue = |key: &ClusterKey, valid_for| key.issue(*node, peer_name, names.clone(), valid_for);
            write_certificate(to, issue)?;
            let (directory, node) = (shell_word(&to.out), node.get());
            format!("Copy {directory} to server {node}, and start it with `--peer-certs {directory}`.\n")
        }
        Action::Client(ClientArgs { name, certificate: to }) => {
            write_certificate(to, |key, valid_for| key.issue_for_client(name, valid_for))?;
            let days = plural(to.days.into(), "day");
            format!(
                "The certificate and its key are in {}. The certificate expires in {days}.\n",
                shell_word(&to.out)
            )
        }
        Action::Ca { key } => authorities(&read(key)?),
    };
    print(text)?;
    Ok(())
}

fn read(args: &KeyArgs) -> anyhow::Result<ClusterKey> {
    let here = PathBuf::from("cluster.key");
    let installed = || installation::settings().filter(|_| !here.exists())?.of_machine().cluster_key;
    let cluster_key = &args.cluster_key.clone().or_else(installed).unwrap_or(here);
    let of_file = || cluster_key.display().to_string();
    let text = text_file::read(cluster_key).with_context(of_file)?;
    ClusterKey::parse(&text).with_context(of_file)
}

pub(super) fn authorities(key: &ClusterKey) -> String {
    let pem = |authority: &CertificateDer<'_>| Pem::new("CERTIFICATE", authority.to_vec());
    pem::encode_many(&key.authorities.iter().map(pem).collect::<Vec<_>>())
}

fn write_certificate(
    to: &CertificateArgs,
    issue: impl Fn(&ClusterKey, Duration) -> anyhow::Result<(Certificate, KeyPair)>,
) -> anyhow::Result<()> {
    let cluster_key = read(&to.key)?;
    let valid_for = Duration::from_secs(u64::from(to.days) * 24 * 60 * 60);
    let (certificate, key) = issue(&cluster_key, valid_for)?;
    DirBuilder::new()
        .mode(0o700)
        .create(&to.out)
        .with_context(|| format!("cannot create {}", to.out.display()))?;
    create(&to.out.join(AUTHORITIES_FILE), &authorities(&cluster_key))?;
    create(&to.out.join(CERTIFICATE_FILE), &certificate.pem())?;
    create(&to.out.join(KEY_FILE), &key.serialize_pem())
}

/// Writes a file that no other user can read. Fails if the file exists.
pub(super) fn create(path: &Path, text: &str) -> anyhow::Result<()> {
    let name = path.display();
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .with_context(|| format!("cannot create {name}"))?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).with_context(|| name.to_string())
}
