//! A verifying load by fio.

use super::report_time;
use super::served::Served;
use super::tools::run;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::JoinHandle;
use std::time::Duration;

/// fio writes an image and verifies it, again and again, until it is dropped.
pub struct Fio {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Duration>>,
}

impl Fio {
    pub fn start(served: &Served) -> Self {
        let (stop, uri) = (Arc::new(AtomicBool::new(false)), format!("--uri={}", served.uri()));
        let stopped = stop.clone();
        let round = move |seed: u32| {
            let job = "--name=verify --ioengine=nbd --rw=randwrite --bs=4k --size=2M --iodepth=4 --rate_iops=100 \
                       --verify=crc32c --verify_fatal=1 --verify_state_save=0 --output-format=json";
            let seed = format!("--randseed={seed}");
            let output = run("fio", &job.split_whitespace().chain([uri.as_str(), &seed]).collect::<Vec<_>>());
            let text = String::from_utf8(output.stdout).unwrap();
            assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
            let job = &serde_json::from_str::<Value>(&text[text.find('{').unwrap()..]).unwrap()["jobs"][0];
            assert_eq!((&job["error"], &job["read"]["total_ios"]), (&json!(0), &json!(512)), "{job}");
            let longest = ["read", "write"].map(|kind| job[kind]["lat_ns"]["max"].as_u64().unwrap());
            Duration::from_nanos(longest[0].max(longest[1]))
        };
        let rounds =
            move || (1..).take_while(|n| *n == 1 || !stopped.load(Relaxed)).map(round).max().unwrap();
        Fio { stop, thread: Some(std::thread::spawn(rounds)) }
    }

    /// Ends the load, and reports the longest time that a request took.
    pub fn stop(mut self, during: &str) {
        self.stop.store(true, Relaxed);
        let longest = self.thread.take().unwrap().join().expect("fio finds no error");
        report_time(&format!("the longest I/O pause {during}"), longest);
    }
}

impl Drop for Fio {
    fn drop(&mut self) {
        self.stop.store(true, Relaxed);
    }
}
