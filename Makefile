# `make` lists the main targets, and `make help-all` lists all.
.DEFAULT_GOAL := help
# Inside a function, versions of make disagree on how to escape this character.
HASH := \#
# Every target with a description is a command, not a file.
.PHONY: $(shell awk -F : '/^[a-z0-9-]+:.*$(HASH)$(HASH) /{print $$1}' $(lastword $(MAKEFILE_LIST)))
MAKEFLAGS += --no-print-directory

CARGO ?= cargo
TARGET := $(or $(CARGO_TARGET_DIR),target)
BREW := $(TARGET)/debug/brew
DEBEZIUM := $(TARGET)/debezium
# rdkafka-sys passes a folder under $(TARGET) to cmake without quotes, and the build would fail after several minutes.
REFUSE_SPACE = $(if $(word 2,$(abspath $(TARGET))),$(error librdkafka cannot be built in "$(CURDIR)". Move the clone to a path without a space))
RELEASE = $(REFUSE_SPACE)$(CARGO) build --release --workspace --bins --features inventory-service/jemalloc
# The demo, the lab and the tests share one build. With an example, Cargo enables the features of dev-dependencies, as it
# does for tests. These programs therefore have bugs that can be switched on, to check that `brewctl verify` finds them.
# Installed programs, archives and images have none.
BUILD_TESTED = $(REFUSE_SPACE)$(CARGO) build --workspace --bins --example library

# On macOS, Cargo and cmake could each find another OpenSSL.
HOMEBREW := $(shell [ "$$(uname -s)" = Darwin ] && brew --prefix 2>/dev/null)
ifneq ($(HOMEBREW),)
export OPENSSL_DIR := $(or $(OPENSSL_DIR),$(HOMEBREW)/opt/openssl@3)
export OPENSSL_ROOT_DIR := $(OPENSSL_DIR)
endif

# One virtual environment holds all Python tools.
VENV := $(TARGET)/python/bin
export PYTHONDONTWRITEBYTECODE := 1
# A Python that can import dev/harness.
HARNESS_PYTHON := env PYTHONPATH=dev $(VENV)/python
PYTEST := $(VENV)/pytest -c dev/pytest.ini --rootdir=.
$(VENV)/ready: dev/requirements.txt
	@python3 -m venv $(TARGET)/python && $(VENV)/pip install --quiet -r $< && touch $@

##@ Start here

MAIN_TARGETS := demo test setup build stack-up stack-down k8s-up k8s-scale k8s-down storm bench fmt lint tidy help-all
# Prints the targets that match the regular expression $(1), under their headings.
list_targets = awk -F ':.*\#\# ' '/^\#\#@ /{heading = "\n" substr($$0, 5) "\n"} \
    /^[a-z0-9-]+:.*\#\# / && $$1 ~ /^($(1))$$/ {printf "%s  %-23s %s\n", heading, $$1, $$2; heading = ""}' $(MAKEFILE_LIST)

help: ## List the main targets
	@$(call list_targets,$(subst $() ,|,$(MAIN_TARGETS)))

help-all: ## List all targets
	@$(call list_targets,.*)

setup: ## Name the tools that this machine lacks, and offer to install them; YES=1 does not ask
	@$(REFUSE_SPACE)dev/setup.sh

build: ## Build everything
	@$(BUILD_TESTED) $(filter-out --examples,$(BUILD_FLAGS)) && ln -sf brew $(BREW)ctl

demo: setup ## Crash a publisher and check that no event is lost (uses temporary servers)
	@$(MAKE) build
	@$(BREW) demo

# Only make's command line may set these.
T :=
SINCE :=
test: setup ## Run the main test suite on a temporary Postgres and Kafka; T=name runs only the matching tests
	@CARGO=$(CARGO) dev/test.sh $(if $(T),named '$(T)',quick)

##@ Local servers

up: build ## Start Postgres and Kafka
	@$(BREW) local up

down: build ## Stop Postgres and Kafka, and keep their data
	@$(BREW) local down

reset: build ## Stop Postgres and Kafka, and delete their data
	@$(BREW) local reset

status: build ## Show the local servers and their addresses
	@$(BREW) local status

##@ The lab (docs/shop/lab.md)

COUNT ?= 20
BATCH_SIZE ?=
DELIVERY ?=
LAB = $(BUILD_TESTED) --quiet && $(BREW) lab

db-init: ## Lab 1: create the databases
	@$(LAB) db-init

topic-create: ## Lab 2: create the topics
	@$(LAB) topic-create

run-service: ## Lab 3: place COUNT orders through gRPC
	@$(LAB) run-service --count $(COUNT)

