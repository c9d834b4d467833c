"""Gives a standby the primary's settings, which PostgreSQL does not replicate. Pure.

The scripts run in the data folder. Lines that only the standby needs end with MARK, and its promotion removes them.
"""

from zlayer.model.storage.replication_slots import SYNCHRONOUS_NAMES

MARK = "# only for the standby"
PART_BYTES = 60_000  # below the limits of a command's output and of one variable
MAX_PARTS = 16

# With the certificates and the included files that settings may name. The archive has a line for each file: its name,
# and its content for `printf %b`. PostgreSQL writes it, so that the image needs no further tool.
SETTINGS_FILES = r"""
list_settings() {
    for file in *.conf *.crt *.key *.pem *.crl *conf*/*.conf *.d/*.conf; do
        case $file in *[!A-Za-z0-9_./-]*) ;; *) [ ! -f "$file" ] || printf './%s ' "$file" ;; esac
    done
}
from_archive() {
    ask -v names="$(list_settings)" -v wanted="$1" <<'end'
select :wanted from (select string_agg(name || ' ' || replace(encode(pg_read_binary_file(name), 'escape'), chr(10),
    chr(92) || 'n'), chr(10) order by name) archive from unnest(string_to_array(rtrim(:'names'), ' ')) name) files,
    encode(sha256(convert_to(archive, 'UTF8')), 'hex') digest
end
}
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
{SETTINGS_FILES}from_archive "digest, substr(archive, $PART * {PART_BYTES} + 1, {PART_BYTES})"
"""
WRITE_PARTS = rf"""
{SETTINGS_FILES}{FOR_STANDBY}[ -e standby.signal ] || exit 0
umask 022
archive() {{ printf '%s\n' "{"".join(f"$PART{number}" for number in range(MAX_PARTS))}"; }}
archive | while IFS= read -r line; do
    file=${{line%% *}}
    cp -p postgresql.auto.conf zlayer-received  # for its owner and mode
    printf %b "${{line#* }}" >zlayer-received
    if [ "$file" = ./postgresql.auto.conf ]; then
        settings=$(for_standby zlayer-received; grep '^primary_' "$file")
        printf '%s\n' "$settings" >zlayer-received
    fi
    [ -L "$file" ] || {{ [ -f "$file" ] && [ "$(cat "$file")" = "$(cat zlayer-received)" ]; }} || {{
        mkdir -p "${{file%/*}}"
        sync zlayer-received 2>/dev/null || sync
        mv -f zlayer-received "$file"
    }}
done
for file in $(list_settings); do archive | grep -q "^$file " || rm -f "$file"; done
rm -f zlayer-received
ask -c 'select pg_reload_conf()' >/dev/null
echo "$DIGEST" >zlayer-settings
"""
