//! Canaries: deliberate bugs that the tests must find, which shows that their checks can fail.
//!
//! A test switches one on for its thread. Without the feature `canary`, which only tests and the simulator ask for,
//! the compiler removes them.

/// Whether this build has canaries.
pub const ARE_COMPILED: bool = cfg!(feature = "canary");

/// Declares the canaries of a crate as an enum with `ALL`, `set` and `is_on`.
#[macro_export]
macro_rules! canaries {
    ($(#[$about:meta])* $vis:vis enum $name:ident { $($(#[$doc:meta])* $bug:ident,)* }) => {
        $(#[$about])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        $vis enum $name {
            $($(#[$doc])* $bug,)*
        }

        const _: () = {
            thread_local!(static ACTIVE: std::cell::Cell<Option<$name>> = const { std::cell::Cell::new(None) });

            #[allow(dead_code, reason = "only tests switch canaries on")]
            impl $name {
                /// In the order of their declaration.
                $vis const ALL: &'static [$name] = &[$($name::$bug),*];

                /// Makes this the only one of its kind that is on in this thread.
                ///
                /// # Panics
                /// In a build without canaries, where a test would look for it in vain.
                $vis fn set(canary: Option<$name>) {
                    assert!($crate::canary::ARE_COMPILED || canary.is_none(), "the feature `canary` is off");
                    ACTIVE.set(canary);
                }

                /// Whether a test has switched it on.
                #[inline]
                $vis fn is_on(self) -> bool {
                    $crate::canary::ARE_COMPILED && ACTIVE.get() == Some(self)
                }
            }
        };
    };
}
