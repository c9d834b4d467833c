/* SPDX-License-Identifier: Apache-2.0 */
/* Drops privileges (capabilities(7), prctl(2)). The order matters: the bounding set requires CAP_SETPCAP, setgroups
 * requires CAP_SETGID, and changing the uid removes both. */
#include "proxy/worker/privileges.h"

#include <errno.h>
#include <grp.h>
#include <linux/capability.h>
#include <pwd.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <unistd.h>

#define NOBODY 65534

int zl_privileges_find(const char *user, uid_t *uid, gid_t *gid) {
    *uid = *gid = NOBODY;
    if (user != NULL && *user >= '0' && *user <= '9') {
        char *end;
        unsigned long number = strtoul(user, &end, 10);
        if (*end != '\0' || number >= UINT32_MAX)
            return -1;
        *uid = (uid_t)number;
        *gid = (gid_t)number;
        struct passwd *entry = getpwuid(*uid);
        if (entry != NULL)
            *gid = entry->pw_gid;
        return 0;
    }
    struct passwd *entry = getpwnam(user != NULL ? user : "zlayer");
    if (entry == NULL)
        return user != NULL ? -1 : 0;
    *uid = entry->pw_uid;
    *gid = entry->pw_gid;
    return 0;
}

/* Keep CAP_NET_RAW for IP_TRANSPARENT, if the process has it, and drop all other capabilities. seccomp.c refuses raw
 * sockets, and the node's firewall drops packets with a foreign source unless they go to a published port. */
static int keep_only_net_raw(void) {
    struct __user_cap_header_struct header = {.version = _LINUX_CAPABILITY_VERSION_3};
    struct __user_cap_data_struct held[_LINUX_CAPABILITY_U32S_3] = {0}, kept[_LINUX_CAPABILITY_U32S_3] = {0};
    if (syscall(SYS_capget, &header, held) == -1)
        return -1;
    kept[0].permitted = kept[0].effective = held[0].permitted & (1u << CAP_NET_RAW);
    return syscall(SYS_capset, &header, kept) == -1 ? -1 : prctl(PR_SET_KEEPCAPS, 0, 0, 0, 0);
}

int zl_privileges_drop(uid_t uid, gid_t gid) {
    const struct rlimit none = {0, 0};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == -1 || setrlimit(RLIMIT_CORE, &none) == -1)
        return -1;
    if (geteuid() == 0) {
        for (unsigned long capability = 0; prctl(PR_CAPBSET_READ, capability, 0, 0, 0) >= 0; capability++)
            if (prctl(PR_CAPBSET_DROP, capability, 0, 0, 0) == -1)
                return -1;
        if (prctl(PR_CAP_AMBIENT, PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0) == -1)
            return -1;
        if (prctl(PR_SET_KEEPCAPS, 1, 0, 0, 0) == -1 || setgroups(0, NULL) == -1 || setresgid(gid, gid, gid) == -1 ||
            setresuid(uid, uid, uid) == -1 || keep_only_net_raw() == -1)
            return -1;
        if (uid != 0 && setuid(0) != -1) {
            errno = EPERM; /* becoming root again must fail */
            return -1;
        }
    }
    return prctl(PR_SET_DUMPABLE, 0, 0, 0, 0);
}
