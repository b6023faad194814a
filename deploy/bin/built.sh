# Sourced. tensorhold_built ROOT builds a source tree if a part is missing or older than its sources. Of several processes
# one builds, and the others wait for it.
tensorhold_built() {
  ! tensorhold_current "$1" || return 0
  tensorhold_lock "$1"
  if ! tensorhold_current "$1"; then
    echo "tensorhold: building (once; a few minutes on a fresh machine)" >&2
    TENSORHOLD_BUILDING=1 "$1/build" >&2
  fi
  exec 9>&-
}
tensorhold_lock() { # until descriptor 9 is closed
  mkdir -p "$1/client/cli/target"
  exec 9>"$1/client/cli/target/.building"
  if command -v flock >/dev/null && ! flock -n 9; then # macOS has none
    echo "tensorhold: waiting for another process that builds" >&2
    flock 9
  fi
}
tensorhold_current() {
  local stamp=$1/client/cli/target/lib/.built
  [ -e "$stamp" ] && [ -z "$(find "$1"/{proto,numerics,server,client/{formats,java,parquet,s3,http,cli},examples}/{pom.xml,src/main} \
      "$1"/bench/{pom.xml,src/main/java} "$1/pom.xml" -newer "$stamp" -print -quit)" ]
}
tensorhold_ticking() { # copies its input; on a terminal, the seconds so far stand below it
  [ -t 1 ] && [ "${BASH_VERSINFO[0]}" -ge 4 ] || { cat; return; } # an older bash can't tell a timeout from the end
  local line= more status began=$SECONDS
  while true; do
    IFS= read -r -t 1 more && status=0 || status=$?
    line+=$more
    printf '\r\033[K'
    if [ $status = 0 ]; then
      printf '%s\n' "$line"
      line=
    elif [ $status -le 128 ]; then # the end, not a second without a line
      printf '%s' "$line"
      return
    fi
    printf '  %d s' $((SECONDS - began))
  done
}
