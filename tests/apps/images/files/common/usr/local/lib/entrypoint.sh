# Functions for the entrypoints, which are bash scripts.

read_secrets() { # NAME...: sets each variable from the file that NAME_FILE names, and removes NAME_FILE
  local name file
  for name in "$@"; do
    file=${name}_FILE
    [ -z "${!file}" ] || export "$name=$(<"${!file}")"
    unset "$file"
  done
}

continue_as() { # USER FOLDER ARGUMENT...: root gives the folder to the user, and starts the entrypoint again as that user
  [ "$(id -u)" = 0 ] || return 0
  mkdir -p "$2"
  find "$2" ! -user "$1" -exec chown -h "$1" {} +
  exec gosu "$1" "$0" "${@:3}"
}

run_init_files() { # SUFFIX COMMAND...: runs shell scripts, and pipes files with the suffix into the command
  local file
  for file in /docker-entrypoint-initdb.d/*; do
    case $file in
      *.sh) . "$file" ;;
      *."$1") "${@:2}" <"$file" ;;
    esac
  done
}

wait_for() { # PID COMMAND...: repeats the command until it succeeds; fails when the process has exited
  until "${@:2}" >/dev/null 2>&1; do
    kill -0 "$1"
    sleep 0.3
  done
}

fail() {
  echo "$*" >&2
  exit 1
}