chaos-kill-publisher: ## Lab 4: crash a publisher after it sends BATCH_SIZE rows, before it marks them
	@$(LAB) chaos-kill-publisher $(addprefix --batch-size=,$(BATCH_SIZE)) $(addprefix --delivery=,$(DELIVERY))

run-publisher: ## Lab 5: publish until nothing is pending
	@$(LAB) run-publisher $(addprefix --batch-size=,$(BATCH_SIZE)) $(addprefix --delivery=,$(DELIVERY))

run-consumer: ## Lab 6: consume the orders topic to its end
	@$(LAB) run-consumer

db-count: ## Count the orders
	@$(LAB) db-count

outbox-count: ## Count the rows in order-service's outbox
	@$(LAB) outbox-count

outbox-pending: ## Count the unpublished rows in order-service's outbox
	@$(LAB) outbox-pending

dup-count: ## Count the events that the consumer has applied
	@$(LAB) dup-count

end-offsets: ## Show the end offsets and record count of the orders topic
	@$(LAB) end-offsets

##@ Run and measure the shop

ORDERS ?= 200
KILLS ?= 5
MISBEHAVE ?= 10
RATE ?= 200
DURATION ?= 30s
# Options of `brewctl bench`: BENCH="--repeats 5 --backlog 10000000 --held-snapshot"
BENCH ?=

shop: build ## Run all services until Ctrl-C, for use with `brewctl order`, `brewctl stock` and `brewctl load`
	@$(BREW) shop

trace-demo: build ## Show one order's trace (needs Docker, or JAEGER_URL and OTEL_EXPORTER_OTLP_ENDPOINT)
	@$(BREW) trace-demo

dual-write: build ## Show how a crash breaks dual writes, and how the outbox survives it
	@$(BREW) dual-write kafka-first && $(BREW) dual-write db-first

storm: ## Place ORDERS orders with KILLS crashes and MISBEHAVE % faulty payment calls, then verify
	@$(BUILD_TESTED) --quiet && $(BREW) storm --orders $(ORDERS) --kills $(KILLS) --misbehave $(MISBEHAVE)

verify: ## Check that the databases, the topics and the payment ledger are consistent
	@$(BUILD_TESTED) --quiet && $(BREW) verify

load: ## Place RATE orders per second for DURATION, then verify (release build; run `make up` first)
	@$(RELEASE) && $(TARGET)/release/brew load --shop --pgbench --rate $(RATE) --duration $(DURATION)

