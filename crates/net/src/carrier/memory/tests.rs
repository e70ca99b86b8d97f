use super::*;
use crate::carrier::Stream;
use cairn_core::kit::Rng;

fn pair() -> (MemoryStream, MemoryStream) {
    let connection = crate::random_bytes();
    let invitation = setup::Invitation::new(&connection).unwrap();
    let server = setup::bring(&connection).unwrap();
    (invitation.take().unwrap(), server)
}

fn stream(memory: MemoryStream) -> Stream {
    Stream::Memory(Box::new(memory))
}

#[test]
fn a_ring_keeps_its_bytes_and_its_bounds() {
    for seed in 0..2_000 {
        let mut rng = Rng::new(seed);
        // Half of the runs have no scribbles.
        let bound = if seed % 2 == 0 { 128 } else { 256 };
        fuzzing::shared_ring(&(0..300).map(|_| rng.below(bound) as u8).collect::<Vec<u8>>());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_wake_up_is_lost() {
    let (client, server) = pair();
    let (mut client, mut server) = (stream(client), stream(server));
    let echo = tokio::spawn(async move {
        let mut inbox = BytesMut::new();
        while server.read(&mut inbox).await.unwrap() > 0 {
            server.write_all(inbox.split().freeze()).await.unwrap();
        }
    });
    let ask = tokio::spawn(async move {
        for round in 0..20_000_u32 {
            // Some are longer than a ring.
            let (len, mut inbox) = (if round % 500 == 0 { RING_LEN / 2 * 3 } else { 100 }, BytesMut::new());
            let sent = Bytes::from(vec![round as u8; len]);
            client.write_all(sent.clone()).await.unwrap();
            while inbox.len() < len {
                client.read(&mut inbox).await.unwrap();
            }
            assert!(inbox == sent);
        }
    });
    tokio::time::timeout(Duration::from_secs(120), ask).await.expect("a side sleeps for ever").unwrap();
    echo.await.unwrap();
}

#[tokio::test]
async fn what_a_peer_has_written_before_its_death_arrives() {
    let (client, server) = pair();
    let (mut client, mut server, mut inbox) = (stream(client), stream(server), BytesMut::new());
    client.write_all(Bytes::from_static(b"last words")).await.unwrap();
    drop(client);
    while server.read(&mut inbox).await.unwrap() > 0 {}
    assert_eq!(&inbox[..], b"last words");
    let error = server.write_all(vec![0; 2 * RING_LEN].into()).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
}

#[tokio::test]
async fn an_impossible_position_is_an_error() {
    let (mut client, server) = pair();
    (0..2).for_each(|_| client.writer.write(&vec![0; RING_LEN]));
    client.writer.publish();
    let error = stream(server).read(&mut BytesMut::new()).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
}

#[tokio::test]
async fn only_a_ring_that_was_read_loses_its_pages() {
    let (mut client, mut server) = pair();
    let mut inbox = BytesMut::new();
    client.writer.write(&vec![7; RING_LEN]);
    client.writer.publish();
    assert!(!client.writer.free_pages());
    server.reader.read(RING_LEN, &mut inbox);
    assert!(inbox.split().iter().all(|byte| *byte == 7) && client.writer.free_pages());
    // The same place once more.
    server.reader.read(RING_LEN, &mut inbox);
    assert!(inbox.iter().all(|byte| *byte == 0));
}
