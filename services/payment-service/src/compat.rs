//! Deprecated aliases that keep the public names of earlier releases working.

use events::Event;

use crate::domain::{Impossible, Next, Payment};

impl Payment {
    #[doc(hidden)]
    #[deprecated(note = "use `Payment::apply`")]
    pub fn hear(&mut self, event: &Event) -> Result<Next, Impossible> {
        self.apply(event)
    }
}
