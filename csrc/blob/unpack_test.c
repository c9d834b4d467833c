/* SPDX-License-Identifier: Apache-2.0 */
/* Unpacks whole layers into real folders. Requires root, like the code itself. Next to each folder there is a file
 * `outside`, which the malicious archives try to change. */
#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <isa-l/igzip_lib.h>
#include <openssl/sha.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <sys/xattr.h>
#include <unistd.h>
#include <zstd.h>

#include "base/test.h"
#include "blob/archive.h"
#include "blob/can_unpack.h"
#include "blob/names.h"
#include "zl/blob.h"
#include "zl/err.h"

static const struct zl_unpack_limits roomy = {UINT64_C(1) << 30, 100000, 16 << 20};

struct place {
    char base[64], root[80];
    int root_fd;
};

static struct place make_place(void) {
    if (!can_unpack())
        zl_test_leave_out(CANNOT_UNPACK);
    struct place p;
    snprintf(p.base, sizeof p.base, "/tmp/zt-unpack-XXXXXX");
    ZL_REQUIRE(mkdtemp(p.base) != NULL);
    snprintf(p.root, sizeof p.root, "%s/root", p.base);
    ZL_REQUIRE(mkdir(p.root, 0755) == 0);
    char outside[96];
    snprintf(outside, sizeof outside, "%s/outside", p.base);
    int fd = open(outside, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    ZL_REQUIRE(fd >= 0 && write(fd, "safe", 4) == 4);
    close(fd);
    p.root_fd = open(p.root, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    ZL_REQUIRE(p.root_fd >= 0);
    return p;
}

static int remove_one(const char *path, const struct stat *s, int kind, struct FTW *walk) {
    (void)s, (void)kind, (void)walk;
    return remove(path);
}

/* Check that the file `outside` is unchanged, and that nothing else was created next to the root; then delete
 * everything. */
static void drop_place(struct place *p) {
    char path[96], text[8] = "";
    struct stat s;
    snprintf(path, sizeof path, "%s/outside", p->base);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    ssize_t n = fd >= 0 ? read(fd, text, sizeof text) : -1;
    bool same = n == 4 && memcmp(text, "safe", 4) == 0 && fstat(fd, &s) == 0 && s.st_mode == (S_IFREG | 0600) &&
                s.st_nlink == 1 && s.st_uid == 0;
    close(fd);
    bool alone = stat(p->base, &s) == 0 && s.st_nlink == 3;
    close(p->root_fd);
    nftw(p->base, remove_one, 16, FTW_DEPTH | FTW_PHYS);
    ZL_REQUIRE(same);
    ZL_REQUIRE(alone);
}

struct outcome {
    int err;
    char rule[160], entry[160], implicit[256];
    struct zl_unpack_result result;
};

static struct outcome unpack_pieces(int root_fd, const uint8_t *bytes, size_t len, size_t piece,
                                    const struct zl_unpack_limits *limits) {
    struct outcome o = {0};
    struct zl_unpack *u = zl_unpack_new(root_fd, limits);
    if (u == NULL) {
        o.err = ZL_ENOMEM;
        return o;
    }
    for (size_t at = 0; at < len; at += piece)
        (void)zl_unpack_feed(u, bytes + at, len - at < piece ? len - at : piece);
    o.err = zl_unpack_end(u, &o.result);
    size_t entry_len;
    const uint8_t *entry = zl_unpack_entry(u, &entry_len);
    snprintf(o.rule, sizeof o.rule, "%s", zl_unpack_rule(u));
    snprintf(o.entry, sizeof o.entry, "%.*s", (int)entry_len, entry_len > 0 ? (const char *)entry : "");
    for (size_t i = 0; zl_unpack_implicit(u, i) != NULL; i++)
        snprintf(o.implicit + strlen(o.implicit), sizeof o.implicit - strlen(o.implicit), "%s;",
                 zl_unpack_implicit(u, i));
    zl_unpack_free(u);
    return o;
}

/* Complete the archive, unpack it, and free it. */
static struct outcome unpack_archive(struct place *p, struct archive *a) {
    archive_end(a);
    struct outcome o = unpack_pieces(p->root_fd, a->bytes, a->len, a->len, &roomy);
    free(a->bytes);
    *a = (struct archive){0};
    return o;
}

static struct stat stat_path(struct place *p, const char *path) {
    struct stat s = {0};
    if (fstatat(p->root_fd, path, &s, AT_SYMLINK_NOFOLLOW) != 0)
        zl_test_failed(__FILE__, __LINE__, "%s is not there (errno %d)", path, errno);
    return s;
}

static bool is_opaque(struct place *p, const char *path) {
    char full[256], value = 0;
    snprintf(full, sizeof full, "%s/%s", p->root, path);
    return lgetxattr(full, "trusted.overlay.opaque", &value, 1) == 1 && value == 'y';
}

static bool is_whiteout(struct place *p, const char *path) {
    struct stat s = stat_path(p, path);
    return S_ISCHR(s.st_mode) && s.st_rdev == 0;
}

#define ADD(a, ...) archive_add((a), (struct archive_entry){__VA_ARGS__})
#define OK(o)                                                                                                          \
    do {                                                                                                               \
        if ((o).err != 0)                                                                                              \
            zl_test_failed(__FILE__, __LINE__, "%s: %s (%s)", (o).entry, (o).rule, zl_err_text((o).err));              \
    } while (0)
#define REFUSES(o, why)                                                                                                \
    do {                                                                                                               \
        ZL_EQ((o).err, ZL_EREFUSED);                                                                                   \
        ZL_EQ_STR(zl_str_of((o).rule, strlen((o).rule)), why);                                                         \
    } while (0)

ZL_TEST(files_keep_content_mode_owner_time_and_attributes) {
    struct place p = make_place();
    struct archive a = {0}, body = {0};
    ADD(&a, .name = "./", .type = '5', .mode = 0711, .uid = 9, .mtime = 11);
    ADD(&a, .name = "./d", .type = '5', .mode = 02750, .uid = 1, .gid = 2, .mtime = 100);
    archive_record(&body, "SCHILY.xattr.user.k", "v", 1);
    archive_record(&body, "SCHILY.xattr.security.capability", "\1\0\0\2\0\4\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
                   20); /* cap_net_bind_service, VFS_CAP_REVISION_2 */
    archive_record(&body, "SCHILY.xattr.security.selinux", "label", 5);
    archive_record(&body, "mtime", "1234.25", 7);
    archive_meta(&a, 'x', body.bytes, body.len);
    free(body.bytes);
    ADD(&a, .name = "d/f", .data = "hello", .mode = 06755, .uid = 3, .gid = 4);
    ADD(&a, .name = "d/l", .type = '2', .link = "/no/where", .uid = 5, .mtime = 6);
    ADD(&a, .name = "d/h", .type = '1', .link = "./d/f");
    ADD(&a, .name = "d/p", .type = '6', .mode = 0622, .mtime = 8);
    ADD(&a, .name = "d/null", .type = '3', .mode = 0666, .major = 1, .minor = 3);
    struct outcome o = unpack_archive(&p, &a);
    OK(o);
    struct stat s = stat_path(&p, "d/f");
    ZL_EQ(s.st_mode, S_IFREG | 06755);
    ZL_EQ(s.st_uid, 3);
    ZL_EQ(s.st_gid, 4);
    ZL_EQ(s.st_nlink, 2);
    ZL_EQ(s.st_size, 5);
    ZL_EQ(s.st_mtim.tv_sec, 1234);
    ZL_EQ(s.st_mtim.tv_nsec, 250000000);
    ZL_EQ(stat_path(&p, "d/h").st_ino, s.st_ino);
    char path[128], value[32];
    snprintf(path, sizeof path, "%s/d/f", p.root);
    ZL_EQ(lgetxattr(path, "user.k", value, sizeof value), 1);
    ZL_EQ(lgetxattr(path, "security.capability", value, sizeof value), 20);
    ZL_EQ(o.result.xattrs_dropped, 1);
    s = stat_path(&p, "d");
    ZL_EQ(s.st_mode, S_IFDIR | 02750);
    ZL_EQ(s.st_gid, 2);
    ZL_EQ(s.st_mtim.tv_sec, 100);
    s = stat_path(&p, ".");
    ZL_EQ(s.st_mode, S_IFDIR | 0711);
    ZL_EQ(s.st_uid, 9);
    ZL_EQ(s.st_mtim.tv_sec, 11);
    s = stat_path(&p, "d/l");
    ZL_REQUIRE(S_ISLNK(s.st_mode) && s.st_uid == 5 && s.st_mtim.tv_sec == 6);
    s = stat_path(&p, "d/p");
    ZL_REQUIRE(s.st_mode == (S_IFIFO | 0622) && s.st_mtim.tv_sec == 8);
    s = stat_path(&p, "d/null");
    ZL_REQUIRE(s.st_mode == (S_IFCHR | 0666) && s.st_rdev == makedev(1, 3));
    ZL_EQ(o.result.entries, 7);
    ZL_EQ(o.result.file_bytes, 5);
    drop_place(&p);
}

/* Each archive has one or two entries, and must be refused for this reason. */
ZL_TEST(every_path_that_leaves_the_root_is_refused) {
    static const struct {
        struct archive_entry first, second;
        const char *why;
    } cases[] = {
        {{.name = "../outside"}, {0}, "a path with a '..' component"},
        {{.name = "a/../../outside"}, {0}, "a path with a '..' component"},
        {{.name = "a/.."}, {0}, "a path with a '..' component"},
        {{.name = "..", .type = '5'}, {0}, "a path with a '..' component"},
        {{.name = "l", .type = '2', .link = "m/../l"},
         {.name = "l/x"},
         "a path through symbolic links that do not end"},
        {{.name = "l", .type = '2', .link = ".wh.d"}, {.name = "l/x"}, "a folder whose name marks a whiteout"},
        {{.name = "f"}, {.name = "f/x"}, "a path through something that is not a folder"},
        {{.name = "h", .type = '1', .link = "../outside"},
         {0},
         "a hard link whose target has '..' or is no usable path"},
        {{.name = "h", .type = '1', .link = "/etc/passwd"}, {0}, "a hard link to a file that is not in the layer"},
        {{.name = "l", .type = '2', .link = "/etc"},
         {.name = "h", .type = '1', .link = "l/passwd"},
         "a hard link to a file that is not in the layer"},
        {{.name = "l", .type = '2', .link = ".."}, {.name = "h", .type = '1', .link = "l/h"}, "a hard link to itself"},
        {{.name = "f"},
         {.name = "h", .type = '1', .link = "f/x"},
         "a hard link through something that is not a folder"},
        {{.name = "h", .type = '1', .link = "missing"}, {0}, "a hard link to a file that is not in the layer"},
        {{.name = "h", .type = '1', .link = "missing/f"}, {0}, "a hard link to a file that is not in the layer"},
        {{.name = "h", .type = '1', .link = "h"}, {0}, "a hard link to itself"},
        {{.name = "h", .type = '1', .link = "."}, {0}, "a hard link to the root or to a whiteout"},
        {{.name = "d", .type = '5'},
         {.name = "h", .type = '1', .link = "d"},
         "a hard link to something that is neither a file nor a symbolic link"},
        {{.name = ".wh.w"},
         {.name = "h", .type = '1', .link = "w"},
         "a hard link to something that is neither a file nor a symbolic link"},
        {{.name = "sda", .type = '4', .major = 8},
         {0},
         "a device node other than null, zero, full, random, urandom, tty, console, ptmx"},
        {{.name = "mem", .type = '3', .major = 1, .minor = 1},
         {0},
         "a device node other than null, zero, full, random, urandom, tty, console, ptmx"},
        {{.name = "disguise", .type = '3'},
         {0},
         "a device node other than null, zero, full, random, urandom, tty, console, ptmx"},
        {{.name = ".wh."}, {0}, "a whiteout of no name, '.' or '..'"},
        {{.name = "d/.wh..."}, {0}, "a whiteout of no name, '.' or '..'"},
        {{.name = ".wh.."}, {0}, "a whiteout of no name, '.' or '..'"},
        {{.name = ".wh.d/f"}, {0}, "a folder whose name marks a whiteout"},
        {{.name = "."}, {0}, "the root is not a folder"},
        {{.name = "./", .type = '2', .link = ".."}, {0}, "the root is not a folder"},
        {{.name = "s", .type = '2'}, {0}, "a symbolic link without a target"},
        {{.name = "d/f"}, {.name = "d"}, "something else in place of a folder that has entries"},
        {{.name = "d/f"},
         {.name = "d", .type = '2', .link = ".."},
         "something else in place of a folder that has entries"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct place p = make_place();
        struct archive a = {0};
        archive_add(&a, cases[i].first);
        if (cases[i].second.name != NULL)
            archive_add(&a, cases[i].second);
        const char *last = cases[i].second.name != NULL ? cases[i].second.name : cases[i].first.name;
        struct outcome o = unpack_archive(&p, &a);
        drop_place(&p);
        if (o.err != ZL_EREFUSED || strcmp(o.rule, cases[i].why) != 0 || strcmp(o.entry, last) != 0)
            zl_test_failed(__FILE__, __LINE__, "case %zu (%s) gave %d, %s, at %s", i, last, o.err, o.rule, o.entry);
    }
}

ZL_TEST(slashes_and_links_never_leave_the_root) {
    struct place p = make_place();
    struct archive a = {0};
    ADD(&a, .name = "/", .type = '5', .mode = 0711);
    ADD(&a, .name = "/absolute", .data = "1");
    ADD(&a, .name = "//h", .type = '1', .link = "/absolute");
    ADD(&a, .name = "up", .type = '2', .link = "../../../..");
    ADD(&a, .name = "up/outside", .data = "22");
    ADD(&a, .name = "far", .type = '2', .link = "/usr/./lib/../share/");
    ADD(&a, .name = "chain", .type = '2', .link = "up/far");
    ADD(&a, .name = "chain/in/f", .data = "333");
    ADD(&a, .name = "far/d", .type = '5', .mode = 0700, .mtime = 5);
    ADD(&a, .name = "far/.wh.gone");
    ADD(&a, .name = "far/in/.wh..wh..opq");
    ADD(&a, .name = "h2", .type = '1', .link = "far/in/f");
    struct outcome o = unpack_archive(&p, &a);
    OK(o);
    ZL_EQ(stat_path(&p, ".").st_mode, S_IFDIR | 0711);
    ZL_EQ(stat_path(&p, "absolute").st_nlink, 2);
    ZL_EQ(stat_path(&p, "outside").st_size, 2);
    ZL_EQ(stat_path(&p, "usr/share/in/f").st_nlink, 2);
    ZL_EQ(stat_path(&p, "usr/share/d").st_mtim.tv_sec, 5);
    ZL_REQUIRE(is_whiteout(&p, "usr/share/gone") && is_opaque(&p, "usr/share/in"));
    ZL_EQ_STR(zl_str_of(o.implicit, strlen(o.implicit)), "usr;usr/share;usr/share/in;");
    drop_place(&p);
}

ZL_TEST(metadata_of_aufs_is_ignored) {
    struct place p = make_place();
    struct archive a = {0};
    ADD(&a, .name = ".wh..wh.aufs", .data = "x");
    ADD(&a, .name = ".wh..wh.plnk", .type = '5');
    ADD(&a, .name = ".wh..wh.plnk/98.1", .data = "x");
    ADD(&a, .name = "f");
    struct outcome o = unpack_archive(&p, &a);
    OK(o);
    struct stat s;
    ZL_EQ(stat_path(&p, ".").st_nlink, 2); /* the folder is empty */
    ZL_REQUIRE(fstatat(p.root_fd, ".wh..wh.aufs", &s, AT_SYMLINK_NOFOLLOW) == -1);
    ZL_REQUIRE(S_ISREG(stat_path(&p, "f").st_mode));
    drop_place(&p);
}

ZL_TEST(attributes_that_overlayfs_would_obey_are_refused) {
    static const char *const keys[] = {"SCHILY.xattr.trusted.overlay.redirect", "SCHILY.xattr.user.overlay.opaque"};
    static const char types[] = {'0', '5', '2'};
    for (size_t i = 0; i < 6; i++) {
        struct place p = make_place();
        struct archive a = {0};
        archive_pax(&a, keys[i % 2], "/outside");
        ADD(&a, .name = "x", .type = types[i / 2], .link = "y");
        struct outcome o = unpack_archive(&p, &a);
        drop_place(&p);
        REFUSES(o, "an extended attribute that overlayfs would obey");
    }
}

ZL_TEST(a_later_entry_replaces_and_never_writes_through) {
    struct place p = make_place();
    struct archive a = {0};
    ADD(&a, .name = "l", .type = '2', .link = "../outside");
    ADD(&a, .name = "l", .data = "file");
    ADD(&a, .name = "f", .data = "first");
    ADD(&a, .name = "h", .type = '1', .link = "f");
    ADD(&a, .name = "f", .data = "second");
    ADD(&a, .name = "e", .type = '5');
    ADD(&a, .name = "e", .type = '2', .link = "..");
    ADD(&a, .name = "l2", .type = '2', .link = "..");
    ADD(&a, .name = "l2", .type = '5', .mode = 0700);
    ADD(&a, .name = "l2/in", .data = "x");
    struct outcome o = unpack_archive(&p, &a);
    OK(o);
    ZL_EQ(stat_path(&p, "l").st_mode, S_IFREG | 0644);
    ZL_EQ(stat_path(&p, "h").st_size, 5);
    ZL_EQ(stat_path(&p, "f").st_size, 6);
    ZL_REQUIRE(S_ISLNK(stat_path(&p, "e").st_mode));
    ZL_EQ(stat_path(&p, "l2").st_mode, S_IFDIR | 0700);
    drop_place(&p);
}

ZL_TEST(the_cache_is_not_used_for_a_replaced_folder) {
    struct place p = make_place();
    struct archive a = {0};
    ADD(&a, .name = "d/.wh.w"); /* now the descriptor of d is cached */
    ADD(&a, .name = "e", .type = '5');
    ADD(&a, .name = "e/x/", .type = '5'); /* now the descriptor of e is cached */
    ADD(&a, .name = "e/x", .type = '2', .link = "/tmp");
    ADD(&a, .name = "e/x/y");
    struct outcome o = unpack_archive(&p, &a);
    OK(o);
    ZL_REQUIRE(S_ISREG(stat_path(&p, "tmp/y").st_mode));
    drop_place(&p);
}

ZL_TEST(whiteouts_and_opaque_folders_take_overlayfs_form) {
    struct place p = make_place();
    struct archive a = {0};
    ADD(&a, .name = "d", .type = '5', .mode = 0700);
    ADD(&a, .name = "d/.wh.gone", .data = "whatever");
    ADD(&a, .name = "o/", .type = '5');
    ADD(&a, .name = "o/.wh..wh..opq");
    ADD(&a, .name = "o/kept");
    ADD(&a, .name = ".wh.before");
    ADD(&a, .name = "before", .data = "new"); /* deleted in lower layers, new in this layer */
    ADD(&a, .name = "after", .data = "new");
    ADD(&a, .name = ".wh.after");
    ADD(&a, .name = ".wh.folder-before");
    ADD(&a, .name = "folder-before/x");
    ADD(&a, .name = "folder-after/x");
    ADD(&a, .name = ".wh.folder-after");
    struct outcome o = unpack_archive(&p, &a);
    OK(o);
    ZL_REQUIRE(is_whiteout(&p, "d/gone"));
    ZL_REQUIRE(is_opaque(&p, "o") && !is_opaque(&p, "d"));
    ZL_EQ(stat_path(&p, "before").st_size, 3);
    ZL_EQ(stat_path(&p, "after").st_size, 3);
    ZL_REQUIRE(is_opaque(&p, "folder-before") && is_opaque(&p, "folder-after"));
    ZL_REQUIRE(!o.result.opaque_root);
    drop_place(&p);
}

ZL_TEST(an_opaque_root_is_reported) {
    struct place p = make_place();
    struct archive a = {0};
    ADD(&a, .name = ".wh..wh..opq");
    struct outcome o = unpack_archive(&p, &a);
    OK(o);
    ZL_REQUIRE(o.result.opaque_root);
    drop_place(&p);
}

ZL_TEST(folders_that_are_not_described_are_listed_parents_first) {
    struct place p = make_place();
    struct archive a = {0};
    ADD(&a, .name = "b/c/d/f");
    ADD(&a, .name = "a/x/f");
    ADD(&a, .name = "b/c", .type = '5', .mode = 0700, .mtime = 5);
    ADD(&a, .name = "a/x", .type = '5');
    struct outcome o = unpack_archive(&p, &a);
    OK(o);
    ZL_EQ_STR(zl_str_of(o.implicit, strlen(o.implicit)), "a;b;b/c/d;");
    struct stat s = stat_path(&p, "b/c/d");
    ZL_REQUIRE(s.st_mode == (S_IFDIR | 0755) && s.st_mtim.tv_sec == 0);
    ZL_EQ(stat_path(&p, "b/c").st_mtim.tv_sec, 5);
    drop_place(&p);
}

ZL_TEST(limits_are_enforced) {
    struct place p = make_place();
    struct archive a = {0};
    ADD(&a, .name = "one");
    ADD(&a, .name = "two");
    archive_end(&a);
    struct zl_unpack_limits one_entry = {1 << 20, 1, 16 << 20}, few_bytes = {1024, 100, 16 << 20};
    struct outcome o = unpack_pieces(p.root_fd, a.bytes, a.len, a.len, &one_entry);
    ZL_EQ(o.err, ZL_ETOOBIG);
    ZL_REQUIRE(strcmp(o.rule, "more entries than the limit") == 0);
    o = unpack_pieces(p.root_fd, a.bytes, a.len, a.len, &few_bytes);
    ZL_EQ(o.err, ZL_ETOOBIG);
    ZL_REQUIRE(strcmp(o.rule, "more bytes than the limit") == 0);
    free(a.bytes);
    a = (struct archive){0};
    struct archive_entry huge = {.name = "huge", .size = 1LL << 32};
    archive_header(&a, &huge, 0);
    o = unpack_archive(&p, &a);
    ZL_EQ(o.err, ZL_ETOOBIG); /* refused before any content has arrived */
    drop_place(&p);
}

/* Compress the archive as one zstd frame that requires a window of 2^log bytes. */
static struct archive with_window(const struct archive *a, int log) {
    struct archive out = {0};
    size_t bound = ZSTD_compressBound(a->len);
    ZSTD_CCtx *zstd = ZSTD_createCCtx();
    uint8_t *buffer = malloc(bound);
    ZL_REQUIRE(zstd != NULL && buffer != NULL);
    ZSTD_inBuffer in = {a->bytes, a->len, 0};
    ZSTD_outBuffer packed = {buffer, bound, 0};
    ZSTD_CCtx_setParameter(zstd, ZSTD_c_windowLog, log);
    ZL_EQ(ZSTD_compressStream2(zstd, &packed, &in, ZSTD_e_flush),
          0); /* ZSTD_e_flush does not end the frame, so the frame does not contain its size */
    ZL_EQ(ZSTD_compressStream2(zstd, &packed, &in, ZSTD_e_end), 0);
    archive_put(&out, buffer, packed.pos);
    free(buffer);
    ZSTD_freeCCtx(zstd);
    return out;
}

ZL_TEST(memory_is_limited_for_any_layer) {
    struct place p = make_place();
    struct archive a = {0};
    ADD(&a, .name = "one", .data = "1");
    archive_end(&a);
    for (int log = 23; log < 26; log++) {
        struct archive c = with_window(&a, log);
        struct outcome o = unpack_pieces(p.root_fd, c.bytes, c.len, c.len, &roomy); /* 16 MiB = 2^24 */
        ZL_EQ(o.err, log < 25 ? 0 : ZL_EFULL);
        ZL_REQUIRE(log < 25 || strcmp(o.rule, "a zstd window that takes too much memory") == 0);
        free(c.bytes);
    }
    free(a.bytes);
    a = (struct archive){0};
    for (int i = 0; i < 1000; i++) {
        char name[32];
        snprintf(name, sizeof name, "d%d", i);
        ADD(&a, .name = name, .type = '5');
    }
    archive_end(&a);
    struct zl_unpack_limits little = {1 << 20, 10000, 16 << 10};
    struct outcome o = unpack_pieces(p.root_fd, a.bytes, a.len, a.len, &little);
    ZL_EQ(o.err, ZL_EFULL);
    ZL_REQUIRE(strcmp(o.rule, "so many folders that their names take too much memory") == 0);
    free(a.bytes);
    drop_place(&p);
}

ZL_TEST(the_depth_of_paths_is_limited) {
    struct place p = make_place();
    struct archive a = {0};
    char path[2 * (ZL_NAME_DEPTH_MAX + 1) + 1] = "";
    for (size_t i = 0; i < ZL_NAME_DEPTH_MAX + 1; i++)
        memcpy(path + 2 * i, "d/", 3);
    archive_pax(&a, "path", path);
    ADD(&a, .name = "x", .type = '5');
    struct outcome o = unpack_archive(&p, &a);
    REFUSES(o, "a path deeper than 256 folders");
    path[sizeof path - 3] = '\0';
    archive_pax(&a, "path", path);
    ADD(&a, .name = "x", .type = '5');
    o = unpack_archive(&p, &a);
    OK(o);
    drop_place(&p);
}

/* -- compression -- */

static struct archive sample_archive(void) {
    struct archive a = {0};
    char text[3001];
    for (size_t i = 0; i < sizeof text - 1; i++)
        text[i] = (char)('a' + i * i % 23);
    text[sizeof text - 1] = '\0';
    for (int i = 0; i < 20; i++) {
        char name[16];
        snprintf(name, sizeof name, "f%d", i);
        ADD(&a, .name = name, .data = text);
    }
    archive_end(&a);
    return a;
}

static void gzip_member(struct archive *out, const uint8_t *bytes, size_t len) {
    struct isal_zstream z;
    isal_deflate_stateless_init(&z);
    uint8_t *buffer = malloc(len + 1024);
    ZL_REQUIRE(buffer != NULL);
    z.gzip_flag = IGZIP_GZIP;
    z.end_of_stream = 1;
    z.flush = NO_FLUSH;
    z.next_in = (uint8_t *)(uintptr_t)bytes;
    z.avail_in = (uint32_t)len;
    z.next_out = buffer;
    z.avail_out = (uint32_t)len + 1024;
    ZL_EQ(isal_deflate_stateless(&z), COMP_OK);
    archive_put(out, buffer, z.total_out);
    free(buffer);
}

static struct archive compress_archive(const struct archive *a, enum zl_compression kind) {
    struct archive out = {0};
    size_t third = a->len / 3;
    switch (kind) {
    case ZL_COMPRESSION_NONE: archive_put(&out, a->bytes, a->len); break;
    case ZL_COMPRESSION_GZIP: /* three gzip members, one of them empty */
        gzip_member(&out, a->bytes, third);
        gzip_member(&out, a->bytes, 0);
        gzip_member(&out, a->bytes + third, a->len - third);
        break;
    case ZL_COMPRESSION_ZSTD: {
        uint8_t *buffer = malloc(ZSTD_compressBound(a->len));
        ZL_REQUIRE(buffer != NULL);
        archive_put(&out, buffer, ZSTD_compress(buffer, ZSTD_compressBound(a->len), a->bytes, third, 3));
        archive_put(&out, "\x50\x2a\x4d\x18\4\0\0\0skip", 12); /* a skippable frame, as in layers of zstd:chunked */
        archive_put(&out, buffer,
                    ZSTD_compress(buffer, ZSTD_compressBound(a->len), a->bytes + third, a->len - third, 3));
        free(buffer);
        break;
    }
    }
    return out;
}

ZL_TEST(a_layer_is_the_same_however_it_is_compressed_and_cut) {
    struct archive a = sample_archive();
    uint8_t plain[32], packed[32];
    SHA256(a.bytes, a.len, plain);
    for (int kind = 0; kind < 3; kind++) {
        struct archive c = compress_archive(&a, (enum zl_compression)kind);
        SHA256(c.bytes, c.len, packed);
        static const size_t pieces[] = {1, 3, 4, 5, 511, 4096, 1 << 20};
        for (size_t i = 0; i < sizeof pieces / sizeof pieces[0]; i++) {
            struct place p = make_place();
            struct outcome o = unpack_pieces(p.root_fd, c.bytes, c.len, pieces[i], &roomy);
            OK(o);
            ZL_EQ(o.result.compression, kind);
            ZL_EQ(o.result.uncompressed_bytes, a.len);
            ZL_EQ(o.result.compressed_bytes, c.len);
            ZL_REQUIRE(memcmp(o.result.uncompressed, plain, 32) == 0 && memcmp(o.result.compressed, packed, 32) == 0);
            ZL_EQ(stat_path(&p, "f19").st_size, 3000);
            drop_place(&p);
        }
        free(c.bytes);
    }
    free(a.bytes);
}

/* Layers of several pieces are hashed by a thread. */
ZL_TEST(a_large_layer_has_the_digests_of_all_its_bytes_also_after_an_error) {
    enum { BYTES = 3 << 20 };
    char *data = calloc(1, BYTES + 1);
    ZL_REQUIRE(data != NULL);
    for (size_t i = 0; i < BYTES; i++)
        data[i] = (char)('a' + i * i % 23);
    struct archive a = {0};
    archive_add(&a, (struct archive_entry){.name = "large", .data = data});
    archive_end(&a);
    for (int is_refused = 0; is_refused < 2; is_refused++) {
        if (is_refused)
            a.bytes[3] ^= 1; /* the header's checksum is wrong */
        uint8_t expected[32];
        SHA256(a.bytes, a.len, expected);
        static const size_t pieces[] = {1000, 300000, 1 << 20, 4 << 20};
        for (size_t i = 0; i < sizeof pieces / sizeof pieces[0]; i++) {
            struct place p = make_place();
            struct outcome o = unpack_pieces(p.root_fd, a.bytes, a.len, pieces[i], &roomy);
            ZL_EQ(o.err != 0, is_refused);
            ZL_EQ(memcmp(o.result.compressed, expected, 32), 0);
            ZL_REQUIRE(is_refused || memcmp(o.result.uncompressed, expected, 32) == 0);
            drop_place(&p);
        }
    }
    free(a.bytes);
    free(data);
}

ZL_TEST(a_compressed_layer_that_is_cut_short_or_followed_by_rubbish_is_refused) {
    struct archive a = sample_archive();
    for (int kind = 1; kind < 3; kind++) {
        struct archive c = compress_archive(&a, (enum zl_compression)kind);
        struct place p = make_place();
        for (size_t cut = 1; cut < 40; cut++) {
            struct outcome o = unpack_pieces(p.root_fd, c.bytes, c.len - cut, 1 << 20, &roomy);
            ZL_EQ(o.err, ZL_ETRUNCATED);
        }
        archive_put(&c, "rubbish", 7);
        struct outcome o = unpack_pieces(p.root_fd, c.bytes, c.len, 1 << 20, &roomy);
        ZL_REQUIRE(o.err == ZL_EREFUSED || o.err == ZL_ETRUNCATED);
        free(c.bytes);
        drop_place(&p);
    }
    free(a.bytes);
}

ZL_TEST(a_flipped_bit_causes_an_error_or_another_digest) {
    struct archive a = sample_archive();
    uint8_t plain[32];
    SHA256(a.bytes, a.len, plain);
    for (int kind = 0; kind < 3; kind++) {
        struct archive c = compress_archive(&a, (enum zl_compression)kind);
        struct place p = make_place();
        size_t step = c.len / 97 + 1;
        for (size_t at = 0; at < c.len; at += step) {
            uint8_t packed[32];
            c.bytes[at] ^= 0x10;
            struct outcome o = unpack_pieces(p.root_fd, c.bytes, c.len, 1 << 20, &roomy);
            SHA256(c.bytes, c.len, packed);
            ZL_REQUIRE(memcmp(o.result.compressed, packed, 32) == 0); /* the digest is complete even on errors */
            ZL_REQUIRE(o.err != 0 || kind != ZL_COMPRESSION_NONE || memcmp(o.result.uncompressed, plain, 32) != 0);
            c.bytes[at] ^= 0x10;
        }
        free(c.bytes);
        drop_place(&p);
    }
    free(a.bytes);
}

ZL_TEST(unsupported_formats_are_reported) {
    static const struct {
        const char *bytes, *why; /* ten bytes */
    } cases[] = {
        {"\xfd"
         "7zXZ_____",
         "compressed with xz, which image layers may not be"},
        {"BZh91AY&SY", "compressed with bzip2, which image layers may not be"},
        {"\x1f\x8b\x09\0\0\0\0\0\0\0", "a gzip header that is not valid"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct place p = make_place();
        struct outcome o = unpack_pieces(p.root_fd, (const uint8_t *)cases[i].bytes, 10, 10, &roomy);
        drop_place(&p);
        ZL_EQ(o.err, ZL_EREFUSED);
        ZL_REQUIRE(strcmp(o.rule, cases[i].why) == 0);
    }
    struct place p = make_place();
    ZL_EQ(unpack_pieces(p.root_fd, (const uint8_t *)"", 0, 1, &roomy).err, ZL_ETRUNCATED);
    ZL_EQ(unpack_pieces(p.root_fd, (const uint8_t *)"abc", 3, 1, &roomy).err, ZL_ETRUNCATED);
    drop_place(&p);
}

ZL_TEST(a_failed_write_reports_errno) {
    struct place p = make_place();
    struct archive a = {0};
    ADD(&a, .name = "f");
    archive_end(&a);
    int removed = open(p.root, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    struct zl_unpack *u = zl_unpack_new(removed, &roomy);
    ZL_REQUIRE(u != NULL && rmdir(p.root) == 0);
    ZL_EQ(zl_unpack_feed(u, a.bytes, a.len), ZL_EIO);
    ZL_EQ(zl_unpack_errno(u), ENOENT);
    zl_unpack_free(u);
    close(removed);
    free(a.bytes);
    ZL_REQUIRE(mkdir(p.root, 0755) == 0);
    drop_place(&p);
}

ZL_TEST(a_failed_allocation_is_an_error_and_leaks_nothing) {
    struct archive a = sample_archive();
    ADD(&a, .name = "unused");
    struct archive c = compress_archive(&a, ZL_COMPRESSION_GZIP);
    for (uint64_t nth = 1;; nth++) {
        struct place p = make_place();
        zl_test_fail_alloc(nth);
        struct outcome o = unpack_pieces(p.root_fd, c.bytes, c.len, 1 << 20, &roomy);
        uint64_t calls = zl_test_alloc_calls();
        zl_test_fail_alloc(0);
        drop_place(&p);
        if (calls < nth) {
            OK(o);
            break;
        }
        ZL_EQ(o.err, ZL_ENOMEM);
    }
    free(c.bytes);
    free(a.bytes);
}
