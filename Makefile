# Developer commands. `make` alone lists them.

GO      ?= go
BIN     := bin/localsnap
DATA    ?= ./data
# The file VERSION names the release, and the script adds the commit to an untagged build.
VERSION  = $(or $(shell deploy/release/version),$(error this source tree has no valid version))
export CGO_ENABLED ?= 0
# -trimpath lets all clones share the build cache. The linker drops debug information anyway, and
# generating it takes a tenth of the compiler's time.
BUILDFLAGS := -trimpath -gcflags=all=-dwarf=false
export GOFLAGS := $(strip $(filter-out $(BUILDFLAGS),$(shell $(GO) env GOFLAGS)) $(BUILDFLAGS))

.PHONY: help build release package image run cluster demo picture deps clean lint lint-api lint-go lint-perl lint-text vulncheck fuzz mutate chaos \
	test test-all test-full test-races test-packages test-clusters test-binary test-changed test-long test-containers test-kernel test-arm64 \
	test-kubernetes test-kubernetes-suite test-s3 test-debian test-release bench bench-scale bench-metadata bench-lifecycle bench-fleet bench-io

help: ## list the targets
	@awk -F':.*## ' '/^[a-z0-9-]+:.*## / { printf "  make %-15s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# Freed memory stays mapped until the machine needs it (GODEBUG=madvdontneed=0, which go:debug cannot set).
# Faulting it back in page by page would take half the time of a large write.
LDFLAGS = -s -w -X main.version=$(VERSION) -X runtime.godebugDefault=madvdontneed=0

build: ## build the static binary bin/localsnap
	$(GO) build -ldflags '$(LDFLAGS)' -o $(BIN) ./cmd/localsnap

ARCH ?= $(shell $(GO) env GOARCH)
RELEASE = GO='$(GO)' VERSION='$(VERSION)' LDFLAGS='$(LDFLAGS)' deploy/release/build

release: ## build all files of a release into dist, which it replaces
	rm -rf bin/dist
	$(RELEASE) bin/dist 'amd64 arm64' packages archives images chart notices sboms checksums
	rm -rf dist
	mv bin/dist dist

package: build ## build the Debian packages localsnap and localsnap-proxmox, with their checksums, into bin
	$(RELEASE) bin $(ARCH) packages checksums

image: ## load the container image localsnap into Docker, for ARCH=amd64 or arm64
	$(RELEASE) bin $(ARCH) images
	docker load -i bin/localsnap-image-$(VERSION)-$(ARCH).tar
	docker tag localhost/localsnap:$(subst +,_,$(VERSION)) localsnap

run: build ## start a whole cluster in one process, with its data under ./data
	$(BIN) dev --data $(DATA)

cluster: build ## start three nodes behind HAProxy, with their data under ./cluster-data
	@deploy/cluster run

demo: build deps ## run a demo with timings: write, snapshot, clone, flatten, kill -9, compare
	$(GO) run ./integration/demo --binary $(BIN)

picture: deps ## take README's picture of the web UI, on a cluster with a week of simulated load
	$(GO) test -count=1 ./api/internal/showcase -run '^TestPictures$$' -picture '$(CURDIR)/docs/use/web-ui.png'

deps: ## install the Debian packages that the full tier of tests and the demo use
	@.ci/install tests

deps-%:
	@.ci/install $*

# Each test declares its tier: see integration/testkit/tier. Tests use the program's memory setting (see LDFLAGS).
TIER = full
TIMEOUT = 15m
TEST = LOCALSNAP_TIER=$(TIER) GODEBUG=madvdontneed=0 $(GO) test -vet=off -count=1 -timeout $(TIMEOUT) $(TESTFLAGS)
# With small heaps, the default GOGC makes the compiler, the linters and most tests collect garbage constantly.
# The full tier's tests of the binary keep the default, because some check the memory of its processes.
RARE_GC := 400
IN_PROCESS = GOGC=$(RARE_GC) $(TEST)
# The race detector crashes if two threads run timers of one synctest bubble at once (go.dev/issue/78156).
# -cpu 1 prevents that. The detector still finds races, because it checks the order of accesses, not their times.
RACE = CGO_ENABLED=1 $(IN_PROCESS) -race -cpu 1
# Tests use tmpfs if it has 4 GiB free, so that their fsyncs do not wait for the data of other tests.
IN_MEMORY = $(shell [ "$$(df --output=avail /dev/shm | tail -1)" -gt 4194304 ] && echo "-exec 'env TMPDIR=/dev/shm'")

