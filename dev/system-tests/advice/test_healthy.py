"""Routine changes must raise no finding, and meet no alert's condition."""

import re
from threading import Event, Thread
from time import sleep

from confluent_kafka.admin import NewPartitions  # type: ignore[attr-defined]  # The package lacks __all__.

from harness.installation import admin_page, until
from harness.watching import watch

from .site import Member, Site

ALARMS = r"^brew_(?:group_(?:stopped|unchecked|missing_events|dead_letters)|consumer_gaps){.*} [1-9].*$"
# A consumer counts as stopped after 45 seconds.
PATIENCE_SECONDS = 50


def test_deploy_added_partition_and_dropped_topic(site: Site) -> None:
    other = site.add_topic()
    watch(site, f"--topic {other}", delay="5s")
    old_publisher = site.start_publisher()
    old_member = Member(site, site.name, other)
    console = site.start_console()
    site.write(30)
    site.write(30, other)
    site.assert_repaired()
    until("the console", lambda: "No outbox or consumer needs" in admin_page(console, "/health"))

    alarms: list[str] = []
    is_done = Event()
    site.callback(is_done.set)

    def write_and_observe() -> None:
        while not is_done.wait(0.5):
            site.write(3)
            alarms.extend(re.findall(ALARMS, admin_page(console, "/metrics"), re.MULTILINE))
            alarms.extend(re.findall("Needs attention.*", admin_page(console, "/")))

    observer = Thread(target=write_and_observe, daemon=True)
    observer.start()
    watch(site, f"--ignore-topic {other}", delay="5s")
    site.admin.create_partitions([NewPartitions(site.name, 7)])[site.name].result()

    new_publisher = site.start_publisher()
    until("the new publisher", lambda: admin_page(new_publisher, "/readyz").startswith("200"))
    old_publisher.stop()
    Member(site)
    until("the new member", lambda: len(site.assignments()) == 2)
    old_member.stop()

    site.producer.produce(other, b"", b"a", headers=[("event-id", "unread")])
    site.producer.flush()
    sleep(PATIENCE_SECONDS)
    assert site.shell.findings() == {}
    is_done.set()
    observer.join()

    assert alarms == []
    site.assert_repaired()
    assert site.sql("select next_offset > 0 from inbox_cursors where partition = 6")
    site.shell.run(f"brewctl outbox wait {site.shell.selection}")
