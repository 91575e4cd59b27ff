//! The service in the last release's `docs/shop/extend.md` must keep compiling. It is compiled here because this
//! package has all of its dependencies.

#[path = "../../../../dev/compat/fixtures/1fbac7d6/sales-service/src/main.rs"]
#[allow(dead_code, unreachable_pub, reason = "the service is only compiled")]
mod sales_service;