test: TIER = quick
test: ## run the quick tests of all packages, which need neither root nor a program other than Go
	$(IN_PROCESS) ./...
	@echo 'The quick tests have passed. To run lint and all other tests of CI: sudo env "PATH=$$PATH" make test-all'

# Lint runs first, so that the parts of test-full do not compile the same packages.
STAGE := --no-print-directory -k
test-all: deps ## run lint and test-full, as CI does; as root, install the programs that they need
	@$(MAKE) $(STAGE) lint && $(MAKE) $(STAGE) test-full

# Two parts run side by side, one package each at a time, and test-clusters runs alone. With more tests at once, those
# that use real time would miss their timeouts on two cores.
test-full: deps ## run the quick and the full tier of tests, with the race detector on the data path and the control plane
	@.ci/skips sh -c '$(MAKE) $(STAGE) -j2 test-races test-packages && $(MAKE) $(STAGE) test-clusters'

# ALL lists the directories of all packages. The groups below select from it.
ALL = $(patsubst $(shell $(GO) list -m)/%,./%,$(shell $(GO) list -find ./...))
# CLUSTERS start the binary, which the race detector does not see. STORES test real file systems and mounts.
CLUSTERS = $(filter ./cmd/localsnap ./cmd/internal/disk/mounts ./integration%,$(ALL))
STORES = $(filter ./chunkserver/store% ./cmd/internal/disk% ./cmd/internal/docker %/csi,$(filter-out $(CLUSTERS),$(ALL)))
# RACED packages hold the goroutines of the data path and the control plane. They run with the race
# detector. TWICE packages run with it and -short, and in full without it: they count allocations or test models.
RACED = ./api $(filter-out %/showcase,$(filter ./api/internal/%,$(ALL))) ./chunkserver ./chunkserver/gateway ./cluster ./cluster/coordinator
TWICE = $(addprefix ./chunkserver/,nbd turn volume wire)
OTHERS = $(filter-out $(CLUSTERS) $(STORES) $(RACED) ./cmd/role,$(ALL))

# All packages share one binary: see integration.Build.
test-binary test-races test-packages test-clusters test-changed: export LOCALSNAP_TEST_BINARY = $(CURDIR)/bin/test/localsnap
test-binary:
	@CGO_ENABLED=0 GOGC=$(RARE_GC) $(GO) build -ldflags '-s -w -X main.version=0.0.0-built' -o "$$LOCALSNAP_TEST_BINARY" ./cmd/localsnap

test-races: test-binary
	@$(RACE) -p 1 $(IN_MEMORY) $(RACED)
	@$(RACE) -p 1 $(IN_MEMORY) -short $(TWICE)
	@$(RACE) $(IN_MEMORY) -short ./cmd/role -run '^Test(RandomStories|ServerDoesNotRestartForever)$$'

# The tests of the commands assume a leader. An election takes several fsyncs, so on a busy disk it can last for seconds.
test-packages: test-binary
	@$(IN_PROCESS) -p 1 $(STORES)
	@$(IN_PROCESS) -p 1 -parallel 4 $(IN_MEMORY) $(filter-out %/transfer,$(OTHERS))
	@$(TEST) -parallel 4 $(IN_MEMORY) ./cmd/localsnap
	@$(TEST) -p 1 -parallel 4 $(filter-out ./cmd/localsnap ./integration %/nemesis,$(CLUSTERS))

# Each of these packages runs many clusters at once, and keeps two cores busy. Beside one of them, another package can
# get so little CPU time that its own clusters miss their timeouts.
test-clusters: test-binary
	@$(IN_PROCESS) -p 1 -parallel 4 $(IN_MEMORY) ./cmd/internal/backup/transfer ./cmd/role
	@$(TEST) -parallel 4 -short ./integration
	@$(TEST) -parallel 4 ./integration/nemesis

# The commit with which test-changed and mutate compare the files.
BASE ?= HEAD

# The tests get no -parallel, because Ginkgo in cmd/internal/kubernetes/csi rejects that flag.
test-changed: lint-text ## run the full tier of the packages that differ from BASE=HEAD, and lint them and their importers
	@set -e; affected=$$(GO='$(GO)' .ci/changed '$(BASE)'); \
	if [ -z "$$affected" ]; then echo "no package differs from $(BASE)"; exit; fi; \
	GO='$(GO)' .ci/lint go $$affected; \
	$(MAKE) --no-print-directory test-binary; \
	.ci/skips env $(TEST) -p 1 $$(GO='$(GO)' .ci/changed '$(BASE)' direct)

