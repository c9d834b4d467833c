# Prints what a container sees, one fact in each line: KIND SUBJECT=VALUE. Runs with busybox under Docker and zlayer.
# To add a fact, print it here. TARGETS: the paths of the service's mounts; NAMES: all names of the project's services.
status() { awk -v key="$1:" '$1 == key {$1 = ""; print substr($0, 2)}' /proc/1/status; }

tr '\0' '\n' </proc/1/environ | grep -v '^HOSTNAME=' | sed 's/^/variable /'
echo "process command=$(tr '\0' '|' </proc/1/cmdline)"
echo "process user=$(status Uid) $(status Gid)"
echo "process capabilities=$(status CapBnd)"
echo "process no_new_privileges=$(status NoNewPrivs)"
echo "process folder=$(readlink /proc/1/cwd)"
echo "process umask=$(status Umask)"
echo "process hostname=$(hostname | sed 's/^[0-9a-f]\{12\}$/ID/')"
echo "process open_files=$(awk '/open files/ {print $4, $5}' /proc/1/limits)"
echo "process ping_groups=$(xargs </proc/sys/net/ipv4/ping_group_range)"
echo "process shm=$(df -k /dev/shm | awk 'END {print $2}')"
echo "process started=$(awk '{print $22}' /proc/1/stat)"
for path in /.dockerenv /etc/mtab; do [ -e $path ] && echo "path $path=exists"; done

for target in / $TARGETS; do
  echo "mount $target=$(awk -v at="$target" '$5 == at {access = substr($6, 1, 2)} END {print access}' /proc/1/mountinfo)"
  [ "$target" = / ] || find "$target" | while read -r path; do
    if [ -L "$path" ]; then echo "file $path=link to $(readlink "$path")"
    elif [ -d "$path" ]; then echo "file $path=folder"
    elif [ -x "$path" ]; then echo "file $path=prints $("$path" 2>&1)"
    else echo "file $path=$(head -c 200 "$path" 2>&1 | tr '\n' '|')"
    fi
  done
done

for name in $NAMES; do
  timeout 2 wget -O- "http://$name:1/" 2>&1 | grep -q '^Connecting to' && echo "name $name=resolves"
done
for place in $PLACES; do
  timeout 2 wget -qO- "http://$place/" 2>&1 | grep -q 'HTTP/1' && echo "port $place=answers"
done
true
