#!/usr/bin/env bash
# Runs a command as the user nobody, in a private mount namespace. Needs root.
# Usage: .ci/as-user.sh COMMAND...
#
# The user gets a copy of the sources at the clone's path and with their times, so nothing is compiled again. The
# directory of the test build becomes the user's. No other owner or mode changes, so other stages can run meanwhile.
set -euo pipefail
[[ ${1:-} == --enter ]] || exec unshare --mount "$0" --enter "$@"
shift
# shellcheck source=tools/environment.sh
source "$(dirname "$0")/../tools/environment.sh"
cd "$clone"
user=65534 copy=$clone/build/as-user
as_user=(setpriv "--reuid=$user" "--regid=$user" --clear-groups)

mkdir -p "$copy"
mount --no-mtab -t tmpfs -o mode=755 sources "$copy"
git ls-files -z --cached --others --exclude-standard | { grep -zvxF -f <(git ls-files --deleted) || true; } |
  xargs -0 cp --parents --no-dereference --preserve=mode,timestamps --target-directory="$copy"
# The programs name their commit. Git refuses another user's repository, and that of a worktree is elsewhere.
git=(git -C "$copy" --git-dir=.git --work-tree=.)
"${git[@]}" init --quiet --template=
"${git[@]}" fetch --quiet --depth=1 "$clone" HEAD
"${git[@]}" reset --quiet FETCH_HEAD
mkdir -p "$copy/build/home"
chown -R "$user:$user" "$copy" "$test_build/"
for directory in "${test_build#"$clone"/}" build/{conda,kubectl,release,venv}; do
  [[ -d $directory ]] || continue
  mkdir "$copy/$directory"
  mount --no-mtab --bind "$directory" "$copy/$directory"
done

# An empty directory covers the first ancestor that the user cannot enter. The copy stays reachable as ".".
cd "$copy"
closed=$clone
until "${as_user[@]}" test -x "${closed%/*}/"; do closed=${closed%/*}; done
mount --no-mtab -t tmpfs -o mode=755 cover "$closed"
(umask 022 && mkdir -p "$clone")
mount --no-mtab --no-canonicalize --rbind . "$clone"
cd "$clone"

variables=(PATH=/usr/local/bin:/usr/bin:/bin "HOME=$clone/build/home" LANG=C.UTF-8)
for name in $(compgen -e); do
  case $name in CI | JOBS | NDP_* | TERM) variables+=("$name=${!name}") ;; esac
done
exec "${as_user[@]}" env -i "${variables[@]}" "$@"
