//! TLS connections for tests that pretend to be a server.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_harness::{SOON, state_directory, succeeds, wait_for};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection, StreamOwned};
use tempfile::TempDir;

/// The certificate of a server and the authorities that it trusts, as `quorate certs issue` writes them.
struct Files {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    trusted: Arc<RootCertStore>,
}

fn read(directory: &Path) -> Files {
    let certificates =
        |name| CertificateDer::pem_file_iter(directory.join(name)).unwrap().map(Result::unwrap);
    let mut trusted = RootCertStore::empty();
    certificates("ca.crt").for_each(|authority| trusted.add(authority).unwrap());
    let key = PrivateKeyDer::from_pem_file(directory.join("tls.key")).unwrap();
    Files { chain: certificates("tls.crt").collect(), key, trusted: Arc::new(trusted) }
}

#[expect(deprecated, reason = "the server uses it, too")]
fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The key that all servers on this machine share.
pub(crate) fn shared_key() -> PathBuf {
    state_directory().join("quorate/loopback.key")
}

/// Writes a certificate for this node id into a new directory.
pub(crate) fn issue_into(out: &Path, node: u64, key: &Path, more: &[&str]) {
    let (node, out, key) = (node.to_string(), out.to_str().unwrap(), key.to_str().unwrap());
    let arguments = ["certs", "issue", &node, "--cluster-key", key, "--out", out];
    succeeds(&[&arguments[..], more].concat());
}

/// A certificate for this node id, signed with the shared key.
fn issue(node: u64) -> Files {
    let directory = TempDir::new().unwrap();
    let out = directory.path().join("certs");
    issue_into(&out, node, &shared_key(), &[]);
    read(&out)
}

/// Connects to the peer port of a server on this machine as this node.
pub(crate) fn connect(peer_port: u16, node: u64) -> StreamOwned<ClientConnection, TcpStream> {
    connect_with(peer_port, issue(node))
}

/// Connects to the peer port of a server on this machine with the certificate in this directory.
pub(crate) fn connect_from(peer_port: u16, directory: &Path) -> StreamOwned<ClientConnection, TcpStream> {
    connect_with(peer_port, read(directory))
}

fn connect_with(
    peer_port: u16,
    Files { chain, key, trusted }: Files,
) -> StreamOwned<ClientConnection, TcpStream> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(trusted)
        .with_client_auth_cert(chain, key)
        .unwrap();
    let name = ServerName::try_from("server.quorate.internal").unwrap();
    let stream = TcpStream::connect(("127.0.0.1", peer_port)).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    StreamOwned::new(ClientConnection::new(Arc::new(config), name).unwrap(), stream)
}

/// Accepts a connection from a server as this node.
pub(crate) fn accept(listener: &TcpListener, node: u64) -> StreamOwned<ServerConnection, TcpStream> {
    // Without a limit, a server that does not start would block the test.
    listener.set_nonblocking(true).unwrap();
    let (stream, _) = wait_for("a connection", || listener.accept().ok());
    encrypt(stream, node)
}

/// Encrypts a connection that a server has opened.
pub(crate) fn encrypt(stream: TcpStream, node: u64) -> StreamOwned<ServerConnection, TcpStream> {
    let Files { chain, key, trusted } = issue(node);
    let provider = provider();
    let verifier =
        WebPkiClientVerifier::builder_with_provider(trusted, Arc::clone(&provider)).build().unwrap();
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)
        .unwrap();
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    StreamOwned::new(ServerConnection::new(Arc::new(config)).unwrap(), stream)
}

/// Sends these bytes as this node, and returns everything that the server answers until it closes the
/// connection.
pub(crate) fn exchange(peer_port: u16, node: u64, bytes: &[u8]) -> Vec<u8> {
    let mut peer = connect(peer_port, node);
    // The server may close the connection at any time.
    let _ = peer.write_all(bytes);
    read_all(&mut peer)
}

/// Everything until the server closes the connection, in whatever way.
pub(crate) fn read_all(peer: &mut impl Read) -> Vec<u8> {
    let (mut answer, mut scrap) = (Vec::new(), [0; 4096]);
    while let Ok(count @ 1..) = peer.read(&mut scrap) {
        answer.extend_from_slice(&scrap[..count]);
    }
    answer
}
