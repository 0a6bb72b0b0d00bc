# shellcheck shell=bash disable=SC2034  # the scripts that source this file use its variables
# For the scripts that pass their arguments to pytest. Source it before changing the directory.
# It makes the paths of tests in "$@" relative to the clone, and sets names_tests to true if there is one.
names_tests=false
pytest_arguments=()

resolve_test_paths() {
  local top argument path previous=''
  local takes_value='^(-[a-z]*[kmnop]|--(basetemp|deselect|ignore|ignore-glob|junit-?xml|log-file|rootdir))$'
  top=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
  for argument; do
    path=${argument%%::*}
    if [[ $argument == [!-]* && ! $previous =~ $takes_value ]]; then
      [[ -e $path ]] || path=$top/$path
      if [[ -e $path ]]; then
        names_tests=true
        argument=$(realpath --relative-base="$top" "$path")${argument#"${argument%%::*}"}
      fi
    fi
    pytest_arguments+=("$argument")
    previous=$argument
  done
}

resolve_test_paths "$@"
set -- "${pytest_arguments[@]}"
