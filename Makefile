# Everything that a developer runs. `make` alone says what there is.

GO      ?= go
BIN     := bin/localsnap
DATA    ?= ./data
# Versions have an order, by which doctor tells the older ones: without a tag they are the time of their commit.
VERSION := $(shell git describe --tags 2>/dev/null || TZ=UTC git log -1 --date=format-local:%Y%m%d%H%M%S --format=0.0.0-%cd.%h 2>/dev/null || echo unknown)
VERSION := $(VERSION)$(shell git status --porcelain -uno 2>/dev/null | grep -q . && echo -dirty)
export CGO_ENABLED ?= 0
# Without paths of this directory in what is compiled, every other clone finds it in the cache.
export GOFLAGS := $(strip $(filter-out -trimpath,$(shell $(GO) env GOFLAGS)) -trimpath)

.PHONY: help build image package test-containers test-kernel test-kubernetes test-s3 run demo test test-clusters test-races test-packages lint deps fuzz chaos bench bench-io clean

help: ## say what there is
	@awk -F':.*## ' '/^[a-z-]+:.*## / { printf "  make %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# What the program has freed stays with it until the machine is short of memory (GODEBUG=madvdontneed=0, which go:debug
# does not know). To get it back page by page takes half of the time of a large write.
LDFLAGS := -s -w -X main.version=$(VERSION) -X runtime.godebugDefault=madvdontneed=0

build: ## build the static binary bin/localsnap
	$(GO) build -ldflags '$(LDFLAGS)' -o $(BIN) ./cmd/localsnap

image: build ## build the container image localsnap, of nothing but the binary
	docker build -t localsnap -f deploy/docker/Dockerfile bin

NFPM := github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.45.2

package: build ## build the Debian package
	ARCH=$$($(GO) env GOARCH) VERSION=$(VERSION) $(GO) run $(NFPM) package --config deploy/nfpm.yaml --packager deb --target bin/

run: build ## start a whole cluster in one process, with its data under ./data
	$(BIN) dev --data $(DATA)

demo: build deps ## tell the whole story: write, snapshot, clone, flatten, kill -9, compare
	$(GO) run ./integration/demo --binary $(BIN)

test: deps lint ## all checks and tests, as CI runs them
	@# Clusters wait most of the time, and the rest computes: so they go together.
	@$(MAKE) --no-print-directory -j3 test-clusters test-races test-packages

# The race detector takes five times the time. It has nothing to find in logic without goroutines (PURE), nor in
# processes that run the binary. Of backups, the metadata, stores and whole clusters it sees those tests where most
# goroutines meet, and of random cases fewer. BULKY tests take much data, or long tables, along ways that it sees in
# others. Long runs of all these are for make chaos. Allocations can't be counted beside it, as it empties pools at random.
PURE    := api/(bytesize|doctor)|chunkserver/(backup|bolt|chunk|resync|space|store/(files|layer|slots|vfs)|trace)|cluster/(address|lease|retention)|fsm
UNRACED := $(PURE)|api/(apitest|csi|docker)|chunkserver/(replica|store)|cluster/fleet|cmd|integration
RANDOM  := chunkserver/(nbd|volume|wire)
MEET    := Beside|While|AtATime|DoNotWait|GroupCommit|MadeLater|TestRandomHistories|TestMembersAreBroughtTogether|TestIdleStore
BULKY   := ^Test(Rights|Requests|NewMemberIsSentEverything|LeaderChangesBetweenAnyTwoOperations)$$
BULK    := ./api ./chunkserver ./chunkserver/nbd ./cluster/coordinator

# Tests keep what they have freed, as the program does (see LDFLAGS).
TEST := GODEBUG=madvdontneed=0 $(GO) test -vet=off -count=1 -timeout 9m
RACE := CGO_ENABLED=1 GORACE=atexit_sleep_ms=0 $(TEST) -race -ldflags=-w

# Clusters within one process keep their files in memory, if 4 GiB are free there. No power fails for them, and each
# sync would wait for the data of other tests. Stores, and clusters of processes, are tested on the disk.
IN_MEMORY = $(shell [ "$$(df --output=avail /dev/shm | tail -1)" -gt 4194304 ] && echo "-exec 'env TMPDIR=/dev/shm'")

test-clusters:
	$(TEST) -p 1 -parallel 4 ./integration/... ./cmd/localsnap
	$(TEST) ./api/csi ./api/docker

