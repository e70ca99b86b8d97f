use super::*;
use crate::monitor::{decode_state, encode_state};
use crate::service::{ClusterState, Draft};
use cairn_mon_api::Request;
use cairn_mon_api::rights::Role;
use cairn_mon_api::users::TokenHash;
use cairn_types::Fsid;

const NOW: Timestamp = Timestamp(1_000_000);

struct Cluster(ClusterState);

impl Cluster {
    fn new() -> Self {
        let (fsid, mons) = (Fsid([3; 16]), BTreeMap::new());
        Cluster(ClusterState::new(Genesis { fsid, now: Timestamp(0), mons, auth: Default::default() }))
    }

    fn run(&mut self, command: UserCommand) -> Result<Reply, String> {
        let mut draft = Draft::new(&self.0, NOW);
        let reply = draft.run(&Request::User(command)).map_err(|refusal| refusal.to_string());
        if let Some(transaction) = draft.finish() {
            self.0.apply(&transaction).expect("a draft applies to its base");
        }
        reply
    }

    fn create(&mut self, name: &str, groups: &[&str]) -> Result<Reply, String> {
        let groups = groups.iter().map(|group| (*group).to_owned()).collect();
        let (name, password) = (name.to_owned(), password("one"));
        self.run(UserCommand::Create { name, password, grants: grants("/", Role::Viewer), groups })
    }

    fn map(&self) -> &UserMap {
        &self.0.services.users
    }
}

fn password(text: &str) -> Secret {
    Secret(format!("$argon2id${text}"))
}

fn grants(path: &str, role: Role) -> Vec<Grant> {
    vec![Grant { path: path.parse().unwrap(), role }]
}

#[test]
fn a_session_does_not_outlive_its_user_or_password() {
    let mut cluster = Cluster::new();
    cluster.create("anna", &[]).unwrap();
    let mut seen = vec![cluster.map().users["anna"].generation];
    let name = || "anna".to_owned();
    cluster.run(UserCommand::SetPassword { name: name(), password: password("two") }).unwrap();
    seen.push(cluster.map().users["anna"].generation);
    cluster.run(UserCommand::SignOut { name: name() }).unwrap();
    seen.push(cluster.map().users["anna"].generation);
    // Another person of the same name.
    cluster.run(UserCommand::Remove { name: name() }).unwrap();
    cluster.create("anna", &[]).unwrap();
    seen.push(cluster.map().users["anna"].generation);
    assert!(seen.is_sorted_by(|a, b| a < b), "{seen:?}");
    // New roles count at once, also for those who have signed in.
    cluster.run(UserCommand::Set { name: name(), grants: Some(Vec::new()), groups: None }).unwrap();
    assert_eq!(cluster.map().users["anna"].generation, seen[3]);
}

#[test]
fn ended_sign_ins_are_kept_while_they_are_valid_or_else_all_end() {
    let mut cluster = Cluster::new();
    cluster.create("anna", &[]).unwrap();
    let generation = cluster.map().users["anna"].generation;
    let mut end = |n: usize| {
        cluster.run(UserCommand::EndSignIn(("anna".to_owned(), NOW.plus_ms(n as u64)))).unwrap();
        let user = &cluster.map().users["anna"];
        (user.signed_out.len(), user.generation == generation)
    };
    for n in 1..=SIGNED_OUT_MAX {
        assert_eq!([end(n), end(n)], [(n, true); 2]);
    }
    assert_eq!(end(0), (0, false));
}

#[test]
fn a_new_group_replaces_none() {
    let mut cluster = Cluster::new();
    let create = |role| UserCommand::CreateGroup(("ops".to_owned(), grants("/", role)));
    cluster.run(create(Role::Viewer)).unwrap();
    assert!(cluster.run(create(Role::Admin)).unwrap_err().starts_with("there is a group 'ops' already"));
    assert_eq!(cluster.map().groups["ops"].grants, grants("/", Role::Viewer));
}

