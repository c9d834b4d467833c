# SPDX-License-Identifier: Apache-2.0
# Builds csrc: a static library for each of its folders, the executables, tests, fuzz targets and benchmarks. The files
# are listed in sources.mk.
#
#   make                    libraries, build/release/zlayer-dataplane, zlayer-logger, zlayer-oci, zlayer-reaper, zlayer-holder,
#                           zlayer-answerer, zlayer-files
#   make tests              build every test program
#   make test               build and run every test program, and run every fuzz target with its corpus
#   make check-asan         the same under AddressSanitizer and UndefinedBehaviorSanitizer
#   make check-warnings     build the libraries and programs with warnings as errors, without and with HTTP/3
#   make check-tsan         the threaded test programs under ThreadSanitizer
#   make fuzz [FUZZ_SECONDS=N]   run libFuzzer on two targets at a time; without clang, the driver base/fuzz_main.c
#                                with [FUZZ_RUNS=N] runs for each target
#   make bench              print one line of JSON for each benchmark
#   make test LIBRARY=blob  only for this library (also for check-asan, fuzz, bench)
#   SAN=address,undefined, SAN=thread and FUZZ=1 select a variant. Each has its own folder in build/.
#   HTTP3=no leaves HTTP/3 out, as on a machine without its libraries.

include sources.mk
MAKEFLAGS += --output-sync=target

CLANG := $(shell command -v clang 2>/dev/null)
SAN ?=
FUZZ ?=
EMPTY :=
SPACE := $(EMPTY) $(EMPTY)
COMMA := ,
VARIANT := $(if $(FUZZ),fuzz,$(if $(SAN),$(subst $(COMMA),-,$(SAN)),release))
BUILD := build/$(VARIANT)
ifneq ($(and $(FUZZ),$(CLANG)),)
CC := clang
LIBFUZZER := -fsanitize=fuzzer
endif

# HTTP/3 needs ngtcp2 and nghttp3 in the versions of quic/probe.c: those that packaging/http3.sh has compiled, or the system's.
UNPACKED := $(abspath $(wildcard ../build/http3))
can_link_http3 = $(shell $(CC) $(CPPFLAGS) $(CFLAGS) $(LDFLAGS) $(1) -o /dev/null proxy/quic/probe.c $(HTTP3_LIBS) 2>/dev/null && echo yes)
UNPACKED_FLAGS := $(if $(UNPACKED),-isystem $(UNPACKED)/include -L$(UNPACKED)/lib)
HTTP3_FLAGS := $(if $(and $(UNPACKED),$(call can_link_http3,$(UNPACKED_FLAGS))),$(UNPACKED_FLAGS))
ifndef HTTP3
HTTP3 := $(if $(HTTP3_FLAGS),yes,$(or $(call can_link_http3,),no))
endif
ifeq ($(HTTP3),yes)
PROXY_SOURCES += $(HTTP3_SOURCES)
PROXY_TESTS += $(HTTP3_TESTS)
PROXY_FUZZ += $(HTTP3_FUZZ)
PROXY_LIBS += $(filter -L%,$(HTTP3_FLAGS)) $(HTTP3_LIBS)
HTTP3_CPPFLAGS := -DZL_HAS_HTTP3=1 $(filter-out -L%,$(HTTP3_FLAGS))
else
PROXY_SOURCES += $(WITHOUT_HTTP3_SOURCES)
HTTP3_CPPFLAGS := -DZL_HAS_HTTP3=0
endif
# Its name changes when the libraries appear or vanish, so that the files which depend on them are compiled again.
HTTP3_STAMP := $(BUILD)/http3-$(HTTP3)$(if $(HTTP3_FLAGS),-unpacked).stamp

# Sanitizer builds have debug information, so that they report line numbers. Tests and fuzz targets are compiled without
# optimisation: with -O2 they took longer than all shipped code.
HARNESS = $(if $(FUZZ),,$(filter %_test.c %_fuzz.c,$<))
OPTIMISATION = $(if $(HARNESS),-O0 -g1,$(if $(SAN),-O1 -g1,-O2 -g $(if $(FUZZ),,-D_FORTIFY_SOURCE=2)))
CPPFLAGS_ALL := -Iinclude -I. -D_GNU_SOURCE $(if $(SAN)$(FUZZ),-DZL_SANITIZED=1) $(HTTP3_CPPFLAGS) $(CPPFLAGS)
# A newer compiler's warning must not stop users. Warnings are errors in sanitizer builds and in `check-warnings`.
CFLAGS_ALL = -std=gnu11 $(OPTIMISATION) -Wall -Wextra -Wconversion -Wshadow -Wswitch-enum -Wvla $(if $(SAN),-Werror) \
    -fno-omit-frame-pointer -fstack-protector-strong -fPIE -fvisibility=hidden \
    $(if $(FUZZ),-fsanitize=address$(COMMA)undefined -fno-sanitize-recover=all $(if $(LIBFUZZER),-fsanitize=fuzzer-no-link)) \
    $(if $(SAN),-fsanitize=$(SAN) -fno-sanitize-recover=all) $(CFLAGS)