test-races: export GOGC = 400
test-races:
	@# The tests of ./cluster mostly wait, so they begin first.
	$(RACE) $(IN_MEMORY) -p 2 -parallel 4 -skip '$(BULKY)' ./cluster $$($(GO) list ./... | grep -vE '/($(UNRACED)|$(RANDOM))(/|$$)')
	$(RACE) -skip '$(BULKY)' $$($(GO) list ./... | grep -E '/$(RANDOM)$$') -rapid.checks 20
	$(RACE) $(IN_MEMORY) ./cmd/role -run 'TestRandomStories|TestWritingGoesOn' -story-steps 20
	$(RACE) ./chunkserver/store -run '$(MEET)' -histories 5 -pairs 4
	$(RACE) ./chunkserver/store/journal
	$(RACE) ./chunkserver/backup ./chunkserver/store/vfs ./fsm -run 'TestAtOnce|TestPlaceFails|TestRing|TestCopiesAndViews'

test-packages: export GOGC = 400
test-packages:
	$(TEST) $(IN_MEMORY) -parallel 4 ./cmd/role
	$(TEST) $(IN_MEMORY) -run '$(BULKY)|NoMemory$$' $(BULK) ./chunkserver/turn ./chunkserver/wire
	$(TEST) ./chunkserver/store -histories 150 -pairs 30 -stride 2
	$(TEST) $$($(GO) list ./... | grep -E '/($(PURE))(/|$$)')
	$(TEST) ./chunkserver/replica -seeds 5000
	$(TEST) ./cluster/fleet -schedules 2000

test-containers: deps ## start a cluster of containers, and give containers volumes; needs Docker
	$(MAKE) deps PACKAGES=busybox:busybox-static
	$(GO) test -v -count=1 -timeout 10m ./integration -run 'TestContainers|TestDockerVolumes' -containers

test-kernel: ## attach volumes to a real kernel, in a virtual machine, and restart a machine with a disk; takes minutes
	$(MAKE) deps PACKAGES='qemu-system-x86_64:qemu-system-x86 busybox:busybox-static cpio:cpio modprobe:kmod fio:fio mkfs.ext4:e2fsprogs mount:mount systemd-nspawn:systemd-container nbdfuse:libnbd-bin qemu-nbd:qemu-utils'
	$(GO) test -v -count=1 -timeout 60m ./integration -run 'TestKernel|TestReboot' -kernel

test-kubernetes: ## give volumes to a real Kubernetes; needs Docker, and builds Kubernetes once, which can take an hour
	$(MAKE) deps PACKAGES='nbdfuse:libnbd-bin qemu-nbd:qemu-utils mkfs.xfs:xfsprogs busybox:busybox-static etcd:etcd-server openssl:openssl ip:iproute2 /usr/lib/cni/ptp:containernetworking-plugins'
	$(GO) test -v -count=1 -timeout 3h ./integration -run TestKubernetes -kubernetes

# A real S3 server. It takes minutes to build, so it is kept outside of the checkout.
VERSITYGW ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/localsnap/versitygw

test-s3: ## back up to a real server of S3
	test -x $(VERSITYGW) || GOBIN=$(dir $(VERSITYGW)) $(GO) install -ldflags '-s -w' github.com/versity/versitygw/cmd/versitygw@v1.8.0
	$(GO) test -v -count=1 -timeout 10m ./chunkserver/backup -run TestRealS3 -versitygw $(VERSITYGW)

lint: export GOGC = 400
lint: ## gofmt, vet and staticcheck
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')); \
	if [ -n "$$unformatted" ]; then echo "gofmt these files:"; echo "$$unformatted"; exit 1; fi
	$(GO) vet ./...
	$(GO) tool staticcheck ./...

# The tests' clients: nobody here wrote them.
PACKAGES := gcc:gcc nbdcopy:libnbd-bin qemu-img:qemu-utils qemu-system-x86_64:qemu-system-x86 fio:fio mkfs.ext4:e2fsprogs mkfs.xfs:xfsprogs mkfs.btrfs:btrfs-progs curl:curl ip:iproute2 nft:nftables mount:mount haproxy:haproxy systemd-analyze:systemd systemd-nspawn:systemd-container chromium:chromium

