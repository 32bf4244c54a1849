//! The macro behind each crate's `aliases.rs`, the table of method names from earlier releases.
//!
//! Invariant: an alias only passes its arguments on, so it cannot behave differently from its target.

/// Defines hidden methods that forward to their current names, one for each row of a table.
///
/// A row has the type, the released signature and the current name. The generic parameters of the `impl` go
/// in square brackets before the type, and those of the method before its arguments.
///
/// ```
/// struct Queue<T>(Vec<T>);
///
/// impl<T> Queue<T> {
///     fn len(&self) -> usize {
///         self.0.len()
///     }
/// }
///
/// quorate_types::aliases! {
///     impl[T] Queue<T>: fn size(&self) -> usize = len;
/// }
///
/// assert_eq!(Queue(vec!['a', 'b']).size(), 2);
/// ```
#[macro_export]
macro_rules! aliases {
    ($(
        $(#[$attribute:meta])*
        impl $([$($impl_generics:tt)*])? $type:path:
        $($keywords_and_name:ident)+ $([$($generics:tt)*])? ($($parameters:tt)*) $(-> $result:ty)? = $target:ident;
    )*) => {$(
        $(#[$attribute])*
        #[doc(hidden)]
        impl $(<$($impl_generics)*>)? $type {
            pub $($keywords_and_name)+ $(<$($generics)*>)? ($($parameters)*) $(-> $result)? {
                $crate::aliases!(@call [$($keywords_and_name)+] $target($($parameters)*))
            }
        }
    )*};
    (@call [async $($rest:tt)*] $($call:tt)*) => {
        $crate::aliases!(@call [] $($call)*).await
    };
    (@call $keywords:tt $target:ident($($name:ident: $type:ty),*)) => {
        Self::$target($($name),*)
    };
    (@call $keywords:tt $target:ident(&mut $this:ident $(, $name:ident: $type:ty)*)) => {
        $this.$target($($name),*)
    };
    (@call $keywords:tt $target:ident($(& $($lifetime:lifetime)?)? $this:ident $(, $name:ident: $type:ty)*)) => {
        $this.$target($($name),*)
    };
}
