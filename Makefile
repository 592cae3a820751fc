# The front door. `make help` prints what there is; tests/xtask has the longer steps.

SHELL := /bin/bash
.DEFAULT_GOAL := help
# Checks come before builds, and cargo uses all cores by itself.
.NOTPARALLEL:
.PHONY: $(shell sed -n 's/^\([a-z-]*\):.*/\1/p' Makefile)

# Build products live outside the clone: a fresh clone builds warm, and RocksDB is compiled once.
KONTIKI_CACHE ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/kontiki
export KONTIKI_CACHE
export CARGO_TARGET_DIR ?= $(KONTIKI_CACHE)/target
export ROCKSDB_VERSION := $(shell sed -n '/^name = "librocksdb-sys"/{n;s/version = "\(.*\)"/\1/p}' Cargo.lock 2>/dev/null)
export PATH := $(KONTIKI_CACHE)/nodejs/bin:$(PATH)
ROCKSDB_BUILD := dev
export ROCKSDB_LIB_DIR = $(KONTIKI_CACHE)/rocksdb-$(ROCKSDB_VERSION)-$(ROCKSDB_BUILD)
export ROCKSDB_STATIC := 1
DEBUG_DIR := $(CARGO_TARGET_DIR)/debug
RELEASE_DIR := $(CARGO_TARGET_DIR)/release
BIN := $(DEBUG_DIR)/kontiki
RELEASE_BIN := $(RELEASE_DIR)/kontiki
UI := src/master/dashboard/ui
POD_PROGRAMS := --manifest-path podprograms/Cargo.toml

# What is measured or released links an optimised RocksDB.
release install build-image-tool build-bench bench bench-ha sim: ROCKSDB_BUILD := release

# $(call option,--name,VALUE) is empty without a value.
option = $(if $(2),$(1) '$(2)')

help: ## Prints the targets
	@grep -hE '^[a-z-]+:.*##' $(MAKEFILE_LIST) | awk -F ':.*## ' '{printf "  make %-12s %s\n", $$1, $$2}'

up: preflight-up build ## Builds, starts a node on this machine, deploys the sample and prints its answer
	tests/scripts/up $(BIN) $(DEBUG_DIR)/xtask

down: ## Removes the node that `make up` has made, with its volumes and all other data, and no other node
	tests/scripts/down $(BIN)

build: setup-build ## Builds the program for a first look and for tests, in a third of a release's time
	cargo build --locked -p kontiki -p xtask

release: setup-build ## Builds the program as it is released, fully optimised
	cargo build --release --locked -p kontiki

install: release ## Puts the program into PREFIX/bin (PREFIX=/usr/local), where the manuals' commands find it
	$(if $(filter 0,$(shell id -u)),,sudo) install -D -s -m 755 $(RELEASE_BIN) $(or $(PREFIX),/usr/local)/bin/kontiki

SIGNING = $(call option,--key,$(KEY)) $(call option,--trust,$(TRUST)) $(call option,--secure-boot-key,$(SECURE_BOOT_KEY))

IMAGE_TOOL = tests/scripts/setup image && cargo run --quiet --locked -p kontiki-image --bin kontiki-image --

image: ## Builds the node image, a disk that boots into Kontiki and nothing else: make image [ARCH=arm64] [OUT=DIR]
ifeq ($(ARCH),)
	$(MAKE) build-image-tool
	$(RELEASE_DIR)/kontiki-image build $(SIGNING) $(call option,--out,$(OUT))
else
	$(MAKE) portable
	$(IMAGE_TOOL) build --architecture $(ARCH) --program $(KONTIKI_CACHE)/portable/$(ARCH)/kontiki $(SIGNING) --out $(or $(OUT),$(KONTIKI_CACHE)/image-$(ARCH))
endif

ARCHITECTURES = $(or $(ARCH),amd64 arm64)

dist: preflight-dist portable ## Builds a signed release with packages and images: make dist [ARCH=amd64|arm64] [KEY=NAME.key] [TRUST=NEXT.pub] [SECURE_BOOT_KEY=NAME.key] [OUT=DIR]
	$(IMAGE_TOOL) dist $(ARCHITECTURES) $(SIGNING) $(call option,--out,$(OUT))

portable: setup-ui
	@for architecture in $(ARCHITECTURES); do tests/scripts/portable $$architecture || exit; done

build-image-tool: release
	@tests/scripts/setup image
	cargo build --release --locked -p kontiki-image

test: preflight-test build-programs ## Runs the tests that need neither a virtual machine nor a release build, and boots the node image once
	@cargo xtask test

test-all: preflight-test-all build-programs ## Also runs the others: make test-all [ONLY=doc,podprograms,host,pages,dashboard,kernel,lifecycle,volumes,takeover,soak,image,arm64,container,package,terraform] [RESUME=1]
	@cargo xtask test-all '$(ONLY)' $(if $(filter-out 0,$(RESUME)),--resume)

