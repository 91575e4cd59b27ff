# The front door. `make` lists what there is.
.DEFAULT_GOAL := help
.PHONY: help build up down reset status db-init topic-create run-service db-count outbox-count outbox-pending \
        chaos-kill-publisher run-publisher run-consumer dup-count end-offsets shop storm load bench dual-write verify demo trace-demo stack-up stack-demo stack-down stack-test k8s-up k8s-demo k8s-scale k8s-netpol k8s-down alerts manifests test test-cli test-faults test-install dist package compat links lint-scripts writers pooler debezium failover fmt fmt-check lint tidy deny \
        push k8s-roll fuzz test-console soak test-privileges test-postgres
MAKEFLAGS += --no-print-directory

CARGO ?= cargo
COUNT ?= 20
BATCH_SIZE ?=
DELIVERY ?=
ORDERS ?= 200
KILLS ?= 5
MISBEHAVE ?= 10
RATE ?= 200
DURATION ?= 30s
TARGET := $(or $(CARGO_TARGET_DIR),target)
BREW := $(TARGET)/debug/brew
RELEASE = $(CARGO) build --release --workspace --bins --features inventory-service/jemalloc
LAB = $(CARGO) build --quiet --workspace --bins && $(BREW) lab

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## /{printf "  %-22s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

build: ## Build everything
	@$(CARGO) build --workspace --bins && ln -sf brew $(BREW)ctl

demo: build ## Crash a publisher and check that no event is lost (uses temporary servers)
	@$(BREW) demo

trace-demo: build ## Show one order's trace (needs Docker, or JAEGER_URL and OTEL_EXPORTER_OTLP_ENDPOINT)
	@$(BREW) trace-demo

ALERTS := deploy/prometheus
alerts: ## Check and test the Prometheus alert rules (needs promtool)
	@promtool check rules $(ALERTS)/alerts.yml && promtool test rules $(ALERTS)/alerts_test.yml

# Checked without running anything; kubectl renders the overlays.
MANIFESTS := $(TARGET)/manifests/bin
$(MANIFESTS)/ready: k8s/check.txt
	@python3 -m venv $(TARGET)/manifests && $(MANIFESTS)/pip install --quiet -r k8s/check.txt && touch $@

manifests: $(MANIFESTS)/ready ## Validate the Dockerfile, docker-compose.yml and every Kubernetes overlay
	@$(MANIFESTS)/hadolint Dockerfile
	@$(MANIFESTS)/yamllint -c k8s/yamllint.yaml docker-compose.yml k8s deploy
	@$(MANIFESTS)/check-jsonschema --quiet --builtin-schema vendor.compose-spec docker-compose.yml
	@$(MANIFESTS)/python deploy/check_compose.py && $(MANIFESTS)/python k8s/check.py

# With bugs that can be switched on, for the tests of `brewctl verify`; no other build has them.
TESTED := --workspace --features runtime/seeded-bugs

test: ## Run the main test suite on a temporary Postgres and Kafka
	@$(CARGO) build $(TESTED) --bins
	@$(BREW) local run --profile test --fast --jaeger -- $(CARGO) test $(TESTED)

test-cli: ## Run only the lab, storm and benchmark tests of the brew command
	@$(CARGO) build $(TESTED) --bins
	@$(BREW) local run --profile test --fast -- $(CARGO) test $(TESTED) --test cli

BROWSER_BIN := $(TARGET)/browser/bin
$(BROWSER_BIN)/ready: crates/brew-console/tests/requirements.txt
	@python3 -m venv $(TARGET)/browser && $(BROWSER_BIN)/pip install --quiet -r $< && touch $@
test-console: $(BROWSER_BIN)/ready ## Test the web console in Chromium; SCREENSHOTS=<folder> saves every page
	@$(CARGO) build $(TESTED) --bins
	@BREW=$(BREW) $(BREW) local run --profile console --fast -- $(BROWSER_BIN)/python crates/brew-console/tests/browser.py

# BREW_FAULT_SEED gives a run's chances again, BREW_FAULT_ROUNDS takes them more often.
test-faults: ## Run the slow tests that kill, freeze and disconnect publishers and brokers
	@$(CARGO) build $(TESTED) --bins
	@$(BREW) local run --profile test-faults --fast -- $(CARGO) test $(TESTED) --test faults -- --nocapture --test-threads 2

