//! Logins and discovery.

use bytes::Bytes;
use cairn_iscsi::Credentials;
use cairn_iscsi::discovery::Discovery;
use cairn_iscsi::login::{Agreed, Directory, Login, Route, Step, chap_response, status};
use cairn_iscsi::pdu::{FINAL, Header, NO_TAG, Pdu, field, opcode};
use data_encoding::HEXLOWER;
use std::net::SocketAddr;

const CHALLENGE: [u8; 17] = *b"\x07sixteen bytes...";
const SECRET: &str = "initiator-secret";

struct Portal;

impl Directory for Portal {
    fn credentials(&self, initiator: &str) -> Option<Credentials> {
        (initiator == "iqn.a")
            .then(|| Credentials { secret: SECRET.into(), target_secret: "target-secret".into() })
    }

    fn route(&self, _: &str, target: &str) -> Route {
        match target {
            "iqn.here" => Route::Here,
            "iqn.there" => Route::There("[fd00::2]:3260".parse().unwrap()),
            _ => Route::NotFound,
        }
    }

    fn targets(&self, _: &str) -> Vec<String> {
        (0..100).map(|number| format!("iqn.target{number}")).collect()
    }

    fn portals(&self) -> Vec<SocketAddr> {
        vec!["10.0.0.1:3260".parse().unwrap()]
    }
}

fn request(opcode: u8, flags: u8, keys: &str) -> Pdu {
    let header = Header::new(0x40 | opcode, flags, 1).with(field::TRANSFER_TAG, NO_TAG);
    Pdu { header, data: Bytes::from(keys.replace(' ', "\0")) }
}

fn send(login: &mut Login, flags: u8, keys: &str) -> ([u8; 2], String, Step) {
    let (response, step) = login.receive(&request(opcode::LOGIN, flags, keys), &Portal);
    let text = String::from_utf8(response.data.to_vec()).unwrap().replace('\0', " ");
    ([response.header.0[36], response.header.0[37]], text.trim().to_owned(), step)
}

/// Goes through CHAP, and returns the answer to its last request.
fn authenticate(initiator: &str, target: &str, secret: &str, more: &str) -> (Login, ([u8; 2], String, Step)) {
    let mut login = Login::new(CHALLENGE);
    let first = send(
        &mut login,
        0x81,
        &format!("InitiatorName={initiator} TargetName={target} AuthMethod=None,CHAP"),
    );
    assert_eq!(first, ([0, 0], "TargetPortalGroupTag=1 AuthMethod=CHAP".into(), Step::More));
    let challenge = format!("CHAP_A=5 CHAP_I=7 CHAP_C=0x{}", HEXLOWER.encode(&CHALLENGE[1..]));
    assert_eq!(send(&mut login, 0, "CHAP_A=7,5").1, challenge);
    let response = HEXLOWER.encode(&chap_response(7, secret, &CHALLENGE[1..]));
    let last = send(&mut login, 0x81, &format!("CHAP_N=cairn CHAP_R=0x{response} {more}"));
    (login, last)
}

#[test]
fn a_login_proves_both_sides_and_agrees_on_limits() {
    let (mut login, answer) = authenticate("IQN.A", "iqn.HERE", SECRET, "CHAP_I=1 CHAP_C=0bAQID");
    let proof = HEXLOWER.encode(&md5::compute(b"\x01target-secret\x01\x02\x03").0);
    assert_eq!(answer, ([0, 0], format!("CHAP_N=cairn CHAP_R=0x{proof}"), Step::More));
    assert_eq!(send(&mut login, 0x44, "HeaderDigest=CRC32C,None Data").2, Step::More);
    let offer = "Digest=None InitialR2T=No MaxBurstLength=16776192 MaxRecvDataSegmentLength=0x1000 ErrorRecoveryLevel=2 X-y=1";
    let agreed = "HeaderDigest=CRC32C DataDigest=None InitialR2T=Yes MaxBurstLength=4194304 ErrorRecoveryLevel=0 \
                  X-y=NotUnderstood MaxRecvDataSegmentLength=262144";
    assert_eq!(send(&mut login, 0x87, offer), ([0, 0], agreed.into(), Step::Done));
    assert_eq!((login.agreed.data_max, login.agreed.digests.header), (4096, true));
}

#[test]
fn only_the_secret_lets_an_initiator_in() {
    let status_of = |initiator, target, secret, more| authenticate(initiator, target, secret, more).1.0;
    for target in ["iqn.here", "iqn.none"] {
        assert_eq!(status_of("iqn.a", target, "wrong", ""), status::AUTHENTICATION_FAILED);
        assert_eq!(status_of("iqn.b", target, SECRET, ""), status::AUTHENTICATION_FAILED);
    }
    assert_eq!(status_of("iqn.a", "iqn.none", SECRET, ""), status::NOT_FOUND);
    let reflected = format!("CHAP_I=7 CHAP_C=0x{}", HEXLOWER.encode(&CHALLENGE[1..]));
    assert_eq!(status_of("iqn.a", "iqn.here", SECRET, &reflected), status::AUTHENTICATION_FAILED);
    let redirect = (status::MOVED_TEMPORARILY, "TargetAddress=[fd00::2]:3260,1".into(), Step::Redirected);
    let keys = "InitiatorName=iqn.a TargetName=iqn.there AuthMethod=CHAP";
    assert_eq!(send(&mut Login::new(CHALLENGE), 0, keys), redirect);
    for (flags, method) in [(0x83, "AuthMethod=None"), (0x83, ""), (0x87, "AuthMethod=CHAP")] {
        let keys = format!("InitiatorName=iqn.a SessionType=Discovery {method}");
        assert_eq!(send(&mut Login::new(CHALLENGE), flags, &keys).0, status::AUTHENTICATION_FAILED);
    }
}

#[test]
fn a_long_list_of_targets_comes_in_parts() {
    let (mut discovery, mut text) =
        (Discovery::new(Agreed { data_max: 512, ..Agreed::default() }), Vec::new());
    let mut next = request(opcode::TEXT, FINAL, "SendTargets=All");
    loop {
        let Pdu { header, data } = discovery.receive(&next, &Portal).unwrap();
        assert!(data.len() <= 512);
        text.extend(data);
        if header.flags() == FINAL {
            break;
        }
        next = Pdu::bare(next.header.with(field::TRANSFER_TAG, header.word(field::TRANSFER_TAG)));
    }
    let expected =
        (0..100).map(|number| format!("TargetName=iqn.target{number}\0TargetAddress=10.0.0.1:3260,1\0"));
    assert_eq!(String::from_utf8(text).unwrap(), String::from_iter(expected));
}
