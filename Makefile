# Developer commands. `make` alone lists them.

GO      ?= go
BIN     := bin/localsnap
DATA    ?= ./data
# The file VERSION names the release, and the script adds the commit to an untagged build.
VERSION  = $(or $(shell deploy/release/version),$(error this source tree has no valid version))
export CGO_ENABLED ?= 0
export LOCALSNAP_TIER = long
# -trimpath lets all clones share the build cache. The linker drops debug information anyway, and
# generating it takes a tenth of the compiler's time.
BUILDFLAGS := -trimpath -gcflags=all=-dwarf=false
export GOFLAGS := $(strip $(filter-out $(BUILDFLAGS),$(shell $(GO) env GOFLAGS)) $(BUILDFLAGS))

.PHONY: help build image package release test-release vulncheck test-arm64 test-containers test-debian test-kernel test-kubernetes test-kubernetes-suite test-s3 run cluster demo picture test test-changed test-binary test-clusters test-races test-packages test-long lint lint-api lint-go lint-perl lint-text deps deps-balancers fuzz mutate chaos bench bench-scale bench-metadata bench-lifecycle bench-fleet bench-io clean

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

# PLAIN_USER is set for a user other than root, except in CI. For such a user, make test installs nothing, and skips
# the checks whose programs are missing.
PLAIN_USER := $(if $(CI),,$(filter-out 0,$(shell id -u)))
TEST_DEPS  := $(if $(PLAIN_USER),,deps)
# $(call SKIP,NEED,CHECK) adds a check to the list that .ci/skips prints.
SKIP = echo 'skipping $(2), which needs $(1)'; printf '%s\t%s\n' '$(1)' '$(2)' >>"$${LOCALSNAP_TEST_SKIPS:-/dev/null}"

# Two parts run side by side, one package each at a time, and test-clusters runs alone. With more tests at once, those
# that use real time would miss their timeouts on two cores. Lint runs first, so that the parts do not compile the same packages.
STAGE := --no-print-directory -k
test test-changed test-clusters test-races test-packages: export LOCALSNAP_TIER = full
test: ## run all checks and tests, as CI does; without root, run those that can, and list the others
	@.ci/skips sh -c '$(MAKE) $(STAGE) lint && $(MAKE) $(STAGE) -j2 test-races test-packages && $(MAKE) $(STAGE) test-clusters'

# The commit with which test-changed and mutate compare the files.
BASE ?= HEAD

