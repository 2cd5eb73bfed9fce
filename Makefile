# SPDX-License-Identifier: Apache-2.0
# make demo [IMAGE=path]   three sites on this machine, the main job
# make test                every test; about 45 minutes on two cores
# make long                what takes longer, and generated tests with new seeds;
#                          hours
# make bench [QUICK=1]     metadata against Glance's SQL, the geo store against
#                          its file store; results in .cache/bench
# make evaluation          engines beside stock Glance over a WAN, as root; twenty
#                          minutes; a report in .cache/evaluation
# make kubo                an IPFS node for the tests and the lab, in
#                          .cache/kubo; needs Go
# make venv                the environment that the demo uses, in .venv-lab

PYTHON ?= python3
# Not .venv: tox writes a file of that name.
VENV := .venv-lab
STAMP := $(VENV)/.installed

.PHONY: needs demo test long bench evaluation venv images config kubo clean

# Names at once all that is missing, before minutes go into installing.
needs:
	@$(PYTHON) -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 11))' \
	  2>/dev/null || lacks=' python3-venv'; \
	command -v git >/dev/null || lacks="$$lacks git"; \
	[ -z '$(NEEDS_MKE2FS)' ] || PATH="$$PATH:/sbin" command -v mke2fs >/dev/null || \
	  lacks="$$lacks e2fsprogs"; \
	[ -z "$$lacks" ] || { echo "make: this needs Python 3.11 or later, and: apt-get install$$lacks"; exit 1; }

$(STAMP): setup.cfg requirements.txt tools/requirements.txt client/pyproject.toml | needs
	$(PYTHON) -m venv $(VENV)
	$(VENV)/bin/pip install -q --upgrade pip
	$(VENV)/bin/pip install -q -r tools/requirements.txt -e . -e ./client
	@touch $@

venv: $(STAMP)

demo: NEEDS_MKE2FS = $(if $(IMAGE),,yes)
demo: $(STAMP)
	$(VENV)/bin/python tools/demo $(if $(IMAGE),--image '$(IMAGE)')

kubo:
	tools/kubo/build

test:
	@tools/kubo/build || command -v ipfs >/dev/null || [ -n "$$GLANCE_GEO_IPFS" ] || \
	  echo "make: no Kubo: the IPFS tests will be skipped"
	$(PYTHON) -m venv .venv-tox
	.venv-tox/bin/pip install -q 'tox>=4'
	.venv-tox/bin/tox

long:
	$(PYTHON) -m venv .venv-tox
	.venv-tox/bin/pip install -q 'tox>=4'
	.venv-tox/bin/tox -e long

bench: $(STAMP)
	$(VENV)/bin/pip install -q -r tools/bench-requirements.txt
	$(VENV)/bin/python -W ignore tools/bench metadata --out .cache/bench $(if $(QUICK),--quick)
	$(VENV)/bin/python -W ignore tools/bench store --out .cache/bench $(if $(QUICK),--quick)

evaluation: $(STAMP)
	$(VENV)/bin/pip install -q -r tools/bench-requirements.txt keystone
	$(VENV)/bin/python -W ignore tools/study wan --sites 3 --budget 20m

images: $(STAMP)
	$(VENV)/bin/python tools/make-images --dir .cache/images

config: $(STAMP)
	$(VENV)/bin/oslo-config-generator --config-file etc/config-generator.conf

.PHONY: api-ref
api-ref:
	GLANCE_GEO_TEST_WRITE_API_REF=1 $(PYTHON) -m pytest tests/functional/test_geo_api_reference.py

clean:
	rm -rf $(VENV) .venv-tox .venv-evaluation .tox .cache
