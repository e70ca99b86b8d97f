//! The loop of a runtime on the caller's thread.

use std::pin::{Pin, pin};
use tokio::runtime::{Runtime, RuntimeFlavor};

/// [`Runtime::block_on`] with [polling](crate::polling). The scheduler's loop, which runs for every message, is compiled here once,
/// whether or not the caller's crate is optimised.
pub fn block_on<T>(runtime: &Runtime, work: impl Future<Output = T>) -> T {
    let (mut output, work) = (None, pin!(work));
    run(runtime, pin!(async { output = Some(work.await) }));
    output.expect("the work has ended")
}

#[inline(never)]
fn run(runtime: &Runtime, work: Pin<&mut dyn Future<Output = ()>>) {
    match runtime.handle().runtime_flavor() {
        RuntimeFlavor::CurrentThread => runtime.block_on(crate::polling::beside(work)),
        _ => runtime.block_on(work),
    }
}