# The tests get no -parallel, because Ginkgo in cmd/internal/kubernetes/csi rejects that flag.
test-changed: export LOCALSNAP_TEST_BINARY = $(CURDIR)/bin/test/localsnap
test-changed: lint-text ## lint and test only the packages that differ from BASE=HEAD, and their importers
	@set -e; packages=$$(GO='$(GO)' .ci/changed '$(BASE)'); \
	if [ -z "$$packages" ]; then echo "no package differs from $(BASE)"; exit; fi; \
	unformatted=$$($(GO) list -f '{{.Dir}}' $$packages | while read -r dir; do gofmt -l "$$dir"/*.go; done); \
	if [ -n "$$unformatted" ]; then echo "gofmt these files:"; echo "$$unformatted"; exit 1; fi; \
	$(GO) vet $$packages; \
	$(GO) tool staticcheck $$packages; \
	$(MAKE) --no-print-directory test-binary; \
	.ci/skips env $(TEST) -p 2 -short $$packages

# Tests choose their own weight: with -short they shrink their counts and data. Tests use the
# program's memory setting (see LDFLAGS).
TEST := GODEBUG=madvdontneed=0 $(GO) test -vet=off -count=1 -timeout 15m -p 1 $(TESTFLAGS)
# With small heaps, the default GOGC makes the compiler, the linters and most tests collect garbage constantly.
# The tests that start the binary keep the default, because some check the memory of its processes.
RARE_GC := 400
IN_PROCESS := GOGC=$(RARE_GC) $(TEST)
# The race detector crashes if two threads run timers of one synctest bubble at once (go.dev/issue/78156).
# -cpu 1 prevents that. The detector still finds races, because it checks the order of accesses, not their times.
RACE := CGO_ENABLED=1 $(IN_PROCESS) -race -cpu 1
# The race detector needs a C compiler and its headers. A plain user who has none runs the same tests without it.
NO_RACE := $(if $(PLAIN_USER),$(shell $$($(GO) env CC) -E -include stdio.h - </dev/null >/dev/null 2>&1 || echo yes))
ifneq ($(NO_RACE),)
RACE := $(IN_PROCESS) -cpu 1
endif

# ALL lists the directories of all packages. The groups below are patterns that select from it.
ALL = $(patsubst $(shell $(GO) list -m)/%,./%,$(shell $(GO) list -find ./...))
# CLUSTERS start the binary, which the race detector does not see. STORES test real file systems and mounts.
CLUSTERS = ./cmd/localsnap ./cmd/internal/disk/mounts ./integration ./integration/%
STORES = \
	./cmd/internal/kubernetes/csi \
	./cmd/internal/docker \
	./cmd/internal/disk \
	./cmd/internal/disk/% \
	./chunkserver/store \
	./chunkserver/store/%
OTHERS = $(filter-out $(CLUSTERS) $(STORES),$(ALL))
# RACED packages hold the goroutines of the data path and the control plane. They run with the race
# detector. TWICE packages run with it and -short, and in full without it: they count allocations or test models.
RACED = \
	./api \
	$(filter-out %/showcase,$(filter ./api/internal/%,$(ALL))) \
	./chunkserver \
	./chunkserver/gateway \
	./cluster \
	./cluster/coordinator
TWICE = \
	./chunkserver/nbd \
	./chunkserver/turn \
	./chunkserver/volume \
	./chunkserver/wire
# BULKY tests of RACED packages repeat, thousands of times, steps that smaller tests take too. The race detector
# would make them several times as slow, so only test-long gives it to them.
BULKY_PACKAGES := ./api ./cluster/coordinator
BULKY := '^Test(CodesOfEachState|NeitherSideOfAShareReachesTheOther|ReadsDoNotGrowWith.*|Rights|LeaderPrunesALargeGroup|ManyClonesExpireAtOnce)$$'
# PURE packages start no goroutines, so the race detector has nothing to find there.
PURE = \
	./internal/bytesize \
	./api/doctor \
	./chunkserver/chunk \
	./chunkserver/internal/margin \
	./chunkserver/internal/mesh \
	./chunkserver/internal/tokenmap \
	./chunkserver/liveness \
	./chunkserver/replica \
	./chunkserver/resync \
	./chunkserver/space \
	./cluster/address \
	./cluster/awake \
	./cluster/fleet \
	./cluster/lease \
	./fsm/retention

# The other packages use tmpfs if it has 4 GiB free, so that their fsyncs do not wait for the data of other tests.
IN_MEMORY = $(shell [ "$$(df --output=avail /dev/shm | tail -1)" -gt 4194304 ] && echo "-exec 'env TMPDIR=/dev/shm'")

# All packages share one binary: see integration.Build.
test-binary test-clusters test-races test-packages: export LOCALSNAP_TEST_BINARY = $(CURDIR)/bin/test/localsnap
test-binary:
	@CGO_ENABLED=0 GOGC=$(RARE_GC) $(GO) build -ldflags '-s -w -X main.version=0.0.0-built' -o "$$LOCALSNAP_TEST_BINARY" ./cmd/localsnap

# Each of these packages runs many clusters at once, and keeps two cores busy. Beside one of them, another package can
# get so little CPU time that its own clusters miss their timeouts.
BUSY_IN_PROCESS := ./cmd/internal/backup/transfer ./cmd/role
test-clusters: $(TEST_DEPS) test-binary
	@$(IN_PROCESS) $(IN_MEMORY) -parallel 4 $(BUSY_IN_PROCESS)
	@$(TEST) -parallel 4 -short ./integration
	@$(TEST) -parallel 4 ./integration/nemesis

test-races: $(TEST_DEPS) test-binary
	@$(if $(NO_RACE),$(call SKIP,gcc and libc6-dev,the race detector))
	@$(RACE) $(IN_MEMORY) $(RACED) -skip $(BULKY)
	@$(IN_PROCESS) $(IN_MEMORY) $(BULKY_PACKAGES) -run $(BULKY)
	@$(RACE) $(IN_MEMORY) -short $(TWICE)
	@$(RACE) $(IN_MEMORY) -short ./cmd/role -run '^Test(RandomStories|ServerDoesNotRestartForever)$$'

# The tests of the commands assume a leader. An election takes several fsyncs, so on a busy disk it can last for seconds.
test-packages: $(TEST_DEPS) test-binary
	@$(IN_PROCESS) $(filter-out $(CLUSTERS),$(filter $(STORES),$(ALL)))
	@$(IN_PROCESS) $(IN_MEMORY) -parallel 4 $(filter-out $(RACED) $(BUSY_IN_PROCESS),$(OTHERS))
	@$(TEST) $(IN_MEMORY) -parallel 4 ./cmd/localsnap
	@$(TEST) -parallel 4 ./cmd/internal/disk/mounts $(filter-out ./integration/nemesis,$(filter ./integration/%,$(ALL)))

# The Caddy that can repeat a body. It takes minutes to build, so it is cached outside the checkout.
NEW_CADDY ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/localsnap/caddy-2.11/caddy

$(NEW_CADDY):
	GOBIN=$(dir $@) $(GO) install -ldflags '-s -w' github.com/caddyserver/caddy/v2/cmd/caddy@v2.11.9

test-long: deps deps-balancers $(NEW_CADDY) ## run what make test leaves out or shortens; part of make chaos
	$(RACE) $(IN_MEMORY) -p 2 -short -parallel 4 $(filter-out $(PURE) $(RACED),$(OTHERS))
	$(RACE) -p 2 -short $(filter-out $(CLUSTERS),$(filter $(STORES),$(ALL)))
	$(RACE) $(IN_MEMORY) $(BULKY_PACKAGES) -run $(BULKY)
	$(RACE) $(IN_MEMORY) ./chunkserver -run '^TestFlipsWithOutages$$' -seeds 6
	$(TEST) -parallel 4 ./cmd/internal/disk/mounts -run '^TestMounts$$' -all
	$(TEST) ./integration -run '^Test(Drives|NodeJobs|PostgresGroup|PostgresMove|FullPool|MoveJobs|Disaster)$$'
	$(TEST) ./integration -run '^Test(LoginWithOwnCertificate|SiteRecovery)$$'
	$(TEST) -parallel 4 ./integration -run 'Balancer|HAProxy'
	PATH=$(dir $(NEW_CADDY)):$$PATH $(TEST) -parallel 4 ./integration -run Balancer/caddy
	$(TEST) ./integration/nemesis -run '^TestLeaderIsUnpluggedBehindABalancer$$' -long
	$(TEST) ./integration/nemesis -run '^TestRemote(Job|DiskMishaps|CopiesResume|DiskKeepsItsCredentials)$$' -long
	$(TEST) $(IN_MEMORY) -parallel 4 ./integration -run '^TestProxmox$$'
	$(TEST) ./chunkserver -run '^TestDeepQueueKeepsRelay$$'
	$(TEST) ./chunkserver/store -run '^TestWriteAgedDirectory$$' -aged-archive /dev/null
	$(TEST) ./integration/nemesis -run '^TestSoak$$' -soak 10s

test-containers: deps ## test a cluster of containers, and volumes in Docker and Podman; needs Docker
	$(MAKE) deps PACKAGES='$(CONTAINER_PACKAGES)'
	$(GO) test -v -count=1 -timeout 10m ./integration -containers

test-kernel: deps ## test the nbd driver, libvirt, live migration and a reboot with a disk; takes half an hour for each Debian suite in KERNELS='bookworm trixie-backports'
	$(MAKE) deps PACKAGES='$(KERNEL_PACKAGES)'
	$(GO) test -v -count=1 -timeout 3h ./integration -kernel $(if $(KERNELS),-kernels '$(KERNELS)')
	$(GO) test -v -count=1 -timeout 15m ./integration/nemesis -long -run '^TestGuestSurvivesMigrations$$'

test-arm64: deps ## test disks, a crash, the store and a drive's move to this machine on an emulated arm64 machine with pages of 16 KiB
	$(MAKE) deps PACKAGES='cpio:cpio modprobe:kmod qemu-system-aarch64:qemu-system-arm'
	$(GO) test -v -count=1 -timeout 3h ./integration -arm64

# A real S3 server. It takes minutes to build, so it is cached outside the checkout.
VERSITYGW ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/localsnap/versitygw

$(VERSITYGW):
	GOBIN=$(dir $@) $(GO) install -ldflags '-s -w' github.com/versity/versitygw/cmd/versitygw@v1.8.0

test-kubernetes: $(VERSITYGW) ## test the Helm chart and the CSI driver with a real Kubernetes; needs Docker, and takes half an hour
	$(MAKE) deps PACKAGES='$(KUBERNETES_PACKAGES)'
	VERSITYGW=$(VERSITYGW) $(GO) test -v -count=1 -timeout 3h ./integration -kubernetes

test-kubernetes-suite: ## run Kubernetes' external storage tests against the CSI driver; needs Docker; FOCUS=REGEXP selects cases, and CLASSES=lazy storage classes
	$(MAKE) deps PACKAGES='$(SUITE_PACKAGES)'
	$(GO) test -v -count=1 -timeout 3h ./integration -kubernetes-suite

test-s3: $(VERSITYGW) ## test backups and the site drill with a real S3 server
	$(MAKE) deps PACKAGES='/usr/lib/python3/dist-packages/boto3/__init__.py:python3-boto3'
	$(GO) test -count=1 -timeout 10m ./cmd/internal/backup -versitygw $(VERSITYGW)
	$(GO) test -count=1 -timeout 20m -v -run 'TestSiteDrill|TestVersionedBucket' ./integration -versitygw $(VERSITYGW)

# The releases of Debian on which README's commands and the package are tested.
DEBIAN ?= bookworm trixie

test-debian: ## follow README on a minimal Debian 12 and 13, as a plain user and as root, and test the package under their systemd; takes over an hour
	$(MAKE) deps PACKAGES='debootstrap:debootstrap'
	for release in $(DEBIAN); do PREVIOUS=$(lastword $(PREVIOUS)) integration/debian/run $$release || exit; done

test-release: deps ## build the release of the last commit twice, compare the bytes, and inspect the files
	$(MAKE) deps PACKAGES='lintian:lintian'
	$(GO) test -v -count=1 -timeout 30m ./integration -run '^TestRelease$$' -release

vulncheck: ## look for known vulnerabilities in the code that the binary can reach; needs the Go vulnerability database
	$(GO) run golang.org/x/vuln/cmd/govulncheck@v1.10.0 ./cmd/localsnap

lint: lint-text lint-perl lint-go ## run gofmt, vet, staticcheck, apidiff, perlcritic and the text checks

lint-go lint-api lint-text: export GOGC = $(RARE_GC)
lint-go lint-api lint-text: export GODEBUG = madvdontneed=0
lint-go: export GOMEMLIMIT ?= 3GiB
lint-go:
	@unformatted=$$(.ci/files | grep -z '\.go$$' | xargs -0r gofmt -l); \
	if [ -n "$$unformatted" ]; then echo "gofmt these files:"; echo "$$unformatted"; exit 1; fi
	$(GO) vet ./...
	$(GO) tool staticcheck ./...
	@$(MAKE) --no-print-directory lint-api

lint-api:
	$(GO) run ./integration/internal/apicheck .ci/*.api

# The Proxmox plugin is compiled against the stand-ins of its test.
NO_PERLCRITIC := $(if $(shell command -v perlcritic),,yes)
lint-perl: $(if $(NO_PERLCRITIC),$(TEST_DEPS))
ifneq ($(and $(PLAIN_USER),$(NO_PERLCRITIC)),)
	@$(call SKIP,perlcritic,lint-perl)
else
	perl -c -T -Iintegration/testdata/proxmox/lib deploy/proxmox/LocalsnapPlugin.pm
	perlcritic --quiet --profile .ci/perlcriticrc deploy/proxmox/LocalsnapPlugin.pm
endif

# TEXT prints the text files that people write, separated by NUL.
TEXT := .ci/files | grep -zvE '^(\.ci/phrases|LICENSE|.*\.sum)$$' | xargs -0r grep -IlZ ''

# The spell checker ignores Neighbours, which is an exported name.
lint-text:
	@if $(TEXT) | xargs -0r grep -HnwE -f .ci/phrases | grep ''; then echo "reword the lines above: see CONTRIBUTING.md"; exit 1; fi
	@$(TEXT) | xargs -0r $(GO) tool misspell -error -source text -locale US -i neighbours

# COMMAND:PACKAGE for each outside program that the tests run, or FILE:PACKAGE.
PACKAGES := \
	age:age \
	mkfs.btrfs:btrfs-progs \
	$(if $(shell command -v chromium),,chromium-headless-shell:chromium-headless-shell) \
	curl:curl \
	mkfs.ext4:e2fsprogs \
	fio:fio \
	gcc:gcc \
	haproxy:haproxy \
	ip:iproute2 \
	jq:jq \
	keepalived:keepalived \
	/usr/include/stdio.h:libc6-dev \
	nbdcopy:libnbd-bin \
	perlcritic:libperl-critic-perl \
	lvm:lvm2 \
	mount:mount \
	nft:nftables \
	pg_ctlcluster:postgresql \
	python3:python3 \
	/usr/lib/python3/dist-packages/websocket/__init__.py:python3-websocket \
	qemu-system-x86_64:qemu-system-x86 \
	qemu-img:qemu-utils \
	smartctl:smartmontools \
	strace:strace \
	sudo:sudo \
	systemd-analyze:systemd \
	systemd-nspawn:systemd-container \
	udevadm:udev \
	wget:wget \
	mkfs.xfs:xfsprogs \
	xz:xz-utils \
	zstd:zstd

# The further programs of test-containers, test-kernel, test-kubernetes and test-kubernetes-suite.
CONTAINER_PACKAGES := \
	busybox:busybox-static \
	podman:podman

KERNEL_PACKAGES := \
	busybox:busybox-static \
	cpio:cpio \
	cryptsetup:cryptsetup-bin \
	sfdisk:fdisk \
	modprobe:kmod \
	virsh:libvirt-clients \
	libvirtd:libvirt-daemon-system \
	lvm:lvm2 \
	mdadm:mdadm \
	udevadm:udev

KUBERNETES_PACKAGES := \
	mkfs.btrfs:btrfs-progs \
	busybox:busybox-static \
	/usr/lib/cni/ptp:containernetworking-plugins \
	cpio:cpio \
	cryptsetup:cryptsetup-bin \
	curl:curl \
	debootstrap:debootstrap \
	dnsmasq:dnsmasq-base \
	etcd:etcd-server \
	sfdisk:fdisk \
	fio:fio \
	ip:iproute2 \
	modprobe:kmod \
	nbdfuse:libnbd-bin \
	lvm:lvm2 \
	mdadm:mdadm \
	nft:nftables \
	openssl:openssl \
	pgrep:procps \
	qemu-system-x86_64:qemu-system-x86 \
	qemu-nbd:qemu-utils \
	smartctl:smartmontools \
	udevadm:udev \
	mkfs.xfs:xfsprogs \
	xz:xz-utils

SUITE_PACKAGES := \
	busybox:busybox-static \
	/usr/lib/cni/ptp:containernetworking-plugins \
	curl:curl \
	dnsmasq:dnsmasq-base \
	mkfs.ext4:e2fsprogs \
	etcd:etcd-server \
	ip:iproute2 \
	jq:jq \
	nbdfuse:libnbd-bin \
	openssl:openssl \
	pgrep:procps \
	qemu-nbd:qemu-utils \
	mkfs.xfs:xfsprogs

deps: ## install the Debian packages that the tests and the demo use
	@missing=; for p in $(PACKAGES); do \
	  PATH="$$PATH:/usr/sbin:/sbin" command -v $${p%%:*} >/dev/null || test -f $${p%%:*} || missing="$$missing $${p##*:}"; done; \
	if [ -n "$$missing" ]; then \
	  if [ "$$(id -u)" != 0 ]; then echo "run make deps as root, or install:$$missing"; exit 1; fi; \
	  apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $$missing; fi
	@# Before Debian 13, promtool is part of the package prometheus. Installing that would start a server.
	@if [ "$$(id -u)" = 0 ] && ! command -v promtool >/dev/null; then \
	  dir=$$(mktemp -d) && cd $$dir && apt-get update -qq && \
	  package=$$(apt-cache show promtool >/dev/null 2>&1 && echo promtool || echo prometheus) && \
	  apt-get download -qq -o APT::Sandbox::User=root $$package && \
	  dpkg-deb --fsys-tarfile *.deb | tar -x -C /usr/local --strip-components=2 ./usr/bin/promtool && rm -r $$dir; fi

# Installing these packages would start two web servers, so this takes only their programs.
deps-balancers:
	@set -e; for file in sbin/nginx bin/caddy; do \
	  if [ "$$(id -u)" != 0 ] || command -v $${file#*/} >/dev/null; then continue; fi; \
	  dir=$$(mktemp -d); apt-get update -qq; (cd $$dir; apt-get download -qq -o APT::Sandbox::User=root $${file#*/}); \
	  dpkg-deb --fsys-tarfile $$dir/*.deb | tar -x -C /usr/local --strip-components=2 ./usr/$$file; rm -r $$dir; done

FUZZTIME ?= 30s

fuzz: ## run every fuzz target for FUZZTIME
	@set -e; for pkg in $$($(GO) list ./...); do \
	  for target in $$($(GO) test -list '^Fuzz' $$pkg | grep ^Fuzz); do \
	    echo "$$pkg $$target"; $(GO) test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) $$pkg; done; done

mutate: ## break COUNT=40 random lines that differ from BASE=HEAD, and list those that the tests miss; also takes SEED, PATHS, ALSO and TESTFLAGS
	@$(GO) run ./integration/mutants/mutate -base '$(BASE)' $(if $(COUNT),-count $(COUNT)) $(if $(SEED),-seed $(SEED)) \
	  -also '$(ALSO)' -testflags '$(TESTFLAGS)' $(PATHS)

# The releases from which the upgrade tests start: versions 0.1.0 to 0.14.0.
PREVIOUS ?= e9f4634 27a315d bdad5f0 d11a77ef 272ac260 85e6a5ea cec2ef06 a2dcd794 c9345904 206d75c5 99f9306c 8bdc0088 24b04b41 dfd7f4a7

chaos: deps-balancers ## run the long random tests and some fixed ones within 5.5 hours, or in BUDGET=15m; ROTATE=false runs all, TARGETS='soak mutants' selects some, SEED=7 repeats a run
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
