//! The rules for reserving stock. This module does no I/O.

mod decision;
mod reservation;

pub use decision::{Decision, Reservations, decide};
pub use reservation::{Levels, NotReserved, Reservation, Status};
