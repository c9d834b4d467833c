/* SPDX-License-Identifier: Apache-2.0 */
/* Spools with the store's own thread and a real file. */
#include <sys/stat.h>

#include "base/random.h"
#include "base/test.h"
#include "proxy/worker/fuzz_plane.h"

enum { MIB = 1 << 20 };

struct rig {
    struct zl_thread *t;
    struct zl_spool_store *store, *former;
    int fd;
};

/* A spool, and how many bytes of the pattern went in and out. */
struct flow {
    struct zl_spool *spool;
    uint64_t in, out;
};

static void ignore_wake(struct zl_thread *t, void *owner) { (void)t, (void)owner; }

static uint8_t byte_at(const struct flow *f, uint64_t at) {
    return (uint8_t)((at * 2654435761u >> 13) + f->spool->client);
}

static struct rig start_rig(uint64_t memory_bytes, uint64_t disk_bytes, uint64_t reserve_bytes) {
    struct fuzz_plane *p = fuzz_plane_of(ZL_UPSTREAM_H1);
    struct rig rig = {&p->thread, zl_spool_store_new(memory_bytes, p->shared.counters, 0), p->shared.spool_store,
                      open("/var/tmp", O_RDWR | O_TMPFILE | O_CLOEXEC, 0600)};
    p->shared.spool_store = rig.store;
    ZL_EQ(zl_spool_store_start(rig.store), ZL_OK);
    if (disk_bytes > 0)
        zl_spool_store_set_file(rig.store, dup(rig.fd), disk_bytes, reserve_bytes);
    return rig;
}

static void settle(struct rig *rig) {
    while (rig->t->spools->jobs > 0 || zl_spools_are_ready(rig->t->spools))
        zl_thread_turn(rig->t, rig->t->loop.now_ns + 1000000000);
}

static uint64_t file_bytes(const struct rig *rig) {
    struct stat status;
    ZL_EQ(fstat(rig->fd, &status), 0);
    return (uint64_t)status.st_blocks * 512;
}

static void end_rig(struct rig *rig) {
    settle(rig);
    ZL_EQ(rig->t->spools->slab.in_use, 0);
    ZL_EQ(atomic_load(&rig->store->memory_bytes), 0);
    ZL_EQ(atomic_load(&rig->t->counters->buffer_disk_bytes), 0);
    ZL_EQ(file_bytes(rig), 0);
    rig->t->shared->spool_store = rig->former;
    zl_spool_store_free(rig->store);
    close(rig->fd);
}

static struct flow start_flow(struct rig *rig, uint64_t client) {
    return (struct flow){.spool = zl_spool_new(rig->t, client, ignore_wake, rig)};
}

static bool put(struct rig *rig, struct flow *f, size_t count) {
    if (!zl_spool_has_room(rig->t, f->spool))
        return false;
    for (size_t i = 0; i < count; i++)
        rig->t->receive[i] = byte_at(f, f->in++);
    zl_spool_append(rig->t, f->spool, rig->t->receive, count);
    return true;
}

static void take(struct rig *rig, struct flow *f, size_t max_bytes) {
    ssize_t got = zl_spool_take(rig->t, f->spool, rig->t->receive, max_bytes);
    ZL_REQUIRE(got >= 0);
    for (ssize_t i = 0; i < got; i++)
        ZL_REQUIRE(rig->t->receive[i] == byte_at(f, f->out++));
    ZL_EQ(f->spool->len, f->in - f->out);
}

static void fill(struct rig *rig, struct flow *f) {
    while (put(rig, f, 50000))
        settle(rig);
}

static void end_flow(struct rig *rig, struct flow *f) {
    for (; f->out < f->in; settle(rig))
        take(rig, f, ZL_RECEIVE_BYTES);
    zl_spool_free(rig->t, f->spool);
}

ZL_TEST(bytes_keep_their_order_through_memory_a_full_disk_and_spools_that_end_early) {
    struct rig rig = start_rig(1 * MIB, 3 * MIB, 0);
    struct flow flows[20];
    uint64_t random = 1, unwritten = atomic_load(&rig.t->counters->buffer_unwritten), most = 0;
    for (uint64_t i = 0; i < 20; i++)
        flows[i] = start_flow(&rig, i);
    for (int step = 0; step < 3000; step++) {
        uint64_t number = zl_random_next(&random), index = number % 20, kind = (number >> 8) % 100;
        size_t count = 1 + (size_t)(number >> 16) % (kind % 8 == 0 ? 200000 : 9000);
        if (kind < 50) {
            put(&rig, &flows[index], count);
        } else if (kind < 90) {
            take(&rig, &flows[index], count);
        } else if (kind < 99) {
            settle(&rig);
        } else {
            zl_spool_free(rig.t, flows[index].spool);
            flows[index] = start_flow(&rig, index);
        }
        most = file_bytes(&rig) > most ? file_bytes(&rig) : most;
    }
    ZL_REQUIRE(most > 0 && most <= 3 * MIB && atomic_load(&rig.t->counters->buffer_unwritten) > unwritten);
    for (int i = 0; i < 20; i++)
        end_flow(&rig, &flows[i]);
    end_rig(&rig);
}

ZL_TEST(one_client_gets_a_quarter_of_the_space_with_any_number_of_spools) {
    struct rig rig = start_rig(MIB / 2, 15 * MIB / 2, 0);
    struct flow first = start_flow(&rig, 1), second = start_flow(&rig, 1), other = start_flow(&rig, 2);
    fill(&rig, &first);
    fill(&rig, &second);
    fill(&rig, &other);
    ZL_REQUIRE(first.in >= 2 * MIB && first.in < 2 * MIB + 50000 && second.in == 0 && other.in == first.in);
    end_flow(&rig, &first);
    end_flow(&rig, &second);
    end_flow(&rig, &other);
    end_rig(&rig);
}

ZL_TEST(nothing_is_written_into_the_reserve_of_the_disk) {
    struct rig rig = start_rig(1 * MIB, 64 * MIB, UINT64_C(1) << 60);
    struct flow f = start_flow(&rig, 1);
    fill(&rig, &f);
    ZL_REQUIRE(f.in > MIB && f.in < MIB + 100001 && file_bytes(&rig) == 0);
    end_flow(&rig, &f);
    end_rig(&rig);
}

ZL_TEST(without_a_file_or_under_memory_pressure_there_is_just_no_room) {
    struct rig rig = start_rig(1 * MIB, 0, 0);
    struct flow f = start_flow(&rig, 1);
    rig.t->pressure = ZL_PRESSURE_SHRINK;
    ZL_REQUIRE(!put(&rig, &f, 1) && !zl_spool_is_waiting(f.spool));
    rig.t->pressure = ZL_PRESSURE_NONE;
    fill(&rig, &f);
    ZL_REQUIRE(f.in == 300000 && !zl_spool_is_waiting(f.spool));
    end_flow(&rig, &f);
    end_rig(&rig);
}

ZL_TEST(a_failed_allocation_loses_no_byte) {
    struct rig rig = start_rig(4 * MIB, 0, 0);
    for (uint64_t nth = 1; nth < 8; nth++) {
        struct flow f = start_flow(&rig, 1);
        zl_blocks_trim(&rig.t->blocks);
        zl_test_fail_alloc(nth);
        fill(&rig, &f);
        zl_test_fail_alloc(0);
        end_flow(&rig, &f);
    }
    end_rig(&rig);
}
