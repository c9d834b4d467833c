/* SPDX-License-Identifier: Apache-2.0 */
/* Unpacks whole layers into a real folder. The input describes a list of entries with four bytes each (type and flags,
 * path, link, size). Paths consist of a few special components, so that links, replacements and whiteouts often affect
 * each other. Properties: nothing outside of the root changes, and the root contains only allowed devices. An input
 * that starts with 0xff is used as a layer itself, to test the decompressors. Requires root. */
#include <fcntl.h>
#include <ftw.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "base/fuzz.h"
#include "base/left_out.h"
#include "blob/archive.h"
#include "blob/can_unpack.h"
#include "zl/blob.h"
#include "zl/err.h"

static const char *const parts[] = {"a",     "b",     "c",     "..",           ".",   "",    "outside", "l",
                                    ".wh.a", ".wh.b", ".wh.l", ".wh..wh..opq", "a/b", "l/a", "b/l",     "../outside"};
static char base[] = "/tmp/zt-fuzz-XXXXXX";

/* Write a path of one to three components. */
static void make_path(char *out, size_t size, uint8_t code, uint8_t more) {
    const char *second = more & 0x10 ? parts[more & 15] : "", *third = more & 0x20 ? parts[(more ^ code) & 15] : "";
    snprintf(out, size, "%s%s%s%s%s%s", code & 0x80 ? "/" : "", parts[code & 15], second[0] != '\0' ? "/" : "", second,
             third[0] != '\0' ? "/" : "", third);
}

static void build_archive(struct archive *a, const uint8_t *in, size_t len) {
    static const char types[] = {'0', '0', '5', '5', '1', '1', '2', '2', '3', '4', '6', '7', '0', '5', '1', '2'};
    static const char content[] = "0123456789abcdef";
    for (; len >= 4; in += 4, len -= 4) {
        char path[128], link[128];
        make_path(path, sizeof path, in[1], in[3]);
        make_path(link, sizeof link, in[2], (uint8_t)(in[3] >> 2));
        if (in[0] & 0x20)
            archive_pax(a, in[0] & 0x10 ? "SCHILY.xattr.user.k" : "SCHILY.xattr.trusted.overlay.opaque", "y");
        archive_add(a, (struct archive_entry){.name = path,
                                              .link = link,
                                              .type = types[in[0] & 15],
                                              .data = content + (in[3] & 15),
                                              .mode = in[0] & 0x40 ? 04755 : 0,
                                              .uid = in[2],
                                              .major = in[1] & 7,
                                              .minor = in[2] & 15});
    }
    archive_end(a);
}

static int check_one(const char *path, const struct stat *s, int kind, struct FTW *walk) {
    (void)path, (void)kind, (void)walk;
    unsigned major_number = major(s->st_rdev);
    ZL_FUZZ_REQUIRE(!S_ISBLK(s->st_mode) && !S_ISSOCK(s->st_mode));
    ZL_FUZZ_REQUIRE(!S_ISCHR(s->st_mode) || s->st_rdev == 0 || major_number == 1 || major_number == 5);
    return 0;
}

static int remove_one(const char *path, const struct stat *s, int kind, struct FTW *walk) {
    (void)s, (void)kind;
    return walk->level > 0 ? remove(path) : 0;
}

static void remove_base(void) {
    nftw(base, remove_one, 16, FTW_DEPTH | FTW_PHYS);
    rmdir(base);
}

static void outside_path(char *out, size_t size) { snprintf(out, size, "%s/outside", base); }

static void create_base(void) {
    if (!can_unpack()) {
        zl_report_left_out("corpus", CANNOT_UNPACK);
        exit(0);
    }
    char path[64];
    ZL_FUZZ_REQUIRE(mkdtemp(base) != NULL);
    atexit(remove_base);
    outside_path(path, sizeof path);
    int fd = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    ZL_FUZZ_REQUIRE(fd >= 0 && write(fd, "safe", 4) == 4);
    close(fd);
}

static void check_outside(void) {
    char path[64], text[8];
    struct stat s;
    outside_path(path, sizeof path);
    int fd = open(path, O_RDONLY | O_NOFOLLOW | O_CLOEXEC);
    ZL_FUZZ_REQUIRE(fd >= 0 && read(fd, text, sizeof text) == 4 && memcmp(text, "safe", 4) == 0);
    ZL_FUZZ_REQUIRE(fstat(fd, &s) == 0 && s.st_mode == (S_IFREG | 0600) && s.st_nlink == 1 && s.st_uid == 0);
    close(fd);
    ZL_FUZZ_REQUIRE(stat(base, &s) == 0 && s.st_nlink == 3 &&
                    s.st_mode == (S_IFDIR | 0700)); /* `base` contains only the root folder */
}

int LLVMFuzzerTestOneInput(const uint8_t *in, size_t in_len) {
    static int prepared;
    char root[64];
    if (!prepared)
        create_base();
    prepared = 1;
    snprintf(root, sizeof root, "%s/root", base);
    ZL_FUZZ_REQUIRE(mkdir(root, 0755) == 0);
    int root_fd = open(root, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    struct zl_unpack_limits limits = {1 << 20, 64, 1 << 24};
    struct zl_unpack *u = zl_unpack_new(root_fd, &limits);
    ZL_FUZZ_REQUIRE(root_fd >= 0 && u != NULL);
    struct archive a = {0};
    if (in_len > 0 && in[0] == 0xff)
        archive_put(&a, in + 1, in_len - 1);
    else
        build_archive(&a, in, in_len);
    size_t least =
        a.len <= 4096
            ? 1
            : 57; /* smaller pieces of a larger archive would only test the semaphores of the hashing thread */
    size_t piece = in_len > 3 ? (size_t)in[3] * 8 + least : 512;
    for (size_t at = 0; at < a.len; at += piece)
        (void)zl_unpack_feed(u, a.bytes + at, a.len - at < piece ? a.len - at : piece);
    struct zl_unpack_result result;
    int err = zl_unpack_end(u, &result);
    size_t entry_len;
    (void)zl_unpack_entry(u, &entry_len);
    ZL_FUZZ_REQUIRE(result.compressed_bytes == a.len);
    ZL_FUZZ_REQUIRE(err != ZL_EREFUSED || zl_unpack_rule(u)[0] != '\0');
    ZL_FUZZ_REQUIRE(err != ZL_EIO); /* no archive can make a system call fail unexpectedly */
    zl_unpack_free(u);
    free(a.bytes);
    close(root_fd);
    check_outside();
    nftw(root, check_one, 16, FTW_PHYS);
    nftw(root, remove_one, 16, FTW_DEPTH | FTW_PHYS);
    ZL_FUZZ_REQUIRE(rmdir(root) == 0);
    return 0;
}
