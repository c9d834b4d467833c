# All C files of csrc, by library. Each library has its own folder. csrc/Makefile includes this file and setup.py parses
# it, so it may only contain lines of the form `NAME = words`, which a backslash continues. Paths are relative to csrc/.
# There is one file on each line, sorted, and a backslash also after the last one (the empty line ends the list): so two
# changes that add files rarely conflict.
#
# For each library L: L_SOURCES  goes into libzl_<l>.a, and into the Cython extensions that use the library
#                     L_TESTS    one test program each (base/test.c has main)
#                     L_FUZZ     one fuzz target each; its inputs are in NAME_fuzz.corpus beside it (corpus.py)
#                     L_BENCH    one benchmark program each (base/bench.c has main)
#                     L_NEEDS    libraries that it uses; each comes before those that it uses itself
#                     L_LIBS     system libraries, as linker flags

LIBRARIES = base http dns loop proxy blob netlink logs oci files

BASE_SOURCES = \
    base/assert.c \
    base/buf.c \
    base/err.c \

BASE_TESTS = \
    base/base_test.c \

BASE_FUZZ =
BASE_BENCH =
BASE_NEEDS =
BASE_LIBS =

HTTP_SOURCES = \
    http/cache_control.c \
    http/chunk.c \
    http/client_hello.c \
    http/connection_login.c \
    http/date.c \
    http/field.c \
    http/h2_head.c \
    http/headers.c \
    http/path.c \
    http/priority.c \
    http/proxy_protocol.c \
    http/request.c \
    http/response.c \
    http/token.c \
    http/trace.c \

HTTP_TESTS = \
    http/cache_control_test.c \
    http/chunk_test.c \
    http/client_hello_test.c \
    http/connection_login_test.c \
    http/h2_head_test.c \
    http/headers_test.c \
    http/path_test.c \
    http/priority_test.c \
    http/proxy_protocol_test.c \
    http/request_test.c \
    http/response_test.c \
    http/token_test.c \
    http/trace_test.c \

HTTP_FUZZ = \
    http/chunk_fuzz.c \
    http/client_hello_fuzz.c \
    http/headers_fuzz.c \
    http/priority_fuzz.c \
    http/proxy_protocol_fuzz.c \
    http/request_fuzz.c \
    http/response_fuzz.c \
    http/trace_fuzz.c \

HTTP_BENCH = \
    http/chunk_bench.c \
    http/client_hello_bench.c \
    http/headers_bench.c \
    http/proxy_protocol_bench.c \
    http/request_bench.c \
    http/response_bench.c \

HTTP_NEEDS = base
HTTP_LIBS =

DNS_SOURCES = \
    dns/answer.c \
    dns/cache.c \
    dns/names.c \
    dns/wire.c \

DNS_TESTS = \
    dns/answer_test.c \
    dns/cache_test.c \
    dns/wire_test.c \

DNS_FUZZ = \
    dns/names_fuzz.c \
    dns/query_fuzz.c \
    dns/resolver_fuzz.c \

DNS_BENCH =
DNS_NEEDS = base
DNS_LIBS =

LOOP_SOURCES = \
    loop/conn.c \
    loop/conn_tls.c \
    loop/datagram.c \
    loop/epoll.c \
    loop/fdpass.c \
    loop/pending.c \
    loop/queue.c \
    loop/send_batch.c \
    loop/slab.c \
    loop/socket.c \
    loop/timer.c \
    loop/tls.c \
    loop/tls_context.c \
    loop/tls_handshake.c \
    loop/tls_handshake_selftest.c \
    loop/tls_memory.c \
    loop/tls_record.c \
    loop/tls_selftest.c \
    loop/tls_ticket.c \

LOOP_TESTS = \
    loop/conn_test.c \
    loop/conn_tls_test.c \
    loop/datagram_test.c \
    loop/loop_test.c \
    loop/queue_test.c \
    loop/send_batch_test.c \
    loop/timer_test.c \
    loop/tls_session_test.c \
    loop/tls_test.c \

LOOP_FUZZ = \
    loop/tls_handshake_fuzz.c \
    loop/tls_record_fuzz.c \

