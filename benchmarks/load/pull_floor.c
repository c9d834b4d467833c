/* SPDX-License-Identifier: Apache-2.0
 * pull_floor FOLDER BLOB...: the work that every pull of these gzip layers needs, and no other: inflate, hash both
 * forms, write blobs and files into FOLDER, sync.
 *
 * Both forms are in memory before the clock starts, so no step waits for another, and one thread for each CPU takes the
 * next step. The archives are our own: only folders and files, with short names. Prints one JSON line. */
#include "net.h"

#include <isa-l/igzip_lib.h>
#include <pthread.h>
#include <sched.h>
#include <stdatomic.h>
#include <sys/mman.h>
#include <sys/stat.h>

#include "blob/sha256.h" /* the fastest SHA-256 at hand: two streams at once */

enum { PIECE_BYTES = 256 << 10, TAR_BLOCK = 512, TAR_SIZE_AT = 124, TAR_TYPE_AT = 156, LARGE_BYTES = 1 << 20 };
enum step { WRITE_FILES, WRITE_BLOB, HASH, INFLATE, STEPS }; /* the disk works during the later ones */

struct layer {
    uint8_t *blob, *tar;
    size_t blob_bytes, tar_bytes;
};

static struct layer *layers;
static size_t layer_count;
static int folder_fd;
static _Atomic size_t next_job;
static _Atomic uint64_t step_ns[STEPS];

/* Inflate the blob into `out`, which is overwritten whenever it is full. */
static void inflate_into(const struct layer *layer, uint8_t *out, size_t out_bytes) {
    struct inflate_state state;
    isal_inflate_init(&state);
    state.crc_flag = ISAL_GZIP;
    state.next_in = layer->blob;
    state.avail_in = (uint32_t)layer->blob_bytes;
    while (state.block_state != ISAL_BLOCK_FINISH) {
        state.next_out = out;
        state.avail_out = (uint32_t)out_bytes;
        if (isal_inflate(&state) != ISAL_DECOMP_OK || (state.avail_out > 0 && state.block_state != ISAL_BLOCK_FINISH)) {
            errno = EBADMSG;
            die("inflate");
        }
    }
}

static void load(struct layer *layer, const char *path) {
    struct stat facts;
    int fd = open(path, O_RDONLY);
    if (fd == -1 || fstat(fd, &facts) == -1)
        die(path);
    layer->blob_bytes = (size_t)facts.st_size;
    layer->blob = mmap(NULL, layer->blob_bytes, PROT_READ, MAP_PRIVATE | MAP_POPULATE, fd, 0);
    if (layer->blob == MAP_FAILED)
        die(path);
    close(fd);
    const uint8_t *size = layer->blob + layer->blob_bytes - 4; /* ISIZE of RFC 1952 */
    layer->tar_bytes = size[0] | (size_t)size[1] << 8 | (size_t)size[2] << 16 | (size_t)size[3] << 24;
    if ((layer->tar = malloc(layer->tar_bytes + 1)) == NULL)
        die("malloc");
    inflate_into(layer, layer->tar, layer->tar_bytes + 1);
}

static void write_file(int parent_fd, const char *name, const uint8_t *data, size_t bytes) {
    int fd = openat(parent_fd, name, O_WRONLY | O_CREAT | O_EXCL, 0644);
    if (fd == -1 || write(fd, data, bytes) != (ssize_t)bytes)
        die(name);
    if (bytes >= LARGE_BYTES)
        sync_file_range(fd, 0, 0, SYNC_FILE_RANGE_WRITE);
    close(fd);
}

static void write_files(const struct layer *layer, const char *name) {
    int root_fd = mkdirat(folder_fd, name, 0755) == -1 ? -1 : openat(folder_fd, name, O_DIRECTORY);
    if (root_fd == -1)
        die(name);
    for (const uint8_t *head = layer->tar; *head != 0;) {
        size_t bytes = strtoul((const char *)head + TAR_SIZE_AT, NULL, 8);
        if (head[TAR_TYPE_AT] != '5')
            write_file(root_fd, (const char *)head, head + TAR_BLOCK, bytes);
        else if (mkdirat(root_fd, (const char *)head, 0755) == -1)
            die((const char *)head);
        head += TAR_BLOCK + (bytes + TAR_BLOCK - 1) / TAR_BLOCK * TAR_BLOCK;
    }
    close(root_fd);
}

static void hash(const struct layer *layer) {
    struct zl_sha256 a, b;
    uint8_t digest[SHA256_DIGEST_LENGTH];
    zl_sha256_init(&a);
    zl_sha256_init(&b);
    zl_sha256_update(&a, (struct zl_str){layer->blob, layer->blob_bytes}, &b,
                     (struct zl_str){layer->tar, layer->tar_bytes});
    zl_sha256_final(&a, digest);
    zl_sha256_final(&b, digest);
}

static uint64_t thread_cpu_ns(void) {
    struct timespec t;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &t);
    return (uint64_t)t.tv_sec * 1000000000u + (uint64_t)t.tv_nsec;
}

static void *work(void *unused) {
    uint8_t piece[PIECE_BYTES];
    char name[64];
    for (size_t job; (job = next_job++) < STEPS * layer_count;) {
        const struct layer *layer = &layers[job % layer_count];
        size_t step = job / layer_count;
        uint64_t before_ns = thread_cpu_ns();
        snprintf(name, sizeof name, "%zu", job);
        if (step == WRITE_FILES)
            write_files(layer, name);
        else if (step == WRITE_BLOB)
            write_file(folder_fd, name, layer->blob, layer->blob_bytes);
        else if (step == HASH)
            hash(layer);
        else
            inflate_into(layer, piece, sizeof piece);
        step_ns[step] += thread_cpu_ns() - before_ns;
    }
    return unused;
}

int main(int argc, char **argv) {
    if (argc < 3) {
        fprintf(stderr, "usage: pull_floor FOLDER BLOB...\n");
        return 2;
    }
    cpu_set_t cpus;
    layer_count = (size_t)argc - 2;
    layers = calloc(layer_count, sizeof *layers);
    folder_fd = open(argv[1], O_DIRECTORY);
    if (layers == NULL || folder_fd == -1 || sched_getaffinity(0, sizeof cpus, &cpus) == -1)
        die(argv[1]);
    for (size_t i = 0; i < layer_count; i++)
        load(&layers[i], argv[i + 2]);

    pthread_t threads[CPU_SETSIZE];
    uint64_t begun_ns = now_ns();
    for (int i = 0; i < CPU_COUNT(&cpus); i++)
        if ((errno = pthread_create(&threads[i], NULL, work, NULL)) != 0)
            die("pthread_create");
    for (int i = 0; i < CPU_COUNT(&cpus); i++)
        pthread_join(threads[i], NULL);
    if (syncfs(folder_fd) == -1)
        die("syncfs");
    printf("{\"wall_s\": %.4f, \"cpu_s\": {\"inflate\": %.4f, \"hash\": %.4f, \"write\": %.4f}}\n",
           (double)(now_ns() - begun_ns) / 1e9, (double)step_ns[INFLATE] / 1e9, (double)step_ns[HASH] / 1e9,
           (double)(step_ns[WRITE_FILES] + step_ns[WRITE_BLOB]) / 1e9);
    return 0;
}