LDFLAGS_ALL := -pie -Wl,-z,relro,-z,now $(if $(FUZZ),-fsanitize=address$(COMMA)undefined) $(if $(SAN),-fsanitize=$(SAN)) $(LDFLAGS)
# Redirects the allocations of our object files to the test runner, so that a test can make the nth one fail.
WRAP := -Wl,--wrap=malloc,--wrap=calloc,--wrap=realloc

FUZZ_RUNS ?= 200000
FUZZ_SEED ?=
FUZZ_SECONDS ?= 600
REPLAY_RUNS ?= 2000
# The seed of tests and of the mutations in a replay; base/test.c has the same default.
ZL_SEED ?= 1
TEST_ARGS ?=
LIBRARY ?= $(LIBRARIES)

upper = $(shell printf %s '$(1)' | tr a-z A-Z)
$(foreach name,$(LIBRARIES),$(eval UPPER_$(name) := $(call upper,$(name))))
setting = $($(UPPER_$(1))_$(2))
archive = $(BUILD)/libzl_$(1).a
programs = $(patsubst %.c,$(BUILD)/%,$(foreach name,$(LIBRARY),$(call setting,$(name),$(1))))

TESTS = $(call programs,TESTS)
FUZZERS = $(call programs,FUZZ)
BENCHES = $(call programs,BENCH)
THREADED = $(patsubst %.c,$(BUILD)/%,$(THREADED_TESTS))
DATAPLANE = $(BUILD)/zlayer-dataplane
LOGGER = $(BUILD)/zlayer-logger
OCI_WRAP = $(BUILD)/zlayer-oci
STATIC = $(if $(SAN)$(FUZZ),,$(BUILD)/zlayer-reaper $(BUILD)/zlayer-answerer $(BUILD)/zlayer-holder)

.PHONY: all tests test check check-asan check-tsan run-tests run-threaded fuzz run-fuzz bench analyze clean compile_commands.json
.DELETE_ON_ERROR:
.SECONDARY:

all: $(foreach name,$(LIBRARIES),$(if $(call setting,$(name),SOURCES),$(call archive,$(name)))) $(DATAPLANE) $(LOGGER) $(OCI_WRAP) $(STATIC) $(BUILD)/zlayer-files

$(BUILD)/%.o: %.c Makefile sources.mk
	@mkdir -p $(@D)
	$(CC) $(CPPFLAGS_ALL) $(CFLAGS_ALL) -MMD -MP -c $< -o $@

$(patsubst %.c,$(BUILD)/%.o,$(HTTP3_SOURCES) $(HTTP3_TESTS) $(HTTP3_FUZZ) $(WITHOUT_HTTP3_SOURCES) proxy/supervisor/control_reply.c): $(HTTP3_STAMP)
.PHONY: $(if $(wildcard $(HTTP3_STAMP)),,$(HTTP3_STAMP))
$(HTTP3_STAMP): $(wildcard $(UNPACKED)/versions)
	@mkdir -p $(@D) && rm -f $(@D)/http3-*.stamp && touch $@

# library_rules(name): how to build the library, and link its tests, fuzz targets and benchmarks. A name without sources
# has no library file.
archives = $(foreach name,$(1) $(call setting,$(1),NEEDS),$(if $(call setting,$(name),SOURCES),$(call archive,$(name))))
system_flags = $(foreach name,$(1) $(call setting,$(1),NEEDS),$(call setting,$(name),LIBS))
define library_rules
$(call archive,$(1)): $$(patsubst %.c,$(BUILD)/%.o,$(call setting,$(1),SOURCES))
	rm -f $$@ && $(AR) rcs $$@ $$^
$(patsubst %.c,$(BUILD)/%,$(call setting,$(1),TESTS)): %: %.o $(BUILD)/base/test.o $(call archives,$(1))
	$$(CC) $$(LDFLAGS_ALL) $$(WRAP) -o $$@ $$^ $(call system_flags,$(1)) -pthread
$(patsubst %.c,$(BUILD)/%,$(call setting,$(1),FUZZ)): %: %.o $(if $(LIBFUZZER),,$(BUILD)/base/fuzz_main.o) $(call archives,$(1))
	$$(CC) $$(LDFLAGS_ALL) $(LIBFUZZER) -o $$@ $$^ $(call system_flags,$(1))
$(patsubst %.c,$(BUILD)/%,$(call setting,$(1),BENCH)): %: %.o $(BUILD)/base/bench.o $(call archives,$(1))
	$$(CC) $$(LDFLAGS_ALL) -o $$@ $$^ $(call system_flags,$(1))
endef
$(foreach name,$(LIBRARIES),$(eval $(call library_rules,$(name))))

$(BUILD)/zlayer-dataplane: $(patsubst %.c,$(BUILD)/%.o,$(PROXY_MAIN)) $(call archives,proxy)
	$(CC) $(LDFLAGS_ALL) -o $@ $^ $(call system_flags,proxy)

