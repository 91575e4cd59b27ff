//! The shop's gRPC messages and stubs, generated from `proto/`.
#![allow(missing_docs, clippy::all, clippy::too_many_lines, reason = "generated code")]

/// The API of `order-service`.
pub mod order {
    pub mod v1 {
        tonic::include_proto!("brew.order.v1");

        impl PlaceOrderRequest {
            /// Unlike a struct literal, a call of this function still compiles when the message gains a field.
            pub fn new(
                customer: String,
                lines: Vec<OrderLine>,
                idempotency_key: String,
                payment_token: String,
            ) -> Self {
                Self { customer, lines, idempotency_key, payment_token, ..Self::default() }
            }
        }
    }
}

/// The API of `inventory-service`.
pub mod inventory {
    pub mod v1 {
        tonic::include_proto!("brew.inventory.v1");
    }
}

/// The API of `payment-service`.
pub mod payment {
    pub mod v1 {
        tonic::include_proto!("brew.payment.v1");
    }
}

/// The encoded file descriptor set of all messages and services, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