# Tests of virtual machines read cargo's lists of the programs' sources, which only `cargo build` writes.
build-programs: setup-build
	cargo build --locked -p kontiki -p kontiki-image

unit: setup-build ## Runs the tests that need neither a cluster, a virtual machine nor the node image: make unit [CRATE=kontiki-dns] [ONLY=PART_OF_A_NAME]
	@tests/scripts/setup unit
	@cargo xtask unit '$(ONLY)' $(CRATE)

coverage: setup-build ## Measures which lines the tests of `make unit` run, into target/coverage: make coverage [CRATE=kontiki-dns]
	@cargo xtask coverage $(CRATE)

lint: setup-build ## Format, tiers, import cycles, features, sizes, string paths, errors, links, ESLint, ShellCheck, clang-tidy, clippy, and the licences of dependencies: make lint [ADVISORIES=1]
	@cargo clippy --version >/dev/null 2>&1 && cargo fmt --version >/dev/null 2>&1 || rustup component add clippy rustfmt
	cargo fmt --all --check
	cargo fmt $(POD_PROGRAMS) --all --check
	cargo xtask lint
	npm --prefix $(UI) run --silent lint
	tests/scripts/shellcheck
	tests/scripts/setup clang-tidy:clang-tidy
	clang-tidy --quiet --warnings-as-errors='*' $$(git ls-files '*.c') -- -std=c2x -Wall -Wextra
	cargo clippy --locked --workspace --all-targets -- -D warnings
	cargo clippy $(POD_PROGRAMS) --locked --all-targets --target-dir $(CARGO_TARGET_DIR)/podprograms -- -D warnings
	cargo xtask deny

docs: setup-cargo ## Checks the links and builds the book, into target/book
	@cargo xtask docs

build-bench: setup-build
	cargo build --release --locked -p kontiki -p kontiki-image -p kontiki-bench -p kontiki-apiserver -p kontiki-scheduler -p kontiki-gateway \
	  --bin kontiki --bin kontiki-stage1 --bin bench --example step_costs --example scheduling_throughput --example gateway_bench
	@tests/scripts/setup bench

bench: as-root build-bench setup-test ## Measures speed, memory and start-up: make bench [ONLY=summary,server,nodes,...] [BASELINE=PATH/TO/kontiki] [REFERENCE=PATH/TO/kube-apiserver]
	$(RELEASE_DIR)/bench --kontiki $(RELEASE_BIN) $(call option,--only,$(ONLY)) $(call option,--baseline,$(BASELINE)) $(call option,--reference,$(REFERENCE))

bench-ha: as-root build-bench ## Measures three masters beside etcd: writes, reads, catching up, restart, joining, failover (DIR=, ONLY=store,catch-up,restart,join,failover)
	$(RELEASE_DIR)/bench --kontiki $(RELEASE_BIN) $(or $(call option,--only,$(ONLY)),--ha) $(call option,--dir,$(DIR))

faults: setup-test ## Clients on a lab under fault: make faults MINUTES=30 [SEED=N] [MASTERS=3] [ONLY=KillLeader,PowerCut]; with LIFECYCLE=1, random upgrades, rotations, restores and faults [ONLY=Upgrade,Restore]
	$(MAKE) release
	cargo build --locked -p kontiki-tests --bin faults
	KONTIKI_BIN=$(RELEASE_BIN) $(DEBUG_DIR)/faults $(if $(LIFECYCLE),--lifecycle) --minutes $(or $(MINUTES),5) --masters $(or $(MASTERS),3) \
	  $(call option,--seed,$(SEED)) $(call option,--only,$(ONLY))

conformance: build setup-test ## Upstream's specs on a lab: make conformance E2E=PATH/TO/e2e.test [SET=extended|image|gateway] [SERVED=1.36] [IMAGES=ARCHIVE] [MANIFESTS=DIR] [MASTERS=3] [JOBS=8] [ONLY=REGEX] [SKIP=REGEX] [RESUME=DIR]
	$(if $(filter image,$(SET)),$(MAKE) build-image-tool)
	cargo build --locked -p kontiki-tests --bin conformance
	KONTIKI_BIN=$(if $(filter image,$(SET)),$(RELEASE_BIN),$(BIN)) $(DEBUG_DIR)/conformance --e2e "$(E2E)" --document docs/$(if $(filter extended image,$(SET)),internals/extended-specs,conformance).md $(call option,--images,$(IMAGES)) \
	  $(call option,--masters,$(MASTERS)) $(call option,--only,$(ONLY)) $(call option,--set,$(SET)) $(call option,--skip,$(SKIP)) $(call option,--jobs,$(JOBS)) \
	  $(call option,--served,$(SERVED)) $(call option,--resume,$(RESUME)) $(call option,--manifests,$(MANIFESTS))

