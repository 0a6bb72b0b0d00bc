# `make demo` shows what the program does. If you change it, run `make check` after each edit and
# `make test` before a commit. The rest is for people who ship it. Each installs the Debian packages
# it needs (as root, by apt).

PREFIX ?= /usr
DESTDIR ?=
JOBS ?= $(shell nproc)
BIN := build/release/bin
# What the release preset builds; empty: everything.
RELEASE_TARGETS ?=
# The program that runs the Dockerfile for `make push`. Debian 12 needs none, unless PLATFORM (linux/arm64) is given.
BUILDER := $(if $(PLATFORM),auto,$(shell grep -qs '^12' /etc/debian_version || echo auto))
NATIVE = $$(dpkg --print-architecture)=build/release
# CI shows all errors of the compiler, not only the first.
KEEP_GOING := $(if $(CI),-- -k 0)
# Those that start threads or run on them, except those with gRPC: Debian's is not built for ThreadSanitizer.
TSAN_MODULES := base os store nvml inventory driver health maintenance
# Their unit tests run for arm64 too, under qemu.
ARM64_MODULES := base os doc config cdi

# The main job of the real program, for `make check`: start, allocate, a fault and recovery, a
# kubelet that restarts, a reload, release and resume. None takes more than ten seconds.
CHECKS := test_main_job.py test_registration.py::TestOrders::test_kubelet_restart \
  test_health_recovery.py::test_a_fault_comes_back_after_hold_off_and_probes \
  test_reload.py::test_sighup_reads_it_too \
  test_health_control.py::test_resume_ends_a_release_and_the_node_is_scanned

.PHONY: demo check test unit integration build install conformance abi e2e bench soak release-test tidy format lint clean \
  release-integration deps dev-deps tsan fuzz page-test picture image native-image image-test arm64-test chart chart-test \
  image-host driver-test gpu-test debian13-test go-programs arm64-build tsan-build fuzz-build package package-test \
  native-image-test lint-quick vet tidy-alone includes registry skopeo push dist native-dist publish arm64-programs conformance-build

demo:  ## a simulated DGX: eight GPUs offered, two handed out, one fails and comes back
	@tools/install-deps.sh demo
	@test -f build/demo/build.ninja || cmake --preset demo
	cmake --build --preset demo -j $(JOBS)
	@build/demo/bin/ndp-sim run --profile dgx-h100

check: build/dev/build.ninja  ## after each change: the unit tests it can break, and the main job; one minute
	cmake --build --preset dev -j $(JOBS)
	JOBS=$(JOBS) tests/run-unit.sh --changed
	tests/run-python.sh $(CHECKS:%=tests/integration/%)

# Integration tests mostly wait, so the unit tests are compiled meanwhile. They run afterwards,
# because with a low priority they would miss their time limits.
test: build/dev/build.ninja  ## every test that needs no GPU, no Go and no root
	cmake --build --preset dev -j $(JOBS) --target ndp ndp-kube ndp-sim $(KEEP_GOING)
	nice cmake --build --preset dev -j $(JOBS) $(KEEP_GOING) >/dev/null & tests/run-python.sh; integration=$$?; \
	  wait; $(MAKE) unit && exit $$integration

unit: build/dev/build.ninja
	cmake --build --preset dev -j $(JOBS) $(KEEP_GOING)
	JOBS=$(JOBS) tests/run-unit.sh

integration: build/dev/build.ninja
	cmake --build --preset dev -j $(JOBS)
	tests/run-python.sh

build: build/release/build.ninja  ## release programs into build/release/bin
	cmake --build --preset release -j $(JOBS) $(if $(RELEASE_TARGETS),--target $(RELEASE_TARGETS)) $(KEEP_GOING)

install: build  ## programs, man page and bash completion
	cmake --install build/release --prefix $(PREFIX) --strip
	tools/man-page.sh $(BIN)/ndp >build/ndp.1
	install -D -m 644 build/ndp.1 $(DESTDIR)$(PREFIX)/share/man/man1/ndp.1
	$(BIN)/ndp completion >build/ndp.bash
	install -D -m 644 build/ndp.bash $(DESTDIR)$(PREFIX)/share/bash-completion/completions/ndp

image-host:
	@grep -qs '^12' /etc/debian_version || { echo "This needs Debian 12. On other systems, make push builds the image with the Dockerfile." >&2; exit 1; }
	@git rev-parse HEAD >/dev/null || { echo "The image names its commit, so it needs a git clone" >&2; exit 1; }

