/* SPDX-License-Identifier: Apache-2.0 */
/* Binding is repeated for each snapshot, so an address that was in use is tried again. */
#include "proxy/supervisor/bind_listeners.h"

#include <errno.h>
#include <string.h>
#include <sys/random.h>

#include "proxy/formats/counters.h"
#include "proxy/formats/link.h"
#include "proxy/supervisor/log.h"
#include "proxy/supervisor/state.h"

static void send_to_serving_worker(struct zl_supervisor *supervisor, const struct zl_address *address) {
    struct zl_worker_process *serving = zl_supervisor_serving_worker(supervisor);
    if (serving != NULL && zl_sockets_send_group(&supervisor->sockets, zl_sockets_find(&supervisor->sockets, address),
                                                 serving->link_fd) == -1)
        zl_worker_process_kill(supervisor, serving);
}

static void record_failure(struct zl_supervisor *supervisor, struct zl_bind_failures *bind_failures, uint32_t listener,
                           const struct zl_address *address, int error) {
    char text[ZL_ADDRESS_TEXT_BYTES];
    zl_address_text(address, text);
    zl_supervisor_log(supervisor, "listen-failed address=%s port=%u errno=%d", text, address->port, error);
    if (bind_failures->count < ZL_CONTROL_MAX_FAILED)
        bind_failures->first[bind_failures->count] = (struct zl_control_failed){.listener = listener, .error = error};
    bind_failures->count++;
}

/* Return 0 or an errno. */
static int create_quic_key(struct zl_counters_header *counters) {
    static const uint8_t NONE[sizeof counters->quic_key];
    if (memcmp(counters->quic_key, NONE, sizeof NONE) != 0)
        return 0;
    return getrandom(counters->quic_key, sizeof NONE, 0) == -1 ? errno : 0; /* so few bytes arrive whole */
}

/* Return 0 or an errno. */
static int bind_listener(struct zl_supervisor *supervisor, const struct zl_snapshot_listener *listener,
                         const struct zl_address *address) {
    if (listener->kind != ZL_LISTENER_QUIC)
        return zl_sockets_bind(&supervisor->sockets, address,
                               (listener->flags & ZL_LISTENER_FREEBIND) != 0 ? ZL_LINK_FREEBIND : 0);
    int error = create_quic_key(supervisor->counters);
    return error != 0 ? error : zl_sockets_bind(&supervisor->sockets, address, ZL_LINK_QUIC);
}

static enum zl_congestion congestion_of(const struct zl_snapshot_listener *listener) {
    if ((listener->flags & ZL_LISTENER_NO_BBR) != 0)
        return ZL_CONGESTION_MACHINE;
    return listener->kind == ZL_LISTENER_HTTP ? ZL_CONGESTION_BBR_LATER : ZL_CONGESTION_BBR;
}

/* Also for sockets that were adopted: an earlier release has bound them, or the setting has changed. */
static void choose_congestion(struct zl_sockets *sockets, const struct zl_snapshot *snapshot) {
    for (uint32_t i = 0; i < zl_snapshot_count(snapshot, ZL_SECTION_LISTENERS); i++) {
        struct zl_address address = zl_snapshot_listener_address(&snapshot->listeners[i]);
        bool is_public = (snapshot->listeners[i].flags & ZL_LISTENER_FREEBIND) == 0;
        uint32_t index = is_public ? zl_sockets_find(sockets, &address) : ZL_SOCKETS_NONE;
        if (index != ZL_SOCKETS_NONE)
            zl_sockets_choose_congestion(sockets, index, congestion_of(&snapshot->listeners[i]));
    }
}

void zl_bind_listeners(struct zl_supervisor *supervisor, struct zl_bind_failures *bind_failures) {
    struct zl_snapshot snapshot;
    *bind_failures = (struct zl_bind_failures){0};
    if (supervisor->snapshot.fd == -1)
        return;
    zl_snapshot_view(&snapshot, supervisor->snapshot.block);
    zl_counters_assign(supervisor->counters, &snapshot); /* must precede the first request counted in these slots */
    for (uint32_t i = 0; i < zl_snapshot_count(&snapshot, ZL_SECTION_LISTENERS); i++) {
        struct zl_address address = zl_snapshot_listener_address(&snapshot.listeners[i]);
        if (zl_sockets_find_listener(&supervisor->sockets, &snapshot.listeners[i]) != ZL_SOCKETS_NONE)
            continue;
        int error = bind_listener(supervisor, &snapshot.listeners[i], &address);
        if (error == 0)
            send_to_serving_worker(supervisor, &address);
        else
            record_failure(supervisor, bind_failures, i, &address, error);
    }
    choose_congestion(&supervisor->sockets, &snapshot);
    zl_steer_listeners(supervisor);
}

void zl_steer_listeners(struct zl_supervisor *supervisor) {
    const struct zl_worker_process *serving = zl_supervisor_serving_worker(supervisor);
    if (serving == NULL)
        return; /* packets wait in the sockets, as connections do in the queues of TCP */
    struct zl_steering steering = {.serving_lane = supervisor->state.serving,
                                   .threads = (uint8_t)serving->limits.threads};
    for (uint32_t lane = 0; lane < ZL_COUNTERS_LANES; lane++)
        if (supervisor->workers[lane].pid != 0)
            steering.live_lanes |= (uint8_t)(1u << lane);
    int error = zl_sockets_steer(&supervisor->sockets, steering);
    if (error != 0)
        zl_supervisor_log(supervisor, "steering-failed errno=%d", error);
}
