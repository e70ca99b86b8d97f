use super::*;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc::{Receiver, channel};

const OK: &str = "200 OK\r\ncontent-length: 2";

/// Answers requests in turn with these heads and the body `ok`. Returns the requests.
fn serve(heads: &[&str]) -> (SocketAddr, Receiver<String>) {
    let answers: Vec<_> =
        heads.iter().map(|head| format!("HTTP/1.1 {head}\r\nconnection: close\r\n\r\nok")).collect();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (addr, (requests, seen)) = (listener.local_addr().unwrap(), channel());
    std::thread::spawn(move || {
        for answer in answers {
            let (mut stream, mut request) = (BufReader::new(listener.accept().unwrap().0), String::new());
            while stream.read_line(&mut request).unwrap() > 2 {}
            let len = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            stream.by_ref().take(len.unwrap_or(0)).read_to_string(&mut request).unwrap();
            let _ = requests.send(request);
            stream.get_mut().write_all(answer.as_bytes()).unwrap();
        }
    });
    (addr, seen)
}

async fn post(url: String) -> Result<Answer, String> {
    send(Request::post(url).body("news".into()).unwrap(), 2).await
}

#[tokio::test]
async fn login_query_and_body_arrive_also_after_a_redirect() {
    let (addr, seen) = serve(&["308 Moved\r\nlocation: /new", OK]);
    assert_eq!(post(format!("http://ann:p%40ss@{addr}?key=1")).await.unwrap().body(), "ok");
    for start in ["POST /?key=1 ", "POST /new "] {
        let request = seen.recv().unwrap();
        assert!(request.starts_with(start) && request.ends_with("news"), "{request}");
        assert!(request.contains("authorization: Basic YW5uOnBAc3M="), "{request}");
    }
}

#[tokio::test]
async fn another_server_gets_no_secret() {
    let (other, seen) = serve(&["302 Found\r\nlocation: /last", OK].repeat(2));
    let away = format!("307 Away\r\nlocation: http://{other}/");
    let (addr, _) = serve(&[&away, "302 Found\r\nlocation: /login", &away, &away]);
    let url = format!("http://ann:secret@{addr}/?secret");
    for _ in 0..2 {
        let error = post(url.clone()).await.unwrap_err();
        assert!(error.contains("use the new URL") && !error.contains("secret"), "{error}");
    }
    assert_eq!(Download::begin(&url).await.unwrap().chunk().await.unwrap().unwrap(), "ok");
    let with_token = Request::get(&url).header("authorization", "Bearer secret").body(Bytes::new());
    assert_eq!(send(with_token.unwrap(), 2).await.unwrap().body(), "ok");
    for request in seen {
        assert!(
            request.starts_with("GET") && !request.contains("authorization") && !request.contains("secret"),
            "{request}"
        );
    }
}

#[tokio::test]
async fn loops_long_answers_and_the_loss_of_encryption_are_refused() {
    let (addr, _) = serve(&["308 Moved\r\nlocation: /"; 11]);
    assert_eq!(post(format!("http://{addr}")).await.unwrap_err(), "the server redirects more than 10 times");
    let request = Request::get(format!("http://{}", serve(&[OK]).0)).body(Bytes::new()).unwrap();
    assert_eq!(send(request, 1).await.unwrap_err(), "the answer is longer than 1 bytes");
    let [plain, secure] = ["http://a.invalid", "https://a.invalid"].map(|url| [Url::parse(url).unwrap()]);
    assert_eq!(redirect::check(true, StatusCode::PERMANENT_REDIRECT, &plain, &secure[0]), Ok(()));
    assert!(
        redirect::check(false, StatusCode::FOUND, &secure, &plain[0]).unwrap_err().contains("not encrypted")
    );
}

/// Runs itself in a second process, which has an environment of its own.
#[tokio::test]
async fn the_proxy_of_the_environment_is_used_except_for_loopback() {
    if std::env::var_os("CAIRN_TEST_BEHIND_PROXY").is_some() {
        post(format!("http://{}", serve(&[OK]).0)).await.unwrap();
        post("http://hooks.invalid/a".to_owned()).await.unwrap();
        return;
    }
    let (proxy, seen) = serve(&[OK]);
    let mut again = std::process::Command::new(std::env::current_exe().unwrap());
    again.arg("the_proxy_of").env_clear().env("CAIRN_TEST_BEHIND_PROXY", "1");
    assert!(again.env("http_proxy", format!("http://{proxy}")).status().unwrap().success());
    assert!(seen.try_recv().unwrap().starts_with("POST http://hooks.invalid/a "));
}
