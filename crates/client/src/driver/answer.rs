//! The way of a result from the core to its caller. A general channel would take twice the instructions.

use crate::io::{OpAnswer, OpError};
use parking_lot::Mutex;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

#[derive(Debug)]
enum State {
    Awaited(Waker),
    Given(Result<OpAnswer, OpError>),
    Taken,
}

/// The core's end. If it is dropped, the caller learns that the client has ended.
#[derive(Debug)]
pub(crate) struct Answer {
    state: Option<Arc<Mutex<State>>>,
    /// The request's share of the limit on those in flight, in bytes.
    pub(super) cost: usize,
}

/// The caller's end.
pub(super) struct Awaited(Arc<Mutex<State>>);

impl Answer {
    #[inline(always)]
    pub(super) fn new(caller: &Waker, cost: usize) -> (Answer, Awaited) {
        let state = Arc::new(Mutex::new(State::Awaited(caller.clone())));
        (Answer { state: Some(state.clone()), cost }, Awaited(state))
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.state.as_ref().is_some_and(|state| Arc::strong_count(state) > 1)
    }

    #[inline(always)]
    pub(super) fn give(&mut self, result: Result<OpAnswer, OpError>) {
        let Some(state) = self.state.take() else { return };
        let before = std::mem::replace(&mut *state.lock(), State::Given(result));
        if let State::Awaited(caller) = before {
            caller.wake();
        }
    }

    #[cold]
    fn give_up(&mut self) {
        self.give(Err(OpError::Closed));
    }
}

impl Drop for Answer {
    #[inline(always)]
    fn drop(&mut self) {
        if self.state.is_some() {
            self.give_up();
        }
    }
}

impl Awaited {
    #[inline(always)]
    pub(super) fn poll(&self, cx: &Context<'_>) -> Poll<Result<OpAnswer, OpError>> {
        let mut state = self.0.lock();
        if let State::Awaited(caller) = &mut *state {
            caller.clone_from(cx.waker());
            return Poll::Pending;
        }
        match std::mem::replace(&mut *state, State::Taken) {
            State::Given(result) => Poll::Ready(result),
            _ => panic!("an answer is taken twice"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl std::task::Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Relaxed);
        }
    }

    #[test]
    fn the_task_that_has_asked_last_learns_of_an_answer_and_of_its_loss() {
        for is_given in [true, false] {
            let ((mut answer, awaited), woken) = (Answer::new(Waker::noop(), 0), Arc::<Woken>::default());
            let waker = Waker::from(woken.clone());
            assert!(awaited.poll(&Context::from_waker(&waker)).is_pending() && answer.is_awaited());
            if is_given {
                answer.give(Ok(OpAnswer::default()));
            }
            drop(answer);
            assert!(woken.0.load(Relaxed));
            let expected = if is_given { Ok(OpAnswer::default()) } else { Err(OpError::Closed) };
            assert_eq!(awaited.poll(&Context::from_waker(&waker)), Poll::Ready(expected));
        }
    }
}
