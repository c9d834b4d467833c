# Prints what a container sees, one fact in each line: KIND SUBJECT=VALUE. Runs with busybox under Docker and zlayer.
# To add a fact, print it here. TARGETS: the paths of the service's mounts; NAMES: all names of the project's services.
main=/proc/${MAIN:-1} # the service's process; MAIN names it where an init starts it
status() { awk -v key="$1:" '$1 == key {$1 = ""; print substr($0, 2)}' $main/status; }

tr '\0' '\n' <$main/environ | grep -v '^HOSTNAME=' | sed 's/^/variable /'
echo "process command=$(tr '\0' '|' <$main/cmdline)"
echo "process user=$(status Uid) $(status Gid)"
echo "process groups=$(status Groups | tr ' ' '\n' | grep -vx "$(status Gid | cut -d' ' -f1)" | sort -u | xargs)"
echo "process input=$(readlink $main/fd/0 | sed 's/^\(pipe\|socket\).*/pipe/; s/pts.*/pts/')"
awk '$2 ~ /^.scratch/ {print $2}' $main/mounts | while read -r path; do echo "mount $path=$(stat -c '%a %u %g' "$path")"; done
echo "process capabilities=$(status CapBnd)"
echo "process no_new_privileges=$(status NoNewPrivs)"
echo "process folder=$(readlink $main/cwd)"
echo "process umask=$(status Umask)"
echo "process hostname=$(hostname | sed 's/^[0-9a-f]\{12\}$/ID/')"
echo "process open_files=$(awk '/open files/ {print $4, $5}' $main/limits)"
echo "process ping_groups=$(xargs </proc/sys/net/ipv4/ping_group_range)"
echo "process shm=$(df -k /dev/shm | awk 'END {print $2}')"
echo "process started=$(awk '{print $22}' $main/stat)"
for path in /.dockerenv /etc/mtab; do [ -e $path ] && echo "path $path=exists"; done

for target in / $TARGETS; do
  echo "mount $target=$(awk -v at="$target" '$5 == at {access = substr($6, 1, 2)} END {print access}' $main/mountinfo)"
  [ "$target" = / ] || find "$target" | while read -r path; do
    if [ -L "$path" ]; then echo "file $path=link to $(readlink "$path")"
    elif [ -d "$path" ]; then echo "file $path=folder"
    elif [ -x "$path" ]; then echo "file $path=prints $("$path" 2>&1)"
    else echo "file $path=$(head -c 200 "$path" 2>&1 | tr -c ' -~' '|')"
    fi
  done
done

for name in $NAMES; do
  timeout 2 wget -O- "http://$name:1/" 2>&1 | grep -q '^Connecting to' && echo "name $name=resolves"
done
echo "name 127.0.0.11=$(timeout 5 nslookup -type=a "${NAMES%% *}." 127.0.0.11 2>&1 | grep -c '^Name:')"