test-postgres: ## Run the outbox, relay, inbox and publisher suites on Postgres 14 and 18 (needs micromamba)
	@$(CARGO) build $(TESTED) --bins
	@CARGO=$(CARGO) dev/compat/postgres.sh $(TESTED)

# Brew has no unsafe code, so these run without a sanitizer, on stable Rust.
FUZZ_SECONDS ?= 600
fuzz: fuzz-connection_string fuzz-envelope fuzz-pgoutput ## Fuzz each parser for FUZZ_SECONDS (needs cargo-fuzz)
dev/fuzz/Cargo.lock: Cargo.lock
	@cp $< $@
fuzz-%: dev/fuzz/Cargo.lock
	@mkdir -p dev/fuzz/corpus/$*
	@$(CARGO) fuzz run --fuzz-dir dev/fuzz --dev --sanitizer none $* dev/fuzz/corpus/$* dev/fuzz/seeds/$* -- -max_total_time=$(FUZZ_SECONDS)

compat: build ## Check the library APIs, a rolling upgrade and a rollback against version 1.0.0
	@CARGO=$(CARGO) dev/compat/semver.sh
	@CARGO=$(CARGO) dev/compat/rolling.sh

dist: ## Build a release archive with the programs and shell completions, in target/archives
	@OPENSSL_NO_VENDOR=0 $(RELEASE) --locked && install/dist.sh $(TARGET)/release $(TARGET)/archives

package: ## Pack the crates, without building them again
	@$(CARGO) package --quiet --workspace --exclude brewctl --exclude testkit --exclude xtask --no-verify

PARTS ?= archive install library
test-install: build ## Test the archive, `cargo install --git` and the Rust guide outside the checkout
	@$(BREW) local run --profile install --fast -- install/test.sh $(PARTS)

pooler: ## Test the relay behind PgBouncer in transaction mode (needs pgbouncer)
	@$(CARGO) build $(TESTED) --bins
	@$(BREW) local run --profile pooler --fast -- $(CARGO) test $(TESTED) --test pooler

# A Python with psycopg; the wheel brings libpq along.
WRITERS := $(TARGET)/writers
writers: ## Test the psql, Python and Go writers from docs/outbox/writers.md
	@test -x $(WRITERS)/bin/python || python3 -m venv $(WRITERS)
	@$(WRITERS)/bin/pip install --quiet 'psycopg[binary]==3.2.*' 'confluent-kafka==2.*' 'protobuf==6.*'
	@go build -C docs/outbox/writers/go -o $(abspath $(WRITERS))/append .
	@$(CARGO) build $(TESTED) --bins
	@PYTHON=$(abspath $(WRITERS))/bin/python GO_WRITER=$(abspath $(WRITERS))/append \
	    $(BREW) local run --profile writers --fast -- $(CARGO) test $(TESTED) --test writers

# Brought by Maven, once.
DEBEZIUM := $(TARGET)/debezium
$(DEBEZIUM)/ready: deploy/debezium/pom.xml
	@mvn --quiet --batch-mode --file $< dependency:copy-dependencies -DincludeScope=runtime \
	    -DoutputDirectory=$(abspath $(DEBEZIUM)) && touch $@
debezium: $(DEBEZIUM)/ready ## Test Debezium on a Brew outbox (docs/outbox/debezium.md)
	@$(CARGO) build $(TESTED) --bins
	@DEBEZIUM_JARS=$(abspath $(DEBEZIUM)) $(BREW) local run --profile debezium --fast -- \
	    $(CARGO) test $(TESTED) --test debezium

# Postgres 17's binaries, brought by Maven, once: older ones copy no replication slots to standbys.
POSTGRES := $(TARGET)/postgres
POSTGRES_VERSION := 17.5.0
POSTGRES_ARCH := $(if $(filter aarch64 arm64,$(shell uname -m)),arm64v8,amd64)
$(POSTGRES)/$(POSTGRES_VERSION)/ready:
	@mkdir -p $(@D)
	@mvn --quiet --batch-mode dependency:copy -DoutputDirectory=$(abspath $(@D)) \
	    -Dartifact=io.zonky.test.postgres:embedded-postgres-binaries-linux-$(POSTGRES_ARCH):$(POSTGRES_VERSION)
	@cd $(@D) && python3 -m zipfile -e embedded-*.jar . && tar xf postgres-*.txz && chmod -R a+rX . && touch ready
