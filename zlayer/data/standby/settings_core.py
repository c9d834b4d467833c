"""Gives a standby the primary's settings, which PostgreSQL does not replicate. Pure.

The scripts run in the data folder. Lines that only the standby needs end with MARK, and its promotion removes them.
"""

from zlayer.model.storage.replication_slots import SYNCHRONOUS_NAMES

MARK = "# only for the standby"
PART_BYTES = 60_000  # below the limits of a command's output and of one variable
MAX_PARTS = 16

# With the certificates and the included files that settings may name
SETTINGS_FILES = """\
with_settings() {
    for file in *.conf *.crt *.key *.pem *.crl *conf*/*.conf *.d/*.conf; do
        [ ! -f "$file" ] || set -- "$@" "./$file"
    done
    "$@"
}
digest() { with_settings sha256sum | sha256sum | cut -c 1-32; }
"""
# Prints the settings below which a standby does not replay (PostgreSQL's manual, "Hot Standby"), as `NAME VALUE`
LIMITS = """\
limits() {
    LC_ALL=C pg_controldata . 2>/dev/null | sed -n 's/_xact/_transaction/; s/^\\(max_[a-z_]*\\) setting: */\\1 /p'
}
"""
# Before each start of the standby. `postgres -C` also works as root.
RAISE_LIMITS = f"""\
{LIMITS}raise_limits() {{
    limits | while read -r name least; do
        [ "$(postgres -C "$name" -D . 2>/dev/null || echo 0)" -ge "$least" ] ||
            echo "$name = $least {MARK}" >>postgresql.auto.conf
    done
}}
"""
# Filters the primary's postgresql.auto.conf, $1. Commits wait until a synchronous standby has connected again.
FOR_STANDBY = f"""\
for_standby() {{
    own=$(sed -n "s/^zlayer.slot_limit = '\\([-0-9]*\\) \\([0-9]*\\)'/\\1|\\2/p" "$1")
    grep -Eiv -e '^(primary_|recovery_(target|min|end)|restore_command|hot_standby |zlayer[.])' -e '{MARK}$' \\
        -e "^{SYNCHRONOUS_NAMES} " -e "^max_slot_wal_keep_size = '(${{own:-none}})'" "$1" || true
    printf '%s {MARK}\\n' 'hot_standby = on' 'wal_retrieve_retry_interval = 500'
}}
"""
READ_PART = f"""\
{SETTINGS_FILES}with_settings tar -chf - | base64 | tail -c "+$((PART * {PART_BYTES} + 1))" | head -c {PART_BYTES}
"""
WRITE_PARTS = f"""\
{SETTINGS_FILES}{FOR_STANDBY}[ -e standby.signal ] || exit 0
rm -rf zlayer-received
mkdir zlayer-received
trap 'rm -rf zlayer-received' EXIT
printf %s {" ".join(f'"$PART{number}"' for number in range(MAX_PARTS))} | base64 -d | tar -xpf - -C zlayer-received
place() {{
    for file; do
        [ -d "../${{file%/*}}" ] || mkdir -m 755 "../${{file%/*}}"
        [ ! -e "$file" ] || [ -L "../$file" ] || cmp -s "$file" "../$file" || mv -f "$file" "../$file"
    done
}}
prune() {{ for file; do [ -e "zlayer-received/$file" ] || rm -f "$file"; done; }}
[ "$(cd zlayer-received; digest)" = "$DIGEST" ] || exit 0  # they have changed meanwhile: the next check copies them
settings=$(for_standby zlayer-received/postgresql.auto.conf; grep '^primary_' postgresql.auto.conf)
printf '%s\\n' "$settings" >zlayer-received/postgresql.auto.conf
(cd zlayer-received; with_settings sync 2>/dev/null || sync)
with_settings prune
(cd zlayer-received; with_settings place)
ask -c 'select pg_reload_conf()' >/dev/null
echo "$DIGEST" >zlayer-settings
chmod 644 zlayer-settings
"""
