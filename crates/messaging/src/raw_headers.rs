//! Reads and writes headers whose names are any bytes. The rdkafka crate panics on a name that is not UTF-8.
#![expect(unsafe_code, reason = "the rdkafka crate has no safe functions for this")]

use std::{ffi::CStr, ptr, slice};

use rdkafka::{
    bindings,
    message::{BorrowedHeaders, OwnedHeaders},
};

/// The rdkafka crate makes a `&BorrowedHeaders` by casting librdkafka's pointer to the list.
fn native(list: &BorrowedHeaders) -> *mut bindings::rd_kafka_headers_t {
    ptr::from_ref(list).cast_mut().cast()
}

/// Returns each name and value. librdkafka returns a name only up to its first NUL.
pub(crate) fn iter(list: &BorrowedHeaders) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
    (0..).map_while(move |index| {
        let mut name = ptr::null();
        let mut value = ptr::null();
        let mut size = 0;
        // SAFETY: The list is alive and unchanged while it is borrowed. On success, `name` ends in NUL, and `value` is
        // null or has `size` bytes. Both point into the list.
        unsafe {
            let code =
                bindings::rd_kafka_header_get_all(native(list), index, &mut name, &mut value, &mut size);
            (code == bindings::rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR).then(|| {
                let value = (!value.is_null()).then(|| slice::from_raw_parts(value.cast(), size));
                (CStr::from_ptr(name).to_bytes(), value)
            })
        }
    })
}

pub(crate) fn push(list: &mut OwnedHeaders, name: &[u8], value: Option<&[u8]>) {
    // SAFETY: The list is borrowed exclusively. librdkafka copies the given number of bytes, and cannot fail.
    unsafe {
        bindings::rd_kafka_header_add(
            native(list.as_borrowed()),
            name.as_ptr().cast(),
            name.len().cast_signed(),
            value.map_or(ptr::null(), <[u8]>::as_ptr).cast(),
            value.map_or(0, <[u8]>::len).cast_signed(),
        );
    }
}