LOOP_BENCH =
LOOP_NEEDS = base
LOOP_LIBS = -lssl -lcrypto -pthread

PROXY_SOURCES = \
    proxy/cache/brotli.c \
    proxy/cache/compressor.c \
    proxy/cache/eviction.c \
    proxy/cache/head.c \
    proxy/cache/key.c \
    proxy/cache/policy.c \
    proxy/cache/rule.c \
    proxy/cache/table.c \
    proxy/cache/transfer.c \
    proxy/client/client.c \
    proxy/client/congestion.c \
    proxy/client/driver.c \
    proxy/client/frontend_h1.c \
    proxy/client/frontend_h2.c \
    proxy/client/h2_budget.c \
    proxy/client/h2_priority.c \
    proxy/client/h2_receive.c \
    proxy/client/h2_session.c \
    proxy/client/h2_stream.c \
    proxy/client/handshake.c \
    proxy/client/https.c \
    proxy/client/own_fields.c \
    proxy/client/request.c \
    proxy/client/rules.c \
    proxy/client/stream_message.c \
    proxy/conn/h2_window.c \
    proxy/conn/h2_wire.c \
    proxy/conn/origin.c \
    proxy/conn/splice.c \
    proxy/conn/spool.c \
    proxy/conn/spool_store.c \
    proxy/dns/dns.c \
    proxy/dns/dns_pending.c \
    proxy/dns/dns_probe.c \
    proxy/dns/dns_tcp.c \
    proxy/exchange/auth.c \
    proxy/exchange/backend_conn.c \
    proxy/exchange/backend_h2.c \
    proxy/exchange/backend_h2_receive.c \
    proxy/exchange/background.c \
    proxy/exchange/body.c \
    proxy/exchange/cache_lookup.c \
    proxy/exchange/cache_send.c \
    proxy/exchange/cache_state.c \
    proxy/exchange/cache_store.c \
    proxy/exchange/cache_turn.c \
    proxy/exchange/event_streams.c \
    proxy/exchange/exchange.c \
    proxy/exchange/failure.c \
    proxy/exchange/forward.c \
    proxy/exchange/gzip.c \
    proxy/exchange/pool.c \
    proxy/exchange/read_ahead.c \
    proxy/exchange/release_queue.c \
    proxy/exchange/reply.c \
    proxy/exchange/request_body.c \
    proxy/exchange/response.c \
    proxy/exchange/resume.c \
    proxy/exchange/reuse.c \
    proxy/exchange/rush_queue.c \
    proxy/exchange/spooling.c \
    proxy/exchange/thread_exchanges.c \
    proxy/exchange/timeouts.c \
    proxy/exchange/tunnel.c \
    proxy/exchange/upload.c \
    proxy/exchange/wait_queue.c \
    proxy/formats/counters.c \
    proxy/formats/formats.c \
    proxy/formats/link.c \
    proxy/formats/recorder.c \
    proxy/formats/ring.c \
    proxy/formats/shared_memory.c \
    proxy/formats/snapshot.c \
    proxy/formats/sockets.c \
    proxy/formats/telemetry.c \
    proxy/layer4/source.c \
    proxy/layer4/tcp.c \
    proxy/layer4/tcp_wait_queue.c \
    proxy/layer4/udp.c \
    proxy/layer4/udp_table.c \
    proxy/records/access_log.c \
    proxy/records/attributes.c \
    proxy/records/events.c \
    proxy/records/log_format.c \
    proxy/records/session.c \
    proxy/routing/affinity.c \
    proxy/routing/alt_svc.c \
    proxy/routing/balance.c \
    proxy/routing/balance_tables.c \
    proxy/routing/certificates.c \
    proxy/routing/ejection.c \
    proxy/routing/http_rules.c \
    proxy/routing/maglev.c \
    proxy/routing/missing_certificates.c \
    proxy/routing/monitor.c \
    proxy/routing/near.c \
    proxy/routing/quota.c \
    proxy/routing/rate_limiter.c \
    proxy/routing/release.c \
    proxy/routing/retry_budget.c \
    proxy/routing/route.c \
    proxy/routing/routing.c \
    proxy/routing/rush.c \
    proxy/routing/rush_order.c \
    proxy/routing/sign_in.c \
    proxy/routing/trusted_proxy.c \
    proxy/routing/versions.c \
    proxy/supervisor/access_log_file.c \
    proxy/supervisor/adopt.c \
    proxy/supervisor/bind_listeners.c \
    proxy/supervisor/buffer_files.c \
    proxy/supervisor/control.c \
    proxy/supervisor/control_reply.c \
    proxy/supervisor/log.c \
    proxy/supervisor/quarantine.c \
    proxy/supervisor/snapshot_queue.c \
    proxy/supervisor/stored_snapshot.c \
    proxy/supervisor/supervisor.c \
    proxy/supervisor/supervisor_core.c \
    proxy/supervisor/upgrade.c \
    proxy/supervisor/worker_process.c \
    proxy/supervisor/workers.c \
    proxy/thread/listener.c \
    proxy/thread/memory_limit.c \
    proxy/thread/thread.c \
    proxy/worker/data_thread.c \
    proxy/worker/listeners.c \
    proxy/worker/load_shedding.c \
    proxy/worker/preread.c \
    proxy/worker/privileges.c \
    proxy/worker/seccomp.c \
    proxy/worker/worker.c \

