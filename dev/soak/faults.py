"""The faults and their schedule. Each fault checks its own effect, and restores what it stopped."""

import signal
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from random import Random

from harness.deployment import DATABASES, PROBE_SECONDS, Replica, Shop
from harness.network import Proxy

CONFIRM_SECONDS = 90
# The longest freeze exceeds relay.idle_in_transaction_timeout_ms, so a publisher loses its locks.
FREEZE_SECONDS = (5, 15, 35)
MAX_OUTAGE_SECONDS = 8
PUBLISHER_COUNTS = (1, 2, 3, 4)


@dataclass
class Outcome:
    confirmed: bool
    detail: str


def kill_service(shop: Shop, random: Random) -> Outcome:
    return _kill(shop, random.choice(shop.services), random)


def freeze_service(shop: Shop, random: Random) -> Outcome:
    return _freeze(shop, random.choice(shop.services), random)


def kill_publisher(shop: Shop, random: Random) -> Outcome:
    return _kill(shop, _busiest_publisher(shop), random)


def freeze_publisher(shop: Shop, random: Random) -> Outcome:
    return _freeze(shop, _busiest_publisher(shop), random)


def kill_broker(shop: Shop, random: Random) -> Outcome:
    broker = random.choice(shop.kafka.brokers)
    broker.process.kill()
    dropped = shop.supervisor.poll(lambda: shop.kafka.has_dropped(broker), CONFIRM_SECONDS)
    broker.process.start()
    return Outcome(dropped, broker.process.name)


def freeze_broker(shop: Shop, random: Random) -> Outcome:
    broker = random.choice(shop.kafka.brokers)
    broker.process.freeze()
    dropped = shop.supervisor.poll(lambda: shop.kafka.has_dropped(broker), CONFIRM_SECONDS)
    shop.supervisor.sleep(random.randint(1, MAX_OUTAGE_SECONDS))
    broker.process.thaw()
    return Outcome(dropped, broker.process.name)


def cut_postgres(shop: Shop, random: Random) -> Outcome:
    return _cut(shop, [shop.postgres.proxy], random)


def cut_kafka(shop: Shop, random: Random) -> Outcome:
    return _cut(shop, [broker.proxy for broker in shop.kafka.brokers], random)


def fail_over_postgres(shop: Shop, _random: Random) -> Outcome:
    postgres = shop.postgres
    # A new slot or standby can take longer than this to synchronize. The failover then tests the loss of the slot.
    shop.supervisor.poll(postgres.has_synchronized_slots, CONFIRM_SECONDS)
    before = postgres.timeline()
    postgres.fail_over()
    slots = postgres.value("select count(*) from pg_replication_slots where synced and not temporary")
    postgres.build_standby()
    after = postgres.timeline()
    return Outcome(after > before, f"timeline {after}, {slots} synchronized CDC slots")


def scale_publishers(shop: Shop, random: Random) -> Outcome:
    before = list(shop.publishers)
    replicas = random.choice([count for count in PUBLISHER_COUNTS if count != len(before)])
    shop.scale_publishers(replicas)
    removed = [publisher for publisher in before if publisher not in shop.publishers]
    ready = shop.supervisor.poll(lambda: all(map(Replica.is_ready, shop.publishers)), CONFIRM_SECONDS)
    return Outcome(ready and not any(map(Replica.is_live, removed)), f"from {len(before)} to {replicas}")


def switch_mode(shop: Shop, _random: Random) -> Outcome:
    mode = "cdc" if _observed_modes(shop) == {"polling"} else "polling"
    for service in DATABASES:
        shop.supervisor.run("switch-mode", shop.brew("outbox", "mode", mode, "--of", service, "--by", "soak"))
    switched = shop.supervisor.poll(lambda: _observed_modes(shop) == {mode}, CONFIRM_SECONDS)
    return Outcome(switched, f"to {mode}")


FAULTS: dict[str, Callable[[Shop, Random], Outcome]] = {
    "kill-service": kill_service,
    "freeze-service": freeze_service,
    "kill-publisher": kill_publisher,
    "freeze-publisher": freeze_publisher,
    "kill-broker": kill_broker,
    "freeze-broker": freeze_broker,
    "cut-postgres": cut_postgres,
    "cut-kafka": cut_kafka,
    "fail-over-postgres": fail_over_postgres,
    "scale-publishers": scale_publishers,
    "switch-mode": switch_mode,
}


def schedule(random: Random, kinds: list[str]) -> Iterator[str]:
    """Yields endless shuffled rounds. Each round contains every kind once."""
    while True:
        yield from random.sample(kinds, len(kinds))


def _kill(shop: Shop, replica: Replica, random: Random) -> Outcome:
    status = replica.process.kill()
    seconds = random.randint(0, MAX_OUTAGE_SECONDS)
    shop.supervisor.sleep(seconds)
    replica.process.start()
    return Outcome(status == -signal.SIGKILL, f"{replica.process.name} for {seconds} s")


def _freeze(shop: Shop, replica: Replica, random: Random) -> Outcome:
    was_live = replica.is_live()
    replica.process.freeze()
    seconds = random.choice(FREEZE_SECONDS)
    # The signal does not stop all threads at once, so the probe comes last.
    shop.supervisor.sleep(seconds - PROBE_SECONDS)
    answered = replica.is_live()
    replica.process.thaw()
    return Outcome(was_live and not answered, f"{replica.process.name} for {seconds} s")


def _cut(shop: Shop, proxies: list[Proxy], random: Random) -> Outcome:
    connections = sum(proxy.cut() for proxy in proxies)
    seconds = random.randint(1, MAX_OUTAGE_SECONDS)
    shop.supervisor.sleep(seconds)
    all_closed = all(proxy.is_idle() for proxy in proxies)
    for proxy in proxies:
        proxy.restore()
    return Outcome(connections > 0 and all_closed, f"{connections} connections for {seconds} s")


def _busiest_publisher(shop: Shop) -> Replica:
    """A fault on a standby replica would test nothing."""
    before = {publisher.process: publisher.published_rows() for publisher in shop.publishers}
    shop.supervisor.sleep(1)
    return max(shop.publishers, key=lambda publisher: publisher.published_rows() - before[publisher.process])


def _observed_modes(shop: Shop) -> set[str]:
    """Returns what the publishers are doing, which can lag behind the stored mode."""
    sql = """
        select case when bool_and(streamed and slot_is_active) then 'cdc'
                    when not bool_or(streamed or slot_is_active) then 'polling'
                    else 'switching' end
          from outbox_shard,
               (select count(*) > 0 as slot_is_active
                  from pg_replication_slots where active and database = current_database()) slots"""
    return {shop.postgres.value(sql, database=database) for database in DATABASES.values()}