# The Caddy that can repeat a body, and a real S3 server. They take minutes to build, so they are cached outside the checkout.
CACHE = $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/localsnap
NEW_CADDY ?= $(CACHE)/caddy-2.11/caddy
VERSITYGW ?= $(CACHE)/versitygw
$(NEW_CADDY):
	GOBIN=$(dir $@) $(GO) install -ldflags '-s -w' github.com/caddyserver/caddy/v2/cmd/caddy@v2.11.9
$(VERSITYGW):
	GOBIN=$(dir $@) $(GO) install -ldflags '-s -w' github.com/versity/versitygw/cmd/versitygw@v1.8.0

# PURE packages start no goroutines, so the race detector has nothing to find there.
PURE = ./internal/bytesize ./api/doctor ./fsm/retention $(addprefix ./cluster/,address awake fleet lease) \
	$(addprefix ./chunkserver/,chunk internal/margin internal/mesh internal/tokenmap liveness replica resync space)

test-long: TIER = long
test-long: TIMEOUT = 1h
test-long: deps deps-balancers $(NEW_CADDY) ## run the long tier, and the race detector on the other packages; part of make chaos
	$(RACE) -p 2 -parallel 4 $(IN_MEMORY) -short $(filter-out $(PURE),$(OTHERS))
	$(RACE) -p 2 -short $(STORES)
	$(RACE) -parallel 2 ./cmd/role
	$(RACE) $(IN_MEMORY) ./chunkserver -run '^TestFlipsWithOutages$$' -seeds 6
	$(TEST) -parallel 4 ./cmd/internal/disk/mounts -run '^TestMounts$$' -all
	$(TEST) ./integration
	PATH=$(dir $(NEW_CADDY)):$$PATH $(TEST) -parallel 4 ./integration -run Balancer/caddy
	$(TEST) ./integration/nemesis -run '^Test(LeaderIsUnpluggedBehindABalancer|Remote(Job|DiskMishaps|CopiesResume|DiskKeepsItsCredentials))$$' -long
	$(TEST) ./integration/nemesis -run '^TestSoak$$' -soak 10s
	$(TEST) ./chunkserver -run '^TestDeepQueueKeepsRelay$$'
	$(TEST) ./chunkserver/store -run '^TestWriteAgedDirectory$$' -aged-archive /dev/null

# A SUITE takes long, so it prints its progress.
SUITE = LOCALSNAP_TIER=long $(GO) test -v -count=1

test-containers: deps deps-containers ## test a cluster of containers, and volumes in Docker and Podman; needs Docker
	$(SUITE) -timeout 10m ./integration -containers

test-kernel: deps deps-kernel ## test the nbd driver, libvirt, live migration and a reboot with a disk; takes half an hour for each Debian suite in KERNELS='bookworm trixie-backports'
	$(SUITE) -timeout 3h ./integration -kernel $(if $(KERNELS),-kernels '$(KERNELS)')
	$(SUITE) -timeout 15m ./integration/nemesis -long -run '^TestGuestSurvivesMigrations$$'

test-arm64: deps deps-arm64 ## test disks, a crash, the store and a drive's move to this machine on an emulated arm64 machine with pages of 16 KiB
	$(SUITE) -timeout 3h ./integration -arm64

test-kubernetes: $(VERSITYGW) deps-kubernetes ## test the Helm chart and the CSI driver with a real Kubernetes; needs Docker, and takes half an hour
	VERSITYGW=$(VERSITYGW) $(SUITE) -timeout 3h ./integration -kubernetes

test-kubernetes-suite: deps-kubernetes_suite ## run Kubernetes' external storage tests against the CSI driver; needs Docker; FOCUS=REGEXP selects cases, and CLASSES=lazy storage classes
	$(SUITE) -timeout 3h ./integration -kubernetes-suite

test-s3: $(VERSITYGW) deps-s3 ## test backups and the site drill with a real S3 server
	$(SUITE) -timeout 10m ./cmd/internal/backup -versitygw $(VERSITYGW)
	$(SUITE) -timeout 20m -run 'TestSiteDrill|TestVersionedBucket' ./integration -versitygw $(VERSITYGW)

# The releases of Debian on which README's commands and the package are tested.
DEBIAN ?= bookworm trixie
test-debian: deps-debian ## follow README on a minimal Debian 12 and 13, as a plain user and as root, and test the package under their systemd; takes over an hour
	for release in $(DEBIAN); do PREVIOUS=$(lastword $(PREVIOUS)) integration/debian/run $$release || exit; done

test-release: deps deps-release ## build the release of the last commit twice, compare the bytes, and inspect the files
	$(SUITE) -timeout 30m ./integration -run '^TestRelease$$' -release

vulncheck: ## look for known vulnerabilities in the code that the binary can reach; needs the Go vulnerability database
	$(GO) run golang.org/x/vuln/cmd/govulncheck@v1.10.0 ./cmd/localsnap