PROXY_TESTS = \
    proxy/cache/brotli_test.c \
    proxy/cache/policy_test.c \
    proxy/cache/table_test.c \
    proxy/client/h2_budget_test.c \
    proxy/client/h2_session_test.c \
    proxy/conn/h2_wire_test.c \
    proxy/conn/spool_test.c \
    proxy/dns/dns_test.c \
    proxy/exchange/backend_h2_test.c \
    proxy/exchange/body_test.c \
    proxy/exchange/exchange_test.c \
    proxy/exchange/gzip_test.c \
    proxy/exchange/phase_test.c \
    proxy/exchange/pool_test.c \
    proxy/formats/counters_test.c \
    proxy/formats/recorder_test.c \
    proxy/formats/ring_test.c \
    proxy/formats/snapshot_test.c \
    proxy/formats/sockets_test.c \
    proxy/layer4/source_test.c \
    proxy/layer4/udp_table_test.c \
    proxy/routing/affinity_test.c \
    proxy/routing/balance_tables_test.c \
    proxy/routing/balance_test.c \
    proxy/routing/ejection_test.c \
    proxy/routing/http_rules_test.c \
    proxy/routing/missing_certificates_test.c \
    proxy/routing/monitor_test.c \
    proxy/routing/near_search_test.c \
    proxy/routing/pace_test.c \
    proxy/routing/rate_limiter_test.c \
    proxy/routing/release_test.c \
    proxy/routing/retry_budget_test.c \
    proxy/routing/route_test.c \
    proxy/routing/rush_search_test.c \
    proxy/routing/rush_test.c \
    proxy/routing/sign_in_test.c \
    proxy/routing/trusted_proxy_test.c \
    proxy/routing/versions_test.c \
    proxy/supervisor/supervisor_core_test.c \
    proxy/thread/memory_limit_test.c \
    proxy/worker/seccomp_test.c \
    proxy/worker/worker_test.c \

PROXY_FUZZ = \
    proxy/cache/policy_fuzz.c \
    proxy/cache/transfer_fuzz.c \
    proxy/client/h1_fuzz.c \
    proxy/client/h2_fuzz.c \
    proxy/exchange/backend_h2_fuzz.c \
    proxy/routing/http_rules_fuzz.c \
    proxy/routing/sign_in_fuzz.c \
    proxy/routing/snapshot_fuzz.c \

PROXY_BENCH = \
    proxy/routing/http_rules_bench.c \

# The Makefile adds these lists to those of the proxy if it finds ngtcp2 and nghttp3, and otherwise WITHOUT_HTTP3_SOURCES.
HTTP3_SOURCES = \
    proxy/quic/connection.c \
    proxy/quic/deadlines.c \
    proxy/quic/frontend_h3.c \
    proxy/quic/h3_session.c \
    proxy/quic/h3_stream.c \
    proxy/quic/handshake.c \
    proxy/quic/ids.c \
    proxy/quic/intake.c \
    proxy/quic/keys.c \
    proxy/quic/keys_selftest.c \
    proxy/quic/output.c \
    proxy/quic/quic.c \
    proxy/quic/stateless.c \

