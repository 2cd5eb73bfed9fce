# SPDX-License-Identifier: Apache-2.0
# make demo [IMAGE=path]   replicate images between three sites on this machine
# make demo-boot           boot a guest before its image has arrived (needs root)
# make test                the tests in tests/fast.txt; needs no root
# make lint                the linters and the type checker
# make test-system         the manual, and all other tests that are not long
# make test-long SHARD=x   one shard of the long suite; lists them without SHARD
# make docs                the manual, in .cache/docs
# make dist                wheels and source distributions, in dist/python
# make release             all files of a release, in dist (needs Debian 13)
# make bench [QUICK=1]     compare with Glance's SQL database and file store;
#                          writes the results to .cache/bench
# make evaluation          compare the backends with stock Glance over a WAN (needs
#                          root, 20 minutes); writes a report to .cache/evaluation
# make results             measure and plot the manual's results page again (needs
#                          root, one hour); replaces doc/source/results
# make kubo                install Kubo (IPFS) from conda-forge in .cache/kubo,
#                          for the tests and the lab
# make venv                the environment of the demo and the tests, in .venv-lab

PYTHON ?= python3
# Not .venv: tox writes a file of that name.
VENV := .venv-lab
STAMP := $(VENV)/.installed
TOX := .venv-tox/bin/tox
KUBO_VERSION := 0.40
CONDA ?= $(firstword $(foreach program,micromamba mamba conda,$(shell command -v $(program))))

.PHONY: needs demo demo-boot bench evaluation results venv images config kubo clean
.PHONY: test test-system test-long test-env system-env lint docs dist release

# Reports all missing prerequisites before the slow installation starts.
needs:
	@$(PYTHON) -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 11))' \
	  2>/dev/null || lacks=' python3-venv'; \
	command -v git >/dev/null || lacks="$$lacks git"; \
	[ -z '$(NEEDS_MKE2FS)' ] || PATH="$$PATH:/sbin" command -v mke2fs >/dev/null || \
	  lacks="$$lacks e2fsprogs"; \
	[ -z "$$lacks" ] || { echo "make: this needs Python 3.11 or later, and: apt-get install$$lacks"; exit 1; }

# Compiling every module would take as long as the rest of the installation.
# Python compiles those that are used, and must be allowed to save them.
INSTALL := $(VENV)/bin/pip install -q --no-compile
unexport PYTHONDONTWRITEBYTECODE

# setuptools prints a notice about every editable installation, which has no
# remedy. The filter hides that one notice, and no other build warning.
$(STAMP): setup.cfg requirements.txt tools/requirements.txt client/pyproject.toml compute/pyproject.toml | needs
	$(PYTHON) -m venv $(VENV)
	$(INSTALL) --upgrade pip
	PYTHONWARNINGS='ignore:Editable installation' \
	  $(INSTALL) -r tools/requirements.txt -e . -e ./client -e ./compute
	@touch $@

venv: $(STAMP)

demo: NEEDS_MKE2FS = $(if $(IMAGE),,yes)
demo: $(STAMP)
	$(VENV)/bin/python tools/demo $(if $(IMAGE),--image '$(IMAGE)')

demo-boot: $(STAMP)
	$(VENV)/bin/python tools/demo-boot

kubo: .cache/kubo/bin/ipfs

.cache/kubo/bin/ipfs:
	@[ -n '$(CONDA)' ] || { echo 'Error: "make kubo" needs micromamba, mamba or conda. Or install Kubo from https://docs.ipfs.tech/install/ and put ipfs on PATH.'; exit 1; }
	rm -rf .cache/kubo
	$(CONDA) create --yes --quiet --prefix $(CURDIR)/.cache/kubo \
	  --override-channels --channel conda-forge 'kubo=$(KUBO_VERSION)'

$(TOX): | needs
	$(PYTHON) -m venv .venv-tox
	.venv-tox/bin/pip install -q 'tox>=4'

lint: $(TOX)
	$(TOX) run -q -e lint,types

# The tests extend the demo's environment in two steps.
$(VENV)/.fast: $(STAMP) tests/requirements.txt
	$(INSTALL) -r tests/requirements.txt
	@touch $@

$(VENV)/.system: $(VENV)/.fast test-requirements.txt tools/bench-requirements.txt
	$(INSTALL) -r test-requirements.txt
	@touch $@

test-env: $(VENV)/.fast

# Without Kubo, the IPFS tests are skipped and the summary says so.
HAS_KUBO = $(GLANCE_GEO_IPFS)$(shell command -v ipfs)
system-env: $(VENV)/.system $(if $(HAS_KUBO),,$(if $(CONDA),kubo))

