"""Drives the console in Chromium, on a real shop. `make test-console` provides the servers.

With SCREENSHOTS=<folder>, each page is saved at desktop and phone width, light and dark.
"""

import itertools
import json
import os
import re
import shutil
import subprocess
import time
import unittest

import psycopg
from playwright.sync_api import expect, sync_playwright

BREW = os.environ["BREW"]
TOKEN = "a-token-for-this-test"
MARKUP = '<img src=x onerror="alert(1)"><marquee>'
WAIT_S = 60


def sql(database, statement, *values):
    with psycopg.connect(os.environ["BREW_TEST_POSTGRES"], dbname=database) as connection:
        connection.execute(statement, values or None)


class Console(unittest.TestCase):
    @classmethod
    def start(cls, *arguments, **streams):
        process = cls.enterClassContext(subprocess.Popen([BREW, *arguments], env=cls.env, text=True, **streams))
        cls.addClassCleanup(process.terminate)
        return process

    @classmethod
    def setUpClass(cls):
        cls.env = os.environ | {
            "DATABASE_URL": os.environ["BREW_TEST_POSTGRES"],
            "KAFKA_BROKERS": os.environ["BREW_TEST_KAFKA"],
            "BREW_CONSOLE_TOKEN": TOKEN,
            "RUST_LOG": "off",
        }
        for line in cls.start("shop", stdout=subprocess.PIPE).stdout:
            name, value = line.removeprefix("export ").strip().split("=", 1)
            cls.env[name] = value
            if name == "BREW_CONSOLE_METRICS":
                break
        console = cls.start("console", "--development", "--listen", "127.0.0.1:0", stderr=subprocess.PIPE)
        cls.url = console.stderr.readline().removeprefix("the console is at ").strip()
        chromium = cls.enterClassContext(sync_playwright()).chromium
        cls.browser = chromium.launch(executable_path=os.environ.get("CHROMIUM") or shutil.which("chromium"))
        expect.set_options(timeout=WAIT_S * 1000)

    def setUp(self):
        self.page = page = self.browser.new_page(base_url=self.url)
        self.addCleanup(page.close)
        page.set_default_timeout(WAIT_S * 1000)
        self.errors = errors = []
        page.on("console", lambda message: message.type == "error" and errors.append(message.text))
        page.on("pageerror", lambda error: errors.append(error))
        page.on("request", lambda request: request.url.startswith(self.url) or errors.append(request.url))
        page.goto("/login")
        self.check_page("login")
        page.get_by_label("Token").fill(TOKEN)
        self.press("Sign in")

    def tearDown(self):
        self.assertEqual(self.errors, [])

    def press(self, name, within=None):
        with self.page.expect_navigation():
            (within or self.page).get_by_role("button", name=name).click()

    def reload_until(self, locator, count=1):
        deadline = time.monotonic() + WAIT_S
        while locator.count() != count:
            self.assertLess(time.monotonic(), deadline, self.page.inner_text("main"))
            self.page.reload()

    def check_page(self, name):
        """The page has no injected element and no failed panel, and it fits each screen."""
        page = self.page
        self.assertEqual(page.locator("main img, marquee, .problem:visible").all_inner_texts(), [])
        for width, scheme in itertools.product([375, 1200], ["dark", "light"]):
            page.set_viewport_size({"width": width, "height": 720})
            page.emulate_media(color_scheme=scheme)
            self.assertLessEqual(page.evaluate("() => document.documentElement.scrollWidth"), width, name)
            if folder := os.environ.get("SCREENSHOTS"):
                page.screenshot(path=f"{folder}/{name}-{width}-{scheme}.png", full_page=True, caret="initial")

    def place_order(self, customer):
        self.page.goto("/shop")
        self.page.get_by_label("Customer").fill(customer)
        self.page.get_by_label("Croissant").fill("2")
        self.press("Place order")
        return self.page.inner_text("h1")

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
            self.assertEqual(found, counts, self.page.inner_text("main"))
        expect(self.page.locator(".duplicate")).to_have_count(5)
        self.check_page("lab")

    def test_an_order_is_watched_and_found(self):
        page = self.page
        order = self.place_order(MARKUP)
        expect(page.locator("#status")).to_have_text("completed")
        expect(page.locator(".lead")).to_contain_text(MARKUP)
        self.assertIn(order, page.get_by_role("link", name="Jaeger").get_attribute("href"))
        self.check_page("order")
        page.get_by_role("link", name="Follow its events").click()
        created = page.locator("article").first
        expect(created).to_contain_text(f"order.created {order}")
        expect(created).to_contain_text("brew.orders.v1/")
        expect(created.locator("[data-state]")).to_have_text(["published", "applied", "applied"])
        self.check_page("find")
        page.goto("/shop")
        self.check_page("shop")

    def test_dead_letters_are_redriven_one_first(self):
        page = self.page
        sql("inventory_service", "alter table reservations add constraint closed check (false) not valid")
        orders = [self.place_order(MARKUP) for _ in range(3)]
        page.goto("/failures")
        group = page.locator("form[action$=dead-letters]")
        self.reload_until(group.get_by_text("3 events"))
        self.check_page("failures")
        page.goto(f"/find?q={orders[0]}")
        expect(page.locator("article").first).to_contain_text("inventory-service dead-lettered")

        sql("inventory_service", "alter table reservations drop constraint closed")
        page.goto("/failures")
        for button in ["Redrive one", "Redrive all 2"]:
            group.get_by_label("Reason").fill(MARKUP)
            self.press(button, group)
        expect(group).to_have_count(0)
        for order in orders:
            page.goto(f"/shop/{order}")
            expect(page.locator("#status")).to_have_text("completed")
        page.goto("/audit")
        expect(page.get_by_text(MARKUP, exact=True)).to_have_count(3)
        self.check_page("audit")

    def test_a_parked_row_with_markup_stays_text_and_is_discarded(self):
        page = self.page
        note = json.dumps({"note": MARKUP})
        insert = "insert into outbox (aggregate_id, topic, payload, headers) values (%s, %s, %s, %s)"
        sql("order_service", insert, MARKUP, MARKUP, note, note)
        page.goto("/failures")
        group = page.locator("form[action$=rows]")
        self.reload_until(group)
        self.check_page("parked")
        group.get_by_role("link", name=MARKUP).click()
        expect(page.locator("pre")).to_have_text([note, note])
        self.check_page("markup")

        page.goto("/failures")
        group.get_by_label("Reason").fill("The topic name is invalid")
        group.get_by_text("Discard instead").click()
        group.get_by_role("checkbox").check()
        self.press("Discard 1")
        expect(group).to_have_count(0)

    def test_the_pipeline_follows_a_pause_without_a_reload(self):
        page = self.page
        page.goto("/failures")
        switch = page.locator("form[action$=outbox]").first
        switch.get_by_label("Reason").fill("Broker upgrade")
        self.press("Pause", switch)
        page.goto("/")
        self.brew("load --rate 10 --duration 4s --no-verify")
        outbox = page.locator("section").first
        expect(outbox).to_contain_text(re.compile(r"paused\s*Backlog40"))

        self.brew("outbox resume")
        expect(outbox.locator("td:last-child").filter(has_text=re.compile("^[1-9]")).first).to_be_visible()
        self.brew("outbox republish --topic brew.orders.v1 --why duplicates")
        expect(page.locator("section").last).to_contain_text(re.compile(r"Lag0.*Skipped duplicates[1-9]", re.DOTALL))
        self.check_page("pipeline")

    def brew(self, command):
        subprocess.run([BREW, *command.split()], env=self.env, check=True, stdout=subprocess.DEVNULL)


if __name__ == "__main__":
    unittest.main(verbosity=2)
