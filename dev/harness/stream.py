"""A writer that keeps some keys busy."""

from threading import Event, Thread

from harness.application import Application, key_of


class Stream:
    """Sends the first key 50 events a second, and the others 5. Each key has its own partition."""

    def __init__(self, app: Application, keys: str = "a") -> None:
        self.app = app
        self.keys = keys
        self.sent: list[str] = []
        self.stopping = Event()
        self.thread = Thread(target=self._write, daemon=True)
        self.thread.start()
        app.callback(self.stopping.set)

    def _write(self) -> None:
        number = 0
        while not self.stopping.wait(0.02):
            number += 1
            for partition, key in enumerate(self.keys[:1] if number % 10 else self.keys):
                event = f"{key}{number}"
                self.app.producer.produce(self.app.name, event, key, partition, headers=[("event-id", event)])
                self.sent.append(event)
            self.app.producer.poll(0)

    def await_more(self) -> None:
        """Waits until the receiver has read events that are not sent yet."""
        self.app.await_offsets(len(self.sent) + 20)

    def finish(self, skipped: str = "") -> None:
        """The consumer must catch up under load, and apply each event once and in order."""
        self.app.await_applied(len(self.sent) + 100)
        self.stopping.set()
        self.thread.join()

        expected = [event for event in self.sent if event != skipped]
        self.app.await_applied(len(expected))
        assert sorted(self.app.applied(), key=key_of) == sorted(expected, key=key_of)
