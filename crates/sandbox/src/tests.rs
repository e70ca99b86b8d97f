//! bash stands for the program. Each test runs with a user id of its own if it can, and with that of the test.

use super::*;
use rustix::process::geteuid;
use std::fs::{self, File, Permissions};
use std::io::Read;
use std::net::{TcpListener, UdpSocket};
use std::process::Stdio;

fn identities() -> [Identity; 2] {
    [Identity::reserve().unwrap(), Identity::unchanged()]
}

fn shell(identity: &Identity) -> Sandbox {
    Sandbox::new(identity, &find("bash").unwrap()).unwrap()
}

/// The output of a script, if it succeeds.
fn run(mut sandbox: Sandbox, script: &str) -> Option<String> {
    sandbox.command().args(["-ec", script]).stdin(Stdio::null()).stdout(Stdio::piped());
    let output = sandbox.spawn().unwrap().wait_with_output().unwrap();
    output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
}

#[test]
fn a_program_has_no_privileges_and_no_secrets_of_its_parent() {
    for identity in identities() {
        let mut sandbox = shell(&identity);
        sandbox.allow_directory("/proc", Access::Read);
        let status = run(sandbox, "cat /proc/self/status; env").unwrap();
        let id = identity.user_id().unwrap_or(geteuid().as_raw());
        for line in [&format!("Uid:\t{id}\t{id}\t{id}\t{id}"), "CapPrm:\t0000000000000000", "NoNewPrivs:\t1"]
        {
            assert!(status.contains(line), "{line}: {status}");
        }
        assert!(!status.contains("HOME="), "{status}");
    }
    let [first, second] = [(); 2].map(|()| Identity::reserve().unwrap());
    assert!(first.user_id().is_none() || first.user_id() != second.user_id());
}

#[test]
fn a_program_opens_only_the_files_that_it_was_given() {
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), Permissions::from_mode(0o700)).unwrap();
    for name in ["given", "open", "secret"] {
        fs::write(dir.path().join(name), name).unwrap();
    }
    let (open, output) = (File::open(dir.path().join("open")).unwrap(), tempfile::tempfile().unwrap());
    let has_landlock = paths::Rules::new("/bin/sh".as_ref(), &[]).unwrap().is_some();
    for identity in identities() {
        let run = |script: &str| {
            let mut sandbox = shell(&identity);
            sandbox.command().current_dir(dir.path());
            sandbox.resolve_in(dir.path());
            sandbox.allow_file("given", Access::Read);
            sandbox.allow_open_file(&open, Access::Read).unwrap();
            sandbox.allow_open_file(&output, Access::Write).unwrap();
            run(sandbox, script)
        };
        let script = format!("cat given {} >{1}; cat {1}", path_of(&open), path_of(&output));
        assert_eq!(run(&script).unwrap(), "givenopen");
        if has_landlock || identity.user_id().is_some() {
            for script in ["cat secret", "echo >>given", "rm given", &format!("echo >>{}", path_of(&open))] {
                assert_eq!(run(script), None, "{script}");
            }
        }
        assert_eq!(run("cat /etc/passwd").is_none(), has_landlock);
    }
}

struct Only(SocketAddr);

impl Network for Only {
    fn may_reach(&self, _: Protocol, to: SocketAddr) -> bool {
        to == self.0
    }

    fn may_listen(&self, _: u16) -> bool {
        false
    }
}

#[test]
fn a_program_reaches_only_the_addresses_that_it_may() {
    let [allowed, other] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let datagrams = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = allowed.local_addr().unwrap();
    let greet = |protocol, to: io::Result<SocketAddr>| {
        format!("echo hello >/dev/{protocol}/127.0.0.1/{}", to.unwrap().port())
    };
    for identity in identities() {
        let with_network = || {
            let mut sandbox = shell(&identity);
            sandbox.allow_network(Arc::new(Only(address)));
            sandbox
        };
        assert_eq!(run(shell(&identity), &greet("tcp", Ok(address))), None);
        assert_eq!(run(with_network(), &greet("tcp", other.local_addr())), None);
        assert_eq!(run(with_network(), &greet("udp", datagrams.local_addr())), None);
        run(with_network(), &greet("tcp", Ok(address))).unwrap();
        let mut greeting = String::new();
        allowed.accept().unwrap().0.read_to_string(&mut greeting).unwrap();
        assert_eq!(greeting, "hello\n");
    }
}