arm64-programs: build/arm64/build.ninja
	cmake --build --preset arm64 -j $(JOBS) --target ndp ndp-kube $(KEEP_GOING)

image: image-host build arm64-programs  ## the container image for amd64 and arm64: build/image/ndp-VERSION.tar
	deploy/image/build.py amd64=build/release arm64=build/arm64

native-image: image-host build  ## the same for this machine alone, quickly: build/image/ndp-VERSION-ARCH.tar
	deploy/image/build.py $(NATIVE)

image-test: image  ## size, contents and programs of the image (as root)
	tests/setup-venv.sh
	build/venv/bin/python -m pytest -q tests/image

native-image-test: native-image  ## the same for the image of this machine, which must be amd64
	tests/setup-venv.sh
	NDP_IMAGE_ARCH=amd64 build/venv/bin/python -m pytest -q tests/image

push dist native-dist publish: RELEASE_TARGETS := ndp ndp-kube

registry:
	@deploy/push.sh check "$(REGISTRY)"

skopeo:
	@command -v skopeo >/dev/null || tools/install-deps.sh push

push: registry $(if $(BUILDER),,skopeo native-image)  ## pushes the image to REGISTRY/ndp, and writes its digest into build/image.yaml for Helm
	deploy/push.sh $(if $(BUILDER),dockerfile "$(REGISTRY)" "$(BUILDER)" $(PLATFORM),native "$(REGISTRY)")

dist: image  ## all that users download, for amd64 and arm64: build/dist
	tools/install-deps.sh package
	deploy/dist.py --registry="$(REGISTRY)" --downloads="$(DOWNLOADS)" amd64=build/release arm64=build/arm64

native-dist: native-image  ## the same for this machine alone; needs no cross compiler
	tools/install-deps.sh package
	deploy/dist.py --registry="$(REGISTRY)" --downloads="$(DOWNLOADS)" $(NATIVE)

publish: registry skopeo dist  ## pushes the image and the chart of `make dist` to REGISTRY; DOWNLOADS: the URL that its files will have
	deploy/push.sh dist "$(REGISTRY)"

package: dist  ## the old name of `make dist`, and of its directory
	rm -rf build/package && ln -s dist build/package

package-test: build dist build/chart/helm build/docker-registry  ## build/dist, linters, publishing, and the .deb under systemd (as root)
	tools/install-deps.sh package-test
	tests/setup-venv.sh
	build/venv/bin/python -m pytest -q tests/package

arm64-build: build/arm64/build.ninja
	cmake --build --preset arm64 -j $(JOBS) --target ndp ndp-kube ndp-sim $(ARM64_MODULES:%=%_test)

arm64-test: arm64-build  ## unit tests and a simulated GB200, compiled for arm64, under qemu
	tests/setup-venv.sh
	build/venv/bin/python -m pytest -q tests/arm64

chart: deps build/chart/helm  ## the table of the chart's values, and the manifests without Helm
	/usr/bin/python3 deploy/generate.py build/chart/helm

chart-test: deps build/chart/helm  ## the Helm chart (needs Go)
	/usr/bin/python3 -m pytest -q tests/chart

build/chart/helm: tests/chart/helm/go.mod
	tools/conda-program.sh kubernetes-helm=4.2.0 helm $@ || \
	  { . tests/go-flags.sh && nice go build -C $(<D) -ldflags='-s -w' -o $(CURDIR)/$(@D)/ tool; }

go-programs: build/chart/helm build/docker-registry
	tests/e2e/programs.sh

driver-test: build  ## NVIDIA's real libraries and MPS programs, without a GPU (as root)
	tests/driver/run.sh

gpu-test: build  ## builds ndp, and tests this machine's real GPUs with it (docs/selftest.md)
	$(BIN)/ndp selftest

debian13-test:  ## the demo of the last commit in a new Debian 13 system (as root)
	tools/in-debian.sh trixie make demo

# Fills Go's cache with what only the older kubelet needs.
conformance-build:
	. tests/go-flags.sh && go list -C tests/conformance -modfile=kubelet-1.34.mod -tags=kubelet134 -export -deps -test . >/dev/null

conformance: build  ## the kubelet's device manager and NVIDIA's CDI generator against the built program (needs Go)
	tests/conformance/run.sh

abi:  ## our view of libnvidia-ml against NVIDIA's own header (needs a C++ compiler and Go)
	tests/conformance/nvml_abi/run.sh