#[test]
fn a_group_gives_its_roles_to_its_users() {
    let mut cluster = Cluster::new();
    assert!(cluster.create("anna", &["ops"]).unwrap_err().starts_with("there is no group 'ops'"));
    let set = |role| UserCommand::SetGroup { name: "ops".to_owned(), grants: grants("/vms", role) };
    cluster.run(set(Role::Viewer)).unwrap();
    cluster.create("anna", &["ops"]).unwrap();
    cluster.run(set(Role::Operator)).unwrap();
    let map = cluster.map();
    let all = [grants("/", Role::Viewer), grants("/vms", Role::Operator)].concat();
    assert_eq!(map.grants(&map.users["anna"]), all);
    let used = cluster.run(UserCommand::RemoveGroup { name: "ops".to_owned() }).unwrap_err();
    assert!(used.starts_with("group 'ops' has users, such as anna"), "{used}");
}

#[test]
fn secrets_are_read_only_by_those_who_check_them() {
    let mut cluster = Cluster::new();
    cluster.create("anna", &[]).unwrap();
    let hash = TokenHash([7; 32]);
    let token =
        |expires| UserCommand::CreateToken { name: "backup".to_owned(), hash, grants: Vec::new(), expires };
    assert_eq!(
        cluster.run(token(Some(NOW))).unwrap_err(),
        "the token has expired already: take a later time"
    );
    cluster.run(token(None)).unwrap();
    let key = |digit: &str| UserCommand::SetTicketKey { key: Secret(digit.repeat(64)) };
    cluster.run(key("a")).unwrap();
    cluster.run(key("b")).unwrap();
    assert_eq!(cluster.map().ticket_key, Some(Secret("a".repeat(64))));
    let (replace, version) =
        (|key: String| UserCommand::ReplaceTicketKey(Secret(key)), cluster.map().version);
    assert!(cluster.run(replace("c".into())).unwrap_err().starts_with("invalid key"));
    cluster.run(replace("c".repeat(64))).unwrap();
    let map = cluster.map().clone();
    assert_eq!((&map.ticket_key, map.version), (&Some(Secret("c".repeat(64))), version + 1));

    let shown = map.read(Query::Users).unwrap().unwrap();
    let Reading::Users(Some(shown)) = shown else { panic!("{shown:?}") };
    assert_eq!((shown.ticket_key, &shown.users["anna"].password.0[..]), (None, ""));
    assert_eq!(shown.tokens["backup"].hash, TokenHash::default());
    let all = |known| map.read(Query::UsersToCheck(known)).unwrap().unwrap();
    assert_eq!(all(0), Reading::Users(Some(map.clone())));
    assert_eq!(all(map.version), Reading::Users(None));
    assert_eq!(decode_state(&encode_state(&cluster.0)).unwrap(), cluster.0);
}

#[test]
fn limits_hold() {
    let mut cluster = Cluster::new();
    for name in ["", "-a", ".a", "a b", "a/b", "ä", &"a".repeat(65)] {
        assert!(cluster.create(name, &[]).unwrap_err().starts_with("invalid name"), "{name:?}");
    }
    let plain = UserCommand::SetPassword { name: "anna".to_owned(), password: Secret("hunter2".to_owned()) };
    assert!(cluster.run(plain).unwrap_err().starts_with("the password is not hashed"));
    let many = vec![grants("/", Role::Viewer)[0].clone(); GRANTS_MAX + 1];
    let many = UserCommand::SetGroup { name: "ops".to_owned(), grants: many };
    assert_eq!(cluster.run(many).unwrap_err(), "too many roles: at most 8");
    for n in 0..USERS_MAX {
        cluster.create(&format!("u{n}"), &[]).unwrap();
    }
    assert_eq!(cluster.create("last", &[]).unwrap_err(), "too many users: at most 512");
}
