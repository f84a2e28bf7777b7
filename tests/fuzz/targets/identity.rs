//! Targets for tokens, encrypted secrets, policies and MinIO's IAM export.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use cairn_core::clock::ManualClock;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{LogIndex, WallTime};
use cairn_events::Targets;
use cairn_iam::condition_keys::{ConditionContext, ConditionValue};
use cairn_iam::policy::{Caller, Policy, PolicyKind};
use cairn_iam::session::SessionCipher;
use cairn_iam::{Principal, Request, SecretCipher, secrets};
use cairn_identity::Directory;
use cairn_identity::login::Logins;
use cairn_node::config::join_token::JoinToken;
use cairn_objects::MasterKeys;
use cairn_objects::encryption::key_service::Envelope;
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::target::{TargetKind, TargetRow};
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::metadata::STATES;
use super::script::{Session, Variables};
use super::server::{FIXTURE, SECRET, with_server};
use super::{SEPARATOR, parts, replace, sample_file};

pub const MASTER_KEYS: &str = "first AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\n# comment\n";

/// The input is the text of a token, or its version and its bytes without the checksum.
pub fn join_token(input: &[u8]) -> bool {
    _ = JoinToken::decode(&String::from_utf8_lossy(input));
    let Some((version, bytes)) = input.split_first() else { return false };
    let text = format!("cairn-join-{version}-{}{}", hex::encode(bytes), hex::encode(&Sha256::digest(bytes)[..4]));
    let Ok(token) = JoinToken::decode(&text) else { return false };
    assert_eq!(JoinToken::decode(&token.encode()).unwrap().encode(), token.encode());
    true
}

pub fn join_token_samples() -> Vec<Vec<u8>> {
    vec![[&[1; 49][..], &[4; 7], &[6; 19]].concat(), [&[2; 49][..], &[3; 32], &[4; 7]].concat()]
}

/// The parts of the input are a kind of secret and its plaintext.
pub fn secrets(input: &[u8]) -> bool {
    let ([kind, plaintext], entropy) = (parts(input), SeededEntropy::new(0));
    let encrypt = |purpose: &str, associated: &[u8]| {
        let key = blake3::derive_key(&format!("cairn 2026 {purpose} v1"), &SECRET);
        assert!(secrets::decrypt(&key, associated, plaintext).is_err(), "a forged ciphertext is accepted");
        secrets::encrypt(&key, associated, plaintext, &*entropy)
    };
    match kind {
        b"key" => SecretCipher::new(&SECRET).decrypt("id", &encrypt("access key secrets", b"id")).is_ok(),
        b"master" => {
            MasterKeys::parse(&String::from_utf8_lossy(plaintext)).is_ok() | Envelope::parse(plaintext).is_some()
        }
        b"session" => {
            let token = BASE64.encode(encrypt("session tokens", b"id"));
            let Some(session) = SessionCipher::new(&SECRET).open("id", &token) else { return false };
            let principal = Principal::load((STATES.last().unwrap(), LogIndex(1000)), "id", Some(session), |_| ());
            principal
                .map(|principal| _ = principal.authorize(&request("arn:aws:s3:::data/a", &Everywhere("a"))))
                .is_ok()
        }
        b"cookie" => with_server(async |server| {
            let directory =
                Directory::new(server.node.client().clone(), &SECRET, server.clock.clone(), entropy.clone(), |_| ());
            let logins = Logins::new(Arc::new(directory));
            let cookie = logins.open_cookie(&BASE64.encode(encrypt("console logins", &[0])));
            cookie.map(|cookie| _ = logins.resume(cookie)).is_ok()
        }),
        _ => [TargetKind::Webhook, TargetKind::Nats, TargetKind::Kafka, TargetKind::S3]
            .map(|kind| {
                let targets = Targets::new(&SECRET, ManualClock::at(WallTime(1)), entropy.clone());
                let row = TargetRow::new(kind, "address".into(), encrypt("target settings", b"name\0address"));
                let settings = targets.decrypt("name", &row);
                settings
                    .is_ok_and(|it| targets.encrypt("name", kind, &it).is_ok() && targets.open("name", &row).is_ok())
            })
            .contains(&true),
    }
}

pub fn secrets_samples() -> Vec<Vec<u8>> {
    let [id, token] = ["AccessKeyId", "SessionToken"].map(|name| &FIXTURE.variables[name]);
    let session = minicbor::to_vec(SessionCipher::new(&SECRET).open(id, token).unwrap()).unwrap();
    let login_id = cairn_state_machine::rows::login::LoginId { expires: WallTime::LATEST, random: 1 };
    let samples: [[&[u8]; 2]; 8] = [
        [b"key", b"secret"],
        [b"master", MASTER_KEYS.as_bytes()],
        [b"master", b"\x80\0\0\0\x01\x03keyvault:v1:data"],
        [b"session", &session],
        [b"cookie", &minicbor::to_vec((WallTime::LATEST, (login_id, id, token, 1))).unwrap()],
        [b"target", br#"{"url":"http://host:9000/bucket/prefix","user":"a","secret":"b","region":"c"}"#],
        [b"target", br#"{"url":"nats://a:1,[::1]/subject","token":"a","batch_size":10}"#],
        [b"target", br#"{"url":"kafka://a:1/topic","user":"a","secret":"b","sasl":"plain"}"#],
    ];
    samples.map(|parts| parts.join(SEPARATOR)).into()
}

/// A context in which every condition key has the same values, which are separated by commas.
struct Everywhere<'a>(&'a str);

impl ConditionContext for Everywhere<'_> {
    fn get(&self, _: &str) -> ConditionValue {
        self.0.split_terminator(',').map(str::to_owned).collect()
    }

    fn parsed_bytes(&self) -> usize {
        self.0.len()
    }
}

fn request<'a>(resource: &'a str, context: &'a Everywhere<'a>) -> Request<'a> {
    Request { action: "s3:getobject", resource, account: EntityId::DEFAULT_ACCOUNT, context }
}