# Directories or patterns of files. Each gets a node of its own.
E2E := tests/e2e tests/cluster
e2e: native-image build/chart/helm  ## real containers, and a whole cluster with the image and the chart (needs Go and root)
	@failed=; $(foreach tests,$(E2E),tests/e2e/run.sh $(tests) || failed=1;) test -z "$$failed"

bench: build  ## measurements; a bad number does not fail it; OTHER=<binary> adds a second column
	bench/run.sh

release-test: build build/promtool  ## the release: size, dependencies, system calls, metrics, where it is installed
	tools/install-deps.sh release
	tests/setup-venv.sh
	$(BIN)/model_test --gtest_brief=1
	build/venv/bin/python -m pytest -q tests/release

release-integration: build  ## the integration tests with the shipped programs, which GCC compiles
	NDP_BIN_DIR=$(CURDIR)/$(BIN) tests/run-python.sh

page-test: build/dev/build.ninja  ## the status page in a browser (Debian's Chromium)
	tools/install-deps.sh page
	tests/setup-venv.sh
	build/venv/bin/pip install --quiet --disable-pip-version-check -r tests/page/requirements.txt
	cmake --build --preset dev -j $(JOBS) --target ndp ndp-sim
	NDP_TEST_JOBS=2 tests/run-python.sh tests/page/

picture:  ## make the README's picture of the status page again
	NDP_UPDATE_GOLDEN=1 $(MAKE) page-test

# These two are not installed, because Debian's packages would start servers.
build/promtool:
	tools/unpack-debs.sh $$(dpkg --print-architecture) build/prometheus prometheus
	ln -s prometheus/usr/bin/promtool $@

build/docker-registry:
	tools/unpack-debs.sh $$(dpkg --print-architecture) build/registry docker-registry
	ln -s registry/usr/bin/docker-registry $@

soak: build  ## restarts, reloads, leaks
	tests/soak/run.sh

tsan-build: dev-deps build/tsan/build.ninja
	cmake --build --preset tsan -j $(JOBS) --target $(TSAN_MODULES:%=%_test)

tsan: tsan-build  ## unit tests with ThreadSanitizer
	failed=; for module in $(TSAN_MODULES); do \
	  timeout 300 build/tsan/bin/$${module}_test --gtest_brief=1 || { echo "FAILED: $${module}_test"; failed=1; }; \
	done; test -z "$$failed"

fuzz-build: dev-deps build/fuzz/build.ninja
	cmake --build --preset fuzz -j $(JOBS) --target fuzzers

fuzz: fuzz-build  ## a short run of each fuzzer; SECONDS_EACH=600 for a long one
	fuzz/run.sh

format:
	tools/install-deps.sh lint
	git ls-files '*.h' '*.cc' | xargs clang-format-19 -i

lint: lint-quick tidy vet

lint-quick:  ## clang-format, ruff, mypy and shellcheck
	tools/install-deps.sh lint
	git ls-files '*.h' '*.cc' | xargs clang-format-19 --dry-run -Werror; format=$$?; \
	  tools/lint-scripts.sh && exit $$format

tidy:  ## clang-tidy over the whole tree, or over PATHS
	tools/install-deps.sh lint
	tools/tidy.py $(PATHS)

tidy-alone:  ## the same for each source by itself, which shows every include that it lacks
	tools/install-deps.sh lint
	tools/tidy.py --alone $(PATHS)

includes:  ## only the missing includes of our own headers, in much less time
	tools/install-deps.sh lint
	tools/tidy.py --includes $(PATHS)

vet:  ## go vet
	tools/lint-scripts.sh go

deps:
	@tools/install-deps.sh

dev-deps:
	@tools/install-deps.sh dev

build/arm64/build.ninja: deps
	tools/install-deps.sh arm64
	@test -f $@ || cmake --preset arm64

# With Clang and mold, because they are faster (docs/adr/0012). CI adds AddressSanitizer and UBSan.
build/dev/build.ninja: dev-deps
	@cmp -s CMakePresets.json $(@D)/presets.json || { \
	  cmake --preset dev --fresh $${CI:+-DNDP_SANITIZE=address,undefined -DNDP_UNITY_BATCH=0} && \
	  cp CMakePresets.json $(@D)/presets.json; }

build/%/build.ninja: deps
	@test -f $@ || cmake --preset $* $${CI:+-DNDP_WERROR=ON}

clean:
	rm -rf build