lint: lint-text lint-perl lint-go lint-api ## run gofmt, vet, staticcheck, apidiff, perlcritic and the text checks

lint-text lint-perl lint-go lint-api:
	GO='$(GO)' .ci/lint $(@:lint-%=%)

FUZZTIME ?= 30s
fuzz: ## run every fuzz target for FUZZTIME
	@set -e; for pkg in $$($(GO) list ./...); do \
	  for target in $$($(GO) test -list '^Fuzz' $$pkg | grep ^Fuzz); do \
	    echo "$$pkg $$target"; $(GO) test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) $$pkg; done; done

mutate: ## break COUNT=40 random lines that differ from BASE=HEAD, and list those that the tests miss; also takes SEED, PATHS, ALSO, TIER and TESTFLAGS
	@LOCALSNAP_TIER=$(TIER) $(GO) run ./integration/mutants/mutate -base '$(BASE)' $(if $(COUNT),-count $(COUNT)) $(if $(SEED),-seed $(SEED)) \
	  -also '$(ALSO)' -testflags '$(TESTFLAGS)' $(PATHS)

# The releases from which the upgrade tests start: versions 0.1.0 to 0.14.0.
PREVIOUS ?= e9f4634 27a315d bdad5f0 d11a77ef 272ac260 85e6a5ea cec2ef06 a2dcd794 c9345904 206d75c5 99f9306c 8bdc0088 24b04b41 dfd7f4a7

chaos: ## run the long random tests and some fixed ones within 5.5 hours, or in BUDGET=15m; ROTATE=false runs all, TARGETS='soak mutants' selects some, SEED=7 repeats a run
	@[ "$$(id -u)" != 0 ] || .ci/install balancers
	@$(GO) run ./integration/internal/chaos -previous '$(PREVIOUS)' $(if $(BUDGET),-budget $(BUDGET)) $(if $(SEED),-seed $(SEED)) \
	  $(if $(ROTATE),-rotate=$(ROTATE)) $(TARGETS)

bench: bench-scale bench-metadata ## run bench-scale, bench-metadata and the packages' benchmarks, and print their ratios to plain files in one table
	$(GO) run ./integration/figures -timeout 30m ./...

bench-scale: ## measure a chunkserver at 16 GiB, 256 GiB and 4 TiB, fresh and aged, and rebuild rates; takes hours, or less with SCALEFLAGS="-sizes 1G,16G"
	GODEBUG=madvdontneed=0 $(GO) run ./integration/internal/scale $(SCALEFLAGS)

ETCD ?= $(or $(shell command -v etcd),bin/etcd)
bench-metadata: build deps $(ETCD) ## compare the metadata's reads and writes with etcd, and time the cycle of a clone, as root also on model SSDs; BASELINE=/path/binary adds another build
	$(GO) run ./integration/internal/metabench -binary $(BIN) -etcd $(ETCD) $(if $(BASELINE),-baseline $(BASELINE)) $(METAFLAGS)

bench-lifecycle: build ## time create, snapshot, clone, flatten, rollback and delete, through the API and the command line; CEPH=/path/ceph.conf adds RBD
	$(GO) run ./integration/internal/metabench -binary $(BIN) -lifecycle -rounds 5 $(if $(CEPH),-ceph $(CEPH)) $(METAFLAGS)

bench-fleet: build ## measure the CPU time of 1,000 claims from one source, and of a drive's replacement; FLEETFLAGS=-lazy=false flattens them
	$(GO) run ./integration/internal/fleetbench -binary $(BIN) $(FLEETFLAGS)

# Installing Debian's package would start a server, so this only unpacks the program.
bin/etcd:
	mkdir -p bin && cd bin && apt-get download -qq etcd-server && \
	  dpkg-deb --fsys-tarfile etcd-server_*.deb | tar -x --strip-components=3 ./usr/bin/etcd && rm etcd-server_*.deb

bench-io: build deps ## as root: run fio against clusters on unshaped and 1 GbE links, and on model drives; BASELINE=/path/binary adds another build, CEPH=/path/ceph.conf RBD, VITASTOR="fio's options" Vitastor
	$(GO) run ./integration/bench --binary $(BIN) $(if $(BASELINE),--baseline $(BASELINE)) $(if $(CEPH),--ceph $(CEPH)) $(if $(VITASTOR),--vitastor "$(VITASTOR)") $(BENCHFLAGS)

clean: ## end the cluster of make cluster, and remove its data, that of make run, and the build outputs
	deploy/cluster stop
	rm -rf bin dist $(DATA) cluster-data
