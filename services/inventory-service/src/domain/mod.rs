//! The rules for reserving stock. This module does no I/O.

mod decision;
mod reservation;

pub(crate) use decision::{Decision, Reservations, decide};
pub(crate) use reservation::{Levels, NotReserved, Reservation, Status};