sim: setup-build ## The store's engine on simulated machines, seed by seed: make sim SEEDS=10000 (or SEEDS=5..9, or SEED=7 TRACE=1); with LIFECYCLE=1, the operator and the updater
ifneq ($(filter-out 0,$(LIFECYCLE)),)
	KONTIKI_SIM_SEEDS=$(if $(SEED),$(SEED)..$(SEED),$(or $(SEEDS),1000)) KONTIKI_SIM_TRACE=$(TRACE) \
	  cargo test --locked -p kontiki-operator --lib $(foreach crate,operator cluster,--config profile.dev.package.kontiki-$(crate).opt-level=1) \
	  simulation::seeds_have_no_violation -- --nocapture
else
	cargo build --release --locked -p kontiki-sim
	$(RELEASE_DIR)/sim $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),1000)) $(if $(TRACE),--trace)
endif

comma := ,
FUZZ_NAMES = $(subst $(comma), ,$(ONLY))
fuzz: setup-build ## Feeds generated input to the parsers and costly requests to a master, each for so long: make fuzz MINUTES=10 [ONLY=json,cel,cost] [SEED=N] [REPLAY=PATH]
ifneq ($(ONLY),cost)
	@cargo xtask fuzz $(or $(MINUTES),1) $(subst $() ,$(comma),$(filter-out cost,$(FUZZ_NAMES)))
endif
ifneq ($(filter cost,$(or $(FUZZ_NAMES),cost)),)
	$(MAKE) release
	cargo build --locked -p kontiki-apidiff --bin costfuzz
	$(DEBUG_DIR)/costfuzz --kontiki $(RELEASE_BIN) --findings $(KONTIKI_CACHE)/fuzz/findings/cost \
	  $(call option,--minutes,$(MINUTES)) $(call option,--seed,$(SEED)) $(call option,--replay,$(REPLAY))
endif

apicheck: build-scenario ## Replays upstream's recorded answers: make apicheck RECORDINGS=DIR [ONLY='kind.core/*']
	$(MAKE) release
	@tests/scripts/setup apicheck
	KONTIKI_BIN=$(RELEASE_BIN) $(DEBUG_DIR)/scenario apicheck "$(RECORDINGS)" "$(ONLY)"

apidiff: build ## Compares the answers to generated requests with upstream's: make apidiff REFERENCE=PATH/TO/kube-apiserver [SEED=N] [OBJECTS=N] [REQUESTS=N] [SCHEMAS=N] [EXPRESSIONS=N] [CASES=FILE] [ONLY=pod,apps]
	@tests/scripts/setup bench
	cargo build --locked -p kontiki-apidiff
	$(DEBUG_DIR)/apidiff --kontiki $(BIN) $(call option,--reference,$(REFERENCE)) $(call option,--seed,$(SEED)) \
	  $(call option,--objects,$(OBJECTS)) $(call option,--requests,$(REQUESTS)) $(call option,--only,$(ONLY)) \
	  $(call option,--schemas,$(SCHEMAS)) $(call option,--expressions,$(EXPRESSIONS)) $(call option,--cases,$(CASES))

crdcheck: build build-scenario ## Installs and uses the CRDs that five operators publish: make crdcheck CRDS=DIR (see docs/internals/real-programs.md)
	KONTIKI_BIN=$(BIN) $(DEBUG_DIR)/scenario crdcheck "$(CRDS)"

go-operator: build build-scenario ## An operator on client-go through the loss of leaders: make go-operator OPERATOR=PATH (the program of tests/go-operator)
	KONTIKI_BIN=$(BIN) $(DEBUG_DIR)/scenario go-operator "$(OPERATOR)"

csi-sidecars: build build-scenario ## Kubernetes' CSI sidecars with its hostpath driver: make csi-sidecars SIDECARS=DIR (docs/internals/real-programs.md lists its files)
	KONTIKI_BIN=$(BIN) $(DEBUG_DIR)/scenario csi-sidecars "$(SIDECARS)"

helm-addon: build build-scenario ## A chart through an Addon, with a real Helm: make helm-addon HELM=PATH IMAGE=ARCHIVE (of an image helm:test)
	KONTIKI_BIN=$(BIN) $(DEBUG_DIR)/scenario helm-addon "$(HELM)" "$(IMAGE)"

build-scenario: setup-test
	cargo build --locked -p kontiki-tests --bin scenario

as-root:
	@[ $$(id -u) = 0 ] || { echo "this makes network namespaces: run it as root" >&2; exit 1; }

preflight-%:
	@tests/scripts/preflight $*

setup-cargo:
	@tests/scripts/setup build
	@tests/scripts/switch-clone

setup-build: setup-ui
	@tests/scripts/rocksdb $(ROCKSDB_BUILD)

setup-ui: setup-cargo
	@tests/scripts/nodejs
	@[ $(UI)/node_modules/.package-lock.json -nt $(UI)/package-lock.json ] || npm --prefix $(UI) ci --prefer-offline --silent

setup-test: setup-build
	@tests/scripts/setup test
	@cargo xtask web-image >/dev/null