# Each file runs in one worker, which sets its fixtures up once. Tests also wait
# for timers and processes, so two cores need more than two workers.
WORKERS ?= 3
PYTEST = PATH="$(CURDIR)/$(VENV)/bin:$$PATH" PYTHONWARNINGS=ignore \
  pytest -n $(WORKERS) --dist loadfile --no-loadscope-reorder
FIXED_SEEDS = PYTHONHASHSEED=$${PYTHONHASHSEED:-0}

test: test-env
	$(FIXED_SEEDS) $(PYTEST) -q --suite fast

# The references import the package, so Sphinx runs in the tests' environment.
# A syntax error or a broken reference fails the build.
docs: $(VENV)/.system
	PYTHONWARNINGS=ignore $(VENV)/bin/sphinx-build -q -E -W --keep-going doc/source .cache/docs

test-system: WORKERS = 4
test-system: system-env docs
	$(FIXED_SEEDS) $(PYTEST) -q --suite system

# Each run uses new random seeds, and prints them. The model test is one file,
# which the workers share. Without the "=", pytest takes the shard "tools" for a path.
test-long: WORKERS = 2
test-long:
	@$(PYTHON) tests/support/harness/shards.py '$(SHARD)'
	@$(MAKE) --no-print-directory system-env $(if $(filter deployment,$(SHARD)),$(TOX))
	$(if $(filter deployment,$(SHARD)),$(TOX) run -q -e nova && $(TOX) run -q -e horizon)
	GLANCE_GEO_TEST_SEED=$${GLANCE_GEO_TEST_SEED:-fresh} \
	  PYTHONHASHSEED=$${PYTHONHASHSEED:-$$(shuf -i 1-4294967295 -n 1)} \
	  $(PYTEST) --shard=$(SHARD) $(if $(filter model,$(SHARD)),--dist load)

# setuptools would reuse the file lists of an earlier build.
dist: $(TOX)
	rm -rf dist/python *.egg-info/SOURCES.txt */*.egg-info/SOURCES.txt
	$(TOX) run -e dist

# The source archive contains HEAD and the packages contain the working tree, so
# the two must agree. The Debian packages come first: their script checks the host.
release: VERSION = $(shell sed -n 's/^version = //p' setup.cfg)
release: | needs
	@[ "$${RELEASE_TAG:-$(VERSION)}" = '$(VERSION)' ] || \
	  { echo "Error: the tag is $$RELEASE_TAG, but the version in setup.cfg is $(VERSION)."; exit 1; }
	@changes=$$(git status --porcelain) && [ -z "$$changes" ] || \
	  { echo 'Error: "make release" needs a git clone without changes. See "git status".'; exit 1; }
	rm -rf dist .cache/docs
	deploy/debian/build
	deploy/debian/build --compute
	$(MAKE) dist docs
	$(VENV)/bin/pytest -q tests/unit/repository/test_version.py
	mv dist/python/* dist && rmdir dist/python
	tar -czf dist/glance_geo-$(VERSION)-manual.tar.gz -C .cache --owner=0 --group=0 \
	  --exclude=.doctrees --transform='s/^docs/glance_geo-$(VERSION)-manual/' docs
	git archive --prefix=glance_geo/ -o dist/glance_geo-$(VERSION)-source.tar.gz HEAD
	cd dist && sha256sum -- * > SHA256SUMS

bench: $(STAMP)
	$(INSTALL) -r tools/bench-requirements.txt
	$(VENV)/bin/python -W ignore tools/bench metadata --out .cache/bench $(if $(QUICK),--quick)
	$(VENV)/bin/python -W ignore tools/bench store --out .cache/bench $(if $(QUICK),--quick)

evaluation: $(STAMP)
	$(INSTALL) -r tools/bench-requirements.txt keystone
	$(VENV)/bin/python -W ignore tools/study wan --sites 3 --budget 20m

RESULTS := doc/source/results
results: $(STAMP)
	$(INSTALL) -r tools/bench-requirements.txt
	$(VENV)/bin/python -W ignore tools/bench compare --out $(RESULTS)
	$(VENV)/bin/python -W ignore tools/bench boot --rates 20 100 --runs 3 --out $(RESULTS)

images: $(STAMP)
	$(VENV)/bin/python tools/make-images --dir .cache/images

config: $(STAMP)
	$(VENV)/bin/oslo-config-generator --config-file etc/config-generator.conf

.PHONY: api-ref
api-ref: system-env
	GLANCE_GEO_TEST_WRITE_API_REF=1 $(VENV)/bin/pytest tests/functional/glance_api/test_geo_api_reference.py

clean:
	rm -rf $(VENV) .venv-tox .venv-evaluation .tox .cache
