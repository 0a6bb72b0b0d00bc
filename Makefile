# `make demo` shows what the program does. If you change it, run `make check` after each edit and
# `make test` before a commit. `make help` lists the rest. The targets demo, gpu-test, kubectl-ndp, check
# and test work on any Linux (tools/configure.sh). The others need GCC 16, CMake 4.4 and Python 3.15,
# and install the Debian packages they need (as root, by apt).
# On macOS, make 3.81 must be able to read this file and .ci/targets.mk.

PREFIX ?= /usr
DESTDIR ?=
# How many compilers run at once. The default respects the processors and the memory.
JOBS ?= $(shell tools/jobs.sh)
BIN := build/release/bin
# What the release preset builds; empty: everything.
RELEASE_TARGETS ?=
# The program that runs the Dockerfile for `make push`. Debian 12 with the toolchain needs none,
# unless PLATFORM (linux/arm64) is given.
needs_builder = grep -qs '^12' /etc/debian_version && tools/has-toolchain.sh 2>/dev/null || echo auto
BUILDER := $(if $(filter push%,$(MAKECMDGOALS)),$(if $(PLATFORM),auto,$(shell $(needs_builder))))
NATIVE = $$(dpkg --print-architecture)=build/release
# CI shows all errors of the compiler, not only the first.
KEEP_GOING := $(if $(CI),-- -k 0)

# The main job of the real program, for `make check`: start, allocate, a fault and recovery, a
# kubelet that restarts, a reload, release and resume, and a claim through DRA. None takes more
# than ten seconds.
CHECKS := test_main_job.py test_registration.py::TestOrders::test_kubelet_restart \
  test_health_recovery.py::test_a_fault_comes_back_after_hold_off_and_probes \
  test_reload.py::test_sighup_reads_it_too \
  test_health_control.py::test_resume_ends_a_release_and_the_node_is_scanned \
  test_dra.py::test_a_claim_gets_its_gpus_and_gives_them_back

# $(1): the processor minutes of a first build.
say_duration = test -e build/demo/bin/ndp || \
  echo "Compiling ndp. The first build takes about $$(($(JOBS) < 3 ? ($(1) + $(JOBS) - 1) / $(JOBS) : 2)) minutes."

.PHONY: help demo check test build install image push push-simulator dist publish chart gpu-test kubectl-ndp bench format lint clean

# The plugin gets none of the user's variables.
demo:  ## a simulated DGX: a pod's GPU fails, is reset, and becomes allocatable again
	@tools/configure.sh demo
	@$(call say_duration,5)
	@tools/build.sh demo -j $(JOBS) --target ndp ndp-sim
	@env -i PATH="$$PATH" TERM="$$TERM" build/demo/bin/ndp-sim run --profile dgx-h100

help:  ## this list
	@awk -F ':.*## ' 'FNR == 1 && NR > 1 { print "\nFor CI and releases:" } \
	  /^[a-z0-9-]+:.*## / { printf "  %-20s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

check: test-tools  ## after each change: the unit tests it can break, and the main job; one minute
	tools/build.sh test -j $(JOBS)
	JOBS=$(JOBS) tests/run-unit.sh --changed
	NDP_TEST_JOBS=$(words $(CHECKS)) tests/run-python.sh $(CHECKS:%=tests/integration/%)

test:  ## every test that needs no GPU, no Go and no root
	@MAKE="$(MAKE)" tests/run-all.sh

build: build/release/build.ninja  ## release programs into build/release/bin
	cmake --build --preset release -j $(JOBS) $(if $(RELEASE_TARGETS),--target $(RELEASE_TARGETS)) $(KEEP_GOING)

install: build  ## programs, man page and bash completion
	cmake --install build/release --prefix $(PREFIX) --strip
	tools/man-page.sh $(BIN)/ndp >build/ndp.1
	install -D -m 644 build/ndp.1 $(DESTDIR)$(PREFIX)/share/man/man1/ndp.1
	$(BIN)/ndp completion >build/ndp.bash
	install -D -m 644 build/ndp.bash $(DESTDIR)$(PREFIX)/share/bash-completion/completions/ndp

image: image-host build arm64-programs  ## the container image for amd64 and arm64: build/image/ndp-VERSION.tar
	deploy/image/build.py amd64=build/release arm64=build/arm64

push: registry $(if $(BUILDER),,skopeo native-image)  ## pushes the image to REGISTRY/ndp, and writes its digest into build/image.yaml for Helm
	deploy/push.sh $(if $(BUILDER),dockerfile "$(REGISTRY)" "$(BUILDER)" $(PLATFORM),native "$(REGISTRY)")
	$(if $(BUILDER),,@tools/linked-libraries.sh warn)

push-simulator: registry $(if $(BUILDER),,skopeo native-simulator-image)  ## the same for examples/simulator: REGISTRY/ndp-simulator, and build/simulator.yaml
	deploy/push.sh --simulator $(if $(BUILDER),dockerfile "$(REGISTRY)" "$(BUILDER)" $(PLATFORM),native "$(REGISTRY)")

dist: image  ## all that users download, for amd64 and arm64: build/dist
	tools/install-deps.sh package
	tests/setup-venv.sh
	build/venv/bin/python deploy/dist.py --registry="$(REGISTRY)" --downloads="$(DOWNLOADS)" amd64=build/release arm64=build/arm64

publish: registry skopeo dist  ## pushes the images and the chart of `make dist` to REGISTRY; DOWNLOADS: the URL that its files will have
	deploy/push.sh dist "$(REGISTRY)"

chart: deps build/chart/helm  ## the table of the chart's values, and the manifests without Helm
	tests/setup-venv.sh
	build/venv/bin/python deploy/generate.py build/chart/helm

gpu-test:  ## builds ndp, and tests this machine's real GPUs with it (docs/selftest.md)
	@tools/gpu-test.sh --check
	@tools/configure.sh demo
	@$(call say_duration,4)
	@tools/build.sh demo -j $(JOBS) --target ndp
	@tools/gpu-test.sh build/demo/bin/ndp build/recordings

kubectl-ndp:  ## the plugin for kubectl, for this Linux machine or Mac: build/demo/bin/kubectl-ndp
ifeq ($(shell uname -s),Darwin)
	tools/portable-plugin.sh
	@mkdir -p build/demo/bin && ln -sf ../../portable/bin/kubectl-ndp build/demo/bin
else
	@tools/configure.sh demo
	tools/build.sh demo -j $(JOBS) --target ndp-kube
endif
	@echo 'To use it: export PATH="$(CURDIR)/build/demo/bin:$$PATH"'

bench: build  ## measurements; a bad number does not fail it; OTHER=<binary> adds a second column
	bench/run.sh

format:  ## clang-format over the whole tree
	tools/format.sh -i

lint: lint-quick tidy vet  ## all linters

clean:  ## remove all that was built
	rm -rf build

include .ci/targets.mk