failover: $(POSTGRES)/$(POSTGRES_VERSION)/ready ## Test a Postgres failover in CDC mode
	@$(CARGO) build $(TESTED) --bins
	@BREW_POSTGRES=system BREW_POSTGRES_BIN=$(abspath $(<D))/bin $(BREW) local run --profile failover --fast -- \
	    $(CARGO) test $(TESTED) --test failover

# Options of dev/soak/run.py: SOAK="--duration 60m --min-faults 3"
SOAK ?=
SOAK_BIN := $(TARGET)/soak/venv/bin
KAFKA_JARS := $(or $(BREW_STATE),.brew)/kafka-4.1.0
$(SOAK_BIN)/ready: dev/soak/requirements.txt
	@python3 -m venv $(TARGET)/soak/venv && $(SOAK_BIN)/pip install --quiet -r $< && touch $@
$(KAFKA_JARS)/complete:
	@$(CARGO) build $(TESTED) --bins && BREW_KAFKA=jars $(BREW) local run --profile jars --fast -- true
soak: $(POSTGRES)/$(POSTGRES_VERSION)/ready $(SOAK_BIN)/ready $(KAFKA_JARS)/complete ## Run the shop under faults on replicated servers (dev/soak/README.md)
	@$(CARGO) build $(TESTED) --bins
	@$(SOAK_BIN)/python -B dev/soak/run.py --programs $(TARGET)/debug --postgres-bin $(<D)/bin \
	    --kafka-jars $(KAFKA_JARS) --logs $(TARGET)/soak/logs $(SOAK)

test-privileges: $(SOAK_BIN)/ready $(KAFKA_JARS)/complete ## Test the production Postgres roles and Kafka ACLs on real servers
	@$(CARGO) build $(TESTED) --bins
	@BREW_POSTGRES=system BREW_BIN=$(abspath $(TARGET))/debug $(BREW) local run --profile roles --fast -- python3 -B dev/soak/test_roles.py
	@KAFKA_JARS=$(KAFKA_JARS) $(SOAK_BIN)/python -B dev/soak/test_acls.py

up: build ## Start Postgres and Kafka
	@$(BREW) local up

down: build ## Stop Postgres and Kafka, and keep their data
	@$(BREW) local down

reset: build ## Stop Postgres and Kafka, and delete their data
	@$(BREW) local reset

status: build ## Show the local servers and their addresses
	@$(BREW) local status

db-init: ## Lab 1: create the databases
	@$(LAB) db-init

topic-create: ## Lab 2: create the topics
	@$(LAB) topic-create

run-service: ## Lab 3: place COUNT orders through gRPC
	@$(LAB) run-service --count $(COUNT)

db-count: ## Count the orders
	@$(LAB) db-count

outbox-count: ## Count the rows in order-service's outbox
	@$(LAB) outbox-count

outbox-pending: ## Count the unpublished rows in order-service's outbox
	@$(LAB) outbox-pending

chaos-kill-publisher: ## Lab 4: crash a publisher after it sends BATCH_SIZE rows, before it marks them
	@$(LAB) chaos-kill-publisher $(addprefix --batch-size=,$(BATCH_SIZE)) $(addprefix --delivery=,$(DELIVERY))

run-publisher: ## Lab 5: publish until nothing is pending
	@$(LAB) run-publisher $(addprefix --batch-size=,$(BATCH_SIZE)) $(addprefix --delivery=,$(DELIVERY))

run-consumer: ## Lab 6: consume the orders topic to its end
	@$(LAB) run-consumer

dup-count: ## Count the events that the consumer has applied
	@$(LAB) dup-count

end-offsets: ## Show the end offsets and record count of the orders topic
	@$(LAB) end-offsets

stack-up: ## Start the Docker Compose stack and wait until it is healthy
	@docker compose up --build --wait

push: ## Build release images and push them to REGISTRY with the tag VERSION
	@bash deploy/push_images.sh "$(REGISTRY)" "$(VERSION)"

stack-demo: ## Run the demo on the Compose stack
	@docker compose run --rm brew demo

stack-down: ## Stop the Compose stack and delete its data
	@docker compose --profile '*' down --volumes

stack-test: ## Test the Compose stack with killed containers and a Kafka outage, then delete it
	@bash deploy/stack_test.sh

# On whichever cluster kubectl points to; `k8s/k8s.sh help` names the settings.
k8s-up: ## Build and load the images, apply k8s/overlays/local, and wait until it is ready
	@bash k8s/k8s.sh up

k8s-demo: ## Run the demo in the cluster
	@bash k8s/k8s.sh demo

