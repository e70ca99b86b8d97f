//! The allocator of the program.

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};

/// An operation allocates some tens of times, for messages, keys and records. With the system's allocator
/// this took a seventh of an OSD's time at depth 32 (`docs/internals/build.md`).
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// [`MiMalloc`], without its detour through the entry point for aligned memory.
struct Allocator;

// SAFETY: all memory is mimalloc's, and each of its blocks is aligned to a word.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promises are passed on.
        unsafe {
            if layout.align() <= align_of::<usize>() {
                libmimalloc_sys::mi_malloc(layout.size()).cast()
            } else {
                MiMalloc.alloc(layout)
            }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { MiMalloc.dealloc(ptr, layout) }
    }

    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: as above.
        unsafe { MiMalloc.realloc(ptr, layout, new_size) }
    }
}
