use super::*;

impl Source for AtomicBool {
    fn is_ready(&self) -> bool {
        self.load(Relaxed)
    }
}

fn with_poller(idle: fn() -> isize, test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let bounded =
        async { tokio::time::timeout(Duration::from_secs(60), test).await.expect("a task is never woken") };
    runtime.block_on(beside_with(pin!(bounded), idle));
}

/// Lets many events follow each other, and waits for `source`. Returns whether the poller has watched it.
async fn is_watched(source: Arc<dyn Source>) -> bool {
    let mut is_watched = false;
    std::future::poll_fn(|cx| {
        if is_watched {
            return Poll::Ready(true);
        }
        let heard_at = (0..100).map(|_| heard(Medium::Memory)).fold(Instant::now(), Instant::max);
        is_watched = watch(&source, heard_at, cx);
        if is_watched { Poll::Pending } else { Poll::Ready(false) }
    })
    .await
}

#[test]
fn a_task_is_woken_by_its_source_or_when_the_polling_ends() {
    with_poller(|| 0, async {
        assert!(is_watched(Arc::new(AtomicBool::new(true))).await);
        assert!(tokio::spawn(is_watched(Arc::new(AtomicBool::new(false)))).await.unwrap());
        tokio::time::sleep(2 * WINDOW).await;
        assert!(POLLER.with_borrow(|poller| poller.as_ref().is_some_and(|poller| poller.sleeper.is_some())));
    });
}

#[test]
fn nothing_is_watched_on_a_crowded_machine_or_without_a_poller() {
    with_poller(|| -1, async { assert!(!is_watched(Arc::new(AtomicBool::new(true))).await) });
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    assert!(!runtime.block_on(is_watched(Arc::new(AtomicBool::new(true)))));
}

#[test]
fn a_silent_source_is_given_back_while_others_keep_the_poller_busy() {
    with_poller(|| 0, async {
        let busy = tokio::spawn(async {
            loop {
                heard(Medium::Memory);
                tokio::task::yield_now().await;
            }
        });
        assert!(is_watched(Arc::new(AtomicBool::new(false))).await);
        busy.abort();
    });
}
