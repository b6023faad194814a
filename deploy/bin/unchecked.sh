# Sourced, in the root of a source tree. Error Prone takes minutes for all sources, so the quick tests check only those that
# have not passed: neither here, nor on the main branch that this tree was cloned from, where all are checked.

# tensorhold_sources lists what is checked, and the settings of the checks: a line of hash and path for each file.
tensorhold_sources() {
  local file files
  files=$(git -c core.quotePath=false ls-files -co --exclude-standard '*.java' '*pom.xml' '*.proto' client/python deploy/lab 2>/dev/null |
    while IFS= read -r file; do [ ! -f "$file" ] || printf '%s\n' "$file"; done) || true
  [ -z "$files" ] || paste <(git hash-object --stdin-paths <<<"$files") - <<<"$files"
}

# tensorhold_unchecked SOURCES PASSED prints the paths of SOURCES that have not passed. Both are files with such lists.
# It prints "all" if a pom.xml is among them, or if the tree is no clone.
tensorhold_unchecked() {
  local paths
  paths=$(LC_ALL=C comm -23 <(LC_ALL=C sort "$1") <({
    [ ! -e "$2" ] || cat "$2"
    git -c core.quotePath=false ls-tree -r origin/main 2>/dev/null | cut -d ' ' -f 3- || true
  } | LC_ALL=C sort) | cut -f 2)
  if [ ! -e .git ] || [ ! -s "$1" ] || [[ $paths = *pom.xml* ]]; then echo all; else printf '%s' "$paths"; fi
}
