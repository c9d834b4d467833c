# SPDX-License-Identifier: Apache-2.0
# The load generators of the benchmarks and the origin that they load. `make -C benchmarks/load` puts them into
# build/benchmarks. Static, so that the origin also runs as the only file of an image.
OUT ?= ../../build/benchmarks
CFLAGS_ALL := -std=gnu11 -O2 -g -D_GNU_SOURCE -Wall -Wextra -Wconversion -Wshadow -Wvla -Werror $(CFLAGS)
PROGRAMS := $(OUT)/origin $(OUT)/open_loop $(OUT)/tunnels $(OUT)/udp_floor $(OUT)/tls_clients $(OUT)/app $(OUT)/link

all: $(PROGRAMS)

$(OUT)/%: %.c net.h Makefile
	@mkdir -p $(OUT)
	$(CC) $(CFLAGS_ALL) -static -o $@ $< -lm

# Dynamic: the distribution's OpenSSL, as the proxies have it.
$(OUT)/tls_clients: tls_clients.c net.h Makefile
	@mkdir -p $(OUT)
	$(CC) $(CFLAGS_ALL) -o $@ $< -lssl -lcrypto

# Dynamic: the C library resolves names only then.
$(OUT)/app: app.c net.h Makefile
	@mkdir -p $(OUT)
	$(CC) $(CFLAGS_ALL) -pthread -o $@ $<

# Not a part of `all`: only the benchmark of images needs it.
SHA256 := $(addprefix ../../csrc/blob/sha256,.c _lanes.c _pair.c)
$(OUT)/pull_floor: pull_floor.c net.h Makefile $(SHA256)
	@mkdir -p $(OUT)
	$(CC) $(CFLAGS_ALL) -I../../csrc -I../../csrc/include -pthread -o $@ $< $(SHA256) -lisal -lcrypto
pull_floor: $(OUT)/pull_floor

# Not a part of `all`: it needs the libraries that packaging/http3.sh compiles.
HTTP3 := ../../build/http3
$(OUT)/h3_clients: h3_clients.c h3_client.c h3_client.h net.h Makefile
	@mkdir -p $(OUT)
	$(CC) $(CFLAGS_ALL) -isystem $(HTTP3)/include -L$(HTTP3)/lib -o $@ $(filter %.c,$^) -lngtcp2_crypto_gnutls -lngtcp2 -lnghttp3 -lgnutls
h3_clients: $(OUT)/h3_clients

clean:
	rm -f $(PROGRAMS) $(OUT)/pull_floor $(OUT)/h3_clients

.PHONY: all pull_floor h3_clients clean