HTTP3_TESTS = \
    proxy/quic/deadlines_test.c \
    proxy/quic/keys_test.c \

HTTP3_FUZZ = \
    proxy/quic/quic_fuzz.c \

HTTP3_LIBS = -lngtcp2 -lnghttp3
WITHOUT_HTTP3_SOURCES = proxy/quic/absent.c

PROXY_NEEDS = loop http dns base
PROXY_LIBS = -lnghttp2 -lisal -lbrotlienc -lbrotlicommon -lm -lssl -lcrypto -pthread
# zlayer-dataplane consists of this file and the proxy library.
PROXY_MAIN = proxy/main.c

BLOB_SOURCES = \
    blob/chunks.c \
    blob/delta.c \
    blob/hasher.c \
    blob/inflate.c \
    blob/names.c \
    blob/sha256.c \
    blob/sha256_lanes.c \
    blob/sha256_pair.c \
    blob/tar.c \
    blob/tree.c \
    blob/unpack.c \

BLOB_TESTS = \
    blob/sha256_test.c \
    blob/tar_test.c \
    blob/unpack_test.c \

BLOB_FUZZ = \
    blob/delta_fuzz.c \
    blob/tar_fuzz.c \
    blob/unpack_fuzz.c \

BLOB_BENCH =
BLOB_NEEDS = base
BLOB_LIBS = -lcrypto -lisal -lzstd -pthread

NETLINK_SOURCES = \
    netlink/message.c \
    netlink/namespace.c \
    netlink/netlink.c \
    netlink/wireguard.c \

NETLINK_TESTS = \
    netlink/message_test.c \
    netlink/netlink_test.c \
    netlink/wireguard_test.c \

NETLINK_FUZZ = \
    netlink/message_fuzz.c \
    netlink/wireguard_fuzz.c \

NETLINK_BENCH =
NETLINK_NEEDS = base
NETLINK_LIBS = -pthread

LOGS_SOURCES = \
    logs/file.c \
    logs/journal.c \
    logs/record.c \

LOGS_TESTS = \
    logs/file_test.c \

LOGS_FUZZ =
LOGS_BENCH =
LOGS_NEEDS = base
LOGS_LIBS =
# zlayer-logger consists of this file and the logs library.
LOGS_MAIN = logs/main.c

OCI_SOURCES = \
    oci/wrap.c \

OCI_TESTS = \
    oci/wrap_test.c \

OCI_FUZZ =
OCI_BENCH =
OCI_NEEDS = base
OCI_LIBS =
# zlayer-oci consists of this file and the oci library.
OCI_MAIN = oci/main.c
# zlayer-reaper is static and uses no library, because it runs inside containers.
OCI_REAPER = oci/reaper.c
# zlayer-answerer, the replica of `zlayer drill`, is static for the same reason.
OCI_ANSWERER = oci/answerer.c
# zlayer-holder, static: process 1 of an interactive run.
OCI_HOLDER = oci/holder.c oci/relay.c

FILES_SOURCES = \
    files/etag.c \
    files/fields.c \
    files/guards.c \
    files/media_type.c \
    files/rules.c \
    files/site.c \

FILES_TESTS = \
    files/fields_test.c \

FILES_FUZZ = \
    files/fields_fuzz.c \
    files/rules_fuzz.c \

FILES_BENCH =
FILES_NEEDS = http base
FILES_LIBS = -pthread
# zlayer-files, the replica of a static site, consists of this file and the files library. It is static.
FILES_MAIN = files/main.c

# Test programs that start threads, for `make check-tsan`.
THREADED_TESTS = \
    blob/unpack_test.c \
    netlink/netlink_test.c \
    proxy/cache/table_test.c \
    proxy/conn/spool_test.c \
    proxy/formats/recorder_test.c \
    proxy/formats/ring_test.c \
    proxy/routing/rate_limiter_test.c \
    proxy/worker/worker_test.c \