REPLICAS ?= 4
k8s-scale: ## Scale publishers to REPLICAS and back under load, restart and kill pods, then verify
	@bash k8s/k8s.sh scale $(REPLICAS)

k8s-roll: ## Restart every service under load, and fail if a client call fails
	@bash k8s/k8s.sh roll

k8s-netpol: $(MANIFESTS)/ready ## Test the network policies in the cluster (docs/operations/kubernetes.md)
	@$(MANIFESTS)/python k8s/netpol_test.py

k8s-down: ## Delete the namespace and everything in it
	@bash k8s/k8s.sh down

shop: build ## Run all services until Ctrl-C, for use with `brewctl order`, `brewctl stock` and `brewctl load`
	@$(BREW) shop

storm: ## Place ORDERS orders with KILLS crashes and MISBEHAVE % faulty payment calls, then verify
	@$(CARGO) build --quiet --workspace --bins && $(BREW) storm --orders $(ORDERS) --kills $(KILLS) --misbehave $(MISBEHAVE)

load: ## Place RATE orders per second for DURATION, then verify (release build; run `make up` first)
	@$(RELEASE) && $(TARGET)/release/brew load --shop --pgbench --rate $(RATE) --duration $(DURATION)

# Options of `brewctl bench`: BENCH="--repeats 5 --backlog 10000000 --held-snapshot"
BENCH ?=
bench: ## Measure throughput, latency and resource use (release build; docs/outbox/performance.md)
	@$(RELEASE) && $(TARGET)/release/brew bench --out $(TARGET)/bench $(BENCH)

dual-write: build ## Show how a crash breaks dual writes, and how the outbox survives it
	@$(BREW) dual-write kafka-first && $(BREW) dual-write db-first

verify: ## Check that the databases, the topics and the payment ledger are consistent
	@$(CARGO) build --quiet --workspace --bins && $(BREW) verify

fmt: ## Format the code
	@$(CARGO) fmt --all

fmt-check: ## Check the formatting
	@$(CARGO) fmt --all --check && rustfmt --check --edition 2024 dev/fuzz/*.rs

lint: ## Run Clippy with warnings as errors
	@$(CARGO) clippy --workspace --all-targets -- -D warnings
	@$(CARGO) clippy --workspace --test '*' -- -D warnings # --all-targets omits the suites with `test = false`

LINTERS := $(TARGET)/linters/bin
$(LINTERS)/ready: .ci/requirements.txt
	@python3 -m venv $(TARGET)/linters && $(LINTERS)/pip install --quiet -r $< && touch $@

links: $(LINTERS)/ready ## Check the links and anchors in the Markdown files
	@$(LINTERS)/rumdl check --no-config --no-cache --enable MD051,MD052,MD057 *.md docs dev

DEPLOY_CHECKS := deploy/check_compose.py k8s/check.py k8s/manifests.py k8s/production_rules.py
lint-scripts: $(LINTERS)/ready $(SOAK_BIN)/ready ## Run the linters and type checkers on the scripts
	@$(LINTERS)/shellcheck --external-sources .ci/run dev/compat/*.sh install/*.sh deploy/*.sh k8s/*.sh
	@$(LINTERS)/ruff check --no-cache dev/soak $(DEPLOY_CHECKS) crates/brew-console
	@npx --yes --package typescript@5.9 tsc --noEmit --strict --allowJs --target es2022 crates/brew-console/assets/console.js
	@$(LINTERS)/mypy --strict --python-executable $(SOAK_BIN)/python --cache-dir $(TARGET)/mypy dev/soak
	@$(LINTERS)/mypy --strict --ignore-missing-imports --disable-error-code import-untyped --cache-dir $(TARGET)/mypy $(DEPLOY_CHECKS)
	@$(LINTERS)/ruff check --no-cache dev/compat && $(LINTERS)/mypy --strict --cache-dir $(TARGET)/mypy dev/compat
	@$(LINTERS)/ruff check --no-cache docs/outbox/writers/protobuf.py
	@$(LINTERS)/mypy --strict --ignore-missing-imports --disable-error-code import-untyped --cache-dir $(TARGET)/mypy docs/outbox/writers/protobuf.py

tidy: ## Check the dependencies between crates and the source file rules
	@$(CARGO) run --quiet --package xtask -- tidy

deny: ## Check licences and sources of the dependencies
	@$(CARGO) deny check licenses bans sources
