"""Certificates and bearer tokens for tests, made with OpenSSL."""

import base64
import json
import subprocess
import time


def _openssl(*arguments, data=None):
    done = subprocess.run(["openssl", *map(str, arguments)], input=data, capture_output=True)
    if done.returncode != 0:
        raise RuntimeError(f"openssl {arguments[0]}: {done.stderr.decode()}")
    return done.stdout


def _encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Authority:
    """A certificate authority. Its certificate is ca.crt in the folder."""

    def __init__(self, folder):
        self.folder = folder
        self.certificate = folder / "ca.crt"
        _openssl("req", "-x509", *self._new_key("ca"), "-subj", "/CN=Authority for tests", "-out", self.certificate)

    def _new_key(self, name):
        elliptic = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
        return [*elliptic, "-nodes", "-days", "2", "-keyout", self.folder / f"{name}.key"]

    def issue(self, name, hosts="DNS:localhost,IP:127.0.0.1"):
        """Returns the path of a PEM file with a new key and its certificate, for a server or a client."""
        signer = ["-CA", self.certificate, "-CAkey", self.folder / "ca.key"]
        names = ["-addext", f"subjectAltName={hosts}"]
        limits = ["-addext", "basicConstraints=critical,CA:FALSE"]
        certificate = _openssl("req", "-x509", *signer, *self._new_key(name), "-subj", f"/CN={name}", *names, *limits)
        file = self.folder / f"{name}.pem"
        file.touch(0o600)
        file.write_bytes((self.folder / f"{name}.key").read_bytes() + certificate)
        return file

    def issue_aged(self, name, days_past, days_left, *hosts):
        """Like `issue`, for a certificate that began in the past. Only `openssl ca` can date one back."""
        folder, file = self.folder, self.issue(name, *hosts)
        (folder / "issued.txt").touch()
        (folder / "ca.conf").write_text(
            f"[ca]\ndefault_ca = own\n[own]\ndatabase = {folder}/issued.txt\nnew_certs_dir = {folder}\nrand_serial = yes\n"
            "default_md = sha256\ncopy_extensions = copy\npolicy = names\n[names]\ncommonName = supplied\n")
        request = _openssl("x509", "-x509toreq", "-in", file, "-key", folder / f"{name}.key", "-copy_extensions", "copy")
        start, end = (time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + days * 86400)) for days in (-days_past, days_left))
        certificate = _openssl("ca", "-batch", "-notext", "-config", folder / "ca.conf", "-cert", self.certificate, "-keyfile",
                               folder / "ca.key", "-startdate", start, "-enddate", end, "-in", "/dev/stdin", data=request)
        file.write_bytes((folder / f"{name}.key").read_bytes() + certificate)
        return file


class TokenServer:
    """Signs tokens as an authorization server does. Its public key is in the file jwks.json in the folder."""

    ISSUER = "https://login.example"

    def __init__(self, folder):
        self.key = folder / "tokens.key"
        self.keys = folder / "jwks.json"
        _openssl("genpkey", "-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048", "-out", self.key)
        modulus = _openssl("rsa", "-in", self.key, "-noout", "-modulus").decode().strip().removeprefix("Modulus=")
        public = {"kty": "RSA", "kid": "1", "use": "sig", "alg": "RS256", "e": "AQAB"}
        public["n"] = _encode(bytes.fromhex(modulus))
        self.keys.write_text(json.dumps({"keys": [public]}))

    def token(self, user, audience):
        now = int(time.time())
        claims = {"iss": self.ISSUER, "sub": user, "aud": audience, "iat": now, "exp": now + 3600, "scope": "kafka"}
        parts = ({"alg": "RS256", "typ": "JWT", "kid": "1"}, claims)
        signed = ".".join(_encode(json.dumps(part).encode()) for part in parts)
        return f"{signed}.{_encode(_openssl('dgst', '-sha256', '-sign', self.key, data=signed.encode()))}"