deps: ## install the Debian packages that the tests and the demo use
	@missing=; for p in $(PACKAGES); do \
	  PATH="$$PATH:/usr/sbin:/sbin" command -v $${p%%:*} >/dev/null || missing="$$missing $${p##*:}"; done; \
	if [ -n "$$missing" ]; then \
	  if [ "$$(id -u)" != 0 ]; then echo "please install:$$missing"; exit 1; fi; \
	  apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $$missing; fi
	@# Of the package prometheus only the tool: the rest would run a server.
	@if [ "$$(id -u)" = 0 ] && ! command -v promtool >/dev/null; then \
	  dir=$$(mktemp -d) && cd $$dir && apt-get update -qq && apt-get download -qq -o APT::Sandbox::User=root prometheus && \
	  dpkg-deb --fsys-tarfile prometheus_*.deb | tar -x -C /usr/local --strip-components=2 ./usr/bin/promtool && rm -r $$dir; fi

FUZZTIME ?= 30s

fuzz: ## run every fuzz target for FUZZTIME
	@set -e; for pkg in $$($(GO) list ./...); do \
	  for target in $$($(GO) test -list '^Fuzz' $$pkg | grep ^Fuzz); do \
	    echo "$$pkg $$target"; $(GO) test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) $$pkg; done; done

# The version from which TestUpgrade upgrades: the latest tag, or as long as there is none the commit that counts as the first release.
PREVIOUS ?= $(or $(shell git describe --tags --abbrev=0 HEAD^ 2>/dev/null),e9f4634)

chaos: ## long random runs: the simulators of the protocol and of whole clusters, mutants, the store's model, kill -9, processes and networks that fail
	$(GO) test -timeout 60m ./chunkserver/replica -run TestSim -seeds 1000000
	$(GO) test -timeout 60m ./chunkserver/resync -run TestAttempt -seeds 1000000
	$(GO) test -timeout 60m ./cluster/lease -run TestRandomFailures -seeds 100000
	GOGC=800 $(GO) test -timeout 0 ./cluster/fleet -run 'TestCluster$$' -schedules 1000000
	$(GO) test -timeout 60m ./cluster/fleet -run TestBranches -branches -schedules 20000
	$(GO) test -v -timeout 60m ./chunkserver/replica ./chunkserver/resync ./cluster/fleet -run TestMutants -mutants # -v: the seeds are told
	$(GO) test -timeout 0 ./chunkserver/store -run TestRandomHistories -histories 42000 # more than a million steps
	$(GO) test -timeout 60m ./chunkserver/store -run 'TestKilledProcess|TestMembersAreBroughtTogether|TestStart$$' -kills 50 -pairs 2000 -start-mib 1024
	$(GO) test -timeout 60m ./cmd/role -run 'TestRandomStories|TestJobsOutliveLeaders' -stories 100 -story-steps 300 -depositions 100
	$(GO) test -timeout 60m ./integration -run 'TestKilledLeader|TestLeadersDie' -leader-kills 50
	$(GO) test -timeout 60m ./cluster -run TestChurn -churns 200
	CGO_ENABLED=1 $(GO) test -race -timeout 60m ./chunkserver/volume ./chunkserver/nbd -run 'TestModel|TestSequencesMatchModel' -rapid.checks 5000
	$(RACE) -run '$(BULKY)' $(BULK)
	$(GO) test -v -timeout 60m ./integration -run TestUpgrade -previous $(PREVIOUS)
	$(GO) test -v -timeout 60m ./integration -run TestDisaster -machines
	$(GO) test -v -timeout 60m ./integration/nemesis -run TestRollingUpgrade -previous $(PREVIOUS)
	$(GO) test -v -timeout 60m ./integration/nemesis -long # -v: the stalls are told

bench: ## run the benchmarks, and tell in one table what is reached beside plain files in the same run
	$(GO) run ./integration/figures -timeout 30m ./...

bench-io: build deps ## run fio against localsnap, qemu-nbd and the bare disk in turn; CEPH=/path/ceph.conf adds RBD, VITASTOR="fio's options" adds Vitastor
	$(GO) run ./integration/bench --binary $(BIN) $(if $(CEPH),--ceph $(CEPH)) $(if $(VITASTOR),--vitastor "$(VITASTOR)") $(BENCHFLAGS)

clean: ## remove what was built and the data of make run
	rm -rf bin $(DATA)