/// The parts of the input are a policy, and the resource and the condition values of a request.
pub fn policy(input: &[u8]) -> bool {
    let [document, resource, values] = parts(input).map(String::from_utf8_lossy);
    let evaluate = |document: &str, kind| {
        let policy = Policy::parse(document, kind, EntityId::DEFAULT_ACCOUNT, |_| ()).ok()?;
        let callers =
            [Caller::Holder, Caller::Principal(&Principal::ANONYMOUS), Caller::Service("logging.s3.amazonaws.com")];
        let effect = |caller| policy.effect(caller, &request(&resource, &Everywhere(&values)), &mut policy.budget());
        Some((policy.is_public(), callers.map(effect)))
    };
    let is_accepted = |kind| {
        let Some(effects) = evaluate(&document, kind) else { return false };
        let normalized = document.parse::<serde_json::Value>().unwrap().to_string();
        assert_eq!(evaluate(&normalized, kind), Some(effects), "the meaning depends on how the JSON is written");
        true
    };
    [PolicyKind::Bucket("data"), PolicyKind::Identity, PolicyKind::Trust].map(is_accepted).contains(&true)
}

pub fn policy_samples() -> Vec<Vec<u8>> {
    sample_file("policy")
}

fn signing_key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&SECRET).unwrap()
}

/// Defines the variable `$PublicKey`, which the fixture uses as the key of its identity provider.
pub fn key_set_variable() -> Variables {
    [("PublicKey", BASE64.encode(signing_key().public_key()))].into()
}

/// The parts of the input are the header and the claims of a token, and optionally a key set that replaces the provider's.
pub fn jwt(input: &[u8]) -> bool {
    let input = replace(input, b"$PublicKey", key_set_variable()["PublicKey"].as_bytes());
    let [header, claims, key_set] = parts(&input);
    let signed = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    let token = format!("{signed}.{}", BASE64.encode(signing_key().sign(signed.as_bytes())));
    let settings =
        json!({"issuer": "https://idp.test", "client_ids": ["app"], "key_set": String::from_utf8_lossy(key_set)});
    let put = format!("POST /.cairn/v1/sso/oidc\n\n{}", json!({"replace": true, "settings": settings}));
    let role = "RoleArn=arn:aws:iam::000000000000:role/reader&RoleSessionName=name";
    let login = format!("@raw GET /?Action=AssumeRoleWithWebIdentity&{role}&WebIdentityToken={token}");
    with_server(async |server| {
        let (mut session, mut is_accepted) = (Session { server, variables: Variables::new() }, true);
        for request in [&put, &login, "@session GET /data/inline"].iter().skip(key_set.is_empty().into()) {
            let response = session.send(request.as_bytes()).await.expect("there is no response");
            assert!(response.status != 500, "500 for {request:.30}: {}", response.text);
            is_accepted &= response.status == 200;
        }
        is_accepted
    })
}

pub fn jwt_samples() -> Vec<Vec<u8>> {
    sample_file("jwt")
}

/// The parts of the input are the files of the archive, and changes to its bytes: an offset from the end and a new value.
pub fn minio_export(input: &[u8]) -> bool {
    let [files @ .., changes] = parts::<8>(input);
    let names = ["policies", "users", "groups", "svcaccts", "user_mappings", "group_mappings", "stsuser_mappings"];
    let (mut archive, mut directory) = (Vec::new(), Vec::new());
    let number = |number: usize| (number as u32).to_le_bytes();
    for (name, contents) in names.map(|name| format!("iam-assets/{name}.json")).iter().zip(files) {
        let mut crc = flate2::Crc::new();
        crc.update(contents);
        let sizes = [number(crc.sum() as usize), number(contents.len()), [0; 4], number(name.len())].concat();
        directory
            .extend([&b"PK\x01\x02"[..], &[0; 12], &sizes, &[0; 10], &number(archive.len()), name.as_bytes()].concat());
        archive.extend([&[0; 30], contents].concat());
    }
    let end = [&b"PK\x05\x06\0\0\0\0\0\0\x07\0\0\0\0\0"[..], &number(archive.len()), &[0; 2]].concat();
    archive.extend([directory, end].concat());
    for &[offset, value] in changes.as_chunks().0 {
        *archive.iter_mut().rev().nth(offset.into()).unwrap() = value;
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, archive).unwrap();
    cairn_apply::MinioImport::read(file.path(), Some("root"), WallTime(1)).is_ok()
}

pub fn minio_export_samples() -> Vec<Vec<u8>> {
    sample_file("minio-export")
}
