# Sourced. In both, LIB is the folder with all jars of the command.
# The environment may set TENSORHOLD_HEAP (default 336m for a server, 192m for most other commands) and TENSORHOLD_JVM (more flags).

# tensorhold_jars LIB is the class path: sorted, since the JVM uses an archive of classes only with the order that it was
# made with, and lists a folder as the file system does, which differs from host to host.
tensorhold_jars() { (LC_ALL=C && cd "$1" && printf '%s:' "$PWD"/*.jar); }

# tensorhold_archive LIB NAME names the archive of classes that tensorhold_prepare has made of these jars to the JVM. Up
# to 25.0.3 the JVM does not look whether they have changed (JDK-8377932), and would run what they had before.
tensorhold_archive() {
  local jar
  for jar in "$1"/*.jar; do [ "$1-$2.aot" -nt "$jar" ] || return 0; done
  [ -r "$1.sizes" ] && [ "$(tensorhold_sizes "$1")" = "$(<"$1.sizes")" ] && printf %s "-XX:AOTCache=$1-$2.aot" || true
}
tensorhold_sizes() { (LC_ALL=C && cd "$1" && wc -c ./*.jar); }

# tensorhold_environment exports what every process with RocksDB is better off with.
tensorhold_environment() {
  # Two arenas: the C allocator of a process with many threads would otherwise hold memory in each.
  # They keep the pages that RocksDB takes and gives back with every block that it reads: fresh ones cost more than the
  # read. A server's blocks below 512 KiB are in them too; it trims them when many are freed.
  export MALLOC_ARENA_MAX=${MALLOC_ARENA_MAX:-2} MALLOC_MMAP_THRESHOLD_=${MALLOC_MMAP_THRESHOLD_:-33554432} \
    MALLOC_TRIM_THRESHOLD_=${MALLOC_TRIM_THRESHOLD_:-16777216}
  # RocksDB would start three processes to learn which C library this is.
  compgen -G "/lib/ld-musl-*" >/dev/null || export ROCKSDB_MUSL_LIBC=${ROCKSDB_MUSL_LIBC:-false}
}

# tensorhold_run LIB ARGS... replaces this shell with the command. A source tree names the folder with the jars of the
# examples in tensorhold_examples; they come last, or the JVM could not use the archive of classes.
tensorhold_run() {
  local lib=$1 heap=192m least= archive=commands brief= commit= jars
  shift
  case "${1:-}" in server | load) heap=336m ;; demo | demo-worker | compare) heap=768m ;; esac
  case "${1:-}" in stat | diff | verify | export) # they hold something of each of up to 100,000 tensors
    heap=768m
    [ -n "${TENSORHOLD_HEAP:-}" ] || least=-Xms192m ;;
  esac
  # The JVM would begin with all of the heap, and an idle server would in time have written to most of it.
  [ "${1:-}" != server ] || [ -n "${TENSORHOLD_HEAP:-}" ] || least=-Xms48m
  case "${TENSORHOLD_JVM:-}" in *-Xmx*) least= ;; esac # it may be less
  if ! [[ ${TENSORHOLD_HEAP:-$heap} =~ ^([0-9]+[kKmMgGtT]|[0-9]{7,})$ ]]; then
    echo "tensorhold: TENSORHOLD_HEAP: value=$TENSORHOLD_HEAP allowed=a whole number and m or g, such as 512m or 2g" >&2
    exit 1
  fi
  case "${1:-}" in server | load | demo | demo-worker | compare) archive=server ;; esac
  # A command that only asks a server ends before the optimizing compiler has paid for itself.
  case "${1:-}" in --version | -V | version | status | ls | describe | versions | seal | fork | rm | du | create-table | drain-server | remove-server)
    brief=-XX:TieredStopAtLevel=1 ;;
  esac
  # Without a locale, as in containers, or with one that is not installed, as after ssh, the JVM would lose the letters
  # of names and paths that ASCII lacks.
  case "${LC_ALL:-${LC_CTYPE:-${LANG:-}}}" in
    "" | C | POSIX) export LC_ALL=C.UTF-8 ;;
    *) [[ $(locale charmap 2>&1 || true) != locale:* ]] || export LC_ALL=C.UTF-8 ;;
  esac
  [ ! -r "$lib/commit" ] || commit=-Dtensorhold.commit=$(<"$lib/commit")
  archive=$(tensorhold_archive "$lib" "$archive")
  jars=$(tensorhold_jars "$lib")${tensorhold_examples:+$tensorhold_examples/*}
  tensorhold_environment
  # shellcheck disable=SC2086
  CLASSPATH=${jars%:} exec "$JAVA" ${archive:+"$archive"} $brief $commit "${tensorhold_flags[@]}" \
    ${CLASSPATH:+"-Dtensorhold.callers.classpath=$CLASSPATH"} -Djava.library.path="$lib" \
    $least -Xmx"${TENSORHOLD_HEAP:-$heap}" ${TENSORHOLD_JVM:-} io.tensorhold.cli.Main "$@"
}
# SIMD kernels are not inlined into their callers: a large caller can exhaust the compiler's inlining budget half way
# through a kernel, which then allocates an object for each vector, and stays a third slower until the next restart.
# Without memory the JVM would go on in an unknown state. It ends as if the kernel had ended it, with status 137; by itself it
# ends with 3, which says that a server was removed from its cluster, and is not to be started again.
# As the first process of a container it can't be killed from inside, and ends with 3: containers are started again anyway.
# Netty's events for JFR, the JVM's profiler, would load all of that at each start.
# With the export a process loads the incubating Vector API itself, as --add-modules would, which warns of it at each start.
# TLS sessions are not resumed: that checks no certificate, which may have expired or lost its authority since.
tensorhold_flags=(--add-exports=java.base/jdk.internal.module=ALL-UNNAMED --enable-native-access=ALL-UNNAMED --sun-misc-unsafe-memory-access=allow
  -XX:CompileCommand=quiet "-XX:OnOutOfMemoryError=kill -KILL %p" -XX:+ExitOnOutOfMemoryError
  -XX:CompileCommand=dontinline,io.tensorhold.numerics.{Optimizer::step,'Codec::*code*',Codec::firstNonFinite,'VectorKernels::*'}
  -XX:-UsePerfData -XX:+UseParallelGC -XX:MaxDirectMemorySize=256m
  -Djdk.tls.server.enableSessionTicketExtension=false {-Dio.,-Dorg.apache.ratis.thirdparty.io.}netty.handler.ssl.openssl.sessionCacheServer=false
  -Dio.netty.leakDetection.level=disabled {-Dio.,-Dorg.apache.ratis.thirdparty.io.}netty.jfr.enabled=false -Xlog:disable)

# tensorhold_rocksdb names RocksDB's native library for this machine, as its jar does; nothing if that is not known.
tensorhold_rocksdb() {
  local musl=
  ! compgen -G "/lib/ld-musl-*" >/dev/null || musl=-musl
  case "$(uname -s) $(uname -m)" in
    "Linux x86_64") echo "librocksdbjni-linux64$musl.so" ;;
    "Linux aarch64") echo "librocksdbjni-linux-aarch64$musl.so" ;;
    "Darwin arm64") echo librocksdbjni-osx-arm64.jnilib ;;
    "Darwin x86_64") echo librocksdbjni-osx-x86_64.jnilib ;;
  esac
}

# tensorhold_rehearse LIB unpacks RocksDB's native library, which each start would do otherwise. Then it runs a server and
# some commands, and lists the classes that they load in LIB-server.classes and LIB-commands.classes. Without the second
# compiler they use scalar kernels: an archive can't hold the others, as their module is no part of a JVM that starts.
tensorhold_rehearse() {
  local folder library jars java=("$JAVA" "${tensorhold_flags[@]}" -Xmx336m -XX:TieredStopAtLevel=1)
  folder=$(mktemp -d)
  jars=$(tensorhold_jars "$1")
  library=$(tensorhold_rocksdb)
  # Servers that run from this folder have the files mapped: they get new ones, and those stay as they are.
  [ -z "$library" ] || (cd "$folder" && "$JAVA_HOME/bin/jar" -xf "$1"/rocksdbjni-*.jar "$library" && mv -f "$library" "$1/")
  CLASSPATH=${jars%:} "${java[@]}" -XX:DumpLoadedClassList="$1-server.classes" io.tensorhold.cli.Rehearsal "$folder" \
    "${java[@]}" -XX:DumpLoadedClassList="$1-commands.classes" >"$folder/log" 2>&1 ||
    echo "tensorhold: not all classes are listed, starts may take longer: $(tail -n 1 "$folder/log")" >&2
  rm -rf "$folder"
}

# tensorhold_prepare LIB makes starts quick: of these lists it makes two archives of classes, which the JVM maps.
# LIB-server.aot is for a server and what else computes, LIB-commands.aot for the other commands. Without them, or with
# those of another JDK, all works too. Installers call it as root, so it starts no server.
tensorhold_prepare() (
  lib=$1 status=0
  jars=$(tensorhold_jars "$lib")
  umask 022
  dump() {
    local said archive=$lib-$1.aot
    said=$(CLASSPATH=${jars%:} "$JAVA" "${tensorhold_flags[@]}" "${@:2}" -Xshare:dump -Xlog:all=error \
      -XX:SharedClassListFile="$lib-$1.classes" -XX:SharedArchiveFile="$archive.$$" 2>&1) &&
      mv -f "$archive.$$" "$archive" && return
    rm -f "$archive.$$"
    echo "tensorhold: $archive can't be made, so starts take longer: $(tail -n 3 <<<"$said")" >&2
    return 1
  }
  rm -f "$lib.sizes" # archives of earlier jars are not used any more, also if there will be no new ones
  dump commands -Xmx192m -XX:+AOTClassLinking &
  # Classes that are linked ahead would be loaded before the server replaces one of theirs (AtomicFiles).
  dump server -Xmx336m || status=1
  wait $! && [ $status = 0 ] && tensorhold_sizes "$lib" >"$lib.sizes"
)