# The peers are left out on a machine without Go or Maven.
GO_POLLER := $(if $(shell command -v go),$(TARGET)/poller)
BENCH_JARS := $(if $(shell command -v mvn),$(DEBEZIUM))
$(TARGET)/poller: $(wildcard dev/bench/poller/*)
	@go build -C dev/bench/poller -o $(abspath $@) .
bench: $(GO_POLLER) $(addsuffix /ready,$(BENCH_JARS)) ## Measure Brew and its peers (release build; docs/outbox/performance.md)
	@$(RELEASE) && $(TARGET)/release/brew bench --out $(TARGET)/bench $(BENCH) \
	    $(addprefix --go-poller=,$(GO_POLLER)) $(addprefix --debezium-jars=,$(BENCH_JARS))

bench-receiver: $(TARGET)/handlers/ready $(TARGET)/http-load ## Compare inbox-receiver with direct HTTP load (release build)
bench-waiting: $(TARGET)/handlers/ready ## Measure inbox-receiver beside rejected, hanging and failing events (release build)
bench-watch: ## Compare the check for skipped events with a batching consumer (release build)
# To run a smaller one: BENCH="--events 50000 --rounds 1"
bench-replay: ## Compare the preparation of a replay of a million events with their delivery (release build)
bench-timers: ## Measure the lateness and the cost of timers (release build)
# To run a selection: BENCH="--parts rates peer --rounds 1"
bench-batches: ## Compare inbox-receiver's batches with single requests and a Python consumer (release build)
# To run a selection: BENCH="--places near --relays polling poller --rounds 1"
bench-cluster: $(TARGET)/delay $(TARGET)/poller $(DEBEZIUM)/ready ## Compare Brew and its peers on replicating brokers behind delayed links (release build)
bench-trips: $(TARGET)/delay $(TARGET)/handlers/ready ## Count the round trips to Postgres of a claim, the receiver and an order (release build)
bench-cluster: export BREW_KAFKA := jars
bench-receiver bench-waiting bench-watch bench-replay bench-timers bench-batches bench-cluster bench-trips: bench-%: $(VENV)/ready
	@$(RELEASE) && BREW_BIN=$(TARGET)/release BREW_POSTGRES=system $(TARGET)/release/brew local run --profile $@ -- \
	    $(HARNESS_PYTHON) -u dev/bench/bench_$*.py $(TARGET)/$@ $(BENCH)
$(TARGET)/delay: dev/bench/delay.go
	@go build -o $@ $<
$(TARGET)/http-load: dev/bench/http_load.go
	@go build -o $@ $<

##@ Docker Compose

stack-up: ## Start the Docker Compose stack and wait until it is healthy
	@docker compose up --build --wait

stack-demo: ## Run the demo on the Compose stack
	@docker compose run --rm brew demo

stack-down: ## Stop the Compose stack and delete its data
	@docker compose --profile '*' down --volumes

##@ Kubernetes (in kubectl's current cluster; `k8s/k8s.sh help` lists the settings)

REPLICAS ?= 4

k8s-up: ## Build and load the images, apply k8s/overlays/local, and wait until it is ready
	@bash k8s/k8s.sh up

k8s-demo: ## Run the demo in the cluster
	@bash k8s/k8s.sh demo

k8s-scale: ## Scale publishers to REPLICAS and back under load, restart and kill pods, then verify
	@bash k8s/k8s.sh scale $(REPLICAS)

k8s-roll: ## Restart every service under load, and fail if a client call fails
	@bash k8s/k8s.sh roll

k8s-netpol: $(VENV)/ready ## Test the network policies in the cluster (docs/operations/kubernetes.md)
	@$(VENV)/python k8s/netpol_test.py

k8s-helm: $(VENV)/ready ## Install, upgrade and roll back the Helm chart under load, from the brew/*:dev images
	@$(VENV)/python k8s/helm_test.py

k8s-guide: $(VENV)/ready ## Run docs/outbox/production.md from its Markdown, from the brew/*:dev images
	@$(HARNESS_PYTHON) k8s/guide_test.py

k8s-production: $(VENV)/ready ## Run the production overlay between stand-ins, from the brew/*:dev images
	@$(HARNESS_PYTHON) k8s/production_test.py

k8s-down: ## Delete the namespace and everything in it
	@bash k8s/k8s.sh down

##@ Test suites (dev/README.md)

build-tests: ## Build the main test suite without running it
	@$(BUILD_TESTED) --tests

test-unit: ## Run the tests that need no server
	@$(CARGO) test --workspace --lib

test-slow: setup ## Run the tests that `make test` leaves out; SINCE=commit runs those that guard the changed files
	@CARGO=$(CARGO) dev/test.sh slow $(SINCE)

# An unoptimised shop needs more than a core for this traffic, so the suite would measure the lack of CPU.
test-mistakes: setup ## Make ordinary mistakes in the shop's databases, under mixed traffic (release build); CASES selects tests
	@$(RELEASE) && SHOP_BREW=$(abspath $(TARGET))/release/brew CARGO=$(CARGO) dev/test.sh mistakes '$(CASES)'

test-up: setup build ## Start the warm servers, which `make test T=name` and `cargo test` use
	@dev/test.sh up

test-down: ## Stop the warm servers, and delete their data
	@[ -x $(BREW) ] || $(MAKE) build
	@$(BREW) local reset --profile test-warm

test-cli: ## Run only the lab, storm and benchmark tests of the brew command
	@$(BUILD_TESTED)
	@$(BREW) local run --profile test --fast --jaeger -- $(CARGO) test --workspace --test commands

test-console: $(VENV)/ready ## Test the web console in Chromium; SCREENSHOTS=<folder> saves every page
	@$(BUILD_TESTED)
	@BREW=$(BREW) $(BREW) local run --profile console --fast -- $(PYTEST) crates/brew-console/tests/browser.py

# BREW_FAULT_SEED repeats a run's random choices. BREW_FAULT_ROUNDS sets the number of rounds.
# FAULTS selects the tests whose names contain one of its words.
test-faults: ## Run the slow tests that kill, freeze and disconnect publishers and brokers
	@$(BUILD_TESTED)
	@$(BREW) local run --profile test-faults --fast -- $(CARGO) test --workspace --test faults -- --nocapture --test-threads 2 $(FAULTS)

test-postgres: ## Run the outbox, relay, inbox and publisher suites on Postgres 14, 16 and 18 (needs micromamba)
	@$(BUILD_TESTED)
	@CARGO=$(CARGO) dev/compat/postgres.sh --workspace

# The matrix runs on the oldest supported Postgres, and upgrades to the newest. CELLS=20 runs a random sample.
CONDA_POSTGRES ?= $(abspath $(TARGET))/postgres
%/bin/postgres:
	@micromamba create --quiet --yes --prefix $* --channel conda-forge postgresql=$(*F)
test-operations: $(CONDA_POSTGRES)/14/bin/postgres $(CONDA_POSTGRES)/18/bin/postgres ## Test every installation against routine database work (needs micromamba, pgbouncer)
	@$(BUILD_TESTED)
	@BREW_OLD_POSTGRES_BIN=$(CONDA_POSTGRES)/14/bin BREW_NEW_POSTGRES_BIN=$(CONDA_POSTGRES)/18/bin $(addprefix BREW_CELLS=,$(CELLS)) \
	    $(BREW) local run --profile operations --fast -- $(CARGO) test --workspace --test administration -- --nocapture --test-threads 1

test-arm: build ## Run the demo and the relay's conformance tests on emulated ARM Linux (needs QEMU, micromamba)
	@dev/cross.sh arm

test-compat: build $(VENV)/ready ## Test a rolling upgrade from the last release, and a rollback
	@$(BUILD_TESTED) --example consume && CARGO=$(CARGO) dev/compat/rolling.sh

PARTS ?= archive product install library crates chart
test-install: build $(VENV)/ready ## Test the archive, `cargo install --git`, the Rust guide, the crates and the chart outside the checkout
	@$(BREW) local run --profile install --fast -- install/test.sh $(PARTS)

test-newcomer: ## Run `make demo` and `make test` in a minimal Debian container (needs Docker on Linux)
	@dev/newcomer.sh

test-pooler: ## Test the relay behind PgBouncer in transaction mode (needs pgbouncer)
	@$(BUILD_TESTED)
	@$(BREW) local run --profile pooler --fast -- $(CARGO) test --workspace --test pooler

test-writers: $(VENV)/ready ## Test the psql, Python and Go writers from docs/outbox/writers.md
	@go build -C docs/outbox/writers/go -o $(abspath $(TARGET))/writers/append .
	@$(BUILD_TESTED)
	@PYTHON=$(abspath $(VENV))/python GO_WRITER=$(abspath $(TARGET))/writers/append \
	    $(BREW) local run --profile writers --fast -- $(CARGO) test --workspace --test writers

# The examples are built in a copy, which keeps their dependencies out of docs/.
CONSUMERS := $(TARGET)/consumers
test-consumers: $(VENV)/ready ## Run the inbox self-test on the consumers from docs/outbox/consumers.md, and on wrong ones
	@mkdir -p $(CONSUMERS) && cp -r docs/outbox/consumers/. $(CONSUMERS)
	@go build -C $(CONSUMERS)/go -o consume .
	@cd $(CONSUMERS)/node && npm install --silent --no-package-lock && npm run --silent check
	@mvn --quiet --batch-mode --file $(CONSUMERS)/java/pom.xml dependency:copy-dependencies
	@$(BUILD_TESTED)
	@PYTHON=$(abspath $(VENV))/python CONSUMERS=$(abspath $(CONSUMERS)) \
	    $(BREW) local run --profile consumers --fast -- $(CARGO) test --workspace --test consumers -- --test-threads 4

HANDLERS := $(TARGET)/handlers
$(HANDLERS)/ready: $(shell find docs/outbox/handlers -type f)
	@mkdir -p $(@D) && cp -r docs/outbox/handlers/. $(@D)
	@go build -C $(@D)/go -o handle .
	@go build -C $(@D)/go -o handle-batch ./batch
	@cd $(@D)/node && npm install --silent --no-package-lock && npm run --silent check
	@mvn --quiet --batch-mode --file $(@D)/java/pom.xml dependency:copy-dependencies && touch $@

SPRING := $(TARGET)/spring
$(SPRING)/ready: $(shell find docs/outbox/spring/pom.xml docs/outbox/spring/src -type f)
	@rm -rf $(@D) && mkdir -p $(@D) && cp -r docs/outbox/spring/pom.xml docs/outbox/spring/src $(@D)
	@mvn --quiet --batch-mode --file $(@D)/pom.xml test-compile dependency:copy-dependencies -DincludeScope=runtime && touch $@

# CASES is a regular expression that selects tests by name.
test-receiver: $(HANDLERS)/ready ## Test inbox-receiver with the example handlers, under kills, outages and a restore
test-timers: ## Test timers in every publish mode, under races and crashes
test-dev: ## Test `brewctl dev` and `brewctl outbox wait`
test-watch: $(SPRING)/ready ## Test `brewctl inbox watch`, `brewctl status` and the Spring example
test-watch: PARALLEL := dev/system-tests/parallel.sh 4
test-receiver: JAEGER := --jaeger
test-receiver: PARALLEL := dev/system-tests/parallel.sh 5
test-receiver test-timers test-dev test-watch: test-%: $(VENV)/ready
	@$(BUILD_TESTED)
	@BREW_BIN=$(TARGET)/debug BREW_POSTGRES=system $(BREW) local run --profile $* --fast $(JAEGER) -- \
	    $(PARALLEL) $(PYTEST) dev/system-tests/$* --logs=$(TARGET)/$*-logs --cases='$(CASES)'

# The `slow_` cases build Brew from source, and those with `kubernetes` need a cluster: CASES=slow_
# They allow themselves an hour, so the last-resort timeout of pytest.ini must not end them earlier.
test-manual: $(VENV)/ready ## Run the commands of the README and the guides from their Markdown
	@$(BUILD_TESTED)
	@BREW_BIN=$(TARGET)/debug $(PYTEST) -o faulthandler_timeout=3900 dev/system-tests/manual \
	    --logs=$(TARGET)/manual-logs --cases='$(or $(CASES),^(?!slow_))'

test-orms: $(VENV)/ready ## Test the Django, Alembic and TypeORM recipes from docs/outbox/orms.md
	@$(BUILD_TESTED)
	@PYTHON=$(VENV)/python BREW_BIN=$(TARGET)/debug BREW_KAFKA=embedded \
	    $(BREW) local run --profile orms --fast -- dev/system-tests/orms.sh

$(DEBEZIUM)/ready: deploy/debezium/pom.xml
	@rm -rf $(DEBEZIUM) && mvn --quiet --batch-mode --file $< dependency:copy-dependencies -DincludeScope=runtime \
	    -DoutputDirectory=$(abspath $(DEBEZIUM)) && touch $@
test-debezium: $(DEBEZIUM)/ready $(VENV)/ready ## Compare Brew's records with Debezium's, and test a handover
	@$(BUILD_TESTED)
	@DEBEZIUM_JARS=$(abspath $(DEBEZIUM)) PYTHON=$(abspath $(VENV))/python \
	    $(BREW) local run --profile debezium --fast -- $(CARGO) test --workspace --test debezium

# Postgres 17 is the first version that copies replication slots to standbys.
POSTGRES := $(CONDA_POSTGRES)
POSTGRES_VERSION := 17
# conda-forge spells 17.5.0 as 17.5.
FAILOVER_POSTGRES := $(abspath $(POSTGRES))/$(POSTGRES_VERSION:.0=)/bin/postgres
test-failover: $(FAILOVER_POSTGRES) ## Test a Postgres failover in CDC mode
	@$(BUILD_TESTED)
	@BREW_POSTGRES=system BREW_POSTGRES_BIN=$(<D) $(BREW) local run --profile failover --fast -- \
	    $(CARGO) test --workspace --test failover

KAFKA_JARS := $(or $(BREW_STATE),.brew)/kafka-4.1.0
$(KAFKA_JARS)/complete:
	@$(BUILD_TESTED) && BREW_KAFKA=jars $(BREW) local run --profile jars --fast -- true
test-privileges: $(VENV)/ready $(KAFKA_JARS)/complete ## Test the production Postgres roles and Kafka ACLs on real servers
	@$(BUILD_TESTED)
	@BREW_POSTGRES=system BREW_BIN=$(abspath $(TARGET))/debug KAFKA_JARS=$(KAFKA_JARS) $(BREW) local run --profile roles --fast -- \
	    $(PYTEST) dev/system-tests/privileges/test_roles.py dev/system-tests/privileges/test_repartition.py \
	    dev/system-tests/privileges/test_order_across_cuts.py --logs=$(TARGET)/roles-logs
	@KAFKA_JARS=$(KAFKA_JARS) $(PYTEST) dev/system-tests/privileges/test_acls.py --logs=$(TARGET)/acls-logs

test-replay: $(VENV)/ready $(KAFKA_JARS)/complete ## Test `brewctl inbox replay` and `rename` under kills and restores, with the production roles and ACLs
	@$(BUILD_TESTED) --example consume
	@BREW_BIN=$(TARGET)/debug KAFKA_JARS=$(KAFKA_JARS) BREW_KAFKA=embedded $(BREW) local run --profile replay --fast -- \
	    $(PYTEST) dev/system-tests/privileges/test_replay.py --logs=$(TARGET)/replay-logs --cases='$(CASES)'

KAFKAJS := $(TARGET)/kafkajs
$(KAFKAJS)/ready: docs/outbox/consumers/node/package.json
	@mkdir -p $(@D) && cp $< $(@D) && cd $(@D) && npm install --silent --no-package-lock --omit=dev && touch ready
test-advice: $(VENV)/ready $(KAFKAJS)/ready $(KAFKA_JARS)/complete ## Cause each kind of finding, and follow the advice of `brewctl status`
	@$(BUILD_TESTED)
	@KAFKAJS=$(KAFKAJS) KAFKA_JARS=$(KAFKA_JARS) BREW_BIN=$(TARGET)/debug BREW_POSTGRES=system $(BREW) local run --profile advice --fast -- \
	    dev/system-tests/parallel.sh 6 $(PYTEST) dev/system-tests/advice --logs=$(TARGET)/advice-logs --cases='$(CASES)'

test-procedures: $(VENV)/ready $(KAFKA_JARS)/complete $(CONDA_POSTGRES)/15/bin/postgres $(CONDA_POSTGRES)/18/bin/postgres ## Run the manual's procedures with the production page's roles, on Postgres 15 and 18
	@$(BUILD_TESTED)
	@BREW_BIN=$(TARGET)/debug CONDA_POSTGRES=$(CONDA_POSTGRES) KAFKA_JARS=$(KAFKA_JARS) $(BREW) local run --profile procedures --fast -- \
	    $(PYTEST) dev/system-tests/privileges/test_procedures.py dev/system-tests/privileges/test_move.py \
	    --logs=$(TARGET)/procedures-logs --cases='$(CASES)'

# CASES is a regular expression that selects cells by name, such as 'swap|/filtered/list'.
test-debezium-behaviour: $(DEBEZIUM)/ready $(VENV)/ready $(KAFKA_JARS)/complete ## Run Debezium and connector mode through the same database work (needs pg_repack)
	@$(BUILD_TESTED)
	@DEBEZIUM_JARS=$(DEBEZIUM) KAFKA_JARS=$(KAFKA_JARS) BREW_BIN=$(TARGET)/debug \
	    $(PYTEST) dev/system-tests/debezium --numprocesses=10 --logs=$(TARGET)/debezium-logs --cases='$(CASES)'

KAFKA_3 := $(TARGET)/kafka-3
$(KAFKA_3)/complete: dev/system-tests/kafka/kafka3.xml
	@rm -rf $(@D) && mvn --quiet --batch-mode --file $< dependency:copy-dependencies -DincludeScope=runtime \
	    -DoutputDirectory=$(abspath $(@D)) && touch $@

# CASES is a regular expression that selects cells by name, such as 'deny|/cdc'.
KAFKA_VERSIONS ?= $(KAFKA_JARS) $(KAFKA_3)
test-kafka: $(VENV)/ready $(addsuffix /complete,$(KAFKA_VERSIONS)) ## Test every publish mode under unusual topic settings, quotas and ACLs, on Kafka 4 and 3
	@$(BUILD_TESTED)
	@for jars in $(KAFKA_VERSIONS); do KAFKA_JARS=$$jars BREW_BIN=$(TARGET)/debug BREW_KAFKA=embedded $(BREW) local run --profile kafka --fast -- \
	    $(PYTEST) dev/system-tests/kafka --numprocesses=4 --logs=$(TARGET)/kafka-logs --cases='$(CASES)' || exit; done

test-hosted: $(VENV)/ready $(KAFKA_JARS)/complete ## Test slow acks, limited connections and refused topic settings, as on hosted Kafka
	@$(BUILD_TESTED)
	@KAFKA_JARS=$(KAFKA_JARS) BREW_BIN=$(TARGET)/debug BREW_KAFKA=embedded $(BREW) local run --profile hosted --fast -- \
	    $(PYTEST) dev/system-tests/hosted --logs=$(TARGET)/hosted-logs --cases='$(CASES)'

# Options of both soaks: SOAK="--duration 60m --seed 20"
SOAK ?=
test-soak: SOAK_PROGRAM := run
test-soak: ## Run the shop under faults on replicated servers (dev/soak/README.md)
test-random-soak: SOAK_PROGRAM := product
test-random-soak: ## Run the whole product under overlapping faults and operations (needs Prometheus)
test-soak test-random-soak: $(FAILOVER_POSTGRES) $(VENV)/ready $(KAFKA_JARS)/complete
	@$(BUILD_TESTED)
	@PYTHONPATH=dev:dev/soak $(VENV)/python -m $(SOAK_PROGRAM) --programs $(TARGET)/debug --postgres-bin $(<D) \
	    --kafka-jars $(KAFKA_JARS) --logs $(TARGET)/soak/logs $(SOAK)

# ROTATION holds pytest's options, such as '-k tokens', or names of the form RotationTest.test_name.
ROTATION_FILE := dev/system-tests/rotation/test_rotation.py
ROTATION_TESTS = $(addprefix $(ROTATION_FILE)::,$(subst .,::,$(filter RotationTest%,$(ROTATION))))
test-rotation: $(FAILOVER_POSTGRES) $(VENV)/ready $(KAFKA_JARS)/complete ## Run the shop while its passwords, certificates, keys and tokens are replaced
	@$(BUILD_TESTED)
	@BREW_BIN=$(TARGET)/debug POSTGRES_BIN=$(<D) KAFKA_JARS=$(KAFKA_JARS) \
	    $(PYTEST) $(or $(ROTATION_TESTS),$(ROTATION_FILE)) --logs=$(TARGET)/rotation --log-cli-level=INFO \
	    $(filter-out RotationTest%,$(ROTATION))

test-stack: ## Test the Compose stack with killed containers and a Kafka outage, then delete it
	@bash deploy/stack_test.sh

test-stack-order: ## Take one order through the Compose stack, then delete it
	@bash deploy/stack_test.sh order

test-stack-overload: ## Overload the Compose stack with six publishers for ten minutes, and check its memory and latency (Linux)
	@bash deploy/stack_test.sh overload

ALERTS := deploy/prometheus
test-alerts: $(VENV)/ready ## Test the alert rules and their routing (needs Prometheus, Alertmanager, Helm)
	@promtool check rules $(ALERTS)/alerts.yml && promtool test rules $(ALERTS)/alerts_test.yml
	@$(HARNESS_PYTHON) k8s/alert_routing_test.py $(TARGET)/alerts-logs

# The parsers have no unsafe code, so these run without a sanitizer, on stable Rust.
FUZZ_SECONDS ?= 600
test-fuzz: fuzz-connection_string fuzz-envelope fuzz-pgoutput ## Fuzz each parser for FUZZ_SECONDS (needs cargo-fuzz)
dev/fuzz/Cargo.lock: Cargo.lock
	@cp $< $@
fuzz-%: dev/fuzz/Cargo.lock
	@mkdir -p dev/fuzz/corpus/$*
	@$(CARGO) fuzz run --fuzz-dir dev/fuzz --dev --sanitizer none $* dev/fuzz/corpus/$* dev/fuzz/seeds/$* -- -max_total_time=$(FUZZ_SECONDS)

##@ Formatting and linters

fmt: ## Format the code
	@$(CARGO) fmt --all

fmt-check: ## Check the formatting
	@$(CARGO) fmt --all --check && rustfmt --check --edition 2024 dev/fuzz/*.rs

lint: ## Run Clippy with warnings as errors
	@$(CARGO) clippy --workspace --all-targets -- -D warnings
	@$(CARGO) clippy --workspace --test '*' -- -D warnings # --all-targets omits the suites with `test = false`
	@$(CARGO) clippy --workspace --exclude brewctl --no-default-features -- -D warnings # without the lab

lint-macos: ## Run Clippy for macOS, on Linux (needs micromamba)
	@dev/cross.sh macos

doc: ## Build the API documentation, with warnings as errors
	@RUSTDOCFLAGS=-Dwarnings $(CARGO) doc --workspace --exclude brewctl --lib --no-deps

tidy: ## Check the dependencies between crates and the source file rules
	@$(CARGO) run --quiet --package xtask -- tidy

deny: ## Check licences and sources of the dependencies
	@$(CARGO) deny check licenses bans sources

links: $(VENV)/ready ## Check the links and anchors in the Markdown files
	@$(VENV)/rumdl check --no-config --no-cache --enable MD051,MD052,MD057 *.md docs dev deploy

DEV_PYTHON := dev/harness dev/soak dev/bench dev/system-tests
DEPLOY_CHECKS := $(wildcard deploy/*.py) $(filter-out k8s/netpol_test.py,$(wildcard k8s/*.py))
EXAMPLES := docs/outbox/writers/protobuf.py docs/outbox/consumers/consume.py $(wildcard docs/outbox/handlers/*.py docs/quickstart/*.py)
EXAMPLES += $(wildcard docs/outbox/schema-registry/*.py) docs/outbox/change/services.py
lint-scripts: $(VENV)/ready ## Run the linters and type checkers on the scripts
	@$(VENV)/shellcheck --external-sources .ci/* dev/*.sh dev/compat/*.sh dev/system-tests/*.sh install/*.sh deploy/*.sh k8s/*.sh \
	    deploy/helm/*.sh services/outbox-publisher/tests/administration/*.sh
	@$(VENV)/ruff check --no-cache $(DEV_PYTHON) $(DEPLOY_CHECKS) crates/brew-console
	@npx --yes --package typescript@7.1 tsc --noEmit --strict --allowJs --target es2022 crates/brew-console/assets/console.js
	@$(VENV)/mypy --strict --cache-dir $(TARGET)/mypy $(DEV_PYTHON)
	@MYPYPATH=dev $(VENV)/mypy --strict --ignore-missing-imports --disable-error-code import-untyped --cache-dir $(TARGET)/mypy $(DEPLOY_CHECKS)
	@$(VENV)/ruff check --no-cache dev/compat install && $(VENV)/mypy --strict --cache-dir $(TARGET)/mypy dev/compat install
	@$(VENV)/ruff check --no-cache $(EXAMPLES) docs/outbox/orms docs/outbox/writers services/outbox-publisher/tests/debezium
	@$(VENV)/mypy --strict --ignore-missing-imports --allow-subclassing-any --allow-untyped-decorators \
	    --exclude 'tests\.py$$' --cache-dir $(TARGET)/mypy docs/outbox/orms/django
	@$(VENV)/mypy --strict --cache-dir $(TARGET)/mypy docs/outbox/orms/alembic
	@$(VENV)/mypy --strict --ignore-missing-imports --disable-error-code import-untyped --cache-dir $(TARGET)/mypy $(EXAMPLES)

lint-workflows: ## Check the GitHub workflows (needs actionlint)
	@actionlint

# The Compose schema describes a file after interpolation, so it rejects a variable in pull_policy.
manifests: $(VENV)/ready ## Validate the Dockerfile, docker-compose.yml, every Kubernetes overlay and the Helm chart
	@$(VENV)/hadolint Dockerfile docs/quickstart/Dockerfile
	@$(VENV)/yamllint -c k8s/yamllint.yaml docker-compose.yml k8s deploy
	@for file in docker-compose.yml docs/quickstart/compose.yaml; do echo "Checking $$file"; \
		sed -E '/pull_policy:/s/"?\$$\{[A-Z_]+:-([a-z]+)\}"?/\1/' $$file | \
		$(VENV)/check-jsonschema --default-filetype yaml --builtin-schema vendor.compose-spec - || exit; done
	@$(VENV)/python deploy/check_compose.py && $(VENV)/python k8s/check.py

##@ Release (dev/releasing.md)

dist: ## Build a release archive with the programs and shell completions, in target/archives
	@$(RELEASE) --locked && install/dist.sh $(TARGET)/release $(TARGET)/archives

package: ## Pack brew-outbox and its dependencies under their published names, in target/package
	@CARGO="$(CARGO)" python3 install/package.py $(TARGET)

push: ## Build release images and push them to REGISTRY with the tag VERSION; ONLY=product omits the shop
	@bash deploy/push_images.sh "$(REGISTRY)" "$(VERSION)"

RELEASE_FILES := $(TARGET)/release-files
RELEASE_NOTES := $(TARGET)/release-notes.md

release-notes: ## Check that TAG matches the versions, and write its notes to target/release-notes.md
	@mkdir -p $(TARGET) && install/release_notes.sh "$(TAG)" >$(RELEASE_NOTES)

release-files: release-notes package ## Collect TAG's archives (from `make dist`), crates, chart and checksums in target/release-files
	@rm -rf $(RELEASE_FILES) && helm package deploy/helm/outbox-publisher --destination $(RELEASE_FILES)
	@cp $(TARGET)/archives/brew-$(TAG:v%=%)-*.tar.gz $(TARGET)/package/*.crate $(RELEASE_FILES)
	@cd $(RELEASE_FILES) && shasum --algorithm 256 *gz *.crate >SHA256SUMS

.PHONY: require-registry
require-registry:
	@$(if $(REGISTRY),:,$(error Set REGISTRY to a host and a path, such as registry.example.com/brew))

publish-images: release-notes ## Join TAG's x86-64 and ARM images in REGISTRY under one tag
	@bash deploy/push_images.sh "$(REGISTRY)" $(TAG:v%=%) --join

publish-chart: require-registry release-files ## Push TAG's chart to REGISTRY/charts
	@helm push $(RELEASE_FILES)/*.tgz "oci://$(REGISTRY:/=)/charts"

publish-release: release-files ## Create TAG's GitHub release (needs gh)
	@gh release create $(TAG) --verify-tag --title "Brew $(TAG:v%=%)" --notes-file $(RELEASE_NOTES) $(RELEASE_FILES)/*

publish-crates: release-notes package ## Build TAG's crates and publish them on crates.io, except those in EXCLUDE
	@$(CARGO) publish --manifest-path $(TARGET)/crates/Cargo.toml --workspace $(addprefix --exclude=,$(EXCLUDE))