$(BUILD)/zlayer-logger: $(patsubst %.c,$(BUILD)/%.o,$(LOGS_MAIN)) $(call archives,logs)
	$(CC) $(LDFLAGS_ALL) -o $@ $^ $(call system_flags,logs)

$(BUILD)/zlayer-oci: $(patsubst %.c,$(BUILD)/%.o,$(OCI_MAIN)) $(call archives,oci)
	$(CC) $(LDFLAGS_ALL) -o $@ $^ $(call system_flags,oci)

$(BUILD)/zlayer-reaper: $(patsubst %.c,$(BUILD)/%.o,$(OCI_REAPER))
	$(CC) -static -s $(LDFLAGS) -o $@ $^

$(BUILD)/zlayer-holder: $(patsubst %.c,$(BUILD)/%.o,$(OCI_HOLDER))
	$(CC) -static -s $(LDFLAGS) -o $@ $^

$(BUILD)/zlayer-answerer: $(patsubst %.c,$(BUILD)/%.o,$(OCI_ANSWERER))
	$(CC) -static -s $(LDFLAGS) -o $@ $^

# Sanitizers do not work in static programs.
$(BUILD)/zlayer-files: $(patsubst %.c,$(BUILD)/%.o,$(FILES_MAIN)) $(call archives,files)
	$(CC) $(if $(SAN)$(FUZZ),$(LDFLAGS_ALL),-static -s $(LDFLAGS)) -o $@ $^ $(call system_flags,files)

tests: $(TESTS)
test: run-tests
check: test

# Each program runs as soon as it is built, with -j in parallel. With -k all programs run, even if one fails.
run-tests: $(TESTS:=.passed) $(FUZZERS:=.replayed)
run-threaded: $(THREADED:=.passed)

# gcc 12's ThreadSanitizer does not start if the kernel randomises more than 28 bits of addresses.
NO_ASLR = $(if $(filter thread,$(SAN)),$(shell setarch -R true 2>/dev/null && echo setarch -R))
%.passed: %
	@$(NO_ASLR) $< $(TEST_ARGS)
%.replayed: % %.inputs
	@$< -runs=$(REPLAY_RUNS) -seed=$(ZL_SEED) -artifact_prefix=$<. $<.inputs
$(BUILD)/%.inputs: %.corpus corpus.py
	@python3 corpus.py unpack $< $@

# Some warnings need -O2, and some programs have no sanitizer build.
.PHONY: check-warnings
check-warnings:
	$(MAKE) VARIANT=strict CFLAGS='-Werror -g0' HTTP3=no all
	$(MAKE) VARIANT=strict CFLAGS='-Werror -g0' all

check-asan:
	$(MAKE) SAN=address,undefined run-tests

check-tsan:
	$(MAKE) SAN=thread run-threaded

fuzz:
	$(MAKE) FUZZ=1 run-fuzz

run-fuzz: $(FUZZERS) $(FUZZERS:=.inputs)
	@if [ -n "$(LIBFUZZER)" ]; then ./run_fuzz.sh $(FUZZ_SECONDS) $(BUILD) $(FUZZERS); exit $$?; fi; \
	set -e; for f in $(FUZZERS); do mkdir -p $$f.found; \
	    $$f -runs=$(FUZZ_RUNS) -artifact_prefix=$$f.found/ $(if $(FUZZ_SEED),-seed=$(FUZZ_SEED)) $$f.inputs; done

bench: $(BENCHES)
	@set -e; for b in $(BENCHES); do $$b $(BENCH_ARGS); done

# Runs gcc's static analysis on one file at a time. Slower than the build, so it is not a part of `make test`.
analyze:
	@set -e; for c in $(foreach name,$(LIBRARY),$(call setting,$(name),SOURCES)) $(PROXY_MAIN) $(LOGS_MAIN) $(OCI_MAIN) $(FILES_MAIN); do echo "analyze $$c"; \
	    $(CC) $(CPPFLAGS_ALL) $(CFLAGS_ALL) -fanalyzer -c $$c -o /dev/null; done

ALL_C_FILES := $(foreach name,$(LIBRARIES),$(foreach kind,SOURCES TESTS FUZZ BENCH,$(call setting,$(name),$(kind)))) \
    base/test.c base/bench.c base/fuzz_main.c $(PROXY_MAIN) $(LOGS_MAIN) $(OCI_MAIN) $(OCI_REAPER) $(OCI_ANSWERER) $(FILES_MAIN)
compile_commands.json:
	@{ echo '['; first=1; for c in $(ALL_C_FILES); do [ $$first = 1 ] || echo ','; first=0; \
	    printf '{"directory": "%s", "file": "%s", "command": "%s"}' "$(CURDIR)" "$$c" \
	    '$(strip $(CC) $(CPPFLAGS_ALL) $(CFLAGS_ALL)) -c '"$$c"; done; echo ']'; } > $@

clean:
	rm -rf build compile_commands.json

-include $(shell find $(BUILD) -name '*.d' 2>/dev/null)
