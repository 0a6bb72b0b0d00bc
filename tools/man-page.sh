#!/usr/bin/env bash
# Prints the man page of ndp. It is made of the --help texts, so it cannot be out of date.
# Usage: tools/man-page.sh PATH/ndp
set -euo pipefail
ndp=$1

verbatim() {
  printf '.nf\n.in 4\n'  # help texts have 76 columns
  sed -e 's/\\/\\e/g; s/-/\\-/g; s/`/\\(ga/g; s/^/\\\&/'
  echo .fi
}

commands() { sed -nE '/^(Subc|c)ommands:/,/^$/s/^  ([a-z-]+) .*/\1/p'; }

describe() {  # command [sub-command]
  local help sub
  help=$("$ndp" "$@" --help)
  printf '.SS "ndp %s"\n' "$*"
  verbatim <<<"$help"
  for sub in $(commands <<<"$help"); do describe "$@" "$sub"; done
}

cat <<END
.TH NDP 1 "" "$("$ndp" --version)"
.SH NAME
ndp \- advertise NVIDIA GPUs to Kubernetes, and monitor their health
.SH DESCRIPTION
ndp runs on each GPU node.
If pods do not get their GPUs, begin with
.BR "ndp status" .
If the plugin does not run, use
.BR "ndp doctor" .
.SH SYNOPSIS
END
"$ndp" --help | verbatim
echo .SH COMMANDS
for command in $("$ndp" --help | commands); do describe "$command"; done
cat <<END
.SH "EXIT STATUS"
0 on success, 1 if the command failed, 2 if the command line is wrong.
.SH "SEE ALSO"
.BR nvidia\-smi (1),
.B kubectl ndp \-\-help
END
