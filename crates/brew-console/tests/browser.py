"""Drives the console in Chromium, on a real shop. `make test-console` provides the servers.

With SCREENSHOTS=<folder>, each page is saved at desktop and phone width, light and dark.
"""

import itertools
import json
import os
import re
import shutil
import signal
import socket
import subprocess
from contextlib import ExitStack

import psycopg
import pytest
from playwright.sync_api import expect, sync_playwright

BREW = os.environ["BREW"]
TOKEN = "a-token-for-this-test"
MARKUP = '<img src=x onerror="alert(1)"><marquee>'
WAIT_S = 60


def sql(database, statement, *values):
    with psycopg.connect(os.environ["BREW_TEST_POSTGRES"], dbname=database) as connection:
        connection.execute(statement, values or None)


class ConsoleTest:
    """The tests share one shop, and run in this order."""

    # A page may send requests only to the consoles that the tests have started.
    origins = ()

    @classmethod
    def start(cls, *arguments, variables=None, **streams):
        env = cls.env | (variables or {})
        process = cls.cleanup.enter_context(subprocess.Popen([BREW, *arguments], env=env, text=True, **streams))
        cls.cleanup.callback(process.terminate)
        return process

    @classmethod
    def start_console(cls, *arguments, **variables):
        console = cls.start("console", "--listen", "127.0.0.1:0", *arguments, variables=variables, stderr=subprocess.PIPE)
        url = console.stderr.readline().removeprefix("the console is at ").strip()
        cls.origins += (f"{url}/",)
        return console, url

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def shop(cls, request):
        cls.cleanup = ExitStack()
        request.addfinalizer(cls.cleanup.close)
        cls.env = os.environ | {
            "DATABASE_URL": os.environ["BREW_TEST_POSTGRES"],
            "KAFKA_BROKERS": os.environ["BREW_TEST_KAFKA"],
            "BREW_CONSOLE_TOKEN": TOKEN,
            "RUST_LOG": "off",
        }
        cls.env.pop("JAEGER_URL", None)
        for line in cls.start("shop", stdout=subprocess.PIPE).stdout:
            name, value = line.removeprefix("export ").strip().split("=", 1)
            cls.env[name] = value
            if name == "BREW_CONSOLE_METRICS":
                break
        _, cls.url = cls.start_console("--development")
        chromium = cls.cleanup.enter_context(sync_playwright()).chromium
        cls.browser = chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"))
        expect.set_options(timeout=WAIT_S * 1000)

    @pytest.fixture(autouse=True)
    def signed_in_page(self, request):
        self.page = page = self.browser.new_page(base_url=self.url)
        request.addfinalizer(page.close)
        page.set_default_timeout(WAIT_S * 1000)
        self.errors = errors = []
        page.on("console", lambda message: message.type == "error" and errors.append(message.text))
        page.on("pageerror", lambda error: errors.append(error))
        page.on("request", lambda request: request.url.startswith(self.origins) or errors.append(request.url))
        page.goto("/login")
        self.check_page("login")
        page.get_by_label("Token").fill(TOKEN)
        self.press("Sign in")
        yield
        assert self.errors == []

    def press(self, name):
        with self.page.expect_navigation():
            self.page.get_by_role("button", name=name).click()

    def check_page(self, name, is_broken=False):
        """The page has no injected element and no failed panel, and it fits each screen."""
        page = self.page
        assert page.locator("main img, marquee").all_inner_texts() == []
        if not is_broken:
            assert page.locator(".problem:visible").all_inner_texts() == []
        for width, scheme in itertools.product([375, 1200], ["dark", "light"]):
            page.set_viewport_size({"width": width, "height": 720})
            page.emulate_media(color_scheme=scheme)
            assert page.evaluate("() => document.documentElement.scrollWidth") <= width, name
            if folder := os.environ.get("SCREENSHOTS"):
                page.screenshot(path=f"{folder}/{name}-{width}-{scheme}.png", full_page=True, caret="initial")

    def place_order(self, customer):
        self.page.goto("/shop")
        self.page.get_by_label("Customer").fill(customer)
        self.page.get_by_label("Croissant").fill("2")
        self.press("Place order")
        return self.page.inner_text("h1")

    def brew(self, command):
        return subprocess.run([BREW, *command.split()], env=self.env, check=True, stdout=subprocess.PIPE, text=True).stdout

    def confirm(self, action, count):
        self.press(f"{action}…")
        expect(self.page.locator("h1")).to_contain_text(f"{action} {count} event")
        self.check_page(f"confirm-{action.lower()}")
        self.press(f"{action} {count}")

    def test_a_link_opens_after_signing_in(self):
        self.press("Sign out")
        self.page.goto("/browse?state=parked")
        for token in ["a-wrong-token", TOKEN]:
            self.page.get_by_label("Token").fill(token)
            self.press("Sign in")
        expect(self.page.get_by_label("State")).to_have_value("parked")
        self.errors[:] = [error for error in self.errors if "401" not in error]

    def test_a_parked_row_with_markup_stays_text_and_is_discarded(self):
        page = self.page
        page.goto("/browse")
        page.get_by_label("State").select_option("parked")
        self.press("Live tail")
        note = json.dumps({MARKUP: MARKUP})
        insert = "insert into outbox (aggregate_id, topic, payload, headers, event_type) values (%s, %s, %s, %s, %s)"
        sql("order_service", insert, MARKUP, MARKUP, note, note, MARKUP)
        row = page.locator("main").get_by_role("listitem")
        expect(row).to_contain_text(note)
        self.check_page("tail")
        # The next page is not live, so its banner shows only a sample that was taken before it opened.
        expect(page.locator("#attention")).to_contain_text("1 failed row")
        row.get_by_role("link").click()
        expect(page.locator("pre")).to_have_text([note, note])
        expect(page.locator("article")).to_contain_text("1 failed attempt")
        self.check_page("markup")
        page.locator("#attention").get_by_role("link", name="1 failed row").click()
        expect(page.locator("h3")).to_have_text("The topic name is invalid")
        self.check_page("parked")

        page.goto("/browse")
        page.get_by_label("Topic").fill(MARKUP)
        self.press("Filter")
        row.get_by_role("checkbox").check()
        page.get_by_label("Reason").fill("The topic name is invalid")
        self.confirm("Discard", 1)
        expect(page.locator("main")).to_contain_text("No outbox row has failed to publish")

    def test_an_event_is_republished_and_the_health_page_verifies_its_outbox(self):
        page = self.page
        order = self.place_order("guest")
        expect(page.locator("#status")).to_have_text("completed")
        page.goto("/browse")
        page.get_by_role("listitem").filter(has_text=f"order.created {order}").get_by_role("checkbox").check()
        page.get_by_label("Reason").fill("Lost downstream")
        self.check_page("events")
        self.confirm("Republish", 1)
        expect(page.get_by_role("listitem").first).to_contain_text("Lost downstream")

        page.goto("/health")
        self.press("Verify the last hour")
        expect(page.locator("#verified [data-state]")).to_have_text("verified")
        expect(page.locator("#doctor")).to_contain_text("no problems")
        expect(page.locator("#attention")).to_be_empty()
        self.check_page("health")

    def test_an_order_is_watched_and_found(self):
        page = self.page
        order = self.place_order(MARKUP)
        expect(page.locator("#status")).to_have_text("completed")
        expect(page.locator(".lead")).to_contain_text(MARKUP)
        expect(page.get_by_role("link", name="Jaeger")).to_have_count(0)
        self.check_page("order")
        page.get_by_role("link", name="Follow its events").click()
        created = page.locator("article").first
        expect(created).to_contain_text(f"order.created {order}")
        expect(created).to_contain_text("brew.orders.v1/")
        expect(created.locator("[data-state]")).to_have_text(["published", "applied", "applied"])
        self.check_page("find")
        page.goto("/shop")
        self.check_page("shop")

        _, with_jaeger = self.start_console("--jaeger-link", "http://jaeger.test")
        page.goto(f"{with_jaeger}/shop/{order}")
        assert order in page.get_by_role("link", name="Jaeger").get_attribute("href")

    def test_no_page_looks_healthy_when_the_servers_or_the_console_are_down(self, request):
        page = self.page
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            address = f"127.0.0.1:{closed.getsockname()[1]}"
            _, url = self.start_console("--order-service", f"http://{address}")
            assert page.goto(f"{url}/shop/order-1").status == 503
            self.check_page("broken-shop", is_broken=True)
            self.errors[:] = [error for error in self.errors if "503" not in error]

            database = f"postgres://brew@{address}/loans"
            console, url = self.start_console("--development", "--url", database, KAFKA_BROKERS=address)
            for path in ["", "browse", "find?q=1", "failures", "audit", "lab", "health"]:
                page.goto(f"{url}/{path}")
                expect(page.locator("#attention")).to_contain_text("loans: unreachable")
                expect(page.locator("main .problem:visible").first).to_be_visible()
                self.check_page(f"broken-{path.split('?')[0] or 'pipeline'}", is_broken=True)
            expect(page.locator("#doctor [data-state=problem]").first).to_be_visible()
            self.check_page("broken-health", is_broken=True)
        console.send_signal(signal.SIGSTOP)
        request.addfinalizer(console.kill)
        expect(page.locator("#offline")).to_be_visible()

    def test_one_dead_letter_is_found_without_its_id_and_redriven_alone(self):
        page = self.page
        sql("inventory_service", "alter table reservation_lines add constraint closed check (quantity = 1) not valid")
        # While no other order succeeds, the consumer assumes an outage and makes no dead letter.
        other_orders = self.start("load", "--rate", "2", "--duration", "3m", "--no-verify", stdout=subprocess.DEVNULL)
        orders = [self.place_order(MARKUP) for _ in range(2)]
        page.locator("#attention").get_by_role("link", name="2 dead letters").click()
        group = page.locator("section", has_text="The consumer rejected the event")
        chosen = group.get_by_role("listitem").first
        order = chosen.get_by_role("link").inner_text().split()[-1]
        chosen.get_by_role("checkbox").check()
        reason = page.get_by_label("Reason")
        reason.press_sequentially(MARKUP[:10])

        # Another failure arrives while the operator is typing.
        orders.append(self.brew("order place croissant=2").strip())
        expect(group).to_contain_text("3 events")
        other_orders.terminate()
        expect(reason).to_be_focused()
        page.keyboard.type(MARKUP[10:])
        expect(reason).to_have_value(MARKUP)
        expect(group.get_by_role("checkbox", checked=True)).to_have_count(1)
        expect(group).to_contain_text(re.compile(r"1 attempt\s*Failed 20\d\d-"))
        self.check_page("failures")

        sql("inventory_service", "alter table reservation_lines drop constraint closed")
        self.confirm("Redrive", 1)
        expect(group).to_contain_text("2 events")
        page.goto(f"/shop/{order}")
        expect(page.locator("#status")).to_have_text("completed")
        for one in orders:
            page.goto(f"/find?q={one}")
            outcome = "applied" if one == order else "dead-lettered"
            expect(page.locator("article").first).to_contain_text(f"inventory-service {outcome}")

        page.goto("/failures")
        group.get_by_role("button", name="Select all").click()
        reason.fill(MARKUP)
        self.confirm("Redrive", 2)
        expect(group).to_have_count(0)
        for one in orders:
            page.goto(f"/shop/{one}")
            expect(page.locator("#status")).to_have_text("completed")
        page.goto("/audit")
        expect(page.get_by_text(MARKUP, exact=True)).to_have_count(3)
        self.check_page("audit")

    def test_the_crash_lab_shows_20_rows_25_records_and_20_effects(self):
        self.page.goto("/lab")
        steps = [
            ("Place 20 orders", ["20", "0", "0"]),
            ("Crash a publisher", ["20", "5", "0"]),
            ("Start a new publisher", ["20", "25", "0"]),
            ("Consume", ["20", "25", "20"]),
        ]
        # The first run is abandoned halfway.
        for button, counts in steps[:2] + steps:
            self.press(button)
            found = self.page.locator("#rows, #records, #effects").all_inner_texts()
            assert found == counts, self.page.inner_text("main")
        expect(self.page.locator(".duplicate")).to_have_count(5)
        self.check_page("lab")

    def test_the_pipeline_follows_a_pause_without_a_reload(self):
        page = self.page
        page.goto("/failures")
        page.get_by_label("Why pause or resume").fill("Broker upgrade")
        self.press("Pause")
        page.goto("/")
        self.brew("load --rate 10 --duration 4s --no-verify")
        outbox = page.locator("section").first
        expect(outbox).to_contain_text(re.compile(r"paused\s*Backlog40"))
        self.check_page("paused")

        self.brew("outbox resume")
        expect(outbox.locator("td:last-child").filter(has_text=re.compile("^[1-9]")).first).to_be_visible()
        self.brew("outbox republish --topic brew.orders.v1 --why duplicates")
        expect(page.locator("section").last).to_contain_text(re.compile(r"Lag0.*applied, [1-9][0-9,]* duplicates", re.DOTALL))
        self.check_page("pipeline")
