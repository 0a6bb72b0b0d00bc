"""OpenSSL is linked in from Debian, but must find the CA file of other systems."""

import subprocess

import pytest

from support.api.fleet import Fleet
from support.sim.node import BIN, LIMIT_S


@pytest.mark.parametrize("file,trusted", [("/etc/pki/tls/certs/ca-bundle.crt", True),  # RHEL, Amazon Linux
                                          ("/etc/ssl/certs/ca-certificates.crt", True),  # Ubuntu
                                          ("/etc/elsewhere.crt", False)])
def test_the_ca_file_of_the_system_is_used(tmp_path, file, trusted):
    fleet = Fleet(tmp_path, with_kubectl=False)
    fleet.add_node("n1")
    fleet.use_tls({"token": "t"}, {"certificate-authority": ""})
    script = f"/bin/mount -t tmpfs etc /etc && /usr/bin/install -D {tmp_path}/ca {file} && {BIN}/kubectl-ndp -o json"
    done = subprocess.run(["/usr/bin/unshare", "--mount", "/bin/sh", "-c", script], env=fleet.env, text=True,
                          capture_output=True, timeout=LIMIT_S, check=False)
    fleet.api.stop()
    assert '"n1"' in done.stdout if trusted else "certificate" in done.stderr, done
