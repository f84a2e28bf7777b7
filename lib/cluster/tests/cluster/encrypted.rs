//! Tests of inter-node TLS: confidentiality, certificate verification, migration and renewal.

use std::sync::Arc;

use bytes::Bytes;
use cairn_cluster::call::{Call, CallError};
use cairn_cluster::class::Class;
use cairn_cluster::message::Payload;
use cairn_cluster::network::tcp::TcpNetwork;
use cairn_cluster::network::tls::{TlsCredentials, TlsNetwork};
use cairn_cluster::service::{Method, ServiceId};
use cairn_core::NodeId;
use cairn_core::entropy::SystemEntropy;
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::CertifiedKey;

use crate::support::proxy::{Proxy, unchanged};
use crate::support::{CALL_TIMEOUT, Echo, Node, SECRET, loopback};

/// A payload that is easy to find in a traffic capture.
const PLAINTEXT: [u8; 3000] = [b'x'; 3000];

#[expect(deprecated, reason = "uses the same provider as the gateway")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

struct Authority(Issuer<'static, KeyPair>, RootCertStore);

impl Authority {
    fn generate() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let mut roots = RootCertStore::empty();
        roots.add(params.self_signed(&key).unwrap().der().clone()).unwrap();
        Self(Issuer::new(params, key), roots)
    }

    /// Issues a certificate with a name that matches no node.
    fn certify(&self) -> Arc<CertifiedKey> {
        self.certify_for(Vec::new())
    }

    /// Issues a certificate that is restricted to the given uses.
    fn certify_for(&self, usages: Vec<ExtendedKeyUsagePurpose>) -> Arc<CertifiedKey> {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["nodes.example.org".to_owned()]).unwrap();
        params.extended_key_usages = usages;
        let certificate = params.signed_by(&key, &self.0).unwrap();
        let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        Arc::new(CertifiedKey::from_der(vec![certificate.der().clone()], key, &provider()).unwrap())
    }

    fn credentials(&self) -> TlsCredentials {
        TlsCredentials::new(self.certify(), Arc::new(self.1.clone()), provider()).unwrap()
    }
}

async fn encrypted(id: u64, credentials: TlsCredentials, allow_plaintext: bool) -> Node {
    let network = Arc::new(TlsNetwork::new(TcpNetwork::shared(), credentials, allow_plaintext));
    Node::start(NodeId(id), &SECRET, loopback(), network, SystemEntropy::shared()).await
}

async fn plain(id: u64) -> Node {
    Node::tcp_at(NodeId(id), loopback(), &SECRET).await
}

async fn call(from: &Node, to: &Node) -> Result<(), CallError> {
    from.add_peer(to);
    let request = Call::new(ServiceId::CONTROL, Method(Echo::ECHO), &b"ask"[..]);
    let response = from.pool.call(
        to.id,
        Class::Control,
        request.with_body(Payload::Authenticated(Bytes::from_static(&PLAINTEXT))),
        CALL_TIMEOUT,
    );
    let response = response.await?;
    assert!(matches!(response.body, Payload::Authenticated(body) if body[..] == PLAINTEXT));
    Ok(())
}

#[tokio::test]
async fn traffic_is_encrypted() {
    let authority = Authority::generate();
    let (a, b) =
        (encrypted(1, authority.credentials(), false).await, encrypted(2, authority.credentials(), false).await);
    let (c, d) = (plain(3).await, plain(4).await);
    for (from, to, readable) in [(&a, &b, false), (&c, &d, true)] {
        let proxy = Proxy::start(to.listener.address(), unchanged()).await;
        from.pool.set_address(to.id, proxy.address);
        let request = Call::new(ServiceId::CONTROL, Method(Echo::ECHO), &b"ask"[..]);
        let request = request.with_body(Payload::Authenticated(Bytes::from_static(&PLAINTEXT)));
        from.pool.call(to.id, Class::Control, request, CALL_TIMEOUT).await.unwrap();
        for direction in [0, 1] {
            let seen = proxy.recorded(direction);
            assert!(seen.len() > PLAINTEXT.len());
            let found = |needle: &[u8]| seen.windows(needle.len()).any(|window| window == needle);
            assert_eq!((found(&PLAINTEXT[..64]), found(b"CairnNet")), (readable, readable), "direction {direction}");
        }
    }
}

#[tokio::test]
async fn secret_without_trusted_certificate_is_rejected() {
    let (ours, theirs) = (Authority::generate(), Authority::generate());
    let (node, forged) =
        (encrypted(1, ours.credentials(), false).await, encrypted(2, theirs.credentials(), false).await);
    let bare = plain(3).await;
    for (from, to, reason) in [
        (&forged, &node, "certificate"),
        (&node, &forged, "certificate"),
        (&bare, &node, "TLS"),
        (&node, &bare, "does not use TLS"),
    ] {
        let error = call(from, to).await.unwrap_err();
        assert!(matches!(error, CallError::Unreachable(..)) && error.to_string().contains(reason), "{error}");
        let is_tls = matches!(error, CallError::Unreachable(_, cairn_cluster::ConnectError::Tls(_)));
        assert_eq!(is_tls, reason == "certificate", "{error}");
        assert_eq!(to.listener.counts().requests, 0);
    }
    // Credentials that peers would reject fail at construction.
    let is_valid = |certified| TlsCredentials::new(certified, Arc::new(ours.1.clone()), provider()).is_ok();
    assert!(!is_valid(theirs.certify()));
    let (server, client) = (ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth);
    assert!(!is_valid(ours.certify_for(vec![server.clone()])), "a node also acts as a client");
    assert!(is_valid(ours.certify_for(vec![server, client])));
}

#[tokio::test]
async fn cluster_migrates_to_tls_node_by_node() {
    let authority = Authority::generate();
    let before = plain(1).await;
    let between = encrypted(2, authority.credentials(), true).await;
    let other = encrypted(3, authority.credentials(), true).await;
    let after = encrypted(4, authority.credentials(), false).await;
    for (from, to) in [(&before, &between), (&between, &other), (&between, &after)] {
        call(from, to).await.unwrap();
        call(to, from).await.unwrap();
    }
    assert!(call(&before, &after).await.is_err() && call(&after, &before).await.is_err());
}

#[tokio::test]
async fn certificate_renewal_keeps_open_connections() {
    let (old, new) = (Authority::generate(), Authority::generate());
    let network = Arc::new(TlsNetwork::new(TcpNetwork::shared(), old.credentials(), false));
    let node = Node::start(NodeId(1), &SECRET, loopback(), network.clone(), SystemEntropy::shared()).await;
    let (early, late) = (encrypted(2, old.credentials(), false).await, encrypted(3, new.credentials(), false).await);
    call(&early, &node).await.unwrap();
    assert!(call(&late, &node).await.is_err());
    network.renew(new.credentials());
    // Open connections remain, while new ones require the new CA.
    call(&early, &node).await.unwrap();
    late.pool.forget(node.id);
    call(&late, &node).await.unwrap();
    call(&node, &late).await.unwrap();
}
